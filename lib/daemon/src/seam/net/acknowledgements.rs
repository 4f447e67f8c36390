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
        linux::ask(local, peer).map(Some)
    }

    /// Only Linux tells them.
    #[cfg(not(target_os = "linux"))]
    pub fn between(_local: SocketAddr, _peer: SocketAddr) -> io::Result<Option<Self>> {
        Ok(None)
    }
}

/// Numbers and offsets are those of `linux/netlink.h`, `linux/inet_diag.h` and `linux/tcp.h`.
#[cfg(target_os = "linux")]
mod linux {
    use std::net::{IpAddr, SocketAddr};

    use nix::libc;
    use rustix::net::{
        AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
    };

    use super::{Acknowledgements, Duration, RoundTrips, Segments, io};

    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const INET_DIAG_INFO: u16 = 2;
    const REQUEST_BYTES: u32 = 72;
    const ANSWER_BYTES_MAX: usize = 2048;

    // In an answer.
    const KIND_AT: usize = 4;
    const ERROR_AT: usize = 16;
    const SEND_QUEUE_AT: usize = 76;
    const ATTRIBUTES_AT: usize = 88;

    // In `tcp_info`.
    const RETRANSMITS_AND_PROBES_AT: usize = 2;
    const LAST_DATA_SENT_AT: usize = 44;
    const LAST_ACK_RECEIVED_AT: usize = 56;
    const RTT_AT: usize = 68;
    const TOTAL_RETRANSMISSIONS_AT: usize = 100;
    const MIN_RTT_AT: usize = 148;
    const DATA_SEGMENTS_SENT_AT: usize = 156;

    pub(super) fn ask(local: SocketAddr, peer: SocketAddr) -> io::Result<Acknowledgements> {
        let kernel = socket_with(
            AddressFamily::NETLINK,
            SocketType::DGRAM,
            SocketFlags::CLOEXEC,
            Some(netlink::SOCK_DIAG),
        )?;
        send(&kernel, &request(local, peer), SendFlags::empty())?;

        // The kernel answers while the request is sent.
        let mut buffer = [0; ANSWER_BYTES_MAX];
        let (length, _) = recv(&kernel, &mut buffer[..], RecvFlags::DONTWAIT)?;

        parse(&buffer[..length])
    }

    fn request(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
        let family = if peer.is_ipv4() {
            libc::AF_INET
        } else {
            libc::AF_INET6
        };

        let mut bytes = REQUEST_BYTES.to_ne_bytes().to_vec();
        bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
        bytes.extend((libc::NLM_F_REQUEST as u16).to_ne_bytes());
        bytes.extend([0; 8]); // Sequence and sender.

        bytes.extend([
            family as u8,
            libc::IPPROTO_TCP as u8,
            1 << (INET_DIAG_INFO - 1),
            0,
        ]);
        bytes.extend([0xff; 4]); // In any state.
        bytes.extend(local.port().to_be_bytes());
        bytes.extend(peer.port().to_be_bytes());
        for end in [local, peer] {
            match end.ip() {
                IpAddr::V4(address) => bytes.extend(address.octets().into_iter().chain([0; 12])),
                IpAddr::V6(address) => bytes.extend(address.octets()),
            }
        }
        bytes.extend([0; 4]); // On any interface.
        bytes.extend([0xff; 8]); // With any cookie.
        bytes
    }

    fn parse(answer: &[u8]) -> io::Result<Acknowledgements> {
        if u16::from_ne_bytes(field(answer, KIND_AT)?) != SOCK_DIAG_BY_FAMILY {
            let code = i32::from_ne_bytes(field(answer, ERROR_AT)?);
            return Err(io::Error::from_raw_os_error(code.saturating_neg()));
        }

        // An attribute begins with its length and its kind.
        let mut at = ATTRIBUTES_AT;
        while u16::from_ne_bytes(field(answer, at + 2)?) != INET_DIAG_INFO {
            at += usize::from(u16::from_ne_bytes(field(answer, at)?))
                .max(4)
                .next_multiple_of(4);
        }

        let info = &answer[at + 4..];
        let [retransmits, probes] = field(info, RETRANSMITS_AND_PROBES_AT)?;
        let sent_ago_ms = u32::from_ne_bytes(field(info, LAST_DATA_SENT_AT)?);
        let acknowledged_ago_ms = u32::from_ne_bytes(field(info, LAST_ACK_RECEIVED_AT)?);
        let micros =
            |at| field(info, at).map(|bytes| Duration::from_micros(u32::from_ne_bytes(bytes).into()));

        Ok(Acknowledgements {
            is_sending: u32::from_ne_bytes(field(answer, SEND_QUEUE_AT)?) > 0,
            // Probes of a closed window can be minutes apart, so a single lost one does not count.
            is_overdue: (retransmits > 0 && sent_ago_ms < acknowledged_ago_ms) || probes > 1,
            age: Duration::from_millis(acknowledged_ago_ms.into()),
            segments: Segments {
                sent: u32::from_ne_bytes(field(info, DATA_SEGMENTS_SENT_AT)?),
                repeated: u32::from_ne_bytes(field(info, TOTAL_RETRANSMISSIONS_AT)?),
            },
            round_trips: RoundTrips {
                shortest: micros(MIN_RTT_AT)?,
                smoothed: micros(RTT_AT)?,
            },
        })
    }

    fn field<const BYTES: usize>(bytes: &[u8], at: usize) -> io::Result<[u8; BYTES]> {
        let found = bytes.get(at..).and_then(<[u8]>::first_chunk);
        found.copied().ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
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
