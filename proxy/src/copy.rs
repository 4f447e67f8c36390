//! Copies a flow's data between client and backend until it ends.
//!
//! The end of one direction (FIN) is passed on and leaves the other direction open. An error or a reset on one side resets the
//! other side, because a flow that was cut off must never look complete.

mod datagrams;

use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tombolo_daemon::seam::net::{Duplex, Stream};
use tombolo_tunnel::{Ended, Flow, forward_telling};

pub(crate) use self::datagrams::receive;
pub use self::datagrams::{Address, Datagrams};
use crate::balance::Attempt;
use crate::client::Client;
use crate::connect::{Backend, OwnConnection};
use crate::proxy::Proxy;
use crate::record::{End, Record};

/// How copying ended.
#[derive(Debug)]
pub(crate) enum Copied {
    /// The flow is over.
    Ended(End),
    /// The endpoint's host answered that no process listens there. Only UDP finds that out after connecting. The client may go on
    /// with another endpoint.
    Refused {
        /// The client.
        client: Client,
        /// The endpoint that refused.
        endpoint: SocketAddr,
    },
}

/// The future is boxed, so that each flow takes only the memory that its kind needs.
pub(crate) fn both_ways<'a>(
    proxy: &'a Arc<Proxy>,
    client: Client,
    backend: Backend,
    attempt: &'a Attempt,
    record: &'a Record,
) -> BoxFuture<'a, Copied> {
    match (client, backend) {
        (Client::Connection { stream, .. }, Backend::Connection { stream: backend, own }) => {
            Box::pin(relay(stream, backend, own, record).map(Copied::Ended))
        }
        (Client::Connection { stream, .. }, Backend::Flow(flow)) => {
            Box::pin(forward(stream, flow, |out, back| record.count(out, back)).map(Copied::Ended))
        }
        (Client::Flow(flow), Backend::Connection { stream, .. }) => {
            Box::pin(forward(stream, flow, |out, back| record.count(back, out)).map(Copied::Ended))
        }
        (Client::Datagrams { datagrams, address }, Backend::Datagrams(backend)) => Box::pin(
            datagrams::relay(proxy, (datagrams, address), backend, attempt, record),
        ),
        // A gateway forwards a sidecar's flow to another cluster.
        (Client::Flow(client), Backend::Flow(backend)) => Box::pin(
            forward(as_stream(client), backend, |out, back| record.count(out, back)).map(Copied::Ended),
        ),
        // No route changes the protocol.
        (client, backend) => {
            let reason = format!("{client:?} cannot be joined with {backend:?}");
            Box::pin(ready(Copied::Ended(End::ResetByLocal(reason))))
        }
    }
}

/// A flow of a tunnel in the place of a connection.
pub(crate) fn as_stream(flow: Box<Flow>) -> Stream {
    Stream::Other(Box::new(FromTunnel(flow)))
}

#[derive(Debug)]
struct FromTunnel(Box<Flow>);

impl Duplex for FromTunnel {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn set_nodelay(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    /// A flow always resets until both directions have ended.
    fn reset_on_drop(&self, _: bool) -> io::Result<()> {
        Ok(())
    }
}

impl AsyncRead for FromTunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for FromTunnel {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// `_own` marks the connection to the backend while it lives.
async fn relay(mut client: Stream, mut backend: Stream, _own: Option<OwnConnection>, record: &Record) -> End {
    let count = |out, back| record.count(out, back);
    if let Err(error) = tombolo_daemon::relay::relay(&mut client, &mut backend, count).await {
        return End::ResetByLocal(error.to_string());
    }
    for stream in [&client, &backend] {
        // Data in the socket's buffer must still be delivered.
        if let Err(error) = stream.reset_on_drop(false) {
            tracing::trace!(%error, "connection was closed already");
        }
    }
    End::Completed
}

async fn forward(local: Stream, flow: Box<Flow>, count: impl Fn(u64, u64) + Send + Sync) -> End {
    match forward_telling(local, flow, count).await.ended {
        Ended::Normally => End::Completed,
        Ended::ByLocal(reason) => End::ResetByLocal(reason),
        Ended::ByFlow(reason) => End::ResetByTunnel(reason),
    }
}
