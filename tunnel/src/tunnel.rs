//! A tunnel: one authenticated connection between two gateways, or between a sidecar and a gateway. It carries many
//! flows.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use tokio::sync::{Notify, broadcast, mpsc, watch};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tombolo_clusterset::ClusterId;
use tombolo_daemon::connection_limit::ConnectionLimit;
use tombolo_daemon::seam::Seams;
use tombolo_trust::SpiffeId;

use crate::control::{Hello, Kind};
use crate::direct::{Ready, WAITING_MAX};
use crate::endpoint::Accept;
use crate::limits::{CONTROL_QUEUE, EVENT_QUEUE, FLOWS_PER_SIDECAR, Limits, STALLED_MAX};
use crate::metrics::{Direction, Metrics, Transport};
use crate::shell::carrier::Carrier;
use crate::shell::cut::NamedAddress;
use crate::shell::stalls::Stalls;
use crate::udp::{Backlog, Datagrams};

mod open;
mod work;

pub use open::OpenError;
pub(crate) use work::{ControlStream, HelloResult, greet};

/// How long to wait for a ping answer of a peer that has not yet confirmed that its flows have ended.
const IDLE_ANSWER: Duration = Duration::from_secs(1);

/// An event of a tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TunnelEvent {
    /// The peer answered a ping.
    Pong {
        /// Round trip time.
        rtt: Duration,
    },
    /// The tunnel accepts no new flows. Running flows may continue.
    GoingAway {
        /// The reason.
        reason: Arc<str>,
    },
    /// The tunnel and its flows are closed.
    Closed {
        /// The reason.
        reason: Arc<str>,
    },
}

/// A tunnel. Cheap to clone. It stays open until it is closed, even if all clones are dropped.
#[derive(Debug, Clone)]
pub struct Tunnel(Arc<Inner>);

/// The part of an endpoint that its tunnels need.
#[derive(Debug, Clone)]
pub(crate) struct TunnelContext {
    /// Whether this side accepts flows in tunnels that it dialled.
    pub(crate) reversible: bool,
    pub(crate) limits: Limits,
    pub(crate) ping_every: Duration,
    pub(crate) metrics: Metrics,
    pub(crate) seams: Seams,
    pub(crate) tasks: TaskTracker,
    /// Flows with stopped readers in all tunnels, per peer.
    pub(crate) stalls: Arc<Stalls<SpiffeId>>,
}

/// A connection whose peer is authenticated.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    pub(crate) id: u64,
    pub(crate) carrier: Carrier,
    pub(crate) direction: Direction,
    pub(crate) peer: SpiffeId,
    pub(crate) cluster: ClusterId,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// Generation of this side's certificate in the handshake.
    pub(crate) generation: u64,
    pub(crate) named: NamedAddress,
}

#[derive(Debug)]
pub(crate) struct Inner {
    id: u64,
    pub(crate) carrier: Carrier,
    direction: Direction,
    peer: SpiffeId,
    cluster: ClusterId,
    peer_hello: Hello,
    /// What the peer calls this tunnel on direct connections.
    direct: u64,
    /// Direct connections that are ready for the flows of this side.
    pub(crate) ready: Ready,
    /// Direct connections of the peer that wait for a flow.
    waiting: ConnectionLimit<()>,
    chain: Vec<CertificateDer<'static>>,
    generation: u64,
    current_generation: watch::Receiver<u64>,
    since: Instant,
    context: TunnelContext,
    pub(crate) metrics: Metrics,
    pub(crate) datagrams: Arc<Datagrams>,
    flows: AtomicUsize,
    /// Number of these flows that the peer has opened.
    flows_taken: AtomicUsize,
    /// Notified when the last flow ends.
    no_flows: Notify,
    /// This side accepts no new flows.
    is_going_away: AtomicBool,
    /// The peer accepts no new flows.
    peer_is_going_away: AtomicBool,
    /// It uses HTTP/2, but QUIC may work.
    provisional: AtomicBool,
    /// The peer has no flows left after this side's go-away.
    peer_idle: watch::Sender<bool>,
    /// Commands for the control stream.
    control: mpsc::Sender<Command>,
    rtt_micros: AtomicU64,
    /// When the peer last answered a ping or the hello.
    answered_at: Mutex<Instant>,
    events: broadcast::Sender<TunnelEvent>,
    closed: watch::Sender<Option<Arc<str>>>,
    named: Mutex<NamedAddress>,
    /// Flows with stopped readers.
    pub(crate) stalls: Stalls<IpAddr>,
    /// Whether the datagram send buffer was full recently.
    pub(crate) backlog: Backlog,
    /// Limits the UDP flows that this side opens.
    udp_places: ConnectionLimit<()>,
}

#[derive(Debug)]
enum Command {
    GoAway { reason: String, grace: Duration },
}

impl Tunnel {
    /// Creates the tunnel and its control stream, without running them.
    pub(crate) fn prepare(
        authenticated: PeerConnection,
        greeted: HelloResult,
        context: TunnelContext,
        current_generation: watch::Receiver<u64>,
    ) -> (Self, ControlStream) {
        let PeerConnection {
            id,
            carrier,
            direction,
            peer,
            cluster,
            chain,
            generation,
            named,
        } = authenticated;
        let HelloResult {
            control,
            send,
            recv,
            peer: peer_hello,
            direct,
        } = greeted;
        let (control_sender, commands) = mpsc::channel(CONTROL_QUEUE);
        let metrics = context.metrics.clone();
        let stalls = Stalls::new(context.limits.stall_after, STALLED_MAX);
        carrier.allow_flows(allowed_flows(&context.limits, peer_hello.kind));
        metrics.tunnel_opened(carrier.transport(), direction);
        let inner = Inner {
            id,
            carrier,
            direction,
            peer,
            cluster,
            peer_hello,
            direct,
            ready: Ready::default(),
            waiting: ConnectionLimit::new(WAITING_MAX, WAITING_MAX),
            chain,
            generation,
            current_generation,
            since: context.seams.clock.now(),
            datagrams: Arc::new(Datagrams::new(direction, metrics.clone())),
            metrics,
            flows: AtomicUsize::new(0),
            flows_taken: AtomicUsize::new(0),
            no_flows: Notify::new(),
            is_going_away: AtomicBool::new(false),
            peer_is_going_away: AtomicBool::new(false),
            provisional: AtomicBool::new(false),
            peer_idle: watch::Sender::new(false),
            control: control_sender,
            rtt_micros: AtomicU64::new(0),
            answered_at: Mutex::new(context.seams.clock.now()),
            events: broadcast::Sender::new(EVENT_QUEUE),
            closed: watch::Sender::new(None),
            udp_places: ConnectionLimit::new(udp_share(&context), udp_share(&context)),
            context,
            named: Mutex::new(named),
            stalls,
            backlog: Backlog::default(),
        };
        (
            Self(Arc::new(inner)),
            ControlStream {
                control,
                send,
                recv,
                commands,
            },
        )
    }

    /// Runs the tunnel in a task. `handler` serves the flows that the peer opens. `on_end` runs after the tunnel has
    /// closed.
    pub(crate) fn start(
        &self,
        control: ControlStream,
        handler: Arc<dyn Accept>,
        on_end: impl FnOnce() + Send + 'static,
    ) {
        let tunnel = self.clone();
        self.0.context.tasks.spawn(async move {
            tunnel.run(control, handler).await;
            on_end();
        });
    }

    /// The peer's certificate chain.
    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.0.chain
    }

    pub(crate) fn inner(&self) -> &Arc<Inner> {
        &self.0
    }

    /// The peer's identity.
    #[must_use]
    pub fn peer(&self) -> &SpiffeId {
        &self.0.peer
    }

    /// The peer's cluster, from its certificate.
    #[must_use]
    pub fn cluster(&self) -> &ClusterId {
        &self.0.cluster
    }

    /// What the peer calls this tunnel on direct connections.
    pub(crate) fn direct_id(&self) -> u64 {
        self.0.direct
    }

    /// What to call this tunnel on direct connections to the peer. 0: it accepts none.
    pub(crate) fn peer_direct_id(&self) -> u64 {
        self.0.peer_hello.direct
    }

    /// Whether the peer is a gateway or a sidecar.
    #[must_use]
    pub fn peer_kind(&self) -> Kind {
        self.0.peer_hello.kind
    }

    /// The transport.
    #[must_use]
    pub fn transport(&self) -> Transport {
        self.0.carrier.transport()
    }

    /// Which side dialled.
    #[must_use]
    pub fn direction(&self) -> Direction {
        self.0.direction
    }

    /// The peer's address.
    #[must_use]
    pub fn remote_addr(&self) -> SocketAddr {
        self.0.carrier.remote_addr()
    }

    /// The id of this tunnel, unique in this process.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// How long the tunnel has been open.
    #[must_use]
    pub fn age(&self) -> Duration {
        self.0
            .context
            .seams
            .clock
            .now()
            .saturating_duration_since(self.0.since)
    }

    /// Round trip time of the last answered ping.
    #[must_use]
    pub fn rtt(&self) -> Option<Duration> {
        match self.0.rtt_micros.load(Ordering::Relaxed) {
            0 => None,
            micros => Some(Duration::from_micros(micros)),
        }
    }

    /// Events from now on. A receiver that is more than [`EVENT_QUEUE`] events behind loses the oldest.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<TunnelEvent> {
        self.0.events.subscribe()
    }

    /// Whether this side uses more than half of its UDP flows. Idle flows should then end early.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.0.udp_places.is_crowded(&())
    }

    /// Whether new flows can be opened: the tunnel is open, and neither side is going away.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        !self.0.is_leaving() && self.close_reason().is_none() && self.takes_flows()
    }

    /// Whether the peer accepts flows in this tunnel. A peer that dialled may not.
    #[must_use]
    pub fn takes_flows(&self) -> bool {
        self.0.direction == Direction::Outbound || self.0.peer_hello.reversible
    }

    /// Whether new flows should use a new tunnel: this side's certificate has been renewed since, or the tunnel uses
    /// HTTP/2 after a single QUIC failure.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        *self.0.current_generation.borrow() != self.0.generation || self.0.provisional.load(Ordering::Acquire)
    }

    pub(crate) fn make_provisional(&self) {
        self.0.provisional.store(true, Ordering::Release);
    }

    /// Number of open flows in both directions.
    #[must_use]
    pub fn open_flows(&self) -> usize {
        self.0.flows.load(Ordering::Acquire)
    }

    /// Why the tunnel closed. None while it is open.
    #[must_use]
    pub fn close_reason(&self) -> Option<Arc<str>> {
        self.0.closed.borrow().clone()
    }

    /// Resolves when the tunnel closes, with the reason. Cancel-safe.
    pub async fn closed(&self) -> Arc<str> {
        self.0.until_closed().await
    }

    /// Closes the tunnel at once and resets all its flows.
    pub fn close(&self, reason: &str) {
        self.0.close(reason);
    }

    /// Stops new flows on both sides, and closes the tunnel when the running ones have ended, or after `grace`. Only
    /// the first call has an effect.
    pub fn go_away(&self, reason: &str, grace: Duration) {
        // A lost tunnel must not look like a drained one.
        if self.close_reason().is_some() || self.0.is_going_away.swap(true, Ordering::AcqRel) {
            return;
        }
        // Zero would mean that there are no flows.
        let grace = grace.max(Duration::from_millis(1));
        let command = Command::GoAway {
            reason: reason.to_owned(),
            grace,
        };
        if self.0.control.try_send(command).is_err() {
            return self.close(reason);
        }
        self.0.send_event(TunnelEvent::GoingAway {
            reason: Arc::from(reason),
        });
        let (tunnel, reason) = (self.clone(), reason.to_owned());
        self.0.context.tasks.spawn(async move {
            let deadline = Instant::now() + grace;
            tokio::select! {
                () = tunnel.both_idle() => {}
                () = tokio::time::sleep_until(deadline) => {}
                _ = tunnel.closed() => {}
            }
            tunnel.close(&reason);
        });
    }

    /// Waits until neither side has flows. The last bytes of ended flows may be in flight, so the peer must confirm
    /// this. It has time for as long as it answers pings.
    async fn both_idle(&self) {
        self.no_flows().await;
        let mut events = self.events();
        let mut idle = self.0.peer_idle.subscribe();
        let idle = idle.wait_for(|idle| *idle);
        tokio::pin!(idle);
        let mut deadline = Instant::now() + IDLE_ANSWER;
        loop {
            tokio::select! {
                // Every result ends the wait.
                _ = &mut idle => return,
                event = events.recv() => match event {
                    Ok(TunnelEvent::Pong { .. }) => deadline = Instant::now() + IDLE_ANSWER,
                    Err(broadcast::error::RecvError::Closed) => return,
                    Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
                },
                () = tokio::time::sleep_until(deadline) => return,
            }
        }
    }

    /// Resolves when there are no flows.
    pub(crate) async fn no_flows(&self) {
        loop {
            // Subscribe before the check, or the last flow could end in between.
            let ended = self.0.no_flows.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if self.open_flows() == 0 {
                return;
            }
            ended.await;
        }
    }
}

/// Number of flows that a peer of this kind may have in one tunnel.
fn allowed_flows(limits: &Limits, kind: Kind) -> usize {
    match kind {
        Kind::Gateway => limits.flows_per_tunnel,
        Kind::Sidecar => limits.flows_per_tunnel.min(FLOWS_PER_SIDECAR),
    }
}

/// Number of UDP flows that this side may open in one tunnel: half of what the peer allows.
fn udp_share(context: &TunnelContext) -> usize {
    let own = match context.reversible {
        true => Kind::Gateway,
        false => Kind::Sidecar,
    };
    allowed_flows(&context.limits, own) / 2
}

impl Inner {
    /// Like [`Tunnel::closed`].
    pub(crate) async fn until_closed(&self) -> Arc<str> {
        let mut closed = self.closed.subscribe();
        let reason = closed.wait_for(Option::is_some).await;
        match reason.map(|reason| reason.clone()) {
            Ok(Some(reason)) => reason,
            // This cannot happen: `self` holds the sender, and `wait_for` only returns a reason.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    pub(crate) fn peer(&self) -> &SpiffeId {
        &self.peer
    }

    /// Stalled flows of all tunnels of this process.
    pub(crate) fn all_stalls(&self) -> &Stalls<SpiffeId> {
        &self.context.stalls
    }

    fn is_leaving(&self) -> bool {
        self.is_going_away.load(Ordering::Acquire) || self.peer_is_going_away.load(Ordering::Acquire)
    }

    fn close(&self, reason: &str) {
        let first = self.closed.send_if_modified(|closed| {
            let first = closed.is_none();
            closed.get_or_insert_with(|| Arc::from(reason));
            first
        });
        if first {
            self.ready.clear();
            self.carrier.close(reason);
        }
    }

    fn send_event(&self, event: TunnelEvent) {
        // An error means that there are no receivers.
        drop(self.events.send(event));
    }

    pub(crate) fn flow_began(&self, direction: Direction) {
        self.flows.fetch_add(1, Ordering::AcqRel);
        if direction == Direction::Inbound {
            self.flows_taken.fetch_add(1, Ordering::AcqRel);
        }
        self.metrics.flow_began(direction);
    }

    pub(crate) fn flow_ended(&self, direction: Direction) {
        self.metrics.flow_ended();
        if direction == Direction::Inbound {
            self.flows_taken.fetch_sub(1, Ordering::AcqRel);
        }
        if self.flows.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.no_flows.notify_waiters();
        }
    }
}
