//! Provides the gateway's tunnels to the proxy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tombolo_clusterset::ClusterId;
use tombolo_proxy::upstream::{NoTunnel, Tunnels};
use tombolo_tunnel::Tunnel;

use super::context::LinkView;

/// The tunnels of the newest link view.
#[derive(Debug)]
pub(super) struct LinkTunnels(pub(super) watch::Receiver<Arc<LinkView>>);

impl Tunnels for LinkTunnels {
    fn next<'a>(
        &'a self,
        cluster: &'a ClusterId,
        tried: &'a BTreeSet<u64>,
        wait: Duration,
    ) -> BoxFuture<'a, Result<Tunnel, NoTunnel>> {
        Box::pin(async move {
            let mut views = self.0.clone();
            let find = |view: &LinkView| {
                let mut tunnels = view.tunnels.get(cluster)?.iter();
                tunnels.find(|tunnel| !tried.contains(&tunnel.id())).cloned()
            };
            let found = views.wait_for(|view| find(view).is_some());
            let found = tokio::time::timeout(wait, found).await;
            let tunnel = found.ok().and_then(Result::ok).and_then(|view| find(&view));
            tunnel.ok_or_else(|| self.none(cluster))
        })
    }
}

impl LinkTunnels {
    fn none(&self, cluster: &ClusterId) -> NoTunnel {
        let view = self.0.borrow();
        let reason = match view.reports.get(cluster) {
            None => "the cluster is not a member of the clusterset",
            Some(report) => &report.reason,
        };
        NoTunnel {
            cluster: cluster.clone(),
            reason: reason.to_owned(),
        }
    }
}
