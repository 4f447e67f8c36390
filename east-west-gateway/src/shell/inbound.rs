//! Handles the tunnels and flows that peers open.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_proxy::PortId;
use tombolo_proxy::telemetry::FlowError;
use tombolo_tunnel::{Accept, IncomingFlow, Kind, Refusal, Tunnel};
use tracing::warn;

use super::context::Context;
use crate::admission::{admit, refuse, relay};

/// The handler of all tunnels of this gateway.
pub(super) struct Inbound {
    pub(super) context: Arc<Context>,
    /// Receives the tunnels that other gateways dialled.
    pub(super) tunnels: mpsc::Sender<Tunnel>,
}

impl Accept for Inbound {
    fn tunnel(&self, tunnel: Tunnel) {
        // A sidecar's tunnel carries flows, but it is no link between clusters.
        if tunnel.peer_kind() != Kind::Gateway || !tunnel.takes_flows() {
            return;
        }
        if self.tunnels.try_send(tunnel.clone()).is_err() {
            warn!(cluster = %tunnel.cluster(), "too many new tunnels at once; this one is closed and dialled again");
            tunnel.close("too many new tunnels at once");
        }
    }

    fn flow(&self, flow: IncomingFlow) -> BoxFuture<'static, ()> {
        let other = (flow.header().cluster.clone()).filter(|cluster| *cluster != self.context.site.cluster);
        let admission = self.check_admission(&flow, other.as_ref());
        Box::pin(Arc::clone(&self.context.proxy).serve_peer(flow, other, admission))
    }
}

impl Inbound {
    /// Whether the peer may open `flow`, which goes to an export or to the cluster `other`.
    fn check_admission(&self, flow: &IncomingFlow, other: Option<&ClusterId>) -> Result<(), FlowError> {
        let header = flow.header();
        let tunnel = flow.tunnel();
        let is_own_sidecar =
            tunnel.peer_kind() == Kind::Sidecar && *tunnel.cluster() == self.context.site.cluster;
        // Otherwise two gateways could send a flow back and forth.
        if other.is_some() && !is_own_sidecar {
            let detail = "only sidecars of this cluster can reach other clusters through its gateway";
            return refuse(Refusal::NotGranted, detail.to_owned());
        }
        if self.context.shutdown.is_draining() {
            return refuse(Refusal::Draining, "the gateway is shutting down".to_owned());
        }
        let Some(snapshot) = self.context.snapshots.current() else {
            return refuse(Refusal::NoEndpoint, "the gateway has no snapshot yet".to_owned());
        };

        let port = PortId {
            scope: Scope::Clusterset,
            service: header.service.clone(),
            protocol: header.protocol,
            port: header.port,
        };
        // The pod with a name may have another address by now. Routing finds it among those of the export.
        let endpoint = header.endpoint.filter(|_| header.hostname.is_none());
        match other {
            Some(cluster) => relay(cluster, &port, &snapshot),
            None => admit(tunnel.cluster(), &port, endpoint, &snapshot),
        }
    }
}
