//! The flows that a peer opens, until they are accepted or refused.

use std::io;

use futures_util::future::BoxFuture;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_trust::SpiffeId;

use super::Tunnel;
use crate::flow::{Flow, FlowError, FlowPath};
use crate::header::FlowHeader;
use crate::limits::HEADER_TIMEOUT;
use crate::reply::{Handling, Refusal, Reply};
use crate::udp::UdpFlow;
use crate::window::ReceiveWindow;

/// Bytes that are read and dropped at once after a refusal.
const DISCARD: usize = 4 * 1024;

/// Handles the tunnels and flows that peers open.
pub trait Accept: Send + Sync + 'static {
    /// Called for each tunnel that a peer opened, before any of its flows.
    fn tunnel(&self, tunnel: Tunnel);

    /// Called for each flow that a peer opens, in tunnels of both directions. The future runs in its own task
    /// until the flow ends.
    fn flow(&self, flow: IncomingFlow) -> BoxFuture<'static, ()>;
}

/// Accepts no flows; for endpoints that only dial.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoFlows;

impl Accept for NoFlows {
    fn tunnel(&self, _tunnel: Tunnel) {}

    fn flow(&self, flow: IncomingFlow) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            flow.refuse(Refusal::NotExported, "this process accepts no flows")
                .await
        })
    }
}

/// A flow that the peer opens. Its header is valid, and the peer may use its source. Answer it with exactly
/// one of [`IncomingFlow::accept`], [`IncomingFlow::accept_udp`] and [`IncomingFlow::refuse`]. Dropping it
/// resets the stream.
#[derive(Debug)]
pub struct IncomingFlow {
    tunnel: Tunnel,
    header: FlowHeader,
    flow: Flow,
    /// None for UDP.
    window: Option<ReceiveWindow>,
}

impl IncomingFlow {
    pub(super) fn new(tunnel: Tunnel, header: FlowHeader, flow: Flow, window: Option<ReceiveWindow>) -> Self {
        Self {
            tunnel,
            header,
            flow,
            window,
        }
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

    /// The path of the flow.
    #[must_use]
    pub fn path(&self) -> FlowPath {
        self.flow.path()
    }

    /// Resolves when the opener cancels the flow before it was answered, or sends payload too early.
    /// Cancel-safe.
    pub async fn abandoned(&mut self) {
        let Flow { send, recv, .. } = &mut self.flow;

        if recv.fetch_ahead(1).await.is_ok() && recv.unread() == 0 {
            send.stopped().await;
        }
    }

    /// Accepts a TCP flow.
    ///
    /// # Errors
    /// [`FlowError::Abandoned`]: close the backend connection. [`FlowError::OtherProtocol`] for a UDP flow.
    pub async fn accept(self) -> Result<Flow, FlowError> {
        self.accept_with(Handling::default()).await
    }

    /// Accepts a TCP flow, and tells the opener what happens to its payload.
    ///
    /// # Errors
    /// Those of [`IncomingFlow::accept`].
    pub async fn accept_with(mut self, handling: Handling) -> Result<Flow, FlowError> {
        if self.header.protocol != Protocol::Tcp {
            return Err(FlowError::OtherProtocol);
        }

        let window = self.window.as_ref().map_or(0, ReceiveWindow::outstanding);
        if let Some(window) = self.window.take() {
            self.flow.guard.state().set_window(window);
        }

        self.answer(&Reply::Connected {
            datagram_flow: 0,
            handling,
            window,
        })
        .await?;
        Ok(self.flow)
    }

    /// Accepts a UDP flow.
    ///
    /// # Errors
    /// [`FlowError::Abandoned`]; [`FlowError::OtherProtocol`] for a TCP flow.
    pub async fn accept_udp(mut self) -> Result<UdpFlow, FlowError> {
        if self.header.protocol != Protocol::Udp {
            return Err(FlowError::OtherProtocol);
        }

        let queue = self.tunnel.state().datagrams.open();
        self.answer(&Reply::Connected {
            datagram_flow: queue.id(),
            handling: Handling::default(),
            window: 0,
        })
        .await?;

        Ok(UdpFlow::new(self.flow, queue, None))
    }

    /// Refuses the flow with a reason and one line of detail for the opener's log. Returns when the opener
    /// has received it, or after 5 s.
    pub async fn refuse(mut self, refusal: Refusal, detail: &str) {
        self.tunnel.state().metrics.refused(refusal);
        tracing::debug!(peer = %self.peer(), service = %self.header.service, port = self.header.port, %refusal, detail, "flow refused");
        refuse(&mut self.flow, refusal, detail).await;
    }

    async fn answer(&mut self, reply: &Reply) -> io::Result<()> {
        let frame = tombolo_wire::frame::encode(&reply.to_wire()).map_err(io::Error::other)?;
        self.flow.send.write(frame).await
    }
}

/// Sends a refusal.
///
/// Waits until the opener ends its direction, because an HTTP/2 stream that is dropped earlier loses the data
/// just sent.
pub(super) async fn refuse(flow: &mut Flow, refusal: Refusal, detail: &str) {
    let sent = match tombolo_wire::frame::encode(&Reply::refused(refusal, detail).to_wire()) {
        Ok(frame) => flow.send.write(frame).await,
        Err(error) => Err(io::Error::other(error)),
    };
    if let Err(error) = sent.and_then(|()| flow.send.finish()) {
        return tracing::debug!(%error, %refusal, "refusal could not be sent");
    }

    let ended = async { while let Ok(Some(_)) = flow.recv.next(DISCARD).await {} };
    // If the opener does not end the stream in time, it is reset.
    drop(tokio::time::timeout(HEADER_TIMEOUT, ended).await);
}
