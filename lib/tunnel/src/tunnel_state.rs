//! The state of one tunnel. Its handles, its task and its flows share it.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use tokio::sync::{Notify, Semaphore, broadcast, mpsc, watch};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tombolo_clusterset::{ClusterId, LinkProfile};
use tombolo_daemon::connection_limit::ConnectionLimit;
use tombolo_daemon::seam::Seams;
use tombolo_trust::SpiffeId;

use crate::control::{Demand, Hello, Kind};
use crate::datagrams::{Backlog, Datagrams};
use crate::flow_table::{FlowState, FlowTable};
use crate::health::Health;
use crate::limits::{EVENT_QUEUE, FIRST_FLOWS, FLOWS_PER_SIDECAR, Limits, MANY_FLOWS};
use crate::liveness::SILENCE_MAX;
use crate::metrics::{Direction, Metrics, ResetReason};
use crate::promise::{Outlook, PeerClock};
use crate::shell::carrier::Carrier;
use crate::shell::cut::NamedAddress;
use crate::signals::Signals;
use crate::window::Budget;

/// An event of a tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TunnelEvent {
    /// The peer answered a ping.
    Pong {
        /// Round trip time.
        rtt: Duration,
    },
    /// The tunnel's health has changed in more than its round trip.
    HealthChanged,
    /// [`crate::Tunnel::peer_demand`] has changed.
    DemandChanged,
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

#[derive(Debug, Default)]
pub(crate) struct PayloadCounts {
    pub(crate) sent: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) is_busy: AtomicBool,
}

/// The part of an endpoint that its tunnels need.
#[derive(Debug, Clone)]
pub(crate) struct TunnelContext {
    /// Whether this side accepts flows in tunnels that it dialled.
    pub(crate) reversible: bool,
    pub(crate) cluster: ClusterId,
    pub(crate) reset_after: Duration,
    /// When the process resets its flows, because it stops.
    pub(crate) stops_at: Arc<OnceLock<Instant>>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) limits: Limits,
    pub(crate) profile: LinkProfile,
    pub(crate) metrics: Metrics,
    pub(crate) seams: Seams,
    pub(crate) tasks: TaskTracker,
}

/// The hellos of a tunnel.
#[derive(Debug)]
pub(crate) struct Greeting {
    pub(crate) peer: Hello,
    /// When this side sent its hello.
    pub(crate) sent_at: Instant,
    /// When that of the peer arrived.
    pub(crate) heard_at: Instant,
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
pub(crate) struct TunnelState {
    pub(crate) id: u64,
    pub(crate) carrier: Carrier,
    pub(crate) direction: Direction,
    pub(crate) peer: SpiffeId,
    pub(crate) cluster: ClusterId,
    pub(crate) peer_hello: Hello,
    /// The silence after which flows with another place are reset.
    pub(crate) reset_after: Duration,
    pub(crate) table: Arc<FlowTable>,
    pub(crate) traffic: PayloadCounts,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) generation: u64,
    pub(crate) current_generation: watch::Receiver<u64>,
    pub(crate) since: Instant,
    pub(crate) context: TunnelContext,
    pub(crate) metrics: Metrics,
    pub(crate) datagrams: Arc<Datagrams>,
    pub(crate) flows: AtomicUsize,
    /// Number of these flows that the peer has opened.
    pub(crate) flows_taken: AtomicUsize,
    /// Notified when the last flow ends.
    pub(crate) no_flows: Notify,
    /// This side accepts no new flows.
    pub(crate) is_going_away: AtomicBool,
    /// The peer accepts no new flows.
    pub(crate) peer_is_going_away: AtomicBool,
    /// It uses QUIC as a fallback, and TCP works again.
    pub(crate) is_superseded: AtomicBool,
    pub(crate) health: watch::Sender<Health>,
    pub(crate) signals: Signals,
    /// The peer has no flows left after this side's go-away.
    pub(crate) peer_idle: watch::Sender<bool>,
    /// The last demand of the peer.
    pub(crate) peer_demand: Mutex<Demand>,
    /// Commands for the control stream.
    pub(crate) control: mpsc::Sender<Command>,
    /// The shortest round trip so far. The dialler gets the first value from the hellos.
    pub(crate) rtt_min_micros: AtomicU64,
    pub(crate) events: broadcast::Sender<TunnelEvent>,
    pub(crate) closed: watch::Sender<Option<Arc<str>>>,
    pub(crate) named: Mutex<NamedAddress>,
    /// Whether the datagram send buffer was full recently.
    pub(crate) backlog: Backlog,
    /// Limits the UDP flows that this side opens.
    pub(crate) udp_places: ConnectionLimit<()>,
    /// The streams that the peer allows this side. The transports would let further flows wait without a
    /// limit.
    pub(crate) streams: Arc<Semaphore>,
}

#[derive(Debug)]
pub(crate) enum Command {
    GoAway { reason: String, grace: Duration },
    Demand(Demand),
}

impl TunnelState {
    /// The state of a tunnel that has just opened.
    pub(crate) fn new(
        authenticated: PeerConnection,
        greeting: Greeting,
        control: mpsc::Sender<Command>,
        context: TunnelContext,
        current_generation: watch::Receiver<u64>,
    ) -> Self {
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

        let peer_hello = greeting.peer;

        // A sidecar follows the gateways of its cluster.
        let follows_peer = !context.reversible && cluster == context.cluster;
        let reset_after = if follows_peer {
            peer_hello.reset_after
        } else {
            context.reset_after
        }
        .min(SILENCE_MAX);
        let outlook = peer_hello.promises.then(|| Outlook {
            clock: PeerClock::new(greeting.heard_at),
            reset_after,
            earliest_reset: None,
            stops_at: None,
        });

        let metrics = context.metrics.clone();
        carrier.allow_flows(allowed_flows(&context.limits, peer_hello.kind).min(FIRST_FLOWS));
        metrics.tunnel_opened(carrier.transport(), direction);

        Self {
            id,
            carrier,
            direction,
            peer,
            cluster,
            peer_hello,
            reset_after,
            table: Arc::new(FlowTable::new(greeting.sent_at, outlook)),
            traffic: PayloadCounts::default(),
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
            is_superseded: AtomicBool::new(false),
            peer_demand: Mutex::default(),
            health: watch::Sender::default(),
            signals: Signals::default(),
            peer_idle: watch::Sender::new(false),
            control,
            rtt_min_micros: AtomicU64::new(match direction {
                Direction::Outbound => micros(greeting.heard_at - greeting.sent_at),
                Direction::Inbound => u64::MAX,
            }),
            events: broadcast::Sender::new(EVENT_QUEUE),
            closed: watch::Sender::new(None),
            udp_places: ConnectionLimit::new(udp_share(&context), udp_share(&context)),
            streams: Arc::new(Semaphore::new(own_flows_max(&context))),
            context,
            named: Mutex::new(named),
            backlog: Backlog::default(),
        }
    }

    /// Resolves when the tunnel closes, with the reason. Cancel-safe.
    pub(crate) async fn until_closed(&self) -> Arc<str> {
        let mut closed = self.closed.subscribe();
        let reason = closed.wait_for(Option::is_some).await;
        match reason.map(|reason| reason.clone()) {
            Ok(Some(reason)) => reason,
            // This cannot happen: `self` holds the sender, and `wait_for` only returns a reason.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    pub(crate) fn tasks(&self) -> &TaskTracker {
        &self.context.tasks
    }

    /// Whether this side uses more than half of its UDP flows.
    pub(crate) fn is_crowded(&self) -> bool {
        self.udp_places.is_crowded(&())
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_going_away.load(Ordering::Acquire) || self.peer_is_going_away.load(Ordering::Acquire)
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.health.borrow().is_silent()
    }

    /// The round trip without queues. Zero until it is known.
    pub(crate) fn rtt_min(&self) -> Duration {
        match self.rtt_min_micros.load(Ordering::Relaxed) {
            u64::MAX => Duration::ZERO,
            micros => Duration::from_micros(micros),
        }
    }

    pub(crate) fn reset_flow(&self, flow: &FlowState, reason: ResetReason) {
        flow.reset(reason, || self.metrics.reset(reason));
    }

    pub(crate) fn close(&self, cause: ResetReason, reason: &str) {
        let first = self.closed.send_if_modified(|closed| {
            let first = closed.is_none();
            closed.get_or_insert_with(|| Arc::from(reason));
            first
        });

        if first {
            for flow in self.table.all() {
                self.reset_flow(&flow, cause);
            }
            self.carrier.close(reason);
            self.signals.request_tick();
        }
    }

    pub(crate) fn send_event(&self, event: TunnelEvent) {
        // An error means that there are no receivers.
        drop(self.events.send(event));
    }

    pub(crate) fn flow_began(&self, direction: Direction) {
        self.flows.fetch_add(1, Ordering::AcqRel);
        self.metrics.flow_began(direction);

        if direction == Direction::Inbound && self.flows_taken.fetch_add(1, Ordering::AcqRel) == MANY_FLOWS {
            let allowed = allowed_flows(&self.context.limits, self.peer_hello.kind);
            self.carrier.allow_flows(allowed);
        }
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

/// Number of flows that a peer of this kind may have in one tunnel.
pub(crate) fn allowed_flows(limits: &Limits, kind: Kind) -> usize {
    match kind {
        Kind::Gateway => limits.flows_per_tunnel,
        Kind::Sidecar => limits.flows_per_tunnel.min(FLOWS_PER_SIDECAR),
    }
}

/// Number of flows that this side may open in one tunnel.
pub(crate) fn own_flows_max(context: &TunnelContext) -> usize {
    let own = match context.reversible {
        true => Kind::Gateway,
        false => Kind::Sidecar,
    };
    allowed_flows(&context.limits, own)
}

/// Number of UDP flows that this side may open in one tunnel.
pub(crate) fn udp_share(context: &TunnelContext) -> usize {
    own_flows_max(context) / 2
}

/// The time in microseconds. The result is at least 1, because 0 means that nothing was measured.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1)
}
