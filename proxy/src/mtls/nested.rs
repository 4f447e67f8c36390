//! mTLS between the sidecars of two clusters, within a flow that gateways carry.
//!
//! The ClientHello travels in the header of the flow, so the handshake needs no further round trip between the clusters.

use std::io::{self, IoSlice};
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{Connect, TlsAcceptor, TlsConnector, TlsStream};
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_daemon::seam::net::Stream;
use tombolo_trust::Permit;
use tombolo_tunnel::{LocalIdentity, ReadAhead};

use super::{ALPN, Content, Origin, Session, is_workload, peer_of, workload_of};
use crate::stream::{layer, unconnected};

/// A handshake that waits for its flow.
pub(crate) struct Offer(Connect<ReadAhead<Stream>>);

impl Offer {
    /// Begins a handshake with a workload in `namespace` of `cluster`, and returns its ClientHello.
    pub(crate) fn new(
        identity: &LocalIdentity,
        cluster: &ClusterId,
        namespace: &Namespace,
    ) -> io::Result<(Box<Self>, Bytes)> {
        let connector = TlsConnector::from(identity.client_tls(workload_of(cluster, namespace), &[ALPN]));
        // The verifier checks the SPIFFE id. It ignores this name, and the name is not sent.
        let name = ServerName::from(std::net::IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let (mut hello, mut written) = (Vec::new(), Ok(0));
        let handshake = connector.connect_with(name, ReadAhead::new(unconnected()), |session| {
            written = session.write_tls(&mut hello);
        });
        written?;
        Ok((Box::new(Self(handshake)), hello.into()))
    }

    /// Ends the handshake over `flow`, whose other end has got the ClientHello.
    pub(crate) async fn finish(mut self: Box<Self>, flow: Stream) -> io::Result<Stream> {
        if let Some(connection) = self.0.get_mut() {
            *connection = ReadAhead::new(flow);
        }
        Ok(stream((&mut self.0).await?.into()))
    }
}

/// Accepts a workload of any cluster within `connection`, which comes from a gateway.
pub(crate) async fn accept(identity: &LocalIdentity, connection: Stream) -> io::Result<Session> {
    let permit = Permit::custom("a workload", is_workload);
    let acceptor = TlsAcceptor::from(identity.server_tls(permit, &[ALPN]));
    let session = acceptor.accept(ReadAhead::new(connection)).await?;
    let (chain, caller) = peer_of(session.get_ref().1);
    Ok(Session {
        stream: stream(session.into()),
        chain,
        caller,
        pod: tombolo_tunnel::ClientPod::Unnamed,
        origin: Origin::Nested,
        content: Content::Connection,
    })
}

fn stream(session: TlsStream<ReadAhead<Stream>>) -> Stream {
    layer(NestedStream(session), |nested| {
        Some(nested.0.get_ref().0.get_ref())
    })
}

/// A TLS connection whose input ends only when that of the flow has ended too. A flow that is dropped before its end is reset, and
/// loses what this side has sent last.
#[derive(Debug)]
struct NestedStream(TlsStream<ReadAhead<Stream>>);

impl AsyncRead for NestedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        ready!(Pin::new(&mut self.0).poll_read(cx, buffer))?;
        if room == 0 || buffer.remaining() < room {
            return Poll::Ready(Ok(()));
        }
        let mut byte = [0];
        let mut rest = ReadBuf::new(&mut byte);
        ready!(Pin::new(self.0.get_mut().0).poll_read(cx, &mut rest))?;
        Poll::Ready(match rest.filled() {
            [] => Ok(()),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "bytes follow the end of TLS",
            )),
        })
    }
}

impl AsyncWrite for NestedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
