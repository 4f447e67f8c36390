//! The feed of the gateway's links.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::reachability::LinkState;
use tombolo_daemon::seam::Seams;
use tracing::warn;

use super::connect_uds;
use super::subscription::{Event, TaskGuard, follow};
use crate::convert::LinkReport;
use crate::v1;
use crate::v1::gateway_client::GatewayClient;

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
        let (sender, newest) = watch::channel(Arc::new(LinkTable::new()));
        let client = GatewayClient::new(connect_uds(socket, Arc::clone(&seams.network)));
        let task = tokio::spawn(async move {
            let open = || {
                let mut client = client.clone();
                async move { client.watch_links(v1::WatchLinksRequest {}).await }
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

/// The table after the connection to the gateway was lost.
fn without_gateway(table: &LinkTable) -> LinkTable {
    let as_unknown = |report: &LinkReport| LinkReport {
        state: LinkState::Unknown,
        peer: String::new(),
        transport: String::new(),
        reason: "the gateway of this cluster is not connected".to_owned(),
        relay: None,
        ..report.clone()
    };
    table
        .iter()
        .map(|(cluster, report)| (cluster.clone(), as_unknown(report)))
        .collect()
}
