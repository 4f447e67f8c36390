//! Forwards bytes between a flow and a local connection or another flow, until both directions have ended.
//!
//! The end of one direction (FIN) is forwarded and leaves the other direction open. An error or reset on
//! either side resets both, so that truncated data never looks complete. The data before a reset is forwarded
//! first, as in TCP. A server gets data only under a [promise](crate::promise).

mod local;

use std::future::{pending, poll_fn};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncWriteExt;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep_until};
use tombolo_daemon::relay::{Event, Party};
use tombolo_daemon::seam::net::Stream;

use self::local::LocalConnection;
use crate::flow::{Flow, FlowGuard, Gate};
use crate::flow_table::Side;
use crate::metrics::{ResetReason, Transport};
use crate::pieces::Pieces;
use crate::shell::halves::{RecvHalf, SendHalf};
use crate::turns::Burst;
use crate::when_woken::when_woken;

/// How often a flow whose reader is behind checks that the peer keeps to its credit. The check copies the
/// unread bytes.
const AUDIT_EVERY: Duration = Duration::from_secs(1);

/// A reader that is behind for so long has its data fetched from the transport, which also reveals a reset.
/// That costs a copy.
const FETCH_AFTER: Duration = Duration::from_millis(100);

/// How a forwarding ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ForwardEnd {
    /// Both directions ended.
    Normally,
    /// The local side failed or was reset.
    ByLocal(String),
    /// The flow was reset, or its tunnel closed.
    ByFlow(String),
}

/// Forwards until both directions have ended or one has failed. Dropping the future resets both sides. A slow
/// reader stops the sender: the only buffers are one per direction and the flow's window.
pub async fn forward(local: Stream, flow: Flow) -> ForwardEnd {
    forward_counting(local, Box::new(flow), |_, _| ()).await
}

/// Like [`forward`], and tells `observe` what both sides do. The local side counts as the client.
pub async fn forward_counting(
    local: Stream,
    mut flow: Box<Flow>,
    observe: impl Fn(Party, Event<'_>) + Send + Sync,
) -> ForwardEnd {
    let local = LocalConnection::new(local);

    let ended = SetOnce::new();
    let (mut sender, mut receiver) = split(&mut flow, &ended, ForwardEnd::ByFlow);
    let both = tokio::try_join!(
        when_woken(copy_to_tunnel(&local, &mut sender, |event| observe(
            Party::Client,
            event
        ))),
        when_woken(copy_from_tunnel(&mut receiver, &local, |event| observe(
            Party::Server,
            event
        ))),
    );

    match both {
        Ok(_) => {
            local.close();
            ForwardEnd::Normally
        }
        Err(end) => {
            observe(failed_party(&end), Event::Reset);
            flow.abort();
            Box::pin(local.abort()).await;
            end
        }
    }
}

/// Like [`forward_counting`], with the flow `client` as the local side. Its opener hears when `flow` is
/// silent or leaves.
pub async fn relay(
    mut client: Box<Flow>,
    mut flow: Box<Flow>,
    observe: impl Fn(Party, Event<'_>) + Send + Sync,
) -> ForwardEnd {
    flow.guard.continue_from(&client.guard);

    let client_ended = SetOnce::new();
    let flow_ended = SetOnce::new();
    let (mut to_client, mut from_client) = split(&mut client, &client_ended, ForwardEnd::ByLocal);
    let (mut to_flow, mut from_flow) = split(&mut flow, &flow_ended, ForwardEnd::ByFlow);
    let both = tokio::try_join!(
        when_woken(copy_between_tunnels(&mut from_client, &mut to_flow, |event| {
            observe(Party::Client, event)
        })),
        when_woken(copy_between_tunnels(&mut from_flow, &mut to_client, |event| {
            observe(Party::Server, event)
        })),
    );

    match both {
        Ok(_) => ForwardEnd::Normally,
        Err(end) => {
            observe(failed_party(&end), Event::Reset);
            client.abort();
            flow.abort();
            end
        }
    }
}

/// From the local side into the tunnel.
async fn copy_to_tunnel(
    mut from: &LocalConnection,
    to: &mut Sender<'_>,
    observe: impl Fn(Event<'_>),
) -> Result<(), ForwardEnd> {
    let mut pieces = Pieces::default();

    loop {
        let credit = to.guard.state().credit();
        let piece = tokio::select! {
            biased;
            piece = pieces.next(&mut from, credit) => piece.map_err(blame_local)?,
            end = to.stopped() => return Err(end),
        };
        if piece.is_empty() {
            break;
        }

        observe(Event::Data(&piece));
        tokio::select! {
            biased;
            written = to.write(piece) => written?,
            error = from.until_reset() => return Err(blame_local(error)),
        }
    }

    from.on_end().map_err(blame_local)?;
    observe(Event::End);
    to.finish()?;
    tokio::select! {
        biased;
        () = to.peer_ended.wait() => Ok(()),
        error = from.until_reset() => Err(blame_local(error)),
    }
}

/// From the tunnel to the local side.
async fn copy_from_tunnel(
    from: &mut Receiver<'_>,
    local: &LocalConnection,
    observe: impl Fn(Event<'_>),
) -> Result<(), ForwardEnd> {
    let mut to = Gate::new(local, from.guard.path());

    let written = loop {
        let Some(piece) = from.next().await? else {
            observe(Event::End);
            break to.shutdown().await;
        };
        observe(Event::Data(&piece));

        // A TLS stream may have buffered bytes that its socket could not take yet.
        let written = async {
            to.write_all(&piece).await?;
            to.flush().await
        };
        let written = tokio::select! {
            biased;
            written = written => written,
            end = from.failed() => return Err(end),
        };
        if written.is_err() {
            break written;
        }

        from.guard.on_read(piece.len());
    };

    match written {
        Ok(()) => Ok(()),
        Err(error) if to.has_refused() => Err((from.blame)(error.to_string())),
        Err(error) => {
            local.after_failed_write().await;
            Err(blame_local(error))
        }
    }
}

/// From one tunnel into another.
async fn copy_between_tunnels(
    from: &mut Receiver<'_>,
    to: &mut Sender<'_>,
    observe: impl Fn(Event<'_>),
) -> Result<(), ForwardEnd> {
    loop {
        let piece = tokio::select! {
            biased;
            piece = from.next() => piece?,
            end = to.stopped() => return Err(end),
        };
        let Some(piece) = piece else {
            observe(Event::End);
            return to.finish();
        };

        let len = piece.len();
        observe(Event::Data(&piece));
        tokio::select! {
            biased;
            written = to.write(piece) => written?,
            end = from.failed() => return Err(end),
        }
        from.guard.on_read(len);
    }
}

/// The two directions of `flow`. `blame` makes the result of its failures.
fn split<'f>(
    flow: &'f mut Flow,
    peer_ended: &'f SetOnce<()>,
    blame: fn(String) -> ForwardEnd,
) -> (Sender<'f>, Receiver<'f>) {
    let Flow { send, recv, guard } = flow;
    let sender = Sender {
        send,
        guard,
        peer_ended,
        blame,
        burst: Burst::default(),
    };

    let receiver = Receiver {
        recv,
        guard,
        peer_ended,
        blame,
        pieces: Pieces::default(),
        audit_at: Instant::now() + AUDIT_EVERY,
    };
    (sender, receiver)
}

struct Sender<'f> {
    send: &'f mut SendHalf,
    guard: &'f FlowGuard,
    peer_ended: &'f SetOnce<()>,
    blame: fn(String) -> ForwardEnd,
    burst: Burst,
}

impl Sender<'_> {
    async fn write(&mut self, mut piece: Bytes) -> Result<(), ForwardEnd> {
        let blame = self.blame;
        let failed = move |error: io::Error| blame(error.to_string());
        let state = self.guard.state();

        let tunnel = self.guard.tunnel();
        let has_turns = tunnel.carrier.turns().is_some();
        let is_call = has_turns
            && !self
                .burst
                .is_transfer(piece.len(), tunnel.rtt_min(), Instant::now());

        while !piece.is_empty() {
            let allowed = poll_fn(|cx| self.guard.poll_allowed(cx, piece.len()))
                .await
                .map_err(failed)?;

            let written = async {
                let frame = match tunnel.carrier.turns().filter(|_| !is_call) {
                    Some(turns) => Box::pin(turns.wait(piece.split_to(allowed))).await,
                    None => piece.split_to(allowed),
                };
                self.send.write(frame).await
            };
            tokio::select! {
                biased;
                written = written => written.map_err(failed)?,
                error = poll_fn(|cx| state.poll_reset(Side::Writer, cx)) => return Err(failed(error)),
            }
            self.guard.on_sent(allowed);
        }

        if has_turns {
            self.burst.on_written(Instant::now());
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), ForwardEnd> {
        self.guard
            .finish(self.send)
            .map_err(|error| (self.blame)(error.to_string()))
    }

    /// Resolves when the peer has stopped reading, even if there is nothing to send. Cancel-safe.
    async fn stopped(&mut self) -> ForwardEnd {
        // On QUIC, the receiving half reports a reset until the peer has ended its direction.
        if self.send.transport() == Transport::Quic {
            self.peer_ended.wait().await;
        }

        let state = self.guard.state();
        tokio::select! {
            biased;
            () = self.send.stopped() => (self.blame)("the other side stopped reading".to_owned()),
            error = poll_fn(|cx| state.poll_reset(Side::Writer, cx)) => (self.blame)(error.to_string()),
        }
    }
}

struct Receiver<'f> {
    recv: &'f mut RecvHalf,
    guard: &'f FlowGuard,
    peer_ended: &'f SetOnce<()>,
    blame: fn(String) -> ForwardEnd,
    pieces: Pieces,
    audit_at: Instant,
}

impl Receiver<'_> {
    /// The next bytes. None at the end. Cancel-safe.
    async fn next(&mut self) -> Result<Option<Bytes>, ForwardEnd> {
        let state = self.guard.state();
        let piece = tokio::select! {
            biased;
            piece = self.recv.next(self.pieces.size()) => piece,
            error = poll_fn(|cx| state.poll_reset(Side::Reader, cx)) => Err(error),
        };
        let piece = piece.map_err(|error| (self.blame)(error.to_string()))?;

        match &piece {
            Some(piece) => self.pieces.taken(piece.len()),
            None => {
                state.on_end();
                self.peer_ended.set(()).ok();
            }
        }
        Ok(piece)
    }

    /// Resolves if the flow fails while its reader is behind. Cancel-safe.
    async fn failed(&mut self) -> ForwardEnd {
        let blame = self.blame;
        let state = self.guard.state();

        let error = tokio::select! {
            biased;
            error = poll_fn(|cx| state.poll_reset(Side::Reader, cx)) => error,
            // The future is boxed, because most flows never wait here.
            error = async { Box::pin(self.watch_unread()).await } => error,
        };
        blame(error.to_string())
    }

    /// Resolves if the peer resets the flow, or if the unread bytes exceed what is allowed.
    async fn watch_unread(&mut self) -> io::Error {
        sleep_until(self.audit_at.min(Instant::now() + FETCH_AFTER)).await;
        self.audit_at = Instant::now() + AUDIT_EVERY;

        let allowed = self.guard.state().unread_max();
        match self.recv.fetch_ahead(allowed + 1).await {
            Ok(()) if self.recv.unread() > allowed => self.guard.reset(ResetReason::ProtocolError),
            Ok(()) => pending().await,
            Err(error) => error,
        }
    }
}

fn failed_party(end: &ForwardEnd) -> Party {
    match end {
        ForwardEnd::ByLocal(_) => Party::Client,
        ForwardEnd::ByFlow(_) | ForwardEnd::Normally => Party::Server,
    }
}

fn blame_local(error: io::Error) -> ForwardEnd {
    ForwardEnd::ByLocal(error.to_string())
}
