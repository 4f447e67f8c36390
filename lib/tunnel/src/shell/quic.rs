//! The QUIC transport: one socket listens, and each dialled tunnel has its own. The first bidirectional
//! stream is the control stream.

mod congestion;
#[cfg_attr(not(target_os = "linux"), path = "quic/no_refusals.rs")]
mod refusals;
mod runtime;
mod socket;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{Connection, ConnectionId, Endpoint, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};
use rustls_pki_types::CertificateDer;
use socket2::SockRef;
use tokio::net::UdpSocket;
use tombolo_daemon::seam::net::Network;

pub(crate) use self::congestion::acknowledged;
use self::runtime::DeferringRuntime;
pub(crate) use self::socket::QuicSocket;
use super::cut::{CutSet, CutSocket};
use crate::limits::{
    DATAGRAM_BUFFER, DATAGRAM_SEND_BUFFER, KEEPALIVE_EVERY, Limits, SEND_WINDOW, STREAM_WINDOW,
};
use crate::metrics::Direction;

/// The protocol of the TLS handshake (RFC 7301). Change it only for what the hello's version cannot
/// negotiate.
pub(crate) const ALPN: &[u8] = b"tombolo/2";

/// Length of a dialler's first connection id. With any other length, a 0.7 gateway refuses [`ALPN`].
const FIRST_ID_LEN: usize = 16;

/// The verifier checks the SPIFFE id, not this name. The name is not sent either.
const SERVER_NAME: &str = "tombolo.internal";

/// Kernel buffers of the socket, bytes. 4 MiB hold 30 ms of 1 Gbit/s while the process is not running.
const SOCKET_BUFFER: usize = 4 * 1024 * 1024;

/// Largest packet size to probe for, bytes of UDP payload. With jumbo frames, bulk transfers need a quarter
/// of the packets. quinn passes ten packets to the kernel at once, which accepts at most 64 KiB.
const PACKET_MAX: u16 = 6_500;

/// A lost packet of a handshake is sent again after three times this. The default would make that a second.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// A packet that others have overtaken counts as lost after this time, as in TCP (RFC 8985 §6.2). quinn's
/// default of three packets takes each slight reordering for congestion.
const LOST_AFTER_ROUND_TRIPS: f32 = 1.25;
const LOST_AFTER_PACKETS: u32 = 10_000;

/// Streams that a peer may open before its hello: the control stream and some first flows, which wait for the
/// hello. [`Carrier::allow_flows`](super::carrier::Carrier::allow_flows) raises the limit.
const FIRST_STREAMS: u32 = 64;

/// Unidirectional streams are not used.
const UNI_STREAMS: u32 = 0;

/// An endpoint of quinn, and its socket.
#[derive(Debug, Clone)]
pub(crate) struct QuicEndpoint {
    pub(crate) endpoint: Endpoint,
    pub(crate) socket: Arc<QuicSocket>,
}

/// Opens the endpoint that listens.
pub(crate) fn listen(
    address: SocketAddr,
    network: &dyn Network,
    server: quinn::ServerConfig,
    cut: Arc<CutSet>,
) -> io::Result<QuicEndpoint> {
    let socket = with_buffers(network.udp(address)?)?;
    open_endpoint(QuicSocket::new(socket, None)?, Some(server), cut)
}

/// Opens an endpoint for one tunnel to `peer`. It ends with its connection. It sends from `source`, if that
/// can reach the peer.
pub(crate) fn open_dialler(
    source: Option<IpAddr>,
    peer: SocketAddr,
    network: &dyn Network,
    cut: Arc<CutSet>,
) -> io::Result<QuicEndpoint> {
    let any: IpAddr = match peer {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let source = source.filter(|source| source.is_ipv4() == peer.is_ipv4());
    let socket = with_buffers(network.udp((source.unwrap_or(any), 0).into())?)?;

    open_endpoint(QuicSocket::new(socket, Some(peer))?, None, cut)
}

fn open_endpoint(
    socket: Arc<QuicSocket>,
    server: Option<quinn::ServerConfig>,
    cut: Arc<CutSet>,
) -> io::Result<QuicEndpoint> {
    let mut config = quinn::EndpointConfig::default();
    config
        .max_udp_payload_size(PACKET_MAX)
        .map_err(io::Error::other)?;

    let inner = Arc::clone(&socket) as _;
    let with_cuts = Arc::new(CutSocket { inner, cut });
    let endpoint = Endpoint::new_with_abstract_socket(config, server, with_cuts, Arc::new(DeferringRuntime))?;
    Ok(QuicEndpoint { endpoint, socket })
}

fn with_buffers(socket: UdpSocket) -> io::Result<std::net::UdpSocket> {
    let socket = socket.into_std()?;
    let options = SockRef::from(&socket);
    // The kernel may allow less, which only reduces throughput.
    for size in [
        options.set_recv_buffer_size(SOCKET_BUFFER),
        options.set_send_buffer_size(SOCKET_BUFFER),
    ] {
        if let Err(error) = size {
            tracing::debug!(%error, "UDP socket keeps its default buffers");
        }
    }

    Ok(socket)
}

pub(crate) fn server_config(
    tls: Arc<rustls::ServerConfig>,
    limits: &Limits,
) -> io::Result<quinn::ServerConfig> {
    let crypto = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(transport_config(limits, Direction::Inbound));
    config.max_incoming(limits.handshakes);
    Ok(config)
}

/// `random` becomes the first connection id, which must be unpredictable (RFC 9000 §7.2).
pub(crate) fn client_config(
    tls: Arc<rustls::ClientConfig>,
    limits: &Limits,
    random: [u8; FIRST_ID_LEN],
) -> io::Result<quinn::ClientConfig> {
    let crypto = QuicClientConfig::try_from(tls).map_err(io::Error::other)?;
    let mut config = quinn::ClientConfig::new(Arc::new(crypto));
    config.transport_config(transport_config(limits, Direction::Outbound));
    config.initial_dst_cid_provider(Arc::new(move || ConnectionId::new(&random)));
    Ok(config)
}

fn transport_config(limits: &Limits, direction: Direction) -> Arc<TransportConfig> {
    let mut transport = TransportConfig::default();
    transport.max_concurrent_bidi_streams(VarInt::from_u32(FIRST_STREAMS));
    transport.max_concurrent_uni_streams(VarInt::from_u32(UNI_STREAMS));
    transport.stream_receive_window(VarInt::from_u32(STREAM_WINDOW));
    transport.receive_window(VarInt::from_u32(limits.tunnel_window()));
    transport.send_window(SEND_WINDOW);
    transport.datagram_receive_buffer_size(Some(DATAGRAM_BUFFER));
    transport.datagram_send_buffer_size(DATAGRAM_SEND_BUFFER);
    transport.initial_rtt(INITIAL_RTT);
    transport.time_threshold(LOST_AFTER_ROUND_TRIPS);
    transport.packet_threshold(LOST_AFTER_PACKETS);

    let cubic = Arc::new(quinn::congestion::CubicConfig::default());
    transport.congestion_controller_factory(Arc::new(congestion::WithProbes(cubic)));
    // The keepalives of one side suffice for a NAT.
    transport.keep_alive_interval((direction == Direction::Outbound).then_some(KEEPALIVE_EVERY));
    let mut packets = MtuDiscoveryConfig::default();
    packets.upper_bound(PACKET_MAX);
    transport.mtu_discovery_config(Some(packets));

    // An idle timeout that QUIC cannot represent is no limit here. The tunnel has its own check.
    transport.max_idle_timeout(IdleTimeout::try_from(limits.idle_timeout).ok());
    Arc::new(transport)
}

/// Dials and authenticates. Dropping the future cancels the dial.
pub(crate) async fn dial(
    endpoint: &Endpoint,
    address: SocketAddr,
    config: quinn::ClientConfig,
) -> io::Result<Connection> {
    let connecting = endpoint.connect_with(config, address, SERVER_NAME);
    Ok(connecting.map_err(io::Error::other)?.await?)
}

/// The peer's certificate chain.
pub(crate) fn peer_chain(connection: &Connection) -> Vec<CertificateDer<'static>> {
    let identity = connection.peer_identity();
    let chain = identity.and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok());
    chain.map(|chain| *chain).unwrap_or_default()
}
