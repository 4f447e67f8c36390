//! Gives the flows of a sidecar a tunnel to the gateway that is their first hop.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::timeout;
use tombolo_clusterset::{ClusterId, LinkState};
use tombolo_pool::{NoTunnel, Pool, Request};
use tombolo_proxy::upstream::Tunnels;
use tombolo_tunnel::Tunnel;
use tombolo_wire::local::LinkTable;

use crate::topology::Topology;

/// How long a flow waits for a tunnel to its best first hop, if it has another one. A handshake on this machine takes a few
/// milliseconds.
const FIRST_HOP_WAIT: Duration = Duration::from_millis(500);

/// The tunnels of this sidecar.
#[derive(Debug)]
pub(super) struct Gateways {
    pub(super) pool: Pool,
    pub(super) cluster: ClusterId,
    pub(super) topology: Topology,
    /// The links of the gateway on this machine.
    pub(super) reported: watch::Receiver<Arc<LinkTable>>,
}

impl Tunnels for Gateways {
    fn pool(&self) -> &Pool {
        &self.pool
    }

    fn next<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Tunnel, NoTunnel>> {
        Box::pin(async move {
            let through = |cluster, wait| {
                self.pool.next(Request {
                    cluster,
                    wait,
                    ..request
                })
            };
            let hops = self.first_hops(request.cluster);
            let [best, other] = hops[..] else {
                return through(hops[0], request.wait).await;
            };

            if let Ok(Ok(tunnel)) = timeout(FIRST_HOP_WAIT, through(best, Duration::ZERO)).await {
                return Ok(tunnel);
            }

            let both = [best, other].map(|hop| Box::pin(through(hop, request.wait)));
            futures_util::future::select_ok(both)
                .await
                .map(|(tunnel, _)| tunnel)
        })
    }
}

impl Gateways {
    /// One or two clusters, best first. One whose gateways do not answer comes last.
    fn first_hops<'c>(&'c self, cluster: &'c ClusterId) -> Vec<&'c ClusterId> {
        let view = self.pool.view();
        let is_lost = |hop: &ClusterId| {
            (view.links.get(hop))
                .is_some_and(|link| matches!(link.state, LinkState::Suspect | LinkState::Down))
        };

        let mut hops = self
            .topology
            .first_hops(&self.cluster, cluster, &self.reported.borrow());
        hops.sort_by_key(|hop| is_lost(hop));
        hops
    }
}
