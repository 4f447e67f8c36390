//! The byte with which a sidecar answers an [`Opening`](super::opening::Opening).
//!
//! It says whether the application has accepted the connection. Before nested TLS, it is also the last byte
//! of the gateway's TLS, so the caller's bytes are not encrypted twice. Neither side sends while it is on its
//! way, so both know where that TLS ends.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{client, server};
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::ReadAhead;

use super::opening::{Content, Mode, Origin, invalid};
use crate::stream::of_tls;

const ACCEPTED: u8 = 1;
const REFUSED: u8 = 0;

/// Whether a connection has this byte, and what follows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reply {
    None,
    WithinTls,
    EndsTls,
}

impl Reply {
    pub(super) fn of(mode: Mode) -> Self {
        match (mode.origin, mode.content) {
            (Origin::Nested, _) => Self::EndsTls,
            (_, Content::ConfirmedConnection) => Self::WithinTls,
            (_, Content::Connection | Content::Streams) => Self::None,
        }
    }

    /// Waits for the byte, and returns what follows it.
    pub(super) async fn receive(
        self,
        mut session: client::TlsStream<ReadAhead<Stream>>,
    ) -> io::Result<Stream> {
        if self != Self::None && session.read_u8().await? != ACCEPTED {
            let reason = "the application behind the sidecar accepts no connection";
            return Err(io::Error::new(io::ErrorKind::ConnectionRefused, reason));
        }

        match self {
            Self::None | Self::WithinTls => Ok(of_tls(session)),
            Self::EndsTls => below(session.into_inner().0),
        }
    }
}

/// A connection whose caller is known.
#[derive(Debug)]
pub(crate) enum Incoming {
    Open(Stream),
    /// The caller waits for the byte.
    Waiting {
        session: Box<server::TlsStream<ReadAhead<Stream>>>,
        ends_tls: bool,
    },
}

impl Incoming {
    pub(super) fn new(session: server::TlsStream<ReadAhead<Stream>>, reply: Reply) -> Self {
        match reply {
            Reply::None => Self::Open(of_tls(session)),
            Reply::WithinTls | Reply::EndsTls => Self::Waiting {
                session: Box::new(session),
                ends_tls: reply == Reply::EndsTls,
            },
        }
    }

    /// Sends the byte if the caller waits for it, and returns what follows.
    pub(crate) async fn reply(self, is_accepted: bool) -> io::Result<Stream> {
        let (mut session, ends_tls) = match self {
            Self::Open(stream) => return Ok(stream),
            Self::Waiting { session, ends_tls } => (*session, ends_tls),
        };

        session
            .write_u8(if is_accepted { ACCEPTED } else { REFUSED })
            .await?;
        session.flush().await?;

        match ends_tls {
            true => below(session.into_inner().0),
            false => Ok(of_tls(session)),
        }
    }
}

fn below(connection: ReadAhead<Stream>) -> io::Result<Stream> {
    let stream = connection.into_inner();
    stream.ok_or_else(|| invalid("bytes have arrived before the end of TLS"))
}
