//! A tunnel: one authenticated connection between two gateways, or between a sidecar and a gateway. It
//! carries many flows.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use tokio::sync::{broadcast, mpsc, watch};
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_trust::SpiffeId;

use crate::control::{Demand, Kind};
use crate::health::Health;
use crate::limits::CONTROL_QUEUE;
use crate::loss::LOSS_REPORTED_FOR;
use crate::metrics::{Direction, ResetReason, Transport};
use crate::monitor::Cadence;
use crate::shell::carrier::Carrier;
use crate::tunnel_state::{Command, PeerConnection, TunnelContext, TunnelState, own_flows_max};

mod incoming;
mod leaving;
mod open;
mod supervision;
mod supervisor;
mod work;

pub use crate::tunnel_state::TunnelEvent;
pub use incoming::{Accept, IncomingFlow, NoFlows};
pub use open::OpenError;
pub(crate) use supervisor::Supervisors;
pub(crate) use work::{ControlStream, HelloResult, greet};

/// The detail of a refusal at the budget.
const BUDGET_USED_UP: &str = "the memory for flows is used up; see `buffer_mib` under [gateway]";

/// What a tunnel has carried so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Payload to the peer.
    pub bytes_sent: u64,
    /// Payload from the peer.
    pub bytes_received: u64,
    /// QUIC packets to the peer.
    pub packets_sent: u64,
    /// Those of them that were lost.
    pub packets_lost: u64,
}

/// A tunnel. Cheap to clone. It stays open until it is closed, even if all clones are dropped.
#[derive(Debug, Clone)]
pub struct Tunnel(Arc<TunnelState>);

impl Tunnel {
    /// Creates the tunnel and its control stream, without running them.
    pub(crate) fn prepare(
        authenticated: PeerConnection,
        greeted: HelloResult,
        context: TunnelContext,
        current_generation: watch::Receiver<u64>,
    ) -> (Self, ControlStream) {
        let HelloResult {
            control,
            send,
            recv,
            greeting,
        } = greeted;
        let (control_sender, commands) = mpsc::channel(CONTROL_QUEUE);

        let state = TunnelState::new(
            authenticated,
            greeting,
            control_sender,
            context,
            current_generation,
        );

        let stream = ControlStream {
            control,
            send,
            recv,
            commands,
        };

        (Self(Arc::new(state)), stream)
    }

    /// Runs the tunnel in a task. `handler` serves the flows that the peer opens. `on_end` runs after the
    /// tunnel has closed.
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

    pub(crate) fn state(&self) -> &Arc<TunnelState> {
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

    /// Identifies the peer's process among those with its identity.
    #[must_use]
    pub fn replica(&self) -> u64 {
        self.0.peer_hello.replica
    }

    /// What the probes say about the tunnel.
    #[must_use]
    pub fn health(&self) -> Health {
        *self.0.health.borrow()
    }

    /// Sets how often the peer is probed, in all its tunnels.
    pub fn set_cadence(&self, cadence: Cadence) {
        if let Some(peer) = self.0.signals.peer.get()
            && std::mem::replace(&mut *peer.cadence.lock(), cadence) != cadence
        {
            peer.news.notify_one();
        }
    }

    /// Whether a new flow of this side may have to wait for a stream. quinn announces freed streams only when
    /// they exceed an eighth of the limit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let most = own_flows_max(&self.0.context);
        self.own_flows() >= most - most / 8
    }

    /// Whether pings in the tunnel, or to its replica, get no answer. New flows should use another tunnel.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.0.is_silent()
    }

    /// Resolves when [`Tunnel::is_silent`] is true. Cancel-safe.
    pub async fn until_silent(&self) {
        let mut health = self.0.health.subscribe();
        // `self` holds the sender, so this cannot fail.
        drop(health.wait_for(|health| health.is_silent()).await);
    }

    /// Whether the tunnel carries so much that a new flow may have to wait.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.0.traffic.is_busy.load(Ordering::Relaxed)
    }

    /// Whether the tunnel has lost packets lately, and the kernel has no BBR for it.
    #[must_use]
    pub fn lacks_bbr(&self) -> bool {
        let Carrier::H2(connection) = &self.0.carrier else {
            return false;
        };
        connection
            .bbr_refused_at()
            .is_some_and(|at| at.elapsed() < LOSS_REPORTED_FOR)
    }

    /// What the tunnel has carried so far.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        let (packets_sent, packets_lost) = self.0.carrier.packets();
        Traffic {
            bytes_sent: self.0.traffic.sent.load(Ordering::Relaxed),
            bytes_received: self.0.traffic.received.load(Ordering::Relaxed),
            packets_sent,
            packets_lost,
        }
    }

    /// Asks the peer, which has dialled this tunnel, to keep tunnels open.
    pub fn demand(&self, demand: Demand) {
        if self.0.control.try_send(Command::Demand(demand)).is_err() {
            tracing::debug!(cluster = %self.cluster(), "cannot ask for tunnels: this one is closing");
        }
    }

    /// The tunnels that the peer needs, because it cannot dial. Its demand can arrive before anyone has
    /// subscribed to [`Self::events`].
    #[must_use]
    pub fn peer_demand(&self) -> Demand {
        *self.0.peer_demand.lock()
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

    /// Events from now on. A receiver that is more than [`crate::limits::EVENT_QUEUE`] events behind loses
    /// the oldest.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<TunnelEvent> {
        self.0.events.subscribe()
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

    /// Whether new flows should use a new tunnel: this side's certificate has been renewed since, or the
    /// tunnel uses QUIC as a fallback although TCP works again.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        *self.0.current_generation.borrow() != self.0.generation
            || self.0.is_superseded.load(Ordering::Acquire)
    }

    pub(crate) fn supersede(&self) {
        self.0.is_superseded.store(true, Ordering::Release);
    }

    /// Number of open flows that this side has opened.
    #[must_use]
    pub fn own_flows(&self) -> usize {
        self.open_flows()
            .saturating_sub(self.0.flows_taken.load(Ordering::Acquire))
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
        self.0.close(ResetReason::TunnelClosed, reason);
    }

    /// Like [`Tunnel::close`], and counts the resets under `cause`.
    pub fn close_as(&self, cause: ResetReason, reason: &str) {
        self.0.close(cause, reason);
    }
}

/// UDP flows have no window, because their readers drop what they cannot pass on.
fn needs_window(protocol: Protocol) -> bool {
    protocol != Protocol::Udp
}
