//! `tombolo tap`: shows the calls to a service as sidecars see them end.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures_util::future::join_all;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::sync::mpsc;
use tombolo_clusterset::mesh::SIDECAR_ADMIN_PORT;
use tombolo_clusterset::shortened_list;
use tombolo_install::shell::workloads::{ServingPod, pods};
use tombolo_kubernetes::api::well_known::EDGE_LABEL;
use tombolo_observability::tap::{self, Filter, TapEvent};
use tombolo_traffic::gateway::GATEWAY_LABEL;

use crate::args::{Format, GlobalOptions, Tap};
use crate::interrupt::interrupted;
use crate::layout::ClusterAddresses;
use crate::operator::admin::{Admin, read};
use crate::operator::counting::{ClusterAccess, Process, clusters};
use crate::operator::targets::{unknown_service, unmeshed_namespace};
use crate::output::{eprint_line, warn, write_line};

/// Most sidecars of one cluster that are tapped. Each needs a connection through the API server.
const SIDECARS_MAX: usize = 50;

/// Time limit for a sidecar to accept the tap.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// A tap that ends sooner than this was not ended by the lifetime of admin connections.
const LASTS_MIN: Duration = Duration::from_secs(1);

/// Longest line of a sidecar, bytes.
const LINE_MAX: usize = 1 << 20;

pub(crate) async fn run(target: &GlobalOptions, args: Tap) -> Result<()> {
    let filter = Filter {
        service: args.service.clone(),
        status: args.status.clone(),
        method: args.method.clone(),
        path: args.path.clone(),
        slower_than_ms: args.slower_than.map(|least| least.as_secs_f64() * 1e3),
    };
    let path = format!("{}?{}", tap::PATH, serde_urlencoded::to_string(filter)?);
    let clusters = clusters(target, &args.clusters).await?;
    let mut all = Vec::new();
    for cluster in &clusters {
        all.extend(sidecars(cluster, &args).await?);
    }

    match (
        unknown_service(target, &clusters, &args.service).await?,
        all.is_empty(),
    ) {
        (Some(reason), true) => bail!("{reason}; check the name"),
        (None, true) => bail!(why_no_sidecar(target, &clusters, &args).await?),
        (Some(reason), false) => warn(&format!("{reason}; unless it is a Gateway, check the name")),
        (None, false) => {}
    }

    let mut open = Vec::new();
    let mut failures = Vec::new();
    for (sidecar, opened) in all
        .iter()
        .zip(join_all(all.iter().map(|sidecar| begin(sidecar, &path))).await)
    {
        match opened {
            Ok(body) => open.push((sidecar, body)),
            Err(error) => failures.push(format!("cannot tap {}: {error:#}", sidecar.name)),
        }
    }
    ensure!(!open.is_empty(), shortened_list(&failures, 1));
    failures.iter().for_each(|failure| warn(failure));
    eprint_line(&format!(
        "waiting for calls to {} at {} of {} sidecars",
        args.service,
        open.len(),
        all.len()
    ));
    let (sender, calls) = mpsc::channel(1);
    let following = open.into_iter().map(async |(sidecar, body)| {
        if let Err(error) = follow(sidecar, &path, body, &sender).await {
            warn(&format!("the tap of {} has ended: {error:#}", sidecar.name));
        }
    });
    tokio::select! {
        shown = show(calls, target.output, args.count) => shown,
        _ = join_all(following) => bail!("no sidecar is left; if pods were replaced, run the command again"),
        () = interrupted() => Ok(()),
    }
}

async fn why_no_sidecar(target: &GlobalOptions, clusters: &[ClusterAccess], args: &Tap) -> Result<String> {
    let summary = match &args.callers {
        Some(callers) => format!("no pod of {callers} has a sidecar; see `tombolo get meshed`"),
        None => format!(
            "no pod of {} has a sidecar; --callers NAMESPACE asks the sidecars of its callers",
            args.service
        ),
    };

    let namespace = args.callers.as_ref().unwrap_or(&args.service.namespace);
    let reasons = unmeshed_namespace(target, clusters, namespace).await?;
    Ok([vec![summary], reasons].concat().join("\n"))
}

/// The sidecars of `cluster` that see the calls.
async fn sidecars(cluster: &ClusterAccess, args: &Tap) -> Result<Vec<Process>> {
    let cluster = match cluster {
        ClusterAccess::Local { name, data_dir } => {
            let all = ClusterAddresses::load(data_dir)
                .into_iter()
                .flat_map(|addresses| addresses.admin);
            let process = |(role, admin)| Process {
                name: format!("the {role} of {name}"),
                admin: Admin::Socket(tombolo_sidecar::tap_socket(data_dir, admin)),
            };
            return Ok(all
                .filter(|(role, _)| *role == "edge" || role.starts_with("sidecar"))
                .map(process)
                .collect());
        }
        ClusterAccess::Kubernetes(cluster, _) => cluster,
    };
    let namespace = args.callers.as_ref().unwrap_or(&args.service.namespace);
    let is_wanted = |pod: &ServingPod| {
        args.callers.is_some() || pod.services.iter().any(|(service, _)| *service == args.service)
    };
    let mut pods = pods(cluster, Some(namespace)).await?;
    let is_wanted_edge = |pod: &ServingPod| {
        let names = [GATEWAY_LABEL, EDGE_LABEL].map(|label| pod.facts.labels.get(label).map(String::as_str));
        names[1].is_some() && (args.callers.is_some() || names.contains(&Some(args.service.name.as_str())))
    };
    pods.retain(|pod| pod.facts.sidecar.is_some() && is_wanted(pod) || is_wanted_edge(pod));
    if pods.len() > SIDECARS_MAX {
        warn(&format!(
            "only {SIDECARS_MAX} of {} pods in {} are tapped",
            pods.len(),
            cluster.context()
        ));
    }
    let process = |ServingPod { facts, .. }| Process {
        name: format!("{namespace}/{} in {}", facts.name, cluster.context()),
        admin: Admin::Pod {
            cluster: Box::new(cluster.clone()),
            namespace: facts.namespace,
            name: facts.name,
            port: SIDECAR_ADMIN_PORT,
        },
    };
    Ok(pods.into_iter().take(SIDECARS_MAX).map(process).collect())
}

async fn begin(sidecar: &Process, path: &str) -> Result<Incoming> {
    let response = tokio::time::timeout(OPEN_TIMEOUT, sidecar.admin.open(path)).await??;
    match response.status().as_u16() {
        200 => Ok(response.into_body()),
        404 => bail!("its sidecar is too old; restart the pod"),
        _ => bail!(
            "{}",
            String::from_utf8_lossy(&read(response).await?.1)
                .trim()
                .escape_debug()
        ),
    }
}

/// Passes the calls of one sidecar on. The sidecar ends each connection after a minute; then another one begins.
async fn follow(
    sidecar: &Process,
    path: &str,
    mut body: Incoming,
    calls: &mpsc::Sender<TapEvent>,
) -> Result<()> {
    loop {
        let began = tokio::time::Instant::now();
        let mut rest = Vec::new();
        while let Some(Ok(frame)) = body.frame().await {
            rest.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            let complete = rest
                .iter()
                .rposition(|byte| *byte == b'\n')
                .map_or(0, |last| last + 1);
            for line in rest[..complete]
                .split(|byte| *byte == b'\n')
                .filter(|line| !line.is_empty())
            {
                calls.send(serde_json::from_slice(line)?).await?;
            }
            rest.drain(..complete);
            ensure!(
                rest.len() <= LINE_MAX,
                "it sends a line of more than {LINE_MAX} bytes"
            );
        }
        ensure!(began.elapsed() >= LASTS_MIN, "it closes the connection");
        body = begin(sidecar, path).await?;
    }
}

/// Prints the calls. It ends after `count` calls, or when the output is closed.
async fn show(mut calls: mpsc::Receiver<TapEvent>, format: Format, count: Option<u64>) -> Result<()> {
    for _ in 0..count.unwrap_or(u64::MAX) {
        let Some(TapEvent { skipped, entry }) = calls.recv().await else {
            break;
        };
        if skipped > 0 {
            warn(&format!(
                "{skipped} calls were left out, because they came too fast; narrow the filter"
            ));
        }
        let line = match format {
            Format::Json => serde_json::to_string(&entry)?,
            Format::Table | Format::Yaml => entry.to_string(),
        };
        if !write_line(&line)? {
            break;
        }
    }
    Ok(())
}
