//! `tombolo access preview`: lists the recent callers that access rules would reject.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use serde::Serialize;
use tombolo_clusterset::mesh::calls::{Call, CallCount};
use tombolo_clusterset::{Namespace, Snapshot};
use tombolo_install::shell::workloads::{self, ServingPod};
use tombolo_traffic::Kind;
use tombolo_traffic::access::Source;
use tombolo_traffic::mtls::Workload;
use tombolo_traffic_api::{Object, Policies};

use crate::args::{Counted, GlobalOptions};
use crate::operator::counting::{ClusterAccess, clusters};
use crate::operator::local::query_cluster;
use crate::output::{Tone, paint, print, table, warn};
use crate::policies::preview::{caller_text, outcome};
use crate::policies::{in_snapshot, objects};

/// JSON kind `access-preview`.
#[derive(Debug, Default, Serialize)]
struct PreviewReport {
    /// Kinds of calls that were checked.
    checked: usize,
    /// Those that are not all allowed.
    items: Vec<Item>,
}

#[derive(Debug, Serialize)]
struct Item {
    /// `rejected` or `depends`.
    verdict: &'static str,
    /// False if all of these calls are refused today.
    is_new: bool,
    cluster: String,
    caller: String,
    /// `NAMESPACE/ACCOUNT` of a client that the gateway in `caller` has named by its address; otherwise null.
    by_address: Option<String>,
    callee: String,
    service: Option<String>,
    port: u16,
    method: Option<String>,
    calls: u64,
    rule: String,
    reason: String,
}

/// The pods of a cluster.
pub(super) enum Pods {
    Local(Box<Snapshot>),
    Kubernetes(Vec<ServingPod>),
}

pub(crate) async fn preview(target: &GlobalOptions, files: &[PathBuf], args: Counted) -> Result<ExitCode> {
    let mut new = objects(files)?;
    new.retain(|object| object.name.kind.restricts_access() || object.name.kind == Kind::PeerAuthentication);
    ensure!(
        !new.is_empty(),
        "the files contain no AccessPolicy, AuthorizationPolicy or PeerAuthentication"
    );
    for object in &mut new {
        object.annotations.remove("istio.io/dry-run");
        if object.name.kind == Kind::RequestAuthentication || object.spec.get("tokens").is_some() {
            warn(&format!(
                "{} rejects requests with an invalid JWT; JWTs are not recorded",
                object.name
            ));
        }
    }
    let mut previewed = PreviewReport::default();
    for cluster in clusters(target, &args.clusters).await? {
        check(&cluster, &new, args.namespace.as_ref(), &mut previewed).await?;
    }
    previewed
        .items
        .sort_by_key(|item| (!item.is_new, item.verdict != "rejected"));
    print(target.output, "access-preview", &previewed, text)?;
    let breaks = previewed
        .items
        .iter()
        .any(|item| item.is_new && item.verdict == "rejected");
    Ok(if breaks {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

async fn check(
    cluster: &ClusterAccess,
    new: &[Object],
    namespace: Option<&Namespace>,
    previewed: &mut PreviewReport,
) -> Result<()> {
    let (mut objects, pods) = match cluster {
        ClusterAccess::Local { name, data_dir } => {
            let snapshot = query_cluster(name, data_dir).await?.snapshot;
            (
                in_snapshot(&snapshot),
                Pods::Local(Box::new(Snapshot::clone(&snapshot))),
            )
        }
        ClusterAccess::Kubernetes(cluster, system_namespace) => {
            let istio_kinds = workloads::has_istio_kinds(cluster, system_namespace).await?;
            if !istio_kinds && new.iter().any(|object| object.name.kind != Kind::AccessPolicy) {
                warn(&format!(
                    "{} ignores Istio's kinds until it joins with --istio-kinds",
                    cluster.context()
                ));
            }
            let objects = workloads::access_policies(cluster, namespace, istio_kinds).await?;
            (
                objects,
                Pods::Kubernetes(workloads::pods(cluster, namespace).await?),
            )
        }
    };
    for object in new {
        let old = objects
            .iter()
            .position(|old| old.name == object.name)
            .map(|at| objects.swap_remove(at));
        // Of two objects that disagree, the older one counts.
        objects.push(Object {
            created_ms: old.map_or(u64::MAX, |old| old.created_ms),
            ..object.clone()
        });
    }
    let policies = Policies::for_any_caller(&objects);
    let answer = cluster.calls(namespace).await?;
    for (call, (calls, is_new)) in kinds_of(answer.calls) {
        previewed.checked += 1;
        let Some(outcome) = outcome(
            &policies,
            &call,
            Source::default(),
            &pods.called(&call),
            &answer.trust_domain,
        ) else {
            continue;
        };
        previewed.items.push(Item {
            verdict: if outcome.is_certain { "rejected" } else { "depends" },
            is_new,
            cluster: cluster.name().to_owned(),
            caller: call.caller,
            by_address: Some(call.by_address).filter(|account| !account.is_empty()),
            callee: call.callee,
            service: call.service.map(|service| service.to_string()),
            port: call.port,
            method: Some(call.method).filter(|method| !method.is_empty()),
            calls,
            rule: outcome.rule,
            reason: outcome.reason,
        });
    }
    Ok(())
}

/// Groups calls that differ only in their result. Returns their number, and whether one was allowed.
fn kinds_of(rows: Vec<CallCount>) -> BTreeMap<Call, (u64, bool)> {
    let mut kinds: BTreeMap<Call, (u64, bool)> = BTreeMap::new();
    for CallCount { call, count } in rows {
        let was_allowed = !call.refused;
        let (calls, any) = kinds
            .entry(Call {
                status: 0,
                rule: String::new(),
                refused: false,
                ..call
            })
            .or_default();
        *calls = calls.saturating_add(count.calls);
        *any = *any || was_allowed;
    }
    kinds
}

impl Pods {
    /// The ports that can take `call`. If its pods are gone, only namespace and Service are known.
    pub(super) fn called(&self, call: &Call) -> Vec<Workload> {
        let Some(namespace) = call.namespace() else {
            return Vec::new();
        };
        let mut found: Vec<Workload> = match self {
            Self::Local(snapshot) => {
                let slices = call
                    .service
                    .iter()
                    .filter_map(|service| snapshot.exports.get(service))
                    .flat_map(|export| &export.slices);
                let addresses = slices
                    .flat_map(|slice| &slice.endpoints)
                    .map(|one| SocketAddr::new(one.address, call.port));
                addresses
                    .map(|address| Workload::at(snapshot, &namespace, address))
                    .collect()
            }
            Self::Kubernetes(pods) => {
                let is_callee = |pod: &&ServingPod| {
                    call.callee.is_empty() || call.callee == format!("ns/{namespace}/sa/{}", pod.account)
                };
                let serves = |pod: &&ServingPod| {
                    call.service
                        .as_ref()
                        .is_none_or(|called| pod.services.iter().any(|(own, _)| own == called))
                };
                let pods = pods
                    .iter()
                    .filter(|pod| pod.facts.namespace == namespace)
                    .filter(is_callee)
                    .filter(serves);
                pods.map(|pod| pod.workload(call.port)).collect()
            }
        };
        found.dedup();
        if found.is_empty() {
            let services = call
                .service
                .iter()
                .map(|service| (service.clone(), String::new()))
                .collect();
            found.push(Workload {
                namespace,
                is_listed: false,
                labels: None,
                port: call.port,
                services,
            });
        }
        found
    }
}

fn text(PreviewReport { checked, items }: &PreviewReport) -> String {
    match (checked, items.len()) {
        (0, _) => return "No call has been counted, so nothing can be said. Sidecars in pods report every 10 seconds.".to_owned(),
        (_, 0) => return format!("All recent calls would be allowed (checked: {checked})."),
        _ => {}
    }
    let rows = items.iter().map(|item| {
        let verdict = match (item.verdict, item.is_new) {
            ("rejected", true) => paint(Tone::Bad, "rejected"),
            ("rejected", false) => "rejected as today".to_owned(),
            (verdict, _) => paint(Tone::Warn, verdict),
        };
        let called = format!(
            "{}:{}",
            item.service.as_deref().unwrap_or(&item.callee),
            item.port
        );
        let method = item.method.clone().unwrap_or_else(|| "-".to_owned());
        let why = format!("{} ({})", item.reason, item.rule);
        [
            verdict,
            caller_text(&item.caller, item.by_address.as_deref()),
            called,
            item.cluster.clone(),
            method,
            item.calls.to_string(),
            why,
        ]
    });
    let table = table(
        ["VERDICT", "CALLER", "CALLED", "CLUSTER", "METHOD", "CALLS", "WHY"],
        rows,
    );
    format!("{table}\n\nAll other recent calls would be allowed (checked: {checked}).")
}
