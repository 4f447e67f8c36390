//! Queries the agent of a Kubernetes cluster through its API server. This also works while all brokers are down.

use anyhow::{Context, Result, anyhow, bail};
use futures_util::future::{join_all, try_join_all};
use prost::Message;
use tombolo_clusterset::mesh::MESH_ADMIN_PORT;
use tombolo_clusterset::model::name::excerpt;
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_install::shell::admin::{AGENT_PORT, DNS_ADMIN_PORT, GATEWAY_PORT, SystemPod, system_pods};
use tombolo_install::shell::brokers::Placements;
use tombolo_install::shell::cluster::Cluster;
use tombolo_wire::local::{VIEW_PATH, decode_snapshot};
use tombolo_wire::v1;

use super::admin::Admin;
use super::listeners::{self, Ports};
use super::local::{ObservedCluster, ObservedPod, link_table};
use crate::args::Clusters;
use crate::output::warn;

/// Queries the clusters of `--context`, in their order.
pub(crate) async fn query_contexts(args: &Clusters) -> Result<Vec<ObservedCluster>> {
    try_join_all(args.contexts.iter().map(|context| query_context(args, context))).await
}

/// The clusters of `--context` that answer, and the other contexts with the reason. It asks every pod.
pub(crate) async fn query_each_context(args: &Clusters) -> (Vec<ObservedCluster>, Vec<(String, String)>) {
    let answers = join_all(args.contexts.iter().map(|context| survey(args, context))).await;
    let mut observed = Vec::new();
    let mut unreachable = Vec::new();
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

/// The view of the first pod whose agent answers, with what the other pods add.
async fn survey(args: &Clusters, context: &str) -> Result<ObservedCluster> {
    let cluster = Cluster::connect(context, args.kubeconfig.as_deref()).await?;
    let system = &args.tombolo_namespace;
    let listed = system_pods(&cluster, system).await?;
    let answers = join_all(listed.iter().map(|pod| survey_pod(&cluster, system, pod))).await;

    let (pods, views): (Vec<_>, Vec<_>) = answers.into_iter().unzip();
    let mut views = views.into_iter().flatten();
    let Some(mut first) = views.next() else {
        let failure = |pod: &ObservedPod| Some(format!("{}: {}", pod.name, pod.failure.as_ref()?));
        let failures: Vec<String> = pods.iter().filter_map(failure).collect();
        bail!("cannot ask an agent of {context}: {}", failures.join("; "));
    };

    for other in views {
        first.refusing_ports.extend(other.refusing_ports);
        first.inspect.problems.extend(other.inspect.problems);
    }

    let placements = Placements::read(&cluster).await?;
    let crowded = placements.node_of_majority().map(|node| v1::ClusterProblem {
        message: format!("most brokers run on its node {node}; without it, they have no quorum"),
        advice: "provide a node for each, set `requireSpread: true` in their ConfigMap, and run `tombolo install broker` again".to_owned(),
        is_warning: true,
    });
    first.inspect.problems.extend(crowded);
    Ok(ObservedCluster {
        pods,
        brokers: placements.pods(),
        ..first
    })
}

async fn survey_pod(
    cluster: &Cluster,
    system: &Namespace,
    pod: &SystemPod,
) -> (ObservedPod, Option<ObservedCluster>) {
    let admin = |port| Admin::pod(cluster, system, &pod.name, port);
    let [agent, gateway] = [AGENT_PORT, GATEWAY_PORT].map(admin);
    let (view, ports) = tokio::join!(query_agent(&agent), gateway_ports(&gateway));

    let failure = match (&view, &ports) {
        (Err(error), _) => Some(format!("{error:#}")),
        (_, Err(error)) => Some(format!("its gateway does not answer: {error:#}")),
        _ if pod.is_ready => None,
        _ => why_unready(admin, pod.has_mesh).await,
    };
    let ports = ports.unwrap_or_default();
    let view = view.ok().map(|view| ObservedCluster {
        refusing_ports: ports.refusing,
        transport: ports.transport,
        ..view
    });

    let pod = ObservedPod {
        name: pod.name.clone(),
        links: view.as_ref().map(|view| view.links.clone()),
        failure,
    };
    (pod, view)
}

async fn gateway_ports(gateway: &Admin) -> Result<Ports> {
    let state = gateway.bytes("/state").await?;
    let ports = listeners::parse("gateway", &String::from_utf8_lossy(&state));
    ports.map_err(|error| anyhow!(error))
}

/// What the first process of a pod says that is not ready.
async fn why_unready(admin: impl Fn(u16) -> Admin, has_mesh: bool) -> Option<String> {
    let roles = [
        ("agent", AGENT_PORT),
        ("gateway", GATEWAY_PORT),
        ("DNS server", DNS_ADMIN_PORT),
    ];

    for (role, port) in roles
        .into_iter()
        .chain(has_mesh.then_some(("process mesh", MESH_ADMIN_PORT)))
    {
        match awaited(&admin(port)).await {
            Ok(None) => {}
            Ok(Some(reason)) => return Some(format!("its {role} is not ready: {reason}")),
            Err(error) => return Some(format!("its {role} does not answer: {error:#}")),
        }
    }
    None
}

/// What a process waits for. None if it is ready.
async fn awaited(admin: &Admin) -> Result<Option<String>> {
    let (status, body) = admin.answer("/readyz").await?;
    let body = String::from_utf8_lossy(&body);
    Ok((status != 200).then(|| body.split_whitespace().collect::<Vec<_>>().join(" ")))
}

async fn query_agent(admin: &Admin) -> Result<ObservedCluster> {
    let view = match admin
        .answer(VIEW_PATH)
        .await
        .context("its agent does not answer")?
    {
        (200, body) => v1::AgentView::decode(body)?,
        // An agent has no view until it has an identity.
        (status, body) => match (awaited(admin).await?, status) {
            (Some(reason), _) => bail!("its agent is not ready: {reason}"),
            (None, 404) => bail!("it is too old for this command; upgrade it"),
            (None, _) => bail!(
                "it answers {status}: {}",
                excerpt(String::from_utf8_lossy(&body).trim())
            ),
        },
    };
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
        refusing_ports: Default::default(),
        transport: Default::default(),
        pods: Vec::new(),
        brokers: Vec::new(),
    })
}
