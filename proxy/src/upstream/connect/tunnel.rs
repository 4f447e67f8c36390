//! Flows through tunnels to other clusters.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::endpoint::Protocol;
use tombolo_tunnel::{FlowHeader, OpenError, Tunnel};

use super::error::{ConnectError, NoTunnel};
use super::{Backend, DatagramBackend};
use crate::codec::Version;
use crate::upstream::Upstream;
use crate::upstream::route::Route;

/// How long a flow waits for a tunnel that is being dialled or replaced. A gateway restarts in less time. Other attempts run
/// meanwhile.
const TUNNEL_WAIT: Duration = Duration::from_secs(1);

/// Supplies tunnels to other clusters. Each role has its own way to keep them.
pub trait Tunnels: Send + Sync + Debug {
    /// The best tunnel to `cluster` whose id is not in `tried`. Waits for one for at most `wait`.
    fn next<'a>(
        &'a self,
        cluster: &'a ClusterId,
        tried: &'a BTreeSet<u64>,
        wait: Duration,
    ) -> BoxFuture<'a, Result<Tunnel, NoTunnel>>;
}

/// Opens the flow in the best tunnel to `cluster`, or in the next one when a tunnel takes no flows.
pub(super) async fn open(
    upstream: &Upstream,
    route: &Route,
    cluster: &ClusterId,
    endpoint: Option<IpAddr>,
) -> Result<Backend, ConnectError> {
    let Some(target) = route.callee.service() else {
        let reason = "only services are reachable in other clusters".to_owned();
        let cluster = cluster.clone();
        return Err(NoTunnel { cluster, reason }.into());
    };
    let named = route.source.as_deref();
    let mut header = FlowHeader {
        service: target.service.clone(),
        port: target.port,
        protocol: target.protocol,
        endpoint,
        source: named.cloned().unwrap_or_else(|| upstream.process.identity.id()),
        client: route.client,
        is_http1: route.version == Some(Version::Http1),
        cluster: None,
    };
    let mut tried = BTreeSet::new();
    let mut failed: Option<OpenError> = None;
    loop {
        let may_come = failed.as_ref().is_none_or(OpenError::has_gone);
        let wait = if may_come { TUNNEL_WAIT } else { Duration::ZERO };
        let tunnel = match upstream.connector.tunnels.next(cluster, &tried, wait).await {
            Ok(tunnel) => tunnel,
            Err(none) => return Err(failed.map_or(ConnectError::NoTunnel(none), ConnectError::Tunnel)),
        };
        tried.insert(tunnel.id());
        header.cluster = (tunnel.cluster() != cluster).then(|| cluster.clone());
        let opened = match target.protocol {
            Protocol::Udp => {
                let opened = tunnel.open_udp(&header).await;
                opened.map(|flow| Backend::Datagrams(DatagramBackend::Tunnel(Box::new(flow))))
            }
            Protocol::Tcp | Protocol::Sctp => {
                let opened = tunnel.open(&header).await;
                opened.map(|flow| Backend::Flow(Box::new(flow)))
            }
        };
        match opened {
            Err(error) if error.is_of_tunnel() => failed = Some(error),
            opened => return Ok(opened?),
        }
    }
}
