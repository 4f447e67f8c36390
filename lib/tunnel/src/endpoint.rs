//! Opens tunnels: listens for both transports on one address, and dials.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tombolo_clusterset::{ClusterId, LinkProfile};
use tombolo_daemon::connection_limit::ConnectionLimit;
use tombolo_daemon::pending_connections::PendingConnections;
use tombolo_daemon::seam::Seams;
use tombolo_trust::{Permit, Role, SpiffeId, Subject};

use crate::control::{Hello, Kind};
use crate::identity::LocalIdentity;
use crate::limits::{CLOSE_TIMEOUT, Limits, TUNNELS_PER_CLUSTER, UNVALIDATED_PER_SOURCE};
use crate::liveness::RESET_AFTER;
use crate::metrics::{Metrics, ResetReason, Transport};
use crate::shell::cut::CutSet;
use crate::shell::quic::{self, QuicEndpoint};
use crate::tunnel::{Accept, Supervisors, Tunnel};
use crate::tunnel_state::TunnelContext;
use crate::window::Budget;

mod admit;
mod dial;
mod fallback;
mod listen;

pub use dial::DialError;

/// How to dial.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TransportChoice {
    /// HTTP/2, and QUIC where TCP does not answer.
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
    /// Address for UDP and TCP. With port 0 the operating system chooses one port for both. None: the
    /// endpoint only dials.
    pub listen: Option<SocketAddr>,
    /// Whether an earlier process may still have the UDP port, for its open tunnels. QUIC is then accepted
    /// once the port is free.
    pub waits_for_udp: bool,
    /// Whether peers may open flows in tunnels that this endpoint dialled.
    pub reversible: bool,
    /// The timing of pings. Default: [`LinkProfile::LAN`].
    pub profile: LinkProfile,
    /// Default: [`RESET_AFTER`].
    pub reset_after: Duration,
    /// Default: [`Limits::default`].
    pub limits: Limits,
    /// A budget that other readers of the process use too. Default: the endpoint has its own, of [`Limits::budget`].
    pub shared_budget: Option<Arc<Budget>>,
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
            waits_for_udp: false,
            reversible: true,
            profile: LinkProfile::LAN,
            reset_after: RESET_AFTER,
            limits: Limits::default(),
            shared_budget: None,
            metrics: Metrics::default(),
        }
    }

    /// A sidecar, which only dials and accepts no flows.
    #[must_use]
    pub fn sidecar(cluster: ClusterId) -> Self {
        Self {
            kind: Kind::Sidecar,
            reversible: false,
            ..Self::gateway(cluster, None)
        }
    }
}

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

/// Listens and dials. Cheap to clone. Everything closes when the last clone is dropped. QUIC sends no close
/// message while a path is congested. The peer then detects the end by a timeout.
#[derive(Clone)]
pub struct Endpoint {
    inner: Arc<Inner>,
    _stop: Arc<DropGuard>,
}

struct Inner {
    own: Hello,
    limits: Limits,
    profile: LinkProfile,
    metrics: Metrics,
    identity: LocalIdentity,
    seams: Seams,
    handler: Arc<dyn Accept>,
    /// Empty while the endpoint does not listen for QUIC.
    quic: OnceLock<QuicEndpoint>,
    budget: Arc<Budget>,
    supervisors: Arc<Supervisors>,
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
    stops_at: Arc<OnceLock<Instant>>,
    /// TCP connections before their hello.
    pending: PendingConnections<IpAddr>,
    /// QUIC connections before their hello. quinn keeps a connection for a while after its end, so an old one
    /// cannot be replaced.
    handshakes: Arc<Semaphore>,
    /// The part of `handshakes` from validated addresses.
    validated: ConnectionLimit<IpAddr>,
    /// The part of `handshakes` from addresses that may be forged.
    unvalidated: ConnectionLimit<IpAddr>,
    /// Addresses that answered over QUIC but not over TCP.
    fallbacks: fallback::Fallbacks,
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
        let cut = Arc::new(CutSet::default());
        let sockets = match config.listen {
            Some(address) => {
                let tls = identity.server_tls(dialler_permit(), &[quic::ALPN]);
                let quic = quic::server_config(tls, &config.limits).map_err(BindError::Udp)?;
                Some(listen::Sockets::bind(address, quic, config.waits_for_udp, &seams, &cut).await?)
            }
            None => None,
        };

        let inner = Inner::new(config, identity, seams, handler, cut, sockets.as_ref());
        inner.start(sockets);

        Ok(Self {
            _stop: Arc::new(inner.stop.clone().drop_guard()),
            inner,
        })
    }

    /// The listening address.
    #[must_use]
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.inner.local_addr
    }

    /// Opens a tunnel to a gateway of cluster `expect`. The timeout is 5 s. Dropping the future cancels the
    /// dial.
    ///
    /// # Errors
    /// [`DialError`] names the address.
    pub fn dial<'a>(
        &'a self,
        address: SocketAddr,
        expect: &'a ClusterId,
        transport: TransportChoice,
    ) -> BoxFuture<'a, Result<Tunnel, DialError>> {
        match transport {
            TransportChoice::Quic => Box::pin(dial::dial_over(&self.inner, address, expect, Transport::Quic)),
            TransportChoice::H2 => Box::pin(dial::dial_over(&self.inner, address, expect, Transport::H2)),
            TransportChoice::Auto => Box::pin(fallback::dial(&self.inner, address, expect)),
        }
    }

    /// Cuts the paths to these clusters, or to all peers, in both directions. Packets are dropped silently:
    /// nothing closes, and dials get no answer. All other paths are restored.
    pub fn set_cut(&self, clusters: BTreeSet<ClusterId>, everything: bool) {
        self.inner.cut.set(clusters, everything);
    }

    /// All open tunnels of both directions, oldest first.
    #[must_use]
    pub fn tunnels(&self) -> Vec<Tunnel> {
        self.inner.tunnels()
    }

    /// Number of QUIC connections before their hello.
    #[cfg(test)]
    pub(crate) fn handshakes_under_way(&self) -> usize {
        self.inner.limits.handshakes - self.inner.handshakes.available_permits()
    }

    /// The sum of all windows.
    #[cfg(test)]
    pub(crate) fn budget_used(&self) -> usize {
        self.inner.budget.used()
    }

    /// Number of failed inbound connections.
    #[cfg(test)]
    pub(crate) fn failed_handshakes(&self) -> u64 {
        self.inner.metrics.failed_handshakes()
    }

    /// Accepts no new tunnels and flows, asks all peers to stop using the tunnels, and resets the remaining
    /// flows at the deadline.
    pub async fn drain(&self, deadline: Instant) -> DrainSummary {
        self.announce_stop(deadline);
        self.inner.draining.store(true, Ordering::Release);
        self.inner.accepting.cancel();
        if let Some(quic) = self.inner.quic.get() {
            quic.endpoint.set_server_config(None);
        }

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
            self.inner.metrics.reset_at_drain(reset);
        } else {
            // The last bytes have arrived once the peers report that they have no flows left. A silent one
            // cannot say so.
            let gone = join_all(tunnels.iter().map(until_closed_or_lost));
            drop(tokio::time::timeout_at(deadline, gone).await);
        }

        self.close("the gateway has shut down");
        if tunnels.iter().any(|tunnel| tunnel.transport() == Transport::Quic) {
            // The process may end next, and QUIC sends its close from a task.
            tokio::time::sleep(CLOSE_TIMEOUT).await;
        }

        DrainSummary {
            ended: before.saturating_sub(reset),
            reset,
        }
    }

    /// This process resets its flows at `deadline`, so they promise nothing beyond it. A sidecar's clients end with it. So a slow server
    /// still gets the bytes of those that have sent everything. Only the first call has an effect.
    pub fn announce_stop(&self, deadline: Instant) {
        self.inner.stops_at.get_or_init(|| deadline);
        for tunnel in self.tunnels() {
            tunnel.state().signals.request_tick();
        }
    }

    /// Resolves when [`Self::drain`] or [`Self::close`] has begun.
    pub async fn until_draining(&self) {
        self.inner.accepting.cancelled().await;
    }

    /// Closes everything at once.
    pub fn close(&self, reason: &str) {
        self.inner.close(reason);
        self.inner.stop.cancel();
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint")
            .field("own", &self.inner.own)
            .field("local_addr", &self.inner.local_addr)
            .finish_non_exhaustive()
    }
}

/// Resolves when `tunnel` is closed, or has been silent for a second.
async fn until_closed_or_lost(tunnel: &Tunnel) {
    tunnel.state().signals.on_question();

    let lost = async {
        loop {
            tunnel.until_silent().await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            if tunnel.is_silent() {
                return;
            }
        }
    };

    tokio::select! {
        _ = tunnel.closed() => {}
        () = lost => {}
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

impl Inner {
    fn new(
        config: EndpointConfig,
        identity: LocalIdentity,
        seams: Seams,
        handler: Arc<dyn Accept>,
        cut: Arc<CutSet>,
        sockets: Option<&listen::Sockets>,
    ) -> Arc<Self> {
        let EndpointConfig {
            cluster,
            kind,
            listen: _,
            waits_for_udp: _,
            reversible,
            profile,
            reset_after,
            limits,
            shared_budget,
            metrics,
        } = config;
        let stop = CancellationToken::new();

        Arc::new(Self {
            own: Hello {
                cluster,
                kind,
                reversible,
                // 0.7 takes 0 for a process that does not name itself.
                replica: seams.entropy.rng().random_range(1..=u64::MAX),
                reset_after,
                promises: true,
                reads_callers: true,
            },
            stops_at: Arc::default(),
            limits,
            profile,
            metrics,
            identity,
            seams,
            handler,
            quic: sockets
                .and_then(|sockets| sockets.quic.clone())
                .map_or_else(OnceLock::new, OnceLock::from),
            budget: shared_budget.unwrap_or_else(|| Budget::new(limits.budget)),
            supervisors: Arc::default(),
            local_addr: sockets.map(|sockets| sockets.address),
            cut,
            tunnels: Mutex::default(),
            by_identity: ConnectionLimit::new(limits.tunnels, limits.tunnels_per_identity),
            by_cluster: ConnectionLimit::new(limits.tunnels, TUNNELS_PER_CLUSTER),
            next_id: AtomicU64::new(1),
            draining: AtomicBool::new(false),
            pending: PendingConnections::new(limits.handshakes, limits.handshakes_per_source),
            handshakes: Arc::new(Semaphore::new(limits.handshakes)),
            validated: ConnectionLimit::new(limits.handshakes, limits.handshakes_per_source),
            unvalidated: ConnectionLimit::new(limits.handshakes, UNVALIDATED_PER_SOURCE),
            fallbacks: fallback::Fallbacks::default(),
            tasks: TaskTracker::new(),
            accepting: stop.child_token(),
            stop,
        })
    }

    /// Spawns the tasks that accept connections, check trust, and close the endpoint at its end.
    fn start(self: &Arc<Self>, sockets: Option<listen::Sockets>) {
        if let Some(sockets) = sockets {
            self.spawn_until(&self.accepting, |inner| {
                listen::accept_quic(inner, sockets.address, sockets.quic_config)
            });
            self.spawn_until(&self.accepting, |inner| listen::accept_h2(inner, sockets.tcp));
        }

        self.spawn(admit::close_untrusted);
        self.tasks.spawn({
            let inner = Arc::clone(self);
            async move {
                inner.stop.cancelled().await;
                inner.close("the endpoint was closed");
            }
        });
    }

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
        let task = task(Arc::clone(self));
        let stop = stop.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = task => {}
                () = stop.cancelled() => {}
            }
        });
    }

    fn tunnels(&self) -> Vec<Tunnel> {
        self.tunnels.lock().values().cloned().collect()
    }

    fn close(&self, reason: &str) {
        self.draining.store(true, Ordering::Release);
        for tunnel in self.tunnels() {
            tunnel.close_as(ResetReason::Drain, reason);
        }
        if let Some(quic) = self.quic.get() {
            quic.endpoint.close(quinn::VarInt::from_u32(0), reason.as_bytes());
        }
    }

    fn tunnel_context(&self) -> TunnelContext {
        TunnelContext {
            reversible: self.own.reversible,
            cluster: self.own.cluster.clone(),
            reset_after: self.own.reset_after,
            stops_at: Arc::clone(&self.stops_at),
            budget: Arc::clone(&self.budget),
            limits: self.limits,
            profile: self.profile,
            metrics: self.metrics.clone(),
            seams: self.seams.clone(),
            tasks: self.tasks.clone(),
        }
    }
}
