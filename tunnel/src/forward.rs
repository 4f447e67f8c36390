//! Forwards bytes between a local connection and a flow, until both directions have ended.
//!
//! The end of one direction (FIN) is forwarded and leaves the other direction open. An error or reset on either side
//! resets both, so that truncated data never looks complete.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::SetOnce;
use tombolo_daemon::seam::net::Stream;

use crate::flow::Flow;
use crate::metrics::Transport;
use crate::pieces::Pieces;
use crate::shell::direct::DirectStream;
use crate::shell::flow_stream::FlowStream;
use crate::shell::halves::{RecvHalf, SendHalf};
use crate::shell::stalls::Stalling;
use crate::tunnel::Inner;

/// Reason for resetting a flow that blocks too much of its tunnel's window.
const STALLED: &str = "its reader has stopped, and too many flows of this tunnel have stopped readers";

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

/// Result of a forwarding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardResult {
    /// Bytes from the local side into the tunnel.
    pub bytes_out: u64,
    /// Bytes from the tunnel to the local side.
    pub bytes_in: u64,
    /// How it ended.
    pub ended: ForwardEnd,
}

/// Forwards until both directions have ended or one has failed. Dropping the future resets both sides. A slow reader
/// stops the sender: the only buffers are one per direction and the flow's window.
pub async fn forward(local: Stream, flow: Flow) -> ForwardResult {
    forward_telling(local, Box::new(flow), |_, _| ()).await
}

/// Like [`forward`], and calls `on_read` after each read with the bytes from the local side and from the tunnel.
pub async fn forward_telling(
    local: Stream,
    flow: Box<Flow>,
    on_read: impl Fn(u64, u64) + Send + Sync,
) -> ForwardResult {
    let stalling = Stalling::of(&flow);
    let Flow { stream, running, .. } = *flow;
    let (mut send, mut recv) = match stream {
        FlowStream::Shared(send, recv) => (send, recv),
        FlowStream::Direct(stream) => return relay(local, stream, running.tunnel(), on_read).await,
    };
    // Until both directions have ended, dropping the socket must send a reset.
    resets(&local, true);
    let (mut reader, mut writer) = tokio::io::split(local);
    let peer_finished = SetOnce::new();
    // On QUIC, the receiving half reports a reset until the peer has finished. On HTTP/2 it does so only while it is
    // read, so the sending half watches from the start.
    if send.transport() == Transport::H2 {
        peer_finished.set(()).ok();
    }
    let (mut bytes_out, mut bytes_in) = (0, 0);
    let both = async {
        tokio::try_join!(
            outward(&mut reader, &mut send, &peer_finished, |bytes| {
                bytes_out += bytes;
                on_read(bytes, 0);
            }),
            inward(&mut recv, &mut writer, &stalling, &peer_finished, |bytes| {
                bytes_in += bytes;
                on_read(0, bytes);
            }),
        )
    };
    let ended = match both.await {
        Ok(_) => ForwardEnd::Normally,
        Err(ended) => ended,
    };
    let local = reader.unsplit(writer);
    match &ended {
        // The data in the socket's buffer must still be delivered.
        ForwardEnd::Normally => resets(&local, false),
        ForwardEnd::ByLocal(_) | ForwardEnd::ByFlow(_) => {
            send.reset();
            recv.stop();
            local.abort();
        }
    }
    ForwardResult {
        bytes_out,
        bytes_in,
        ended,
    }
}

/// Forwards over a direct connection, until both directions have ended or the tunnel is closed.
async fn relay(
    mut local: Stream,
    mut direct: Box<DirectStream>,
    tunnel: &Inner,
    on_read: impl Fn(u64, u64),
) -> ForwardResult {
    resets(&local, true);
    let (bytes_out, bytes_in) = (AtomicU64::new(0), AtomicU64::new(0));
    let count = |out, back| {
        bytes_out.fetch_add(out, Ordering::Relaxed);
        bytes_in.fetch_add(back, Ordering::Relaxed);
        on_read(out, back);
    };
    let relayed = tokio::select! {
        relayed = tombolo_daemon::relay::relay(&mut local, &mut *direct, count) => relayed.map_err(Some),
        reason = tunnel.until_closed() => {
            tracing::debug!(%reason, "flow reset because its tunnel closed");
            Err(None)
        }
    };
    let ended = match relayed {
        Ok(()) => {
            direct.end_in_order();
            resets(&local, false);
            ForwardEnd::Normally
        }
        Err(Some(error)) if !direct.has_failed() => by_local(error),
        Err(Some(error)) => by_flow(error),
        Err(None) => ForwardEnd::ByFlow("its tunnel was closed".to_owned()),
    };
    ForwardResult {
        bytes_out: bytes_out.into_inner(),
        bytes_in: bytes_in.into_inner(),
        ended,
    }
}

/// Sets whether dropping the socket sends a reset or a normal end.
fn resets(local: &Stream, resets: bool) {
    if let Err(error) = local.reset_on_drop(resets) {
        tracing::trace!(%error, "connection was gone already");
    }
}

/// From the local side into the tunnel.
async fn outward(
    from: &mut ReadHalf<Stream>,
    to: &mut SendHalf,
    peer_finished: &SetOnce<()>,
    mut count: impl FnMut(u64),
) -> Result<(), ForwardEnd> {
    let mut pieces = Pieces::default();
    loop {
        let stopped = async {
            peer_finished.wait().await;
            to.stopped().await;
        };
        let piece = tokio::select! {
            biased;
            piece = pieces.next(from) => piece.map_err(by_local)?,
            // Detect that the peer has stopped reading, even if there is nothing to send.
            () = stopped => return Err(ForwardEnd::ByFlow("the other side stopped reading".to_owned())),
        };
        if piece.is_empty() {
            return to.finish().map_err(by_flow);
        }
        count(piece.len() as u64);
        to.write(piece).await.map_err(by_flow)?;
    }
}

/// From the tunnel to the local side.
async fn inward(
    from: &mut RecvHalf,
    to: &mut WriteHalf<Stream>,
    stalling: &Stalling,
    peer_finished: &SetOnce<()>,
    mut count: impl FnMut(u64),
) -> Result<(), ForwardEnd> {
    let mut pieces = Pieces::default();
    while let Some(piece) = from.next(pieces.size()).await.map_err(by_flow)? {
        count(piece.len() as u64);
        pieces.taken(piece.len());
        // A TLS stream may have buffered bytes that its socket could not take yet.
        let written = async {
            to.write_all(&piece).await?;
            to.flush().await
        };
        tokio::select! {
            biased;
            written = written => written.map_err(by_local)?,
            () = from.fetch_ahead() => return Err(ForwardEnd::ByFlow("the other side reset the flow".to_owned())),
            () = stalling.must_reset() => return Err(ForwardEnd::ByLocal(STALLED.to_owned())),
        }
    }
    peer_finished.set(()).ok();
    to.shutdown().await.map_err(by_local)
}

fn by_flow(error: io::Error) -> ForwardEnd {
    ForwardEnd::ByFlow(error.to_string())
}

fn by_local(error: io::Error) -> ForwardEnd {
    ForwardEnd::ByLocal(error.to_string())
}
