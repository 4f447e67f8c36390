//! All limits for peers, each with its reason. [`Limits`] has those that can be changed.

use std::time::Duration;

use crate::window::WINDOW_MAX;

/// Timeout of a TLS or QUIC handshake: ten round trips of 200 ms and some computing time.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout from the start of a stream to its complete header, and from the handshake to the hello. The header
/// is one packet, so only a broken or hostile peer needs more.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout of a dial, including handshake and hello. After this time the caller has better candidates.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// `auto`: how long to wait for TCP before QUIC is tried too: a handshake with round trips of 100 ms.
pub const HEAD_START: Duration = Duration::from_millis(300);

/// `auto`: how long a QUIC tunnel waits for the handshake of a TCP connection that has been accepted.
pub const TCP_HANDSHAKE_WAIT: Duration = Duration::from_secs(1);

/// `auto`: the first and the longest pause before a transport that did not answer is tried again.
pub const TRANSPORT_RETRY_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(15));

/// Interval of the keepalives of an idle tunnel. A NAT may forget a binding after 30 s, and some keepalives
/// may be lost.
pub const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);

/// The longest pause between two retransmissions in a TCP tunnel, from Linux 6.15 on. All its flows wait so
/// long after a gap. The kernel allows no less.
pub const RETRANSMIT_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The transport closes a tunnel without any packet for this long. It is more than twice
/// [`crate::liveness::SILENCE_MAX`], because the backoff of retransmissions can double a gap.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Concurrent handshakes, for QUIC and TCP each. Each costs up to 100 KiB and a signature. 512 is twice the
/// number of clusters that may reconnect at once. Over TCP, a new connection replaces one of the host with
/// the most handshakes. Over QUIC, four hostile hosts can block new connections.
pub const HANDSHAKES_MAX: usize = 512;

/// Concurrent handshakes of one host with a validated address (for IPv6, of one /64). A node has about a
/// hundred pods, which may reconnect at once.
pub const HANDSHAKES_PER_SOURCE: usize = HANDSHAKES_MAX / 4;

/// Concurrent QUIC handshakes from one unvalidated address. Further ones must validate their address first
/// (RFC 9000 §8.1.2), so a flood with a forged address costs the real host only one round trip.
pub const UNVALIDATED_PER_SOURCE: usize = 16;

/// Tunnels of one identity. Gateways need a few. The pods of one service account share an identity; the
/// largest Deployments have some thousand pods, and each gateway of their cluster gets a part. Each pod
/// has two.
pub const TUNNELS_PER_IDENTITY: usize = 8_192;

/// Tunnels of one endpoint: 250 gateways and the sidecars that dial it. 16,384 idle tunnels take about 1 GiB.
pub const TUNNELS_MAX: usize = 32_768;

/// Tunnels of one cluster, which can issue any number of identities: half of the total.
pub const TUNNELS_PER_CLUSTER: usize = 16_384;

/// Concurrent flows of one tunnel. QUIC uses about 50 bytes for each allowed stream.
pub const FLOWS_PER_TUNNEL: usize = 8192;

/// Flows that a peer may open before it has used [`MANY_FLOWS`]. QUIC reserves memory for each, and most
/// tunnels carry few.
pub const FIRST_FLOWS: usize = 1024;

/// With so many flows in a tunnel, the peer may open all. It learns that before it has used up
/// [`FIRST_FLOWS`], except in a burst.
pub const MANY_FLOWS: usize = 128;

/// Concurrent flows of one sidecar's tunnel. There are many such tunnels, so the limit is lower. A sidecar
/// with more flows dials more tunnels.
pub const FLOWS_PER_SIDECAR: usize = 1024;

/// How long a new flow waits for a stream at the peer's limit. A stream that ends is available again within a
/// round trip.
pub const STREAM_WAIT: Duration = Duration::from_secs(1);

/// Default of the sum of the windows of all flows in a process. It has room for 32,768 flows.
pub const WINDOW_BUDGET: usize = 512 * 1024 * 1024;

/// The transport's window for one stream. Only credit ([`crate::window`]) should limit a flow, so this window has
/// room for the delay of its updates.
pub(crate) const STREAM_WINDOW: u32 = 2 * WINDOW_MAX;

/// How often a process whose budget is short asks for unused credit.
pub const RECLAIM_EVERY: Duration = Duration::from_secs(1);

/// Flows of one tunnel with an update that waits for the control stream. A peer that reads it causes one for
/// each open flow.
pub const UPDATES_WAITING_MAX: usize = 8 * FLOWS_PER_TUNNEL;

/// A tunnel that carries so much payload in half a second (2 Mbit/s) may delay a new flow.
pub const BUSY_BYTES: u64 = 128 * 1024;

/// How long a UDP payload that is too large for a datagram waits for its stream.
pub const CAPSULE_WAIT: Duration = Duration::from_secs(2);

/// Unacknowledged sent bytes of one QUIC tunnel: 330 Mbit/s at 100 ms. quinn closes a connection if a stream
/// has more than 1,024 gaps. Random loss leaves at most one gap in four packets, of at least 1,200 bytes.
pub const SEND_WINDOW: u64 = 4 * 1024 * 1024;

/// Unsent bytes of one flow over HTTP/2.
pub const SEND_BUFFER: usize = 256 * 1024;

/// Unread payloads of one UDP flow. Further ones are dropped and counted, as in a full socket buffer.
pub const UDP_QUEUE: usize = 256;

/// Unread datagram bytes of one tunnel. Above this, the oldest datagram is dropped.
pub const DATAGRAM_BUFFER: usize = 1024 * 1024;

/// Unsent datagram bytes of one tunnel. A ping behind this many bytes still arrives in time at 8 Mbit/s.
pub const DATAGRAM_SEND_BUFFER: usize = 256 * 1024;

/// How long UDP payloads use the streams of their flows after the datagram send buffer was full.
pub const DATAGRAM_BACKOFF: Duration = Duration::from_secs(1);

/// Bytes of one UDP flow that may be on their way in its QUIC stream. Further payloads are dropped, because
/// they would be late. Both sides assume this credit.
pub const UDP_STREAM_WINDOW: u32 = 512 * 1024;

/// Stored datagrams with an unknown flow id. They can arrive before the reply that contains the id.
pub const EARLY_DATAGRAMS: usize = 64;

/// Idle streams that an HTTP/2 dialler keeps open for flows from the listener. This many flows can start
/// within one round trip.
pub const PARKED_STREAMS: usize = 32;

/// How long to wait until the peer has received the close of a connection: one round trip of a slow path.
pub const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Age at which a tunnel takes no new flows, so that old certificates are not used for longer. Its open flows
/// stay.
pub const TUNNEL_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// How often open tunnels are checked against the trust state. An eviction must close them within 5 s, and
/// most of that time passes until the broker's message arrives.
pub const TRUST_CHECK_EVERY: Duration = Duration::from_millis(500);

/// Queue of control messages: hello, go-away, and pongs.
pub const CONTROL_QUEUE: usize = 64;

/// Queue of tunnel events per receiver. A slow receiver loses the oldest ones.
pub const EVENT_QUEUE: usize = 64;

/// The limits that an endpoint's configuration can change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// See [`TUNNELS_MAX`].
    pub tunnels: usize,
    /// See [`TUNNELS_PER_IDENTITY`].
    pub tunnels_per_identity: usize,
    /// See [`FLOWS_PER_TUNNEL`].
    pub flows_per_tunnel: usize,
    /// See [`WINDOW_BUDGET`].
    pub budget: usize,
    /// See [`HANDSHAKES_MAX`].
    pub handshakes: usize,
    /// See [`HANDSHAKES_PER_SOURCE`].
    pub handshakes_per_source: usize,
    /// See [`HEADER_TIMEOUT`].
    pub header_timeout: Duration,
    /// See [`IDLE_TIMEOUT`].
    pub idle_timeout: Duration,
    /// See [`TUNNEL_AGE_MAX`].
    pub tunnel_age: Duration,
}

impl Limits {
    /// The transport's window for the whole tunnel. It is larger than the budget, so that only credit limits.
    pub(crate) fn tunnel_window(&self) -> u32 {
        /// RFC 9113 §6.9.1.
        const HTTP2_MAX: u32 = i32::MAX as u32;

        u32::try_from(2 * self.budget).unwrap_or(u32::MAX).min(HTTP2_MAX)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            tunnels: TUNNELS_MAX,
            tunnels_per_identity: TUNNELS_PER_IDENTITY,
            flows_per_tunnel: FLOWS_PER_TUNNEL,
            budget: WINDOW_BUDGET,
            handshakes: HANDSHAKES_MAX,
            handshakes_per_source: HANDSHAKES_PER_SOURCE,
            header_timeout: HEADER_TIMEOUT,
            idle_timeout: IDLE_TIMEOUT,
            tunnel_age: TUNNEL_AGE_MAX,
        }
    }
}
