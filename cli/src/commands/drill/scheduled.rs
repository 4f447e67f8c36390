//! Plans the drill of a schedule, and words its skips. Pure.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Serialize;
use tombolo_clusterset::model::app_protocol::{is_http, is_http2};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::operations::drill::Callers;
use tombolo_clusterset::operations::drill::history::DrillRecord;
use tombolo_clusterset::operations::drill::schedule::{Situation, Skip, Subject};
use tombolo_clusterset::{ClusterId, Drill, DrillKind, Export, Lease};

use super::plan;
use crate::args::DrillRun;
use crate::commands::proofs;
use crate::operator::view::View;
use crate::output::{Tone, paint};

/// The longest failure. It lasts so long if the command dies.
const DURATION_MAX: Duration = Duration::from_secs(60);

/// A scheduled drill that did not begin. JSON kind `skipped-drill`.
#[derive(Debug, Serialize)]
pub(super) struct SkippedDrill {
    drill_kind: &'static str,
    target: String,
    service: String,
    /// Always `skipped`.
    verdict: &'static str,
    why: String,
}

pub(super) fn check_args(kind: DrillKind, args: &DrillRun) -> Result<()> {
    ensure!(
        kind.moves_calls(),
        "--scheduled needs a drill that moves calls, such as --kind service-down"
    );
    ensure!(
        args.duration <= DURATION_MAX,
        "a scheduled failure lasts at most {} s; lower --duration",
        DURATION_MAX.as_secs()
    );
    Ok(())
}

/// The next drill, and why it must be skipped.
pub(super) fn choose(
    view: &View,
    args: &DrillRun,
    kind: DrillKind,
    records: &[DrillRecord],
) -> Result<(Drill, Option<String>)> {
    let state = &view.records;
    let situation = Situation {
        members: &Vec::from_iter(state.members.values().map(|member| &member.view)),
        exports: &Vec::from_iter(state.exports.values().map(|record| &record.export)),
        grants: &state.grants,
        records,
    };
    let (subject, name) = match (&args.service, &args.namespace) {
        (Some(service), _) => (Subject::Service(service), service.to_string()),
        (None, Some(namespace)) if kind.properties().stops_service => (
            Subject::Namespace(namespace),
            format!("a non-headless HTTP or gRPC service in {namespace}"),
        ),
        (None, Some(namespace)) => (
            Subject::Namespace(namespace),
            format!("an HTTP or gRPC service in {namespace}"),
        ),
        (None, None) => bail!("a drill needs --service or --namespace"),
    };

    let export = situation.next_export(subject, kind, args.target.as_ref(), args.from.as_ref());
    let export = export.with_context(|| match &args.target {
        Some(target) => format!("{target} does not export {name}; see `tombolo get exports`"),
        None => format!("no possible target exports {name} with a ready pod; see `tombolo get exports`"),
    })?;
    let from = match &args.from {
        Some(from) => from.clone(),
        None => calling_cluster(view, kind, export)?,
    };

    let mut drill = plan::requested(args, kind, &export.key, (export.cluster.clone(), from));
    if drill.port.is_none() {
        choose_port(&mut drill, export);
    }
    let skip = situation.reason_to_skip(&drill).map(|skip| reason(skip, &drill));
    Ok((drill, skip))
}

/// A cluster without its own pods comes first, because the drill's calls must go to the target.
fn calling_cluster(view: &View, kind: DrillKind, export: &Export) -> Result<ClusterId> {
    let Export { key, cluster, .. } = export;
    if kind.properties().losing_callers == Callers::All {
        return Ok(cluster.clone());
    }

    let state = &view.records;
    let alive = state
        .members
        .iter()
        .filter(|(_, member)| member.view.lease == Lease::Alive);
    let importer = alive.map(|(id, _)| id).find(|id| {
        !state.exports.contains_key(&(key.clone(), (*id).clone()))
            && state.grants.may_import(key, cluster, id)
    });

    let from = importer
        .cloned()
        .or_else(|| plan::default_from(view, cluster, key));
    from.with_context(|| {
        format!("{cluster} is the only member; a drill needs another one to send traffic from")
    })
}

/// Prefers a port of HTTP/1. The drill speaks nothing else, so it only connects to a port of gRPC.
fn choose_port(drill: &mut Drill, export: &Export) {
    let ports = export.spec.ports.iter().filter(|port| is_http(port));

    if let Some(port) = ports.min_by_key(|port| is_http2(port)) {
        // The default stays unnamed, so that the plain command repeats this drill.
        let default = export
            .spec
            .ports
            .iter()
            .find(|port| port.protocol == Protocol::Tcp);
        drill.port = (default != Some(port)).then_some(port.port);
        drill.http_get.take_if(|_| is_http2(port));
    }
}

fn reason(skip: Skip<'_>, drill: &Drill) -> String {
    match skip {
        Skip::Lost(cluster) => format!("{cluster} has no lease"),
        Skip::Drained(cluster) => format!("{cluster} is drained"),
        Skip::Dependency(service) => format!(
            "the callers in {} would lose {service}, and their calls are not judged; schedule --kind service-down instead",
            drill.target
        ),
        Skip::Failed(failed) if failed.drill.service == drill.service => {
            format!(
                "drill {} has failed; {}",
                failed.drill.id.0,
                proofs::advice(failed)
            )
        }
        Skip::Failed(failed) => format!(
            "it would move the same calls as a drill of {}, and that drill {} has failed; {}",
            failed.drill.service,
            failed.drill.id.0,
            proofs::advice(failed)
        ),
    }
}

/// A refusal of the brokers, without its advice to force the drill.
pub(super) fn without_advice(refusal: &str) -> String {
    refusal.split("; --force").next().unwrap_or(refusal).to_owned()
}

impl SkippedDrill {
    pub(super) fn of(drill: &Drill, why: String) -> Self {
        Self {
            drill_kind: drill.kind.as_str(),
            target: drill.target.to_string(),
            service: drill.service.to_string(),
            verdict: "skipped",
            why,
        }
    }

    pub(super) fn text(&self) -> String {
        let Self {
            drill_kind,
            target,
            service,
            why,
            ..
        } = self;
        format!(
            "{}: {drill_kind} of {target} for {service}: {why}",
            paint(Tone::Warn, self.verdict)
        )
    }
}
