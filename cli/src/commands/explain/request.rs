//! `tombolo explain request`: what happens to an HTTP request, decided by the code of the sidecars.

use std::collections::BTreeMap;
use std::io::{BufRead, Read};

use anyhow::{Context, Result, bail};
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_observability::entry::Entry;
use tombolo_traffic_api::Policies;

use crate::args::{ExplainRequest, GlobalOptions};
use crate::operator::local::ObservedCluster;
use crate::operator::networks;
use crate::operator::view::{View, now_unix_ms};
use crate::output::{print, warn};
use crate::policies::admission::{AccessQuery, add_access};
use crate::policies::edge::EdgeQuery;
use crate::policies::files::Files;
use crate::policies::in_snapshot;
use crate::policies::network::Member;
use crate::policies::request::{Caller, FirstHop, RequestDescription};
use crate::policies::verdict::{EndpointView, ExplainedRequest, explain, text, text_of};

/// Longest line of a log, bytes.
const LINE_MAX: u64 = 64 << 10;

pub(crate) async fn run(target: &GlobalOptions, args: ExplainRequest) -> Result<()> {
    if let Some(gateway) = args.gateway.clone() {
        return print(target.output, "request", &at_edge(&gateway, args)?, |explained| {
            text_of("ingress gateway", explained)
        });
    }
    let logged = args.log.as_deref().map(entry).transpose()?;
    let from = args.from.or_else(|| logged.as_ref()?.from.clone());
    let by_address = logged.as_ref().and_then(|entry| entry.by_address.parse().ok());
    let first_hop = match (args.without_sidecar, args.clusters.contexts.is_empty()) {
        _ if by_address.is_some() => FirstHop::Gateway,
        (true, true) => FirstHop::Gateway,
        (true, false) => FirstHop::KubeProxy,
        (false, _) => FirstHop::Sidecar,
    };
    let caller = args
        .caller
        .or(by_address)
        .or_else(|| {
            Some(
                logged
                    .as_ref()?
                    .caller
                    .parse()
                    .unwrap_or_else(|_| Caller::without_identity()),
            )
        })
        .unwrap_or_default();
    let caller = Caller {
        labels: args.labels.into_iter().collect(),
        first_hop,
        ..caller
    };
    let headers: BTreeMap<String, String> = args.headers.into_iter().collect();
    let request = match &logged {
        Some(entry) => RequestDescription::logged(entry, &headers, &caller)?,
        None => RequestDescription::new(
            &args.method.unwrap_or_default(),
            &args.url.unwrap_or_default(),
            &headers,
            &caller,
        )?,
    };
    let files = (!args.files.is_empty())
        .then(|| Files::read(&args.files))
        .transpose()?;
    let view = View::gather_in(target, &args.clusters).await;
    let from = match (from, &view) {
        (Some(from), _) => from,
        (None, Err(error)) if !args.clusters.contexts.is_empty() => bail!("{error:#}"),
        (None, view) => {
            let first = view
                .as_ref()
                .ok()
                .and_then(|view| view.first_context(&args.clusters));
            first.context("the line does not name the calling cluster; add --from CLUSTER")?
        }
    };
    // The brokers alone do not know what a cluster sees.
    let view = view.and_then(|view| {
        if view.observed.is_empty() {
            view.of_cluster(&from).map(drop).map(|()| view)
        } else {
            Ok(view)
        }
    });
    let view = match view {
        Err(error) if files.is_some() => {
            warn(&format!(
                "the shares are those with all backends ready: {error:#}"
            ));
            None
        }
        view => Some(view?),
    };
    let members = match &view {
        Some(view) => networks::members(view, &args.clusters)
            .await
            .unwrap_or_else(|error| {
                warn(&format!("NetworkPolicies are left out: {error:#}"));
                Vec::new()
            }),
        None => Vec::new(),
    };
    let explained = explained(view.as_ref(), &members, files.as_ref(), &from, &caller, &request)?;
    if let Some(entry) = logged.filter(|entry| entry.direction == "outbound") {
        let now = explained
            .decided_by
            .first()
            .zip(explained.rule.as_ref())
            .map(|(object, rule)| format!("{object}/{rule}"));
        if explained.verdict != "denied" && now.unwrap_or_default() != entry.decided_by {
            warn(&format!(
                "another rule decided at that time: {:?}. The log has no headers and no query; add headers with --header",
                entry.decided_by
            ));
        }
    }
    print(target.output, "request", &explained, text)
}

fn at_edge(gateway: &ServiceKey, args: ExplainRequest) -> Result<ExplainedRequest> {
    let method = args.method.unwrap_or_default();
    let url = args.url.unwrap_or_default();
    let query = EdgeQuery {
        files: &Files::read(&args.files)?,
        gateway,
        request: &RequestDescription::to_gateway(&method, &url, &args.headers.into_iter().collect())?,
        client: args.client,
        from: &args.from.map_or_else(|| ClusterId::parse("unknown"), Ok)?,
        identity: args.caller,
        now_unix: now_unix_ms() / 1_000,
    };
    query.explain()
}

/// What happens to the request of a caller in a cluster. `files` count instead of the policies of the clusters.
pub(crate) fn explained(
    view: Option<&View>,
    members: &[Member],
    files: Option<&Files>,
    from: &ClusterId,
    caller: &Caller,
    request: &RequestDescription,
) -> Result<ExplainedRequest> {
    let observed = view.map(|view| view.of_cluster(from)).transpose()?;
    let objects = files
        .map(|files| files.objects.clone())
        .or_else(|| observed.map(|one| in_snapshot(&one.snapshot)))
        .filter(|_| caller.first_hop == FirstHop::Sidecar);
    let policies =
        Policies::new(&objects.unwrap_or_default(), caller.namespace.clone()).for_pod(caller.labels.clone());
    let signals = observed.map(ObservedCluster::signals);
    let known = observed
        .zip(signals.as_ref())
        .map(|(observed, signals)| EndpointView {
            snapshot: &observed.snapshot,
            signals,
        });
    let mut explained = explain(&policies, known, files, request);
    let snapshots = view
        .iter()
        .flat_map(|view| &view.observed)
        .map(|one| &one.snapshot as &_)
        .collect();
    add_access(
        &mut explained,
        &AccessQuery {
            request,
            from,
            caller,
            files,
            snapshots,
            members,
            now_unix: now_unix_ms() / 1_000,
        },
    );
    Ok(explained)
}

fn entry(line: &str) -> Result<Entry<'static>> {
    let mut read = String::new();
    if line == "-" {
        std::io::stdin()
            .lock()
            .take(LINE_MAX)
            .read_line(&mut read)
            .context("cannot read the line from standard input")?;
    }
    let entry = Entry::parse(if line == "-" { &read } else { line });
    entry.context("--log needs one line of the access log or of `tombolo tap`, as JSON or text")
}
