//! `get gateways`.

use std::net::SocketAddr;

use anyhow::{Context, Result, anyhow, ensure};
use serde::Serialize;
use tombolo_clusterset::ClusterId;
use tombolo_sidecar::edge::{GATEWAYS_PATH, GatewayReport};

use crate::args::Target;
use crate::operator::admin;
use crate::output::{print, table, warn};
use crate::up::{ClusterAddresses, Layout};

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

pub(crate) async fn run(target: &Target, only: Option<&ClusterId>) -> Result<()> {
    let clusters = Layout::new(&target.data_dir).clusters().into_iter();
    let clusters = clusters.filter(|(name, _)| only.is_none_or(|only| only.as_str() == name));
    let edges = clusters
        .filter_map(|(name, folder)| Some((name, *ClusterAddresses::load(&folder)?.admin.get("edge")?)));
    let (mut items, mut has_answer) = (Vec::new(), false);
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
        "no edge answers; `tombolo up` starts one for each cluster whose cluster.toml has [edge]"
    );
    print(target.output, "gateways", &Listing { items }, text)
}

/// Asks the edge with this admin address.
pub(crate) async fn of_edge(address: SocketAddr) -> Result<Vec<GatewayReport>> {
    let (_, body) = admin::get(address, GATEWAYS_PATH)
        .await
        .map_err(|reason| anyhow!(reason))?;
    serde_json::from_str(&body).with_context(|| format!("{address} is not the admin address of an edge"))
}

fn text(listing: &Listing) -> String {
    let (mut rows, mut problems) = (Vec::new(), Vec::new());
    for GatewayItem { cluster, gateway } in &listing.items {
        let name = format!("{}/{}", gateway.namespace, gateway.name);
        let mut note = |text: String| problems.push([cluster.clone(), name.clone(), text]);
        for listener in &gateway.listeners {
            let address = listener.address.filter(|_| listener.problem.is_none());
            rows.push([
                cluster.clone(),
                name.clone(),
                listener.name.clone(),
                format!("{}/{}", listener.port, listener.protocol),
                listener.hostname.clone(),
                address.map_or_else(|| "-".to_owned(), |address| address.to_string()),
                listener.routes.to_string(),
            ]);
            if let Some(problem) = &listener.problem {
                note(format!("the listener {} does not work: {problem}", listener.name));
            }
        }
        gateway.problems.iter().cloned().for_each(note);
    }
    let listeners = table(
        [
            "CLUSTER", "GATEWAY", "LISTENER", "PORT", "HOST", "ADDRESS", "ROUTES",
        ],
        rows,
    );
    match problems.is_empty() {
        true => listeners,
        false => format!(
            "{listeners}\n\n{}",
            table(["CLUSTER", "GATEWAY", "PROBLEM"], problems)
        ),
    }
}
