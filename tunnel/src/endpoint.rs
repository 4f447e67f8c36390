//! Opens tunnels: listens for both transports on one address, and dials.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rand::Rng;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tombolo_clusterset::ClusterId;
use tombolo_daemon::connection_limit::ConnectionLimit;
use tombolo_daemon::pending_connections::PendingConnections;
use tombolo_daemon::seam::Seams;
use tombolo_trust::{Permit, Role, SpiffeId, Subject};

use crate::control::{Hello, Kind};
use crate::flow::IncomingFlow;
use crate::identity::LocalIdentity;
use crate::limits::{CLOSE_TIMEOUT, Limits, PING_INTERVAL, TUNNELS_PER_CLUSTER, UNVALIDATED_PER_SOURCE};
use crate::metrics::Metrics;
use crate::shell::cut::CutSet;
use crate::shell::quic;
use crate::shell::stalls::Stalls;
use crate::tunnel::{Tunnel, TunnelContext};

mod admit;
mod dial;
mod direct;
mod listen;

pub use dial::DialError;

/// How to dial.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TransportChoice {
    /// QUIC, and HTTP/2 where QUIC does not answer.
    #[default]
    Auto,
    /// QUIC only.
    Quic,
    /// HTTP/2 only.
    H2,
}

/// Configuration of an endpoint.
#[derive(Debug, Clone)]
pub struct EndpointConfig {
    /// The endpoint's cluster.
    pub cluster: ClusterId,
    /// Gateway or sidecar, as sent in the hello.
    pub kind: Kind,
    /// Address for UDP and TCP. With port 0 the operating system chooses one port for both. None: the endpoint only
    /// dials.
    pub listen: Option<SocketAddr>,
    /// Whether peers may open flows in tunnels that this endpoint dialled.
    pub reversible: bool,
    /// Interval of pings. Default: [`PING_INTERVAL`].
    pub ping_every: Duration,
    /// Default: [`Limits::default`].
    pub limits: Limits,
    /// Default: metrics that are not exported.
    pub metrics: Metrics,
}

impl EndpointConfig {
    /// A gateway, which accepts flows in all its tunnels.
    #[must_use]
    pub fn gateway(cluster: ClusterId, listen: Option<SocketAddr>) -> Self {
        Self {
            cluster,
            kind: Kind::Gateway,
            listen,
            reversible: true,
            ping_every: PING_INTERVAL,
            limits: Limits::default(),
            metrics: Metrics::default(),
        }
    }

    /// A sidecar, which only dials and accepts no flows.
    #[must_use]
    pub fn sidecar(cluster: ClusterId) -> Self {
        Self {
            kind: Kind::Sidecar,
            reversible: false,
            limits: Limits {
                window: crate::limits::SIDECAR_WINDOW,
                ..Limits::default()
            },
            ..Self::gateway(cluster, None)
        }
    }
}

/// Handles the tunnels and flows that peers open.
pub trait Accept: Send + Sync + 'static {
    /// Called for each tunnel that a peer opened, before any of its flows.
    fn tunnel(&self, tunnel: Tunnel);

    /// Called for each flow that a peer opens, in tunnels of both directions. The future runs in its own task until the
    /// flow ends.
    fn flow(&self, flow: IncomingFlow) -> BoxFuture<'static, ()>;
}

/// Accepts no flows; for endpoints that only dial.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoFlows;

impl Accept for NoFlows {
    fn tunnel(&self, _tunnel: Tunnel) {}

    fn flow(&self, flow: IncomingFlow) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            flow.refuse(
                crate::reply::Refusal::NotExported,
                "this process accepts no flows",
            )
            .await
        })
    }
}

/// With port 0: how many ports are tried. One that is free for TCP may be in use for UDP.
const PORTS_TRIED: u32 = 16;

/// Why an endpoint could not start.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The UDP socket could not be opened.
    #[error("tunnels over QUIC: {0}")]
    Udp(#[source] io::Error),
    /// The TCP listener could not be opened.
    #[error("tunnels over HTTP/2: {0}")]
    Tcp(#[source] io::Error),
}

/// Result of a drain.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DrainSummary {
    /// Flows that ended normally.
    pub ended: usize,
    /// Flows that were reset at the deadline.
    pub reset: usize,
}

/// Listens and dials. Cheap to clone. Everything closes when the last clone is dropped. QUIC sends no close message while a
/// path is congested. The peer then detects the end by a timeout.
#[derive(Clone)]
pub struct Endpoint {
    shared: Arc<Shared>,
    _stop: Arc<DropGuard>,
}

struct Shared {
    own: Hello,
    limits: Limits,
    ping_every: Duration,
    metrics: Metrics,
    identity: LocalIdentity,
    seams: Seams,
    handler: Arc<dyn Accept>,
    quic: quinn::Endpoint,
    local_addr: Option<SocketAddr>,
    cut: Arc<CutSet>,
    /// All tunnels by id.
    tunnels: Mutex<BTreeMap<u64, Tunnel>>,
    /// Inbound tunnels per identity.
    by_identity: ConnectionLimit<SpiffeId>,
    /// Inbound tunnels per cluster, because a cluster can issue any number of identities.
    by_cluster: ConnectionLimit<ClusterId>,
    next_id: AtomicU64,
    draining: AtomicBool,
    /// TCP connections before their hello.
    pending: PendingConnections<IpAddr>,
    /// QUIC connections before their hello. quinn keeps a connection for a while after its end, so an old one cannot be
    /// replaced.
    handshakes: Arc<Semaphore>,
    /// The part of `handshakes` from validated addresses.
    validated: ConnectionLimit<IpAddr>,
    /// The part of `handshakes` from addresses that may be forged.
    unvalidated: ConnectionLimit<IpAddr>,
    /// Addresses that answered over HTTP/2 but not over QUIC.
    silent: Mutex<BTreeMap<SocketAddr, dial::QuicFailures>>,
    stalls: Arc<Stalls<SpiffeId>>,
    tasks: TaskTracker,
    /// Cancelled when a drain begins. It closes the listening sockets, so that peers fail over at once.
    accepting: CancellationToken,
    stop: CancellationToken,
}

impl Endpoint {
    /// Opens the sockets, and listens if `config` has an address.
    ///
    /// # Errors
    /// [`BindError`] names the address and a solution.
    pub fn bind(
        config: EndpointConfig,
        identity: LocalIdentity,
        seams: Seams,
        handler: Arc<dyn Accept>,
    ) -> BoxFuture<'static, Result<Self, BindError>> {
        Box::pin(Self::open(config, identity, seams, handler))
    }

    async fn open(
        config: EndpointConfig,
        identity: LocalIdentity,
        seams: Seams,
        handler: Arc<dyn Accept>,
    ) -> Result<Self, BindError> {
        let EndpointConfig {
            cluster,
            kind,
            listen,
            reversible,
            ping_every,
            limits,
            metrics,
        } = config;
        let cut = Arc::new(CutSet::default());
        let server = match listen {
            Some(_) => Some(
                quic::server_config(identity.server_tls(dialler_permit(), &[quic::ALPN]), &limits)
                    .map_err(BindError::Udp)?,
            ),
            None => None,
        };
        let mut ports_left = PORTS_TRIED;
        let (listener, local_addr, quic) = loop {
            // TCP first: with port 0, UDP then uses the port that TCP got.
            let listener = match listen {
                Some(address) => Some(seams.network.listen(address).await.map_err(BindError::Tcp)?),
                None => None,
            };
            let local_addr = listener
                .as_ref()
                .map(|listener| listener.local_addr())
                .transpose()
                .map_err(BindError::Tcp)?;
            ports_left -= 1;
            let may_choose = listen.is_some_and(|address| address.port() == 0) && ports_left > 0;
            match quic::bind(
                local_addr,
                seams.network.as_ref(),
                server.clone(),
                Arc::clone(&cut),
            ) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && may_choose => {}
                quic => break (listener, local_addr, quic.map_err(BindError::Udp)?),
            }
        };
        let stop = CancellationToken::new();
        let shared = Arc::new(Shared {
            own: Hello {
                cluster,
                kind,
                reversible,
                direct: 0,
            },
            limits,
            ping_every,
            metrics,
            identity,
            seams,
            handler,
            quic,
            local_addr,
            cut,
            tunnels: Mutex::default(),
            by_identity: ConnectionLimit::new(config.limits.tunnels, config.limits.tunnels_per_identity),
            by_cluster: ConnectionLimit::new(config.limits.tunnels, TUNNELS_PER_CLUSTER),
            next_id: AtomicU64::new(1),
            draining: AtomicBool::new(false),
            pending: PendingConnections::new(limits.handshakes, limits.handshakes_per_source),
            handshakes: Arc::new(Semaphore::new(limits.handshakes)),
            validated: ConnectionLimit::new(limits.handshakes, limits.handshakes_per_source),
            unvalidated: ConnectionLimit::new(limits.handshakes, UNVALIDATED_PER_SOURCE),
            silent: Mutex::default(),
            stalls: Arc::new(Stalls::new(limits.stall_after, limits.stalled)),
            tasks: TaskTracker::new(),
            accepting: stop.child_token(),
            stop: stop.clone(),
        });
        if let Some(listener) = listener {
            shared.spawn_until(&shared.accepting, listen::quic);
            shared.spawn_until(&shared.accepting, |shared| listen::h2(shared, listener));
        }
        shared.spawn(admit::close_evicted);
        shared.tasks.spawn({
            let shared = Arc::clone(&shared);
            async move {
                shared.stop.cancelled().await;
                shared.close("the endpoint was closed");
            }
        });
        Ok(Self {
            shared,
            _stop: Arc::new(stop.drop_guard()),
        })
    }

    /// The listening address.
    #[must_use]
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.shared.local_addr
    }

    /// Opens a tunnel to a gateway of cluster `expect`. The timeout is 5 s. Dropping the future cancels the dial.
    ///
    /// # Errors
    /// [`DialError`] names the address.
    pub fn dial<'a>(
        &'a self,
        address: SocketAddr,
        expect: &'a ClusterId,
        transport: TransportChoice,
    ) -> BoxFuture<'a, Result<Tunnel, DialError>> {
        Box::pin(dial::dial(&self.shared, address, expect, transport))
    }

    /// Cuts the paths to these clusters, or to all peers, in both directions. Packets are dropped silently: nothing
    /// closes, and dials get no answer. All other paths are restored.
    pub fn set_cut(&self, clusters: BTreeSet<ClusterId>, everything: bool) {
        self.shared.cut.set(clusters, everything);
    }

    /// All open tunnels of both directions, oldest first.
    #[must_use]
    pub fn tunnels(&self) -> Vec<Tunnel> {
        self.shared.tunnels()
    }

    /// Number of QUIC connections before their hello.
    #[cfg(test)]
    pub(crate) fn handshakes_under_way(&self) -> usize {
        self.shared.limits.handshakes - self.shared.handshakes.available_permits()
    }

    /// Number of failed inbound connections.
    #[cfg(test)]
    pub(crate) fn failed_handshakes(&self) -> u64 {
        self.shared.metrics.failed_handshakes()
    }

    /// Accepts no new tunnels and flows, asks all peers to stop using the tunnels, and resets the remaining flows at
    /// the deadline.
    pub async fn drain(&self, deadline: Instant) -> DrainSummary {
        self.shared.draining.store(true, Ordering::Release);
        self.shared.accepting.cancel();
        self.shared.quic.set_server_config(None);
        let tunnels = self.tunnels();
        let before: usize = tunnels.iter().map(Tunnel::open_flows).sum();
        let grace = deadline.saturating_duration_since(Instant::now());
        for tunnel in &tunnels {
            tunnel.go_away("the gateway is shutting down", grace);
        }
        let all = async {
            for tunnel in &tunnels {
                tunnel.no_flows().await;
            }
        };
        // The remaining flows are counted below.
        drop(tokio::time::timeout_at(deadline, all).await);
        let reset: usize = tunnels.iter().map(Tunnel::open_flows).sum();
        if reset > 0 {
            self.shared.metrics.reset_at_drain(reset);
        } else {
            // The last bytes have arrived once the peers report that they have no flows left.
            let gone = async {
                for tunnel in &tunnels {
                    tunnel.closed().await;
                }
            };
            drop(tokio::time::timeout_at(deadline, gone).await);
        }
        self.close("the gateway has shut down");
        // Wait briefly until the peers have received the close.
        drop(tokio::time::timeout(CLOSE_TIMEOUT, self.shared.quic.wait_idle()).await);
        DrainSummary {
            ended: before.saturating_sub(reset),
            reset,
        }
    }

    /// Closes everything at once.
    pub fn close(&self, reason: &str) {
        self.shared.close(reason);
        self.shared.stop.cancel();
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint")
            .field("own", &self.shared.own)
            .field("local_addr", &self.shared.local_addr)
            .finish_non_exhaustive()
    }
}

/// The identities that may dial a gateway: other gateways, sidecars and workloads.
fn dialler_permit() -> Permit {
    Permit::custom("a gateway, a sidecar or a workload", |id| {
        matches!(
            id.subject(),
            Subject::Role {
                role: Role::Gateway | Role::Sidecar,
                ..
            } | Subject::Workload { .. }
        )
    })
}

impl Shared {
    /// Spawns a task that ends with the endpoint.
    fn spawn<F>(self: &Arc<Self>, task: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_until(&self.stop, task);
    }

    fn spawn_until<F>(self: &Arc<Self>, stop: &CancellationToken, task: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (task, stop) = (task(Arc::clone(self)), stop.clone());
        self.tasks.spawn(async move {
            tokio::select! {
                () = task => {}
                () = stop.cancelled() => {}
            }
        });
    }

    /// The hello for a new tunnel. A gateway that listens accepts direct connections for it.
    fn hello(&self) -> Hello {
        let listens = self.own.kind == Kind::Gateway && self.local_addr.is_some();
        let direct = if listens {
            self.seams.entropy.rng().random_range(1..=u64::MAX)
        } else {
            0
        };
        Hello {
            direct,
            ..self.own.clone()
        }
    }

    fn tunnels(&self) -> Vec<Tunnel> {
        self.tunnels.lock().values().cloned().collect()
    }

    fn close(&self, reason: &str) {
        self.draining.store(true, Ordering::Release);
        for tunnel in self.tunnels() {
            tunnel.close(reason);
        }
        self.quic.close(quinn::VarInt::from_u32(0), reason.as_bytes());
    }

    fn surroundings(&self) -> TunnelContext {
        TunnelContext {
            reversible: self.own.reversible,
            limits: self.limits,
            ping_every: self.ping_every,
            metrics: self.metrics.clone(),
            seams: self.seams.clone(),
            tasks: self.tasks.clone(),
            stalls: Arc::clone(&self.stalls),
        }
    }
}
