//! Asks the kernel whether the peer of a TCP connection acknowledges what it is sent.
//!
//! sock_diag(7) gives the same `tcp_info` as the socket option, and needs neither unsafe code nor a privilege.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;

/// The state of a connection's sending side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acknowledgements {
    /// Whether the kernel holds bytes that the peer has not acknowledged.
    pub is_sending: bool,
    /// Whether repeated segments or probes have no answer. The kernel of a stopped reader still answers.
    pub is_overdue: bool,
    /// The time since the last acknowledgement.
    pub age: Duration,
    /// The segments with data so far.
    pub segments: Segments,
    /// Their round trips.
    pub round_trips: RoundTrips,
}

/// The round trips of a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RoundTrips {
    /// The shortest one of the last minutes.
    pub shortest: Duration,
    /// The moving average, with the time in queues.
    pub smoothed: Duration,
}

/// Counts of sent segments. They wrap around.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Segments {
    /// All of them.
    pub sent: u32,
    /// The retransmissions among them.
    pub repeated: u32,
}

impl Acknowledgements {
    /// Those of `stream`. None if the connection has ended, or if the system is not Linux.
    pub fn of(stream: &TcpStream) -> io::Result<Option<Self>> {
        let ask = || Self::between(stream.local_addr()?, stream.peer_addr()?);

        // A connection that has just ended is unknown to the kernel.
        match ask().map_err(|error| stream.peer_addr().err().unwrap_or(error)) {
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(None),
            answer => answer,
        }
    }

    /// Those of the connection with these addresses.
    #[cfg(target_os = "linux")]
    pub fn between(local: SocketAddr, peer: SocketAddr) -> io::Result<Option<Self>> {
        let (info, unacknowledged_bytes) = crate::sock_diag::SockDiag::open()?.tcp_info(local, peer)?;
        let is_repeating = info.retransmits > 0 && info.last_data_sent < info.last_ack_recv;

        Ok(Some(Self {
            is_sending: unacknowledged_bytes > 0,
            // Probes of a closed window can be minutes apart, so a single lost one does not count.
            is_overdue: is_repeating || info.probes > 1,
            age: Duration::from_millis(info.last_ack_recv.into()),
            segments: Segments {
                sent: info.data_segs_out,
                repeated: info.total_retrans,
            },
            round_trips: RoundTrips {
                shortest: Duration::from_micros(info.min_rtt.into()),
                smoothed: Duration::from_micros(info.rtt.into()),
            },
        }))
    }

    /// Only Linux tells them.
    #[cfg(not(target_os = "linux"))]
    pub fn between(_local: SocketAddr, _peer: SocketAddr) -> io::Result<Option<Self>> {
        Ok(None)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_stopped_reader_is_not_overdue() {
        check_stopped_reader("127.0.0.1:0").await;
    }

    #[tokio::test]
    #[ignore = "needs IPv6; `make system` runs it"]
    async fn a_stopped_reader_is_not_overdue_with_ipv6() {
        check_stopped_reader("[::1]:0").await;
    }

    async fn check_stopped_reader(address: &str) {
        let listener = TcpListener::bind(address).await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let new = Acknowledgements::of(&stream).unwrap().unwrap();
        assert_eq!((new.is_sending, new.segments), (false, Segments::default()));

        while stream.try_write(&[0; 65_536]).is_ok() {}
        let full = Acknowledgements::of(&stream).unwrap().unwrap();
        assert!(
            full.is_sending && !full.is_overdue && full.segments.sent > 0,
            "{full:?}"
        );
    }
}
