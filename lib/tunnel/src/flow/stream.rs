//! A flow in the place of a socket.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tombolo_daemon::seam::net::{Duplex, Stream};

use super::Flow;

/// How long a dropped stream waits for the other side to end too.
const LINGER: Duration = Duration::from_secs(2);

/// Dropping the stream before both directions have ended aborts the flow. After `reset_on_drop(false)`, it ends the flow as a
/// closed socket would.
impl From<Box<Flow>> for Stream {
    fn from(flow: Box<Flow>) -> Self {
        Self::Other(Box::new(FlowStream {
            flow: Some(flow),
            resets: AtomicBool::new(true),
        }))
    }
}

#[derive(Debug)]
struct FlowStream {
    /// It is taken only when the stream is dropped.
    flow: Option<Box<Flow>>,
    resets: AtomicBool,
}

impl FlowStream {
    fn flow(&mut self) -> io::Result<Pin<&mut Flow>> {
        let flow = self.flow.as_deref_mut().ok_or(io::ErrorKind::NotConnected)?;
        Ok(Pin::new(flow))
    }
}

impl Drop for FlowStream {
    fn drop(&mut self) {
        let is_cut_off = |flow: &mut Box<Flow>| !(flow.send.is_finished() && flow.recv.is_finished());

        let Some(flow) = self.flow.take_if(is_cut_off) else {
            return;
        };

        match Handle::try_current() {
            Ok(runtime) if !*self.resets.get_mut() => drop(runtime.spawn(close(flow))),
            _ => flow.abort(),
        }
    }
}

/// Ends this direction. The flow is aborted if the other side sends more, or does not end in time.
async fn close(mut flow: Box<Flow>) {
    let ended = async {
        flow.shutdown().await?;
        flow.read(&mut [0]).await
    };

    if !matches!(timeout(LINGER, ended).await, Ok(Ok(0))) {
        flow.abort();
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

    fn reset_on_drop(&self, resets: bool) -> io::Result<()> {
        self.resets.store(resets, Ordering::Relaxed);
        Ok(())
    }

    fn has_failed(&self) -> bool {
        self.flow
            .as_ref()
            .is_none_or(|flow| flow.guard.state().has_failed())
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
