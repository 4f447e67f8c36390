//! Flows through tunnels to other clusters.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::IpAddr;
use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::policy::requires_end_to_end;
use tombolo_pool::{NoTunnel, Pool, Request};
use tombolo_tunnel::{ClientPod, FlowHeader, FlowPath, Handling, OpenError, Refusal, Tunnel};

use super::delay::Delay;
use super::error::ConnectError;
use super::lost_cluster::alternative;
use super::multiplexed::{Key, MultiplexedStream, NewConnection};
use super::replicas;
use super::{Backend, DatagramBackend, Success, link};
use crate::callee::PortId;
use crate::codec::Version;
use crate::transport::mtls::{Server, is_workload};
use crate::transport::nested::Offer;
use crate::transport::opening::Content;
use crate::upstream::Upstream;
use crate::upstream::retirement::{FALLBACK_AGE_MAX, Retirement, Way};
use crate::upstream::route::{Places, Route};

/// How long a flow waits for a tunnel that is being dialled or replaced. A gateway restarts in less time.
/// Other attempts run meanwhile.
const TUNNEL_WAIT: Duration = Duration::from_secs(1);

/// How often a flow that waits in a silent tunnel looks for another.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Supplies tunnels that lead to other clusters. Those of a sidecar may end at a gateway of its own cluster.
pub trait Tunnels: Send + Sync + Debug {
    /// The pool that has them.
    fn pool(&self) -> &Pool;

    /// The best tunnel for a new flow.
    fn next<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Tunnel, NoTunnel>>;
}

impl Tunnels for Pool {
    fn pool(&self) -> &Pool {
        self
    }

    fn next<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Tunnel, NoTunnel>> {
        Box::pin(Pool::next(self, request))
    }
}

/// Where a flow goes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Destination<'d> {
    pub(super) cluster: &'d ClusterId,
    /// None: the gateway of that cluster chooses.
    pub(super) endpoint: Option<IpAddr>,
    /// Whether a connection without gateways may become possible.
    pub(super) is_fallback: bool,
    pub(super) delay: &'d Delay,
    /// The flow of a sidecar that this gateway passes on.
    pub(super) opener: Option<&'d FlowPath>,
    pub(super) places: &'d Places,
}

impl Destination<'_> {
    /// The flow waits for a further tunnel.
    fn on_delay(&self) {
        self.delay.set();
        if let Some(opener) = self.opener {
            opener.announce_delay();
        }
    }
}

/// A flow that the other cluster has accepted.
struct AcceptedFlow {
    backend: Backend,
    handling: Handling,
    path: FlowPath,
}

impl AcceptedFlow {
    fn into_success(self, upstream: &Upstream, destination: Destination<'_>) -> Success {
        let now = upstream.process.now();
        let retirement = Retirement {
            idle_at: destination.is_fallback.then(|| now + FALLBACK_AGE_MAX),
            ..Retirement::of_way(Way::Flow(self.path))
        };

        Success {
            backend: self.backend,
            handling: self.handling,
            retirement,
        }
    }
}

/// Opens a flow, or a stream in a multiplexed flow between two sidecars.
pub(super) async fn open(
    upstream: &Upstream,
    route: &Route,
    destination: Destination<'_>,
) -> Result<Success, ConnectError> {
    let cluster = destination.cluster;
    let Some(port) = route.callee.service() else {
        let reason = "only services are reachable in other clusters".to_owned();
        let cluster = cluster.clone();
        return Err(NoTunnel { cluster, reason }.into());
    };

    let own = upstream.process.identity.id();
    let is_sidecar = is_workload(&own);

    let header = FlowHeader {
        service: port.service.clone(),
        port: port.port,
        protocol: port.protocol,
        endpoint: destination.endpoint,
        hostname: route.hostname.clone(),
        source: route.source.as_deref().cloned().unwrap_or(own),
        client: route.client,
        is_http1: route.version == Some(Version::Http1),
        payload: route.payload,
        cluster: None,
        places: None,
        client_hello: route.client_hello.clone(),
        pod: route.pod.clone(),
        caller: route.caller.clone(),
    };

    if is_sidecar && port.protocol == Protocol::Tcp {
        return open_nested(upstream, port, destination, header).await;
    }
    if is_sidecar && is_end_to_end(upstream, port) {
        return Err(ConnectError::NotEndToEnd(cluster.clone()));
    }

    let flow = open_with_pod(upstream, port, destination, header).await?;
    Ok(flow.into_success(upstream, destination))
}

/// Only the other cluster knows whether its rules need the name or labels of a new pod. So the flow waits for it only
/// after a refusal.
async fn open_with_pod(
    upstream: &Upstream,
    port: &PortId,
    destination: Destination<'_>,
    mut header: FlowHeader,
) -> Result<AcceptedFlow, ConnectError> {
    if let Some(caller) = header.caller.clone().filter(|caller| caller.is_pending) {
        match open_in_best_tunnel(upstream, port, destination, header.clone()).await {
            Err(ConnectError::Tunnel(OpenError::Refused {
                refusal: Refusal::NotGranted,
                ..
            })) => {}
            opened => return opened,
        }

        header.caller = Some(upstream.pods.complete(&caller, &upstream.process).await);
        if header.pod == ClientPod::Pending {
            header.pod = upstream.pods.name(caller.address);
        }
    }

    open_in_best_tunnel(upstream, port, destination, header).await
}

/// Opens the flow of a sidecar, with mTLS to the sidecar of the endpoint if that is possible.
async fn open_nested(
    upstream: &Upstream,
    port: &PortId,
    destination: Destination<'_>,
    mut header: FlowHeader,
) -> Result<Success, ConnectError> {
    let process = &upstream.process;
    let cluster = destination.cluster;
    let multiplexed = &upstream.connector.multiplexed;
    let failed = |source| ConnectError::Nested {
        cluster: cluster.clone(),
        source,
    };

    let key = (destination.endpoint.filter(|_| header.is_http1)).map(|endpoint| Key::Flow {
        cluster: cluster.clone(),
        port: port.clone(),
        endpoint,
        places: destination.places.clone(),
    });

    let mut _turn = None;
    if let Some(key) = &key {
        match multiplexed
            .open_or_turn(key, destination.delay, || process.now())
            .await
        {
            Break(stream) => return Ok(stream.into()),
            Continue(turn) => _turn = turn,
        }
    }

    let began = process.now();
    let server = Server {
        cluster,
        namespace: &port.service.namespace,
    };
    let content = key.as_ref().map_or(Content::Connection, |_| Content::Streams);
    let (offer, hello) = Offer::new(&process.identity, server, content).map_err(failed)?;
    header.client_hello = Some(hello);

    let flow = open_in_best_tunnel(upstream, port, destination, header).await?;
    let mut success = flow.into_success(upstream, destination);
    if !success.handling.is_nested {
        return if is_end_to_end(upstream, port) {
            Err(ConnectError::NotEndToEnd(cluster.clone()))
        } else {
            Ok(success)
        };
    }

    let (flow, _) = success.backend.into_stream().map_err(failed)?;
    let stream = offer.finish(flow).await.map_err(failed)?;
    let Some(key) = key else {
        success.backend = Backend::Connection(stream, None);
        return Ok(success);
    };

    let now = process.now();
    let rtt = link(&upstream.links.borrow(), cluster).rtt;
    let new = NewConnection {
        stream,
        own: None,
        rtt: Some(rtt.unwrap_or(now - began)),
        retirement: success.retirement,
    };

    multiplexed
        .add(&key, new, now)
        .await
        .map(Success::from)
        .map_err(failed)
}

impl From<MultiplexedStream> for Success {
    fn from(multiplexed: MultiplexedStream) -> Self {
        Self {
            backend: Backend::Connection(multiplexed.stream, None),
            handling: Handling {
                is_nested: true,
                reads_requests: true,
            },
            retirement: multiplexed.retirement,
        }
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

/// Opens the flow in the best tunnel to `cluster`, or in the next one when a tunnel takes no flows or is
/// silent.
async fn open_in_best_tunnel(
    upstream: &Upstream,
    port: &PortId,
    destination: Destination<'_>,
    mut header: FlowHeader,
) -> Result<AcceptedFlow, ConnectError> {
    let tunnels = upstream.connector.tunnels.as_ref();
    let cluster = destination.cluster;
    let first = Request {
        cluster,
        protocol: header.protocol,
        tried: &BTreeSet::new(),
        wait: TUNNEL_WAIT,
        on_delay: &|| destination.on_delay(),
    };

    let mut tunnel = tunnels.next(first).await?;
    let mut tried = BTreeSet::new();

    loop {
        tried.insert(tunnel.id());
        header.cluster = (tunnel.cluster() != cluster).then(|| cluster.clone());
        header.places = destination.places.clone().filter(|_| header.cluster.is_some());

        // No payload has been sent, so the flow can still move.
        let opened = tokio::select! {
            biased;
            opened = open_at_peer(upstream, &tunnel, &header, destination) => opened,
            other = wait_for_other_tunnel(tunnels, Request { tried: &tried, ..first }, &tunnel) => {
                // The silent tunnel may be the only one again later.
                tried.remove(&tunnel.id());
                tunnel = other;
                continue;
            }
        };

        match opened {
            Ok(flow) => {
                let places = destination.places.clone();
                flow.path
                    .set_alternative(alternative(upstream, port, places, tunnel.cluster()));
                return Ok(flow);
            }
            Err(error) if error.is_of_tunnel() => {
                let wait = if error.has_gone() {
                    TUNNEL_WAIT
                } else {
                    Duration::ZERO
                };
                let request = Request {
                    tried: &tried,
                    wait,
                    ..first
                };
                tunnel = tunnels.next(request).await.map_err(|_| error)?;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// The last gateway connects a TCP flow to its pod, so only there another replica may do better.
async fn open_at_peer(
    upstream: &Upstream,
    tunnel: &Tunnel,
    header: &FlowHeader,
    destination: Destination<'_>,
) -> Result<AcceptedFlow, OpenError> {
    let open = |tunnel| open_in_tunnel(tunnel, header, destination);

    if header.cluster.is_none() && header.protocol == Protocol::Tcp {
        replicas::open_at_any(upstream, tunnel, open).await
    } else {
        open(tunnel.clone()).await
    }
}

async fn open_in_tunnel(
    tunnel: Tunnel,
    header: &FlowHeader,
    destination: Destination<'_>,
) -> Result<AcceptedFlow, OpenError> {
    if header.protocol == Protocol::Udp {
        let flow = Box::new(tunnel.open_udp(header).await?);
        return Ok(AcceptedFlow {
            path: flow.path(),
            backend: Backend::Datagrams(DatagramBackend::Tunnel(flow)),
            handling: Handling::default(),
        });
    }

    let delay = destination.delay.clone();
    let (flow, handling) = tunnel
        .open_with(header, destination.opener, move || delay.set())
        .await?;
    Ok(AcceptedFlow {
        path: flow.path(),
        backend: Backend::Flow(Box::new(flow)),
        handling,
    })
}

/// Resolves with another tunnel that answers while `silent` does not.
async fn wait_for_other_tunnel(tunnels: &dyn Tunnels, request: Request<'_>, silent: &Tunnel) -> Tunnel {
    let request = Request {
        wait: Duration::ZERO,
        ..request
    };

    loop {
        silent.until_silent().await;

        match tunnels.next(request).await {
            Ok(other) if silent.is_silent() && !other.is_silent() => return other,
            Ok(_) | Err(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}
