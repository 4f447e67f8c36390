//! The connection of a tunnel, for both transports: streams, and datagrams on QUIC.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use quinn::{SendDatagramError, VarInt};

use super::cut::canonical;
use super::h2::H2Carrier;
use super::halves::{RecvHalf, SendHalf, Stream};
use super::quic::{QuicSocket, acknowledged};
use crate::metrics::Transport;
use crate::turns::Turns;

/// The QUIC close code of a normal end. The reason is sent as text.
const CLOSED: VarInt = VarInt::from_u32(0);

#[derive(Debug)]
pub(crate) enum Carrier {
    Quic {
        connection: quinn::Connection,
        socket: Arc<QuicSocket>,
        turns: Turns,
    },
    H2(Box<H2Carrier>),
}

/// What the transport has seen so far.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    /// Grows whenever something authenticated arrives.
    pub(crate) arrivals: u64,
    /// Grows whenever that shows that the peer receives too. TCP stops sending when it gets no answers.
    pub(crate) answers: u64,
    /// The smoothed round trip time, if the transport tells it.
    pub(crate) rtt: Option<Duration>,
    /// Whether the peer's host has refused a packet since the last sample.
    pub(crate) is_refused: bool,
}

/// Result of sending a datagram.
#[derive(Debug)]
pub(crate) enum DatagramSent {
    Sent,
    /// It does not fit a packet of this path. Use the stream instead.
    TooLarge,
    /// The send buffer is full.
    BufferFull,
    Closed,
}

impl Carrier {
    pub(crate) fn transport(&self) -> Transport {
        match self {
            Self::Quic { .. } => Transport::Quic,
            Self::H2(_) => Transport::H2,
        }
    }

    pub(crate) fn sample(&self) -> Sample {
        match self {
            Self::Quic {
                connection, socket, ..
            } => {
                let stats = connection.stats();
                // Packets are counted before they are decrypted, frames after it.
                let frames = stats.frame_rx;

                Sample {
                    arrivals: frames.acks + frames.stream + frames.datagram + frames.ping,
                    answers: acknowledged(connection),
                    rtt: Some(stats.path.rtt),
                    is_refused: socket.take_refusal(self.remote_addr()),
                }
            }
            Self::H2(connection) => Sample {
                arrivals: connection.arrivals(),
                answers: connection.arrivals(),
                rtt: None,
                is_refused: false,
            },
        }
    }

    /// The packets that this side has sent, and those of them that were lost. Only QUIC tells them.
    pub(crate) fn packets(&self) -> (u64, u64) {
        match self {
            Self::Quic { connection, .. } => {
                let path = connection.stats().path;
                (path.sent_packets, path.lost_packets)
            }
            Self::H2(_) => (0, 0),
        }
    }

    /// The most bytes that a flow should write at once. QUIC lets its streams take turns by itself.
    pub(crate) fn write_max(&self) -> usize {
        match self {
            Self::Quic { .. } => usize::MAX,
            Self::H2(connection) => connection.batch_bytes(),
        }
    }

    /// The queue in which transfers must wait now, if any.
    pub(crate) fn turns(&self) -> Option<&Turns> {
        match self {
            Self::Quic { turns, .. } => Some(turns),
            Self::H2(connection) => connection.turns(),
        }
    }

    /// Stops or resumes all sending. QUIC needs no hold, because each answer ends its backoff.
    pub(crate) fn set_held(&self, is_held: bool) {
        if let Self::H2(connection) = self {
            connection.set_held(is_held);
        }
    }

    /// See [`H2Carrier::is_acknowledged_within`].
    pub(crate) fn is_acknowledged_within(&self, time: Duration) -> bool {
        matches!(self, Self::H2(connection) if connection.is_acknowledged_within(time))
    }

    /// The peer's current address. A QUIC peer may change it.
    pub(crate) fn remote_addr(&self) -> SocketAddr {
        match self {
            Self::Quic { connection, .. } => canonical(connection.remote_address()),
            Self::H2(connection) => connection.remote_addr(),
        }
    }

    /// Sets how many streams the peer may open. HTTP/2 does this in its settings.
    pub(crate) fn allow_flows(&self, flows: usize) {
        if let Self::Quic { connection, .. } = self {
            // One more for the control stream.
            let streams = u32::try_from(flows).unwrap_or(u32::MAX).saturating_add(1);
            connection.set_max_concurrent_bi_streams(VarInt::from_u32(streams));
        }
    }

    /// Opens a stream. Waits while the peer's limit of streams is reached. The peer sees the stream once data
    /// is sent. Cancel-safe.
    pub(crate) async fn open(&self, authority: &str) -> io::Result<Stream> {
        match self {
            Self::Quic { connection, .. } => {
                let (send, recv) = connection.open_bi().await?;
                Ok((SendHalf::quic(send), RecvHalf::quic(recv)))
            }
            Self::H2(connection) => connection.open(authority).await,
        }
    }

    /// The next stream that the peer opened. None if the connection is closed. Cancel-safe.
    pub(crate) async fn accept(&self) -> Option<Stream> {
        match self {
            Self::Quic { connection, .. } => {
                let (send, recv) = connection.accept_bi().await.ok()?;
                Some((SendHalf::quic(send), RecvHalf::quic(recv)))
            }
            Self::H2(connection) => connection.accept().await,
        }
    }

    /// Current maximum datagram size. None without datagrams.
    pub(crate) fn max_datagram(&self) -> Option<usize> {
        match self {
            Self::Quic { connection, .. } => connection.max_datagram_size(),
            Self::H2(_) => None,
        }
    }

    /// Sends a datagram if the send buffer has room.
    pub(crate) fn send_datagram(&self, datagram: Bytes) -> DatagramSent {
        match self {
            Self::Quic { connection, .. } => match connection.send_datagram_wait(datagram).now_or_never() {
                None => DatagramSent::BufferFull,
                Some(Ok(())) => DatagramSent::Sent,
                Some(Err(SendDatagramError::ConnectionLost(_))) => DatagramSent::Closed,
                Some(Err(_)) => DatagramSent::TooLarge,
            },
            Self::H2(_) => DatagramSent::TooLarge,
        }
    }

    /// The next datagram. None if the connection is closed or has no datagrams. Cancel-safe.
    pub(crate) async fn datagram(&self) -> Option<Bytes> {
        match self {
            Self::Quic { connection, .. } => connection.read_datagram().await.ok(),
            Self::H2(_) => None,
        }
    }

    /// Closes the connection and all its streams at once.
    pub(crate) fn close(&self, reason: &str) {
        match self {
            Self::Quic { connection, .. } => connection.close(CLOSED, reason.as_bytes()),
            Self::H2(connection) => connection.close(reason),
        }
    }

    /// Resolves when the connection is closed, with the reason. Cancel-safe.
    pub(crate) async fn closed(&self) -> String {
        match self {
            Self::Quic { connection, .. } => connection.closed().await.to_string(),
            Self::H2(connection) => connection.closed().await,
        }
    }
}
