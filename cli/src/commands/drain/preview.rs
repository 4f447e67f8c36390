//! `drain --dry-run`: where each service would go, and what would prevent the drain.

use std::collections::BTreeMap;

use serde::Serialize;
use tombolo_clusterset::model::app_protocol::is_http;
use tombolo_clusterset::model::endpoint::ready_pods;
use tombolo_clusterset::model::pod_name::has_named_pods;
use tombolo_clusterset::model::policy::ineffective_annotation;
use tombolo_clusterset::operations::drain::{Exporters, Requirement, Schedule, outlook};
use tombolo_clusterset::{ClusterId, ClusterView, Export, shortened_list};

use super::DrainTarget;
use super::own_names::OwnNames;
use super::report::{brokers_note, outdated_note};
use super::routes;
use crate::commands::get::text_or_dash;
use crate::commands::survival::SPLIT_STORE;
use crate::operator::view::View;
use crate::output::{Tone, paint, table};

/// Most routes or clusters in one message.
const NAMED_MAX: usize = 5;

/// JSON kind `drain-preview`.
#[derive(Debug, Serialize)]
pub(super) struct Preview {
    cluster: String,
    /// Whether the brokers would begin the drain.
    #[serde(rename = "possible")]
    pub(super) is_possible: bool,
    /// The services that the cluster exports.
    services: Vec<Service>,
    /// What would prevent the drain.
    obstacles: Vec<String>,
    /// Members that would keep sending calls.
    outdated_members: Vec<String>,
    /// Members whose routes are unknown.
    unchecked: Vec<String>,
    /// The brokers that run in the cluster, if `--context` names it.
    brokers: Vec<String>,
    /// The calls to own names; null if no `--context` names the cluster.
    own_names: Option<OwnNames>,
}

#[derive(Debug, Serialize)]
struct Service {
    service: String,
    /// The clusters that can take its calls.
    to: Vec<String>,
    /// The ready pods of the drained cluster.
    ready: usize,
    /// Those of each cluster in `to`.
    ready_in: BTreeMap<String, usize>,
    /// The pods for which the drain would wait, in each cluster that Tombolo scales up.
    wanted_in: BTreeMap<String, u32>,
    /// Why some pods would have no room; else null.
    shortage: Option<String>,
    /// Why some calls would stay; null if none would.
    obstacle: Option<String>,
    /// False if its export has the annotation `tombolo.io/drain: "false"`.
    follows_drains: bool,
    /// Whether clients can call its pods by name. Such calls stay.
    named_pods: bool,
    /// Whether it has no HTTP or gRPC port, and other clusters export it too.
    store: bool,
    /// An annotation of its export that has no effect; else null.
    warning: Option<String>,
    /// For each cluster in `to` where another tool manages the replicas: the risk and the remedy.
    other_managers: BTreeMap<String, String>,
    /// Routes whose calls would stay, because no other cluster has their subset.
    routes: Vec<String>,
}

impl Preview {
    pub(super) fn of(watched: &DrainTarget, schedule: &Schedule, is_forced: bool) -> Self {
        let records = &watched.view.records;
        let last_percent = schedule.steps.last().copied().unwrap_or(watched.accepted_percent);
        let services = services(&watched.view, &watched.cluster, last_percent);
        let short = services.iter().filter(|one| one.shortage.is_some()).count();
        let is_unchecked = |id: &&ClusterId| watched.view.observed.iter().all(|one| one.cluster != **id);
        let staying = services.iter().filter(|one| one.obstacle.is_some()).count();
        let mut members = records.members.values().map(|member| &member.view);
        let running = members.find(|view| view.steering.step.is_some());
        let obstacles = [
            running.map(|view| format!("a drain of {} is running", view.id)),
            records
                .drill
                .as_ref()
                .map(|drill| format!("drill {} is running", drill.id.0)),
            (schedule.check(watched.accepted_percent).err()).filter(|_| !schedule.steps.is_empty()),
            (short > 0 && !is_forced).then(|| {
                format!(
                    "{short} of {} services lack room; --force drains anyway",
                    services.len()
                )
            }),
            (staying > 0 && !is_forced).then(|| {
                format!(
                    "calls to {staying} of {} services would stay; --force drains the others",
                    services.len()
                )
            }),
        ];
        let obstacles: Vec<String> = obstacles.into_iter().flatten().collect();
        Self {
            cluster: watched.cluster.to_string(),
            is_possible: obstacles.is_empty(),
            outdated_members: watched.outdated.clone(),
            brokers: watched
                .view
                .of_cluster(&watched.cluster)
                .map(|one| one.brokers.clone())
                .unwrap_or_default(),
            unchecked: records
                .members
                .keys()
                .filter(is_unchecked)
                .map(ToString::to_string)
                .collect(),
            own_names: watched.own_names.clone(),
            services,
            obstacles,
        }
    }

    pub(super) fn text(&self) -> String {
        let rows = self.services.iter().map(|one| {
            let note = match (&one.obstacle, one.follows_drains) {
                (Some(obstacle), _) => paint(Tone::Bad, &format!("stays: {obstacle}")),
                (None, false) => "stays: its export ignores drains".to_owned(),
                (None, true) if one.shortage.is_some() => {
                    paint(Tone::Bad, one.shortage.as_deref().unwrap_or_default())
                }
                (None, true) if !one.routes.is_empty() => paint(
                    Tone::Warn,
                    &format!("some calls stay: {}", shortened_list(&one.routes, NAMED_MAX)),
                ),
                (None, true) if one.store && !one.named_pods && one.warning.is_none() => {
                    paint(Tone::Warn, SPLIT_STORE)
                }
                (None, true) if one.to.is_empty() => "it has no ready endpoint here".to_owned(),
                (None, true)
                    if one.warning.is_none()
                        && one.wanted_in.is_empty()
                        && one.ready_in.values().sum::<usize>() < one.ready =>
                {
                    paint(Tone::Warn, "the receivers have fewer pods")
                }
                (None, true) if one.warning.is_none() && one.named_pods => {
                    "calls to named pods stay".to_owned()
                }
                (None, true) => paint(Tone::Warn, one.warning.as_deref().unwrap_or_default()),
            };
            let receivers = one
                .ready_in
                .iter()
                .map(|(cluster, pods)| match one.wanted_in.get(cluster) {
                    Some(wanted) => format!("{cluster} ({pods}, needs {wanted})"),
                    None => format!("{cluster} ({pods})"),
                });
            let receivers = text_or_dash(&receivers.collect::<Vec<_>>().join(", "));

            [one.service.clone(), one.ready.to_string(), receivers, note]
        });
        let mut lines = vec![if self.services.is_empty() {
            format!("{} exports no service", self.cluster)
        } else {
            table(["SERVICE", "READY PODS", "GOES TO", "NOTE"], rows)
        }];
        lines.push(String::new());
        for one in &self.services {
            let managers = one.other_managers.iter();
            lines.extend(
                managers.map(|(cluster, text)| {
                    paint(Tone::Warn, &format!("{} in {cluster}: {text}", one.service))
                }),
            );
        }
        if let Some(own_names) = &self.own_names {
            lines.extend(own_names.survival.text());
            lines.extend(
                own_names
                    .warnings
                    .iter()
                    .map(|warning| paint(Tone::Warn, warning)),
            );
        }
        if !self.brokers.is_empty() {
            lines.push(paint(Tone::Warn, &brokers_note(&self.cluster, &self.brokers)));
        }
        lines.extend(outdated_note(&self.outdated_members).map(|note| paint(Tone::Warn, &note)));
        if !self.unchecked.is_empty() {
            let clusters = shortened_list(&self.unchecked, NAMED_MAX);
            lines.push(format!(
                "routes and own names were not checked in {clusters}; name each Kubernetes cluster with --context"
            ));
        }
        lines.push(if self.is_possible {
            paint(Tone::Good, &format!("{} can be drained", self.cluster))
        } else {
            paint(
                Tone::Bad,
                &format!(
                    "{} cannot be drained: {}",
                    self.cluster,
                    self.obstacles.join("; ")
                ),
            )
        });
        lines.join("\n")
    }
}

fn services(view: &View, cluster: &ClusterId, last_percent: u8) -> Vec<Service> {
    let records = &view.records;
    let pinning = routes::pinning(view, cluster);
    let members: Vec<&ClusterView> = records.members.values().map(|member| &member.view).collect();
    let all: Vec<&Export> = records.exports.values().map(|record| &record.export).collect();
    let by_service = all.chunk_by(|a, b| a.key == b.key);
    let exported = by_service.filter(|exports| exports.iter().any(|export| export.cluster == *cluster));
    let service = |exports: &[&Export]| {
        let key = &exports[0].key;
        let may_import = |by: &ClusterId, to: &ClusterId| records.grants.may_import(key, by, to);
        let outlook = outlook(cluster, &members, exports, may_import);
        let receivers = outlook.iter().flat_map(|outlook| &outlook.receivers);
        let own = exports.iter().find(|export| export.cluster == *cluster);
        let ineffective = own.and_then(|export| ineffective_annotation(&export.spec.annotations));
        let receiving = exports
            .iter()
            .filter(|export| receivers.clone().any(|id| *id == export.cluster));

        let required = Requirement::of_drain(
            Exporters::new(&members, exports, may_import),
            cluster,
            last_percent,
        );

        Service {
            wanted_in: required
                .pods
                .iter()
                .map(|wait| (wait.cluster.to_string(), wait.wanted))
                .collect(),
            shortage: required.shortage.map(|shortage| shortage.text),
            ready: own.map_or(0, |export| ready_pods(&export.slices)),
            other_managers: receiving
                .clone()
                .filter_map(|export| {
                    let deployer = export.capacity?.deployer?;
                    Some((
                        export.cluster.to_string(),
                        format!("{}; {}", deployer.warning(), deployer.remedy()),
                    ))
                })
                .collect(),
            ready_in: receiving
                .map(|export| (export.cluster.to_string(), ready_pods(&export.slices)))
                .collect(),
            warning: ineffective.map(|(message, advice)| format!("{message}; {advice}")),
            routes: pinning.get(key).into_iter().flatten().cloned().collect(),
            service: key.to_string(),
            to: receivers.map(ToString::to_string).collect(),
            follows_drains: outlook.is_some(),
            store: exports.len() > 1 && own.is_some_and(|export| !export.spec.ports.iter().any(is_http)),
            named_pods: own.is_some_and(|export| has_named_pods(&export.spec, &export.slices)),
            obstacle: outlook.and_then(|outlook| Some(outlook.obstacle?.to_string())),
        }
    };
    exported.map(service).collect()
}
