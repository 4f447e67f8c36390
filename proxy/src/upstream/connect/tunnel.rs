//! Flows through tunnels to other clusters.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::endpoint::Protocol;
use tombolo_clusterset::policy::requires_end_to_end;
use tombolo_tunnel::{ClientPod, FlowHeader, OpenError, Refusal, Tunnel};

use super::error::{ConnectError, NoTunnel};
use super::{Backend, DatagramBackend};
use crate::callee::PortId;
use crate::codec::Version;
use crate::mtls::is_workload;
use crate::mtls::nested::Offer;
use crate::stream::of_flow;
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

/// Opens the flow in the best tunnel to `cluster`, or in the next one when a tunnel takes no flows. Returns whether it carries TLS
/// from pod to pod.
pub(super) async fn open(
    upstream: &Upstream,
    route: &Route,
    cluster: &ClusterId,
    endpoint: Option<IpAddr>,
) -> Result<(Backend, bool), ConnectError> {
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
        client_hello: route.client_hello.clone(),
        pod: route.pod.clone(),
    };
    let identity = &upstream.process.identity;
    // Only the other cluster knows whether its rules need the name of a new pod. So the flow waits for it only after a refusal.
    if header.pod == ClientPod::Pending {
        match in_best_tunnel(upstream, cluster, header.clone()).await {
            Err(ConnectError::Tunnel(OpenError::Refused {
                refusal: Refusal::NotGranted,
                ..
            })) => {
                header.pod = upstream
                    .pods
                    .wait_for(route.client.ip(), upstream.process.now())
                    .await
            }
            opened => return opened,
        }
    }
    if !is_workload(&identity.id()) {
        return in_best_tunnel(upstream, cluster, header).await;
    }
    let is_required = is_end_to_end(upstream, target);
    let refused = || ConnectError::NotEndToEnd(cluster.clone());
    if target.protocol != Protocol::Tcp {
        return match is_required {
            true => Err(refused()),
            false => in_best_tunnel(upstream, cluster, header).await,
        };
    }
    let failed = |source| ConnectError::Nested {
        cluster: cluster.clone(),
        source,
    };
    let (offer, hello) = Offer::new(identity, cluster, &target.service.namespace).map_err(failed)?;
    header.client_hello = Some(hello);
    match in_best_tunnel(upstream, cluster, header).await? {
        (Backend::Flow(flow), true) => {
            let stream = offer.finish(of_flow(flow)).await.map_err(failed)?;
            Ok((Backend::Connection(stream, None), true))
        }
        _ if is_required => Err(refused()),
        opened => Ok(opened),
    }
}

/// Whether callers must not send anything that gateways can read.
fn is_end_to_end(upstream: &Upstream, port: &PortId) -> bool {
    let snapshot = upstream.process.snapshots.current();
    let import = snapshot
        .as_ref()
        .and_then(|snapshot| snapshot.imports.get(&port.service));
    import.is_some_and(|import| requires_end_to_end(&import.spec))
}

async fn in_best_tunnel(
    upstream: &Upstream,
    cluster: &ClusterId,
    mut header: FlowHeader,
) -> Result<(Backend, bool), ConnectError> {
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
        let opened = match header.protocol {
            Protocol::Udp => {
                let opened = tunnel.open_udp(&header).await;
                opened.map(|flow| (Backend::Datagrams(DatagramBackend::Tunnel(Box::new(flow))), false))
            }
            Protocol::Tcp | Protocol::Sctp => {
                let opened = tunnel.open_nested(&header).await;
                opened.map(|(flow, is_nested)| (Backend::Flow(Box::new(flow)), is_nested))
            }
        };
        match opened {
            Err(error) if error.is_of_tunnel() => failed = Some(error),
            opened => return Ok(opened?),
        }
    }
}
