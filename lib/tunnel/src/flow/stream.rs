//! A flow in the place of a socket.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tombolo_daemon::seam::net::{Duplex, Stream};

use super::Flow;

/// Dropping the stream before both directions have ended aborts the flow.
impl From<Box<Flow>> for Stream {
    fn from(flow: Box<Flow>) -> Self {
        Self::Other(Box::new(FlowStream(Some(flow))))
    }
}

/// The flow is taken only when the stream is dropped.
#[derive(Debug)]
struct FlowStream(Option<Box<Flow>>);

impl FlowStream {
    fn flow(&mut self) -> io::Result<Pin<&mut Flow>> {
        let flow = self.0.as_deref_mut().ok_or(io::ErrorKind::NotConnected)?;
        Ok(Pin::new(flow))
    }
}

impl Drop for FlowStream {
    fn drop(&mut self) {
        let is_cut_off = |flow: &mut Box<Flow>| !(flow.send.is_finished() && flow.recv.is_finished());

        if let Some(flow) = self.0.take_if(is_cut_off) {
            flow.abort();
        }
    }
}

impl Duplex for FlowStream {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn set_nodelay(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    fn reset_on_drop(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    fn has_failed(&self) -> bool {
        self.0.as_ref().is_none_or(|flow| flow.guard.state().has_failed())
    }
}

impl AsyncRead for FlowStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.flow()?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for FlowStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.flow()?.poll_write(cx, bytes)
    }

    /// TLS hands over many records at once. Each would otherwise be a frame, and a write of the last gateway.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().flow()?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.flow()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.flow()?.poll_shutdown(cx)
    }
}
