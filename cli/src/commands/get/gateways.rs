//! `get gateways`.

use std::net::SocketAddr;

use anyhow::{Context, Result, anyhow, ensure};
use serde::{Deserialize, Serialize};
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_install::shell::admin::{EDGE_CONTROLLER_PORT, edge_controllers};
use tombolo_install::shell::cluster::Cluster;
use tombolo_traffic::gateway::report::{GATEWAYS_PATH, GatewayReport};

use crate::args::{Clusters, GlobalOptions};
use crate::layout::{ClusterAddresses, Layout};
use crate::operator::admin::{self, Admin};
use crate::output::{print, table, warn};

#[derive(Debug, Serialize)]
struct Listing {
    items: Vec<GatewayItem>,
}

/// A Gateway of one cluster.
#[derive(Debug, Serialize)]
struct GatewayItem {
    cluster: String,
    #[serde(flatten)]
    gateway: GatewayReport,
}

/// `/state` of an edge controller.
#[derive(Debug, Deserialize)]
struct State {
    cluster: String,
    leader: bool,
}

pub(crate) async fn run(target: &GlobalOptions, only: Option<&ClusterId>, clusters: &Clusters) -> Result<()> {
    let mut items = Vec::new();
    if clusters.contexts.is_empty() {
        items = of_this_machine(target, only).await?;
    }
    for context in &clusters.contexts {
        items.extend(of_context(context, clusters).await?);
    }
    items.retain(|item| only.is_none_or(|only| only.as_str() == item.cluster));
    print(target.output, "gateways", &Listing { items }, text)
}

async fn of_context(context: &str, args: &Clusters) -> Result<Vec<GatewayItem>> {
    let cluster = Cluster::connect(context, args.kubeconfig.as_deref()).await?;
    let system = &args.tombolo_namespace;
    let (cluster, gateways) = of_controller(&cluster, system).await?.with_context(|| {
        format!("no edge controller is ready in {system} of {context}; `tombolo join --context {context} --edge` installs it")
    })?;
    let item = |gateway| GatewayItem {
        cluster: cluster.clone(),
        gateway,
    };
    Ok(gateways.into_iter().map(item).collect())
}

/// The id of the cluster and its Gateways. None without an edge controller. The leader also knows why objects could not be written.
pub(crate) async fn of_controller(
    cluster: &Cluster,
    system: &Namespace,
) -> Result<Option<(String, Vec<GatewayReport>)>> {
    let mut best = None;
    for pod in edge_controllers(cluster, system).await? {
        let admin = Admin::pod(cluster, system, &pod, EDGE_CONTROLLER_PORT);
        let state: State = admin
            .json("/state")
            .await
            .with_context(|| format!("cannot ask {system}/{pod}"))?;
        if state.leader || best.is_none() {
            best = Some((state.cluster, admin));
        }
    }
    match best {
        Some((cluster, admin)) => Ok(Some((cluster, admin.json(GATEWAYS_PATH).await?))),
        None => Ok(None),
    }
}

async fn of_this_machine(target: &GlobalOptions, only: Option<&ClusterId>) -> Result<Vec<GatewayItem>> {
    let mut clusters = Layout::new(&target.data_dir).clusters();
    clusters.retain(|(name, _)| only.is_none_or(|only| only.as_str() == name));
    ensure!(
        !clusters.is_empty(),
        "there is no cluster{} in {}; see `tombolo get clusters`, or name a Kubernetes cluster with --context",
        only.map(|only| format!(" {only}")).unwrap_or_default(),
        target.data_dir.display()
    );

    let edges = clusters
        .into_iter()
        .filter_map(|(name, folder)| Some((name, *ClusterAddresses::load(&folder)?.admin.get("edge")?)));
    let mut items = Vec::new();
    let mut has_answer = false;
    for (cluster, address) in edges {
        match of_edge(address).await {
            Ok(gateways) => {
                has_answer = true;
                let item = |gateway| GatewayItem {
                    cluster: cluster.clone(),
                    gateway,
                };
                items.extend(gateways.into_iter().map(item));
            }
            Err(error) => warn(&format!("the Gateways of {cluster} are missing: {error:#}")),
        }
    }
    ensure!(
        has_answer,
        "no ingress or egress gateway answers; `tombolo up` starts one for each cluster whose cluster.toml has [edge]"
    );
    Ok(items)
}

/// Asks the edge with this admin address.
async fn of_edge(address: SocketAddr) -> Result<Vec<GatewayReport>> {
    let (_, body) = admin::get(address, GATEWAYS_PATH)
        .await
        .map_err(|reason| anyhow!(reason))?;
    serde_json::from_str(&body)
        .with_context(|| format!("{address} is not the admin address of an ingress or egress gateway"))
}

fn text(listing: &Listing) -> String {
    let mut rows = Vec::new();
    let mut problems = Vec::new();
    for GatewayItem { cluster, gateway } in &listing.items {
        let name = format!("{}/{}", gateway.namespace, gateway.name);
        for listener in &gateway.listeners {
            let address = listener.address.clone().filter(|_| listener.problem.is_none());
            rows.push([
                cluster.clone(),
                name.clone(),
                listener.name.clone(),
                format!("{}/{}", listener.port, listener.protocol),
                listener.hostname.clone(),
                address.unwrap_or_else(|| "-".to_owned()),
                listener.routes.to_string(),
            ]);
        }
        problems.extend(
            gateway
                .all_problems()
                .chain(gateway.warnings.iter().cloned())
                .map(|text| [cluster.clone(), name.clone(), text]),
        );
    }
    let listeners = table(
        [
            "CLUSTER", "GATEWAY", "LISTENER", "PORT", "HOST", "ADDRESS", "ROUTES",
        ],
        rows,
    );
    if problems.is_empty() {
        listeners
    } else {
        format!(
            "{listeners}\n\n{}",
            table(["CLUSTER", "GATEWAY", "PROBLEM"], problems)
        )
    }
}
