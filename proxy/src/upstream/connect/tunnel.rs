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
use super::silence::alternative;
use super::{Backend, DatagramBackend, Success};
use crate::callee::PortId;
use crate::codec::Version;
use crate::mtls::is_workload;
use crate::mtls::nested::Offer;
use crate::upstream::Upstream;
use crate::upstream::route::Route;

/// How long a flow waits for a tunnel that is being dialled or replaced. A gateway restarts in less time. Other attempts run
/// meanwhile.
const TUNNEL_WAIT: Duration = Duration::from_secs(1);

/// How often a flow that waits in a silent tunnel looks for another.
const LOOK_EVERY: Duration = Duration::from_millis(100);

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

/// Opens the flow in the best tunnel to `cluster`, or in the next one when a tunnel takes no flows or is silent.
pub(super) async fn open(
    upstream: &Upstream,
    route: &Route,
    cluster: &ClusterId,
    endpoint: Option<IpAddr>,
) -> Result<Success, ConnectError> {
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
        match in_best_tunnel(upstream, target, cluster, header.clone()).await {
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
        return in_best_tunnel(upstream, target, cluster, header).await;
    }
    let is_required = is_end_to_end(upstream, target);
    let refused = || ConnectError::NotEndToEnd(cluster.clone());
    if target.protocol != Protocol::Tcp {
        return match is_required {
            true => Err(refused()),
            false => in_best_tunnel(upstream, target, cluster, header).await,
        };
    }
    let failed = |source| ConnectError::Nested {
        cluster: cluster.clone(),
        source,
    };
    let (offer, hello) = Offer::new(identity, cluster, &target.service.namespace).map_err(failed)?;
    header.client_hello = Some(hello);
    match in_best_tunnel(upstream, target, cluster, header).await? {
        Success {
            backend: Backend::Flow(flow),
            is_nested: true,
            path,
        } => {
            let stream = offer.finish(flow.into()).await.map_err(failed)?;
            Ok(Success {
                backend: Backend::Connection(stream, None),
                is_nested: true,
                path,
            })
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
    port: &PortId,
    cluster: &ClusterId,
    mut header: FlowHeader,
) -> Result<Success, ConnectError> {
    let tunnels = upstream.connector.tunnels.as_ref();
    let mut tried = BTreeSet::new();
    let mut tunnel = tunnels.next(cluster, &tried, TUNNEL_WAIT).await?;

    loop {
        tried.insert(tunnel.id());
        header.cluster = (tunnel.cluster() != cluster).then(|| cluster.clone());

        // No payload has been sent, so the flow can still move.
        let opened = tokio::select! {
            biased;
            opened = in_tunnel(&tunnel, &header) => opened,
            other = way_around(tunnels, cluster, &tunnel, &tried) => {
                // The silent tunnel may be the only one again later.
                tried.remove(&tunnel.id());
                tunnel = other;
                continue;
            }
        };

        match opened {
            Ok(success) => {
                if let Some(path) = &success.path {
                    path.set_alternative(alternative(upstream, port, tunnel.cluster()));
                }
                return Ok(success);
            }
            Err(error) if error.is_of_tunnel() => {
                let wait = if error.has_gone() {
                    TUNNEL_WAIT
                } else {
                    Duration::ZERO
                };
                tunnel = tunnels.next(cluster, &tried, wait).await.map_err(|_| error)?;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

async fn in_tunnel(tunnel: &Tunnel, header: &FlowHeader) -> Result<Success, OpenError> {
    if header.protocol == Protocol::Udp {
        let flow = Box::new(tunnel.open_udp(header).await?);
        return Ok(Success {
            path: Some(flow.path()),
            backend: Backend::Datagrams(DatagramBackend::Tunnel(flow)),
            is_nested: false,
        });
    }

    let (flow, is_nested) = tunnel.open_nested(header).await?;
    Ok(Success {
        path: Some(flow.path()),
        backend: Backend::Flow(Box::new(flow)),
        is_nested,
    })
}

/// Resolves with another tunnel that answers while `silent` does not.
async fn way_around(
    tunnels: &dyn Tunnels,
    cluster: &ClusterId,
    silent: &Tunnel,
    tried: &BTreeSet<u64>,
) -> Tunnel {
    loop {
        silent.until_silent().await;

        match tunnels.next(cluster, tried, Duration::ZERO).await {
            Ok(other) if silent.is_silent() && !other.is_silent() => return other,
            Ok(_) | Err(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}
