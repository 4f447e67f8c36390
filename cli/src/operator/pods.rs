//! Queries the agent of a Kubernetes cluster through its API server. This also works while all brokers are down.

use anyhow::{Context, Result, bail};
use futures_util::future::{join_all, try_join_all};
use prost::Message;
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_install::shell::admin::{AGENT_PORT, system_pods};
use tombolo_install::shell::cluster::Cluster;
use tombolo_wire::local::{VIEW_PATH, decode_snapshot};
use tombolo_wire::v1;

use super::admin::Admin;
use super::local::{ObservedCluster, link_table};
use crate::args::Clusters;
use crate::output::warn;

/// Queries the clusters of `--context`, in their order.
pub(crate) async fn query_contexts(args: &Clusters) -> Result<Vec<ObservedCluster>> {
    try_join_all(args.contexts.iter().map(|context| query_context(args, context))).await
}

/// The clusters of `--context` that answer, and the other contexts with the reason.
pub(crate) async fn query_each_context(args: &Clusters) -> (Vec<ObservedCluster>, Vec<(String, String)>) {
    let answers = join_all(args.contexts.iter().map(|context| query_context(args, context))).await;
    let (mut observed, mut unreachable) = (Vec::new(), Vec::new());
    for (context, answer) in args.contexts.iter().zip(answers) {
        match answer {
            Ok(cluster) => observed.push(cluster),
            Err(error) => unreachable.push((context.clone(), format!("{error:#}"))),
        }
    }
    (observed, unreachable)
}

async fn query_context(args: &Clusters, context: &str) -> Result<ObservedCluster> {
    let cluster = Cluster::connect(context, args.kubeconfig.as_deref()).await?;
    query_cluster(&cluster, &args.tombolo_namespace).await
}

/// The view of the first pod whose agent answers.
pub(crate) async fn query_cluster(cluster: &Cluster, system: &Namespace) -> Result<ObservedCluster> {
    let mut failures = Vec::new();
    for pod in system_pods(cluster, system).await? {
        match query_agent(&Admin::pod(cluster, system, &pod.name, AGENT_PORT)).await {
            Ok(observed) => return Ok(observed),
            Err(error) => failures.push(format!("{}: {error:#}", pod.name)),
        }
    }
    bail!(
        "cannot ask an agent of {}: {}",
        cluster.context(),
        failures.join("; ")
    )
}

async fn query_agent(admin: &Admin) -> Result<ObservedCluster> {
    let view = v1::AgentView::decode(admin.bytes(VIEW_PATH).await?)?;
    let cluster = ClusterId::parse(&view.cluster)?;
    let reject = |invalid| {
        warn(&format!(
            "ignored an invalid entry in the agent's snapshot: {invalid}"
        ))
    };
    Ok(ObservedCluster {
        snapshot: decode_snapshot(cluster.clone(), &view.snapshot, reject)
            .context("its snapshot is incomplete")?,
        cluster,
        links: link_table(&view.links)?,
        inspect: view.inspect.unwrap_or_default(),
        addresses: None,
        failed_listeners: Vec::new(),
        unknown_listeners: Vec::new(),
    })
}
