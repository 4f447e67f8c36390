//! The QUIC transport: one socket listens and dials. The first bidirectional stream is the control stream.

mod runtime;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    ConnectError, Connection, Endpoint, IdleTimeout, MtuDiscoveryConfig, Runtime, TransportConfig, VarInt,
};
use rustls_pki_types::CertificateDer;
use socket2::SockRef;
use tokio::net::UdpSocket;
use tombolo_daemon::seam::net::Network;

use self::runtime::DeferringRuntime;
use super::cut::{CutSet, CutSocket};
use crate::limits::{DATAGRAM_BUFFER, DATAGRAM_SEND_BUFFER, FLOW_WINDOW, Limits, SEND_WINDOW};

/// The protocol of the TLS handshake (RFC 7301). Change it only for what the hello's version cannot negotiate.
pub(crate) const ALPN: &[u8] = b"tombolo/1";

/// The verifier checks the SPIFFE id, not this name. The name is not sent either.
const SERVER_NAME: &str = "tombolo.internal";

/// Kernel buffers of the socket, bytes. 4 MiB hold 30 ms of 1 Gbit/s while the process is not running.
const SOCKET_BUFFER: usize = 4 * 1024 * 1024;

/// Largest packet size to probe for, bytes of UDP payload. With jumbo frames, bulk transfers need a quarter of the
/// packets. quinn passes ten packets to the kernel at once, which accepts at most 64 KiB.
const PACKET_MAX: u16 = 6_500;

/// Interval of keep-alive packets. They keep NAT bindings, which may last only 30 s, and prevent the idle timeout.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Streams that a peer may open before its hello: the control stream and some first flows, which wait for the hello.
/// [`Carrier::allow_flows`](super::carrier::Carrier::allow_flows) raises the limit.
const FIRST_STREAMS: u32 = 64;

/// Unidirectional streams are not used.
const UNI_STREAMS: u32 = 0;

/// Opens the QUIC endpoint. Without `listen` it only dials, from any port, over IPv4 and IPv6 if the host has both.
pub(crate) fn bind(
    listen: Option<SocketAddr>,
    network: &dyn Network,
    server: Option<quinn::ServerConfig>,
    cut: Arc<CutSet>,
) -> io::Result<Endpoint> {
    let socket = match listen {
        Some(address) => network.udp(address)?,
        None => network
            .udp((Ipv6Addr::UNSPECIFIED, 0).into())
            .or_else(|_| network.udp((Ipv4Addr::UNSPECIFIED, 0).into()))?,
    };
    let runtime = Arc::new(DeferringRuntime);
    let inner = runtime.wrap_udp_socket(with_buffers(socket)?)?;
    let socket = Arc::new(CutSocket { inner, cut });
    let mut config = quinn::EndpointConfig::default();
    config
        .max_udp_payload_size(PACKET_MAX)
        .map_err(io::Error::other)?;
    Endpoint::new_with_abstract_socket(config, server, socket, runtime)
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
    config.transport_config(transport(limits));
    config.max_incoming(limits.handshakes);
    Ok(config)
}

fn client_config(tls: Arc<rustls::ClientConfig>, limits: &Limits) -> io::Result<quinn::ClientConfig> {
    let crypto = QuicClientConfig::try_from(tls).map_err(io::Error::other)?;
    let mut config = quinn::ClientConfig::new(Arc::new(crypto));
    config.transport_config(transport(limits));
    Ok(config)
}

fn transport(limits: &Limits) -> Arc<TransportConfig> {
    let mut transport = TransportConfig::default();
    transport.max_concurrent_bidi_streams(VarInt::from_u32(FIRST_STREAMS));
    transport.max_concurrent_uni_streams(VarInt::from_u32(UNI_STREAMS));
    transport.stream_receive_window(VarInt::from_u32(FLOW_WINDOW));
    transport.receive_window(VarInt::from_u32(limits.window));
    transport.send_window(SEND_WINDOW);
    transport.datagram_receive_buffer_size(Some(DATAGRAM_BUFFER));
    transport.datagram_send_buffer_size(DATAGRAM_SEND_BUFFER);
    transport.keep_alive_interval(Some(KEEP_ALIVE));
    let mut packets = MtuDiscoveryConfig::default();
    packets.upper_bound(PACKET_MAX);
    transport.mtu_discovery_config(Some(packets));
    // An idle timeout that QUIC cannot represent is no limit here. The control stream has its own check.
    transport.max_idle_timeout(IdleTimeout::try_from(limits.idle_timeout).ok());
    Arc::new(transport)
}

/// Dials and authenticates. Dropping the future cancels the dial.
pub(crate) async fn dial(
    endpoint: &Endpoint,
    address: SocketAddr,
    tls: Arc<rustls::ClientConfig>,
    limits: &Limits,
) -> io::Result<Connection> {
    let connecting = endpoint
        .connect_with(client_config(tls, limits)?, address, SERVER_NAME)
        .map_err(explain_dial)?;
    Ok(connecting.await?)
}

/// Marks an unsupported address family as `InvalidInput`, because another transport may reach it.
fn explain_dial(error: ConnectError) -> io::Error {
    match error {
        ConnectError::InvalidRemoteAddress(_) => io::Error::new(io::ErrorKind::InvalidInput, error),
        _ => io::Error::other(error),
    }
}

/// The peer's certificate chain.
pub(crate) fn peer_chain(connection: &Connection) -> Vec<CertificateDer<'static>> {
    let identity = connection.peer_identity();
    let chain = identity.and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok());
    chain.map(|chain| *chain).unwrap_or_default()
}
