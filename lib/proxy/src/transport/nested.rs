//! mTLS between the sidecars of two clusters, within a flow that gateways carry.
//!
//! The ClientHello travels in the header of the flow, so the handshake needs no further round trip between
//! the clusters.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};
use tokio_rustls::{Connect, TlsAcceptor, TlsStream};
use tombolo_daemon::seam::net::Stream;
use tombolo_trust::{Permit, SpiffeId};
use tombolo_tunnel::{LocalIdentity, ReadAhead};

use super::mtls::{self, ALPN, Server, Session, is_workload};
use super::opening::{Content, Opening, Origin, invalid};
use crate::stream::{Layer, ReadFilter, unconnected};

type Tls = TlsStream<ReadAhead<Stream>>;

/// A handshake that waits for its flow.
pub(crate) struct Offer {
    handshake: Connect<ReadAhead<Stream>>,
    opening: Opening,
}

impl Offer {
    /// Begins a handshake with `server`, and returns its ClientHello.
    pub(crate) fn new(
        identity: &LocalIdentity,
        server: Server<'_>,
        content: Content,
    ) -> io::Result<(Box<Self>, Bytes)> {
        let opening = Opening::for_self(content);
        let connector = mtls::connector(identity, server);

        let mut hello = Vec::new();
        let mut written = Ok(0);
        let handshake = connector.connect_with(mtls::any_name(), ReadAhead::new(unconnected()), |session| {
            written = session.write_tls(&mut hello);
        });
        written?;

        Ok((Box::new(Self { handshake, opening }), hello.into()))
    }

    /// Ends the handshake over `flow`, whose other end has got the ClientHello.
    pub(crate) async fn finish(mut self: Box<Self>, flow: Stream) -> io::Result<Stream> {
        if let Some(connection) = self.handshake.get_mut() {
            *connection = ReadAhead::new(flow);
        }

        let mut session = (&mut self.handshake).await?;
        mtls::open(&mut session, &self.opening).await?;
        Ok(stream(session.into()))
    }
}

/// Accepts a workload within `connection`, which comes from a gateway. `expected` is the caller whose grant
/// that gateway has checked.
pub(crate) async fn accept(
    identity: &LocalIdentity,
    connection: Stream,
    expected: Arc<SpiffeId>,
) -> io::Result<(Stream, Session)> {
    let permit = Permit::custom("the workload that the gateway has named", move |id| {
        is_workload(id) && *id == *expected
    });
    let acceptor = TlsAcceptor::from(identity.server_tls(permit, &[ALPN]));

    let mut tls = acceptor.accept(ReadAhead::new(connection)).await?;
    let mut session = mtls::identify(&mut tls).await?;
    if session.mode.content == Content::ConfirmedConnection {
        return Err(invalid("only the gateway gets a confirmation"));
    }

    session.mode.origin = Origin::Nested;
    Ok((stream(tls.into()), session))
}

fn stream(session: Tls) -> Stream {
    let layer = Layer::new(session, EndsWithFlow, |tls| Some(tls.get_ref().0.get_ref()));
    Stream::Other(Box::new(layer))
}

/// The input of a TLS connection ends only when that of the flow has ended too. A flow that is dropped before
/// its end is reset, and loses what this side has sent last.
#[derive(Debug)]
struct EndsWithFlow;

impl ReadFilter<Tls> for EndsWithFlow {
    fn read(
        &mut self,
        tls: &mut Tls,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        ready!(Pin::new(&mut *tls).poll_read(cx, buffer))?;
        if room == 0 || buffer.remaining() < room {
            return Poll::Ready(Ok(()));
        }

        let mut byte = [0];
        let mut rest = ReadBuf::new(&mut byte);
        ready!(Pin::new(tls.get_mut().0).poll_read(cx, &mut rest))?;

        Poll::Ready(match rest.filled() {
            [] => Ok(()),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "bytes follow the end of TLS",
            )),
        })
    }
}
