//! All limits for peers, each with its reason. [`Limits`] has those that can be changed.

use std::time::Duration;

/// Timeout of a TLS or QUIC handshake: ten round trips of 200 ms and some computing time.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout from the start of a stream to its complete header, and from the handshake to the hello. The header is one
/// packet, so only a broken or hostile peer needs more.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout of a dial, including handshake and hello. After this time the caller has better candidates.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// `auto`: how long to wait for QUIC before HTTP/2 is tried too: two round trips of 100 ms and a lost packet.
pub const QUIC_HEAD_START: Duration = Duration::from_millis(300);

/// `auto`: how long an address that did not answer over QUIC is dialled only over HTTP/2. Firewalls seldom change, but
/// QUIC is better, so it is tried again.
pub const PREFER_H2_FOR: Duration = Duration::from_secs(600);

/// How often in a row QUIC must fail before HTTP/2 is preferred. One failure is no proof: the peer may have started
/// between the first QUIC packet and its repetition a second later (RFC 9002 §6.2.2).
pub const PREFER_H2_AFTER: u32 = 2;

/// Addresses with recorded QUIC failures: 250 clusters with a few gateways each.
pub const PREFER_H2_MAX: usize = 1024;

/// A tunnel without any packet for this long is closed. Failover happens long before, and dead peers do not accumulate.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Concurrent handshakes, for QUIC and TCP each. Each costs up to 100 KiB and a signature. 512 is twice the number of
/// clusters that may reconnect at once. Over TCP, a new connection replaces one of the host with the most handshakes.
/// Over QUIC, four hostile hosts can block new connections.
pub const HANDSHAKES_MAX: usize = 512;

/// Concurrent handshakes of one host with a validated address (for IPv6, of one /64). A node has about a hundred pods,
/// which may reconnect at once.
pub const HANDSHAKES_PER_SOURCE: usize = HANDSHAKES_MAX / 4;

/// Concurrent QUIC handshakes from one unvalidated address. Further ones must validate their address first (RFC 9000
/// §8.1.2), so a flood with a forged address costs the real host only one round trip.
pub const UNVALIDATED_PER_SOURCE: usize = 16;

/// Tunnels of one identity. Gateways need a few. The pods of one service account share an identity; the largest Deployments have some
/// thousand pods, and each gateway of their cluster gets a part.
pub const TUNNELS_PER_IDENTITY: usize = 4096;

/// Tunnels of one endpoint: 250 gateways and the sidecars that dial directly. 16,384 idle tunnels take about 1 GiB.
pub const TUNNELS_MAX: usize = 16_384;

/// Tunnels of one cluster, which can issue any number of identities: half of the total.
pub const TUNNELS_PER_CLUSTER: usize = 8_192;

/// Concurrent flows of one tunnel. QUIC uses about 50 bytes for each allowed stream.
pub const FLOWS_PER_TUNNEL: usize = 8192;

/// Concurrent flows of one sidecar's tunnel: the connections of one pod to one cluster. There are many such tunnels, so
/// the limit is lower.
pub const FLOWS_PER_SIDECAR: usize = 1024;

/// How long a new flow waits for a stream at the peer's limit. A stream that ends is available again within a round
/// trip.
pub const STREAM_WAIT: Duration = Duration::from_secs(1);

/// Unread received bytes of one flow. 1 MiB allows 80 Mbit/s at a round trip time of 100 ms.
pub const FLOW_WINDOW: u32 = 1024 * 1024;

/// Unread received bytes of one tunnel, which is its limit for memory. 64 flows with stopped readers use it up and
/// block the others, which [`STALLED_MAX`] prevents.
pub const TUNNEL_WINDOW: u32 = 64 * 1024 * 1024;

/// The same in a sidecar. It has room for all flows of the tunnel, so that a client that stops reading never stops another one.
pub const SIDECAR_WINDOW: u32 = FLOWS_PER_SIDECAR as u32 * FLOW_WINDOW;

/// A reader that needs longer for one chunk (at most 64 KiB) counts as stopped. It is slower than 256 kbit/s.
pub const STALL_AFTER: Duration = Duration::from_secs(2);

/// Flows with stopped readers in one tunnel: half of [`TUNNEL_WINDOW`]. Further ones are reset, so that the rest of the
/// window remains for other flows.
pub const STALLED_MAX: usize = TUNNEL_WINDOW as usize / FLOW_WINDOW as usize / 2;

/// Flows with stopped readers in all tunnels of a process: at most 1 GiB. One identity may have many tunnels.
pub const STALLED_PER_PROCESS: usize = 1024;

/// Unacknowledged sent bytes of one tunnel: 1 Gbit/s at 100 ms.
pub const SEND_WINDOW: u64 = 16 * 1024 * 1024;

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

/// Stored datagrams with an unknown flow id. They can arrive before the reply that contains the id.
pub const EARLY_DATAGRAMS: usize = 64;

/// Idle streams that an HTTP/2 dialler keeps open for flows from the listener. This many flows can start within one
/// round trip.
pub const PARKED_STREAMS: usize = 32;

/// How long to wait until the peer has received the close of a connection: one round trip of a slow path.
pub const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Age at which a tunnel is replaced, so that old certificates are not used for longer.
pub const TUNNEL_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// How long the flows of a too old tunnel may continue.
pub const AGE_GRACE: Duration = Duration::from_secs(300);

/// How often open tunnels are checked against the trust state. An eviction must close them within 5 s, and most of that
/// time passes until the broker's message arrives.
pub const TRUST_CHECK_EVERY: Duration = Duration::from_millis(500);

/// Default interval of pings.
pub const PING_INTERVAL: Duration = Duration::from_millis(100);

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
    /// See [`TUNNEL_WINDOW`].
    pub window: u32,
    /// See [`HANDSHAKES_MAX`].
    pub handshakes: usize,
    /// See [`HANDSHAKES_PER_SOURCE`].
    pub handshakes_per_source: usize,
    /// See [`HEADER_TIMEOUT`].
    pub header_timeout: Duration,
    /// See [`STALL_AFTER`].
    pub stall_after: Duration,
    /// See [`STALLED_PER_PROCESS`].
    pub stalled: usize,
    /// See [`IDLE_TIMEOUT`].
    pub idle_timeout: Duration,
    /// See [`TUNNEL_AGE_MAX`].
    pub tunnel_age: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            tunnels: TUNNELS_MAX,
            tunnels_per_identity: TUNNELS_PER_IDENTITY,
            flows_per_tunnel: FLOWS_PER_TUNNEL,
            window: TUNNEL_WINDOW,
            handshakes: HANDSHAKES_MAX,
            handshakes_per_source: HANDSHAKES_PER_SOURCE,
            header_timeout: HEADER_TIMEOUT,
            stall_after: STALL_AFTER,
            stalled: STALLED_PER_PROCESS,
            idle_timeout: IDLE_TIMEOUT,
            tunnel_age: TUNNEL_AGE_MAX,
        }
    }
}
