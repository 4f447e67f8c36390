//! One flow of a tunnel: a forwarded TCP connection.

mod abort;
mod gate;
mod settle;
mod stream;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

pub(crate) use self::gate::Gate;
use crate::flow_table::{FlowState, Neighbour, PathChange, Side};
use crate::metrics::{Direction, ResetReason};
use crate::shell::halves::Stream;
use crate::shell::halves::{RecvHalf, SendHalf};
use crate::tunnel_state::TunnelState;

/// Why a flow failed.
#[derive(Debug, thiserror::Error)]
pub enum FlowError {
    /// The opener cancelled the flow, or the tunnel closed.
    #[error("the opener cancelled the flow, or its tunnel closed: {0}")]
    Abandoned(#[from] io::Error),
    /// `accept` for a UDP flow, or `accept_udp` for a TCP flow.
    #[error("the flow uses the other protocol; see its header")]
    OtherProtocol,
    /// The UDP payload is too long.
    #[error(transparent)]
    Payload(#[from] crate::capsule::PayloadTooLong),
}

/// A connected flow. `shutdown` ends this side's direction (FIN) and leaves the other open. [`Flow::abort`]
/// ends both (RST). Dropping the flow before both directions have ended resets it.
#[derive(Debug)]
pub struct Flow {
    pub(crate) send: SendHalf,
    pub(crate) recv: RecvHalf,
    pub(crate) guard: FlowGuard,
}

impl Flow {
    pub(crate) fn new(stream: Stream, count: FlowCount) -> Self {
        let (send, recv) = stream;
        let state = count.tunnel.table.insert(send.id());
        let guard = FlowGuard { count, state };

        Self { send, recv, guard }
    }

    /// Ends both directions at once. The peer sees a reset, and loses what it has not read.
    pub fn reset(mut self) {
        self.send.reset();
        self.recv.stop();
    }

    /// The path of the flow.
    #[must_use]
    pub fn path(&self) -> FlowPath {
        self.guard.path()
    }
}

impl AsyncRead for Flow {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        if self.recv.poll_read(cx, buffer)?.is_pending() {
            return self.guard.state.poll_reset(Side::Reader, cx).map(Err);
        }

        match room - buffer.remaining() {
            0 if room > 0 => self.guard.state.on_end(),
            read => self.guard.on_read(read),
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Flow {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if len == 0 {
            return Poll::Ready(Ok(0));
        }
        let Self { send, guard, .. } = &mut *self;
        let allowed = ready!(guard.poll_allowed(cx, len))?;

        let Poll::Ready(written) = send.poll_write(cx, parts, allowed)? else {
            guard.state.put_back(allowed);
            return guard.state.poll_reset(Side::Writer, cx).map(Err);
        };
        if written < allowed {
            guard.state.put_back(allowed - written);
        }

        guard.on_sent(written);
        Poll::Ready(Ok(written))
    }

    /// A stream of a tunnel holds nothing back.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { send, guard, .. } = &mut *self;
        Poll::Ready(guard.finish(send))
    }
}

/// The path of a flow to its backend. This handle can outlive the flow.
#[derive(Debug, Clone)]
pub struct FlowPath {
    tunnel: Arc<TunnelState>,
    state: Arc<FlowState>,
}

impl FlowPath {
    /// Whether the flow's tunnel is silent, or the one into which the peer forwards it. New requests should
    /// avoid the flow.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.tunnel.is_silent() || self.state.is_path_silent()
    }

    /// Whether a gateway on the way drains, or would refuse the flow now. New requests should use another
    /// flow.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.tunnel.is_leaving() || self.state.is_path_leaving()
    }

    /// Whether this side uses more than half of its UDP flows in the tunnel. Idle flows should then end
    /// early.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.tunnel.is_crowded()
    }

    /// Asks the opener to begin no further request on the flow.
    pub fn retire(&self) {
        self.send(PathChange::Leaving);
    }

    /// Tells the opener that the flow waits for a further tunnel, so that it does not try elsewhere yet.
    pub fn announce_delay(&self) {
        self.send(PathChange::Delay);
    }

    pub(crate) fn state(&self) -> &FlowState {
        &self.state
    }

    fn send(&self, change: PathChange) {
        self.tunnel.table.send(self.state.id, |update| match change {
            PathChange::Silence(is_silent) => update.path_silent = Some(is_silent),
            PathChange::Leaving => update.path_leaving = true,
            PathChange::Delay => update.delayed = true,
        });
    }

    /// Lets the flow be reset early if the peer is silent while `has_alternative` returns true
    /// ([`crate::liveness`]).
    pub fn set_alternative(&self, has_alternative: impl Fn() -> bool + Send + Sync + 'static) {
        self.state.set_alternative(Box::new(has_alternative));
    }
}

/// Counts a flow as running until it is dropped.
#[derive(Debug)]
pub(crate) struct FlowCount {
    tunnel: Arc<TunnelState>,
    direction: Direction,
    /// The stream of a flow that this side has opened.
    pub(crate) stream: Option<OwnedSemaphorePermit>,
}

impl FlowCount {
    pub(crate) fn new(tunnel: Arc<TunnelState>, direction: Direction) -> Self {
        tunnel.flow_began(direction);
        Self {
            tunnel,
            direction,
            stream: None,
        }
    }
}

impl Drop for FlowCount {
    fn drop(&mut self) {
        self.tunnel.flow_ended(self.direction);
    }
}

/// Keeps a flow in the table of its tunnel until it is dropped.
#[derive(Debug)]
pub(crate) struct FlowGuard {
    count: FlowCount,
    state: Arc<FlowState>,
}

impl FlowGuard {
    pub(crate) fn tunnel(&self) -> &Arc<TunnelState> {
        &self.count.tunnel
    }

    pub(crate) fn state(&self) -> &FlowState {
        &self.state
    }

    pub(crate) fn path(&self) -> FlowPath {
        FlowPath {
            tunnel: Arc::clone(self.tunnel()),
            state: Arc::clone(&self.state),
        }
    }

    /// Takes credit for the next write of up to `wanted` bytes, and waits if there is none.
    pub(crate) fn poll_allowed(&self, cx: &Context<'_>, wanted: usize) -> Poll<io::Result<usize>> {
        self.state
            .poll_take(cx, wanted.min(self.tunnel().carrier.write_max()))
    }

    /// The reader has taken `bytes`, so the peer may get credit.
    pub(crate) fn on_read(&self, bytes: usize) {
        let tunnel = self.tunnel();
        tunnel.traffic.received.fetch_add(bytes as u64, Ordering::Relaxed);
        tunnel.signals.clear_question();

        let credit = self.state.on_read(bytes, tunnel.rtt_min(), Instant::now());
        if credit > 0 {
            self.give_credit(credit);
        }
        tunnel.table.report_delivery(&self.state);
    }

    pub(crate) fn give_credit(&self, bytes: u32) {
        (self.tunnel().table).send(self.state.id, |update| {
            update.credit = update.credit.saturating_add(bytes)
        });
    }

    pub(crate) fn on_sent(&self, bytes: usize) {
        // Only the opener of a flow can go elsewhere.
        if self.count.direction == Direction::Outbound {
            self.tunnel().signals.on_question();
            self.tunnel().table.renew(&self.state);
        }

        self.state.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        self.tunnel()
            .traffic
            .sent
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Ends the direction `send` of this flow. Further calls do nothing.
    pub(crate) fn finish(&self, send: &mut SendHalf) -> io::Result<()> {
        if !send.is_finished() {
            send.finish()?;
            self.tunnel().table.on_sent_end(&self.state);
        }
        Ok(())
    }

    /// Counts a reset by this side, and returns its error.
    pub(crate) fn reset(&self, reason: ResetReason) -> io::Error {
        self.tunnel().reset_flow(&self.state, reason);
        reason.into()
    }

    /// This flow carries the bytes of `client` on. It passes the promises of `client` on, and tells its opener what happens to the way.
    pub(crate) fn continue_from(&self, client: &Self) {
        client.as_neighbour().link_to(self.as_neighbour());

        let client = client.path();
        self.state.set_on_path_change(move |change| client.send(change));

        if self.path().is_leaving() {
            self.state.report(PathChange::Leaving);
        }
    }

    fn as_neighbour(&self) -> Neighbour {
        Neighbour {
            table: Arc::clone(&self.tunnel().table),
            flow: Arc::clone(&self.state),
        }
    }
}

impl Drop for FlowGuard {
    fn drop(&mut self) {
        self.count.tunnel.table.remove(&self.state);
    }
}
