//! One flow of a tunnel: a forwarded TCP connection.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tombolo_trust::SpiffeId;

use crate::header::FlowHeader;
use crate::limits::HEADER_TIMEOUT;
use crate::metrics::Direction;
use crate::reply::{Refusal, Reply};
use crate::shell::flow_stream::FlowStream;
use crate::tunnel::{Inner, Tunnel};
use crate::udp::UdpFlow;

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

/// A connected flow. `shutdown` ends this side's direction (FIN) and leaves the other open. [`Flow::reset`] ends both
/// (RST). Dropping the flow before both directions have ended resets it.
#[derive(Debug)]
pub struct Flow {
    pub(crate) stream: FlowStream,
    pub(crate) running: FlowGuard,
    /// The client's address from the header; unspecified before the header has arrived.
    pub(crate) client: IpAddr,
}

impl Flow {
    /// Ends both directions at once. The peer sees a reset.
    pub fn reset(mut self) {
        self.stream.reset();
    }
}

impl AsyncRead for Flow {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Flow {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Counts a flow as running until it is dropped.
#[derive(Debug)]
pub(crate) struct FlowGuard(Arc<Inner>, Direction);

impl FlowGuard {
    pub(crate) fn new(tunnel: Arc<Inner>, direction: Direction) -> Self {
        tunnel.flow_began(direction);
        Self(tunnel, direction)
    }

    /// The tunnel of the flow.
    pub(crate) fn tunnel(&self) -> &Arc<Inner> {
        &self.0
    }
}

impl Drop for FlowGuard {
    fn drop(&mut self) {
        self.0.flow_ended(self.1);
    }
}

/// A flow that the peer opens. Its header is valid, and the peer may use its source. Answer it with exactly one of
/// [`IncomingFlow::accept`], [`IncomingFlow::accept_udp`] and [`IncomingFlow::refuse`]. Dropping it resets the stream.
#[derive(Debug)]
pub struct IncomingFlow {
    tunnel: Tunnel,
    header: FlowHeader,
    flow: Flow,
}

impl IncomingFlow {
    pub(crate) fn new(tunnel: Tunnel, header: FlowHeader, flow: Flow) -> Self {
        let flow = Flow {
            client: header.client.ip(),
            ..flow
        };
        Self { tunnel, header, flow }
    }

    /// The identity of the tunnel's peer. The client's identity is in the header.
    #[must_use]
    pub fn peer(&self) -> &SpiffeId {
        self.tunnel.peer()
    }

    /// The header of the flow.
    #[must_use]
    pub fn header(&self) -> &FlowHeader {
        &self.header
    }

    /// The tunnel of the flow.
    #[must_use]
    pub fn tunnel(&self) -> &Tunnel {
        &self.tunnel
    }

    /// Resolves when the opener cancels the flow before it was answered. Cancel-safe.
    pub async fn abandoned(&mut self) {
        self.flow.stream.abandoned().await;
    }

    /// Accepts a TCP flow.
    ///
    /// # Errors
    /// [`FlowError::Abandoned`]: close the backend connection. [`FlowError::OtherProtocol`] for a UDP flow.
    pub async fn accept(self) -> Result<Flow, FlowError> {
        self.accept_nested(false).await
    }

    /// Accepts a TCP flow, and tells the opener whether the sidecar of the endpoint has got the header's ClientHello.
    ///
    /// # Errors
    /// Those of [`IncomingFlow::accept`].
    pub async fn accept_nested(mut self, is_nested: bool) -> Result<Flow, FlowError> {
        if self.header.protocol != tombolo_clusterset::endpoint::Protocol::Tcp {
            return Err(FlowError::OtherProtocol);
        }
        self.answer(&Reply::Connected {
            datagram_flow: 0,
            is_nested,
        })
        .await?;
        Ok(self.flow)
    }

    /// Accepts a UDP flow.
    ///
    /// # Errors
    /// [`FlowError::Abandoned`]; [`FlowError::OtherProtocol`] for a TCP flow.
    pub async fn accept_udp(mut self) -> Result<UdpFlow, FlowError> {
        if self.header.protocol != tombolo_clusterset::endpoint::Protocol::Udp {
            return Err(FlowError::OtherProtocol);
        }
        let queue = self.tunnel.inner().datagrams.open();
        self.answer(&Reply::Connected {
            datagram_flow: queue.id(),
            is_nested: false,
        })
        .await?;
        UdpFlow::new(self.tunnel, self.flow, queue, None).ok_or(FlowError::OtherProtocol)
    }

    /// Refuses the flow with a reason and one line of detail for the opener's log. Returns when the opener has received
    /// it, or after 5 s.
    pub async fn refuse(mut self, refusal: Refusal, detail: &str) {
        self.tunnel.inner().metrics.refused(refusal);
        tracing::debug!(peer = %self.peer(), service = %self.header.service, port = self.header.port, %refusal, detail, "flow refused");
        refuse(&mut self.flow, refusal, detail).await;
    }

    async fn answer(&mut self, reply: &Reply) -> io::Result<()> {
        let frame = tombolo_wire::frame::encode(&reply.to_wire()).map_err(io::Error::other)?;
        self.flow.stream.send(frame).await
    }
}

/// Sends a refusal.
///
/// Waits until the opener ends its direction, because an HTTP/2 stream that is dropped earlier loses the data just
/// sent.
pub(crate) async fn refuse(flow: &mut Flow, refusal: Refusal, detail: &str) {
    let sent = match tombolo_wire::frame::encode(&Reply::refused(refusal, detail).to_wire()) {
        Ok(frame) => flow.stream.send(frame).await,
        Err(error) => Err(io::Error::other(error)),
    };
    if let Err(error) = sent.and_then(|()| flow.stream.finish()) {
        return tracing::debug!(%error, %refusal, "refusal could not be sent");
    }
    // If the opener does not end the stream in time, it is reset.
    drop(tokio::time::timeout(HEADER_TIMEOUT, flow.stream.drain()).await);
}
