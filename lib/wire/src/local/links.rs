//! The feed of the gateway's links: from its socket, or in a pod from the process `mesh`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::peers::reachability::LinkState;
use tombolo_daemon::seam::Seams;
use tracing::warn;

use super::subscription::{Event, TaskGuard, follow};
use super::{AgentConnection, connect_uds};
use crate::convert::{InvalidField, LinkReport, check_count};
use crate::v1;
use crate::v1::gateway_client::GatewayClient;

/// Most links that a sidecar accepts from `mesh`. A clusterset has at most 250 clusters.
const LINKS_MAX: usize = 1_000;

/// All links of this cluster, by the other cluster.
pub type LinkTable = BTreeMap<ClusterId, LinkReport>;

/// Follows the links that the gateway reports. While the gateway is not connected, every link is [`LinkState::Unknown`], because
/// a missing gateway gives no information about other clusters.
#[derive(Debug, Clone)]
pub struct LinksFeed {
    newest: watch::Receiver<Arc<LinkTable>>,
    _task: Arc<TaskGuard>,
}

impl LinksFeed {
    /// Subscribes to the gateway at `socket`. Must be called inside a tokio runtime.
    #[must_use]
    pub fn start(socket: &Path, seams: Seams) -> Self {
        Self::of_gateway(socket, v1::WatchLinksRequest { until_drain: false }, seams)
    }

    /// The same, but a gateway that drains counts as not connected. Its last report gets older while its flows end.
    #[must_use]
    pub fn until_drain(socket: &Path, seams: Seams) -> Self {
        Self::of_gateway(socket, v1::WatchLinksRequest { until_drain: true }, seams)
    }

    /// Subscribes to the process `mesh`. The table is empty without a connection. Must be called inside a tokio runtime.
    #[must_use]
    pub fn of_mesh(mesh: &AgentConnection, seams: Seams) -> Self {
        let (sender, newest) = watch::channel(Arc::new(LinkTable::new()));
        let client = mesh.mesh_client();
        let task = tokio::spawn(async move {
            let open = || {
                let mut client = client.clone();
                async move { client.watch_link_states(v1::WatchLinkStatesRequest {}).await }
            };
            follow("links", seams, open, |event| {
                match event {
                    Event::Opened => {}
                    Event::Message(changes) => {
                        let mut table = LinkTable::clone(&sender.borrow());
                        if let Err(invalid) = apply(&mut table, &changes) {
                            warn!(%invalid, "mesh sent invalid links, so calls use the gateways");
                            return false;
                        }
                        sender.send_replace(Arc::new(table));
                    }
                    Event::Lost => _ = sender.send_replace(Arc::default()),
                }
                true
            })
            .await;
        });
        Self {
            newest,
            _task: Arc::new(TaskGuard::new(&task)),
        }
    }

    fn of_gateway(socket: &Path, request: v1::WatchLinksRequest, seams: Seams) -> Self {
        let (sender, newest) = watch::channel(Arc::new(LinkTable::new()));
        let client = GatewayClient::new(connect_uds(socket, Arc::clone(&seams.network)));
        let task = tokio::spawn(async move {
            let open = || {
                let mut client = client.clone();
                async move { client.watch_links(request).await }
            };
            follow("links", seams, open, |event| {
                match event {
                    Event::Opened => {}
                    Event::Message(update) => {
                        let mut table = LinkTable::new();
                        for link in &update.links {
                            match LinkReport::try_from(link) {
                                Ok(report) => {
                                    table.insert(report.cluster.clone(), report);
                                }
                                Err(invalid) => {
                                    warn!(%invalid, "ignored an invalid link in the gateway's report")
                                }
                            }
                        }
                        sender.send_replace(Arc::new(table));
                    }
                    Event::Lost => sender.send_modify(|table| *table = Arc::new(without_gateway(table))),
                }
                true
            })
            .await;
        });
        Self {
            newest,
            _task: Arc::new(TaskGuard::new(&task)),
        }
    }

    /// A feed whose values come from `newest`, for tests of the roles.
    #[must_use]
    pub fn from_receiver(newest: watch::Receiver<Arc<LinkTable>>) -> Self {
        let idle = tokio::spawn(async {});
        Self {
            newest,
            _task: Arc::new(TaskGuard::new(&idle)),
        }
    }

    /// The latest table.
    #[must_use]
    pub fn current(&self) -> Arc<LinkTable> {
        self.newest.borrow().clone()
    }

    /// A receiver for all later tables. It may skip intermediate ones.
    #[must_use]
    pub fn receiver(&self) -> watch::Receiver<Arc<LinkTable>> {
        self.newest.clone()
    }
}

fn apply(table: &mut LinkTable, changes: &v1::LinkChanges) -> Result<(), InvalidField> {
    for cluster in &changes.removed {
        table.remove(cluster.as_str());
    }
    for link in &changes.changed {
        let report = LinkReport::try_from(link)?;
        table.insert(report.cluster.clone(), report);
    }
    check_count("changed", table.len(), LINKS_MAX)
}

/// The table after the connection to the gateway was lost.
fn without_gateway(table: &LinkTable) -> LinkTable {
    let as_unknown = |report: &LinkReport| LinkReport {
        state: LinkState::Unknown,
        peer: String::new(),
        transport: String::new(),
        reason: "the gateway of this cluster is not connected".to_owned(),
        relay: None,
        load: Default::default(),
        ..report.clone()
    };
    table
        .iter()
        .map(|(cluster, report)| (cluster.clone(), as_unknown(report)))
        .collect()
}
