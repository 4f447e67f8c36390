//! Dials a gateway over one transport.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rand::RngExt;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tombolo_clusterset::ClusterId;
use tombolo_daemon::seam::net::DialOptions;
use tombolo_trust::Permit;

use super::Inner;
use crate::limits::DIAL_TIMEOUT;
use crate::metrics::{Direction, Transport};
use crate::shell::carrier::Carrier;
use crate::shell::cut::{CutStream, canonical};
use crate::shell::h2::{self, H2Carrier};
use crate::shell::paced::PacedStream;
use crate::shell::read_ahead::ReadAhead;
use crate::shell::{quic, tcp_options};
use crate::tunnel::{Tunnel, greet};
use crate::turns::Turns;

/// Why a tunnel could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// No answer.
    #[error("no answer from {address} over {} within {} ms; is it running, and does its firewall allow {}?", transport.as_str(), after.as_millis(), protocol(*transport))]
    Timeout {
        /// The dialled address.
        address: SocketAddr,
        /// The transport.
        transport: Transport,
        /// The timeout.
        after: Duration,
    },
    /// The connection failed, or the peer has an unexpected identity.
    #[error("cannot open a tunnel to {address} over {}: {source}", transport.as_str())]
    Failed {
        /// The dialled address.
        address: SocketAddr,
        /// The transport.
        transport: Transport,
        /// The reason.
        source: io::Error,
    },
    /// The peer accepted the connection but refused the tunnel.
    #[error("{address} refused the tunnel: {reason}")]
    Refused {
        /// The dialled address.
        address: SocketAddr,
        /// The reason.
        reason: String,
    },
}

fn protocol(transport: Transport) -> &'static str {
    match transport {
        Transport::Quic => "UDP",
        Transport::H2 => "TCP",
    }
}

impl DialError {
    /// `other` if the peer has answered there.
    pub(super) fn or_answer(self, other: Self) -> Self {
        if other.is_no_answer() { self } else { other }
    }

    /// Whether nothing answered, so that another transport may work.
    pub(super) fn is_no_answer(&self) -> bool {
        match self {
            Self::Timeout { .. } => true,
            Self::Failed { source, .. } => matches!(
                source.kind(),
                io::ErrorKind::TimedOut
                    | io::ErrorKind::ConnectionRefused
                    | io::ErrorKind::ConnectionReset
                    | io::ErrorKind::UnexpectedEof
                    | io::ErrorKind::NetworkUnreachable
                    | io::ErrorKind::PermissionDenied
                    | io::ErrorKind::HostUnreachable
                    | io::ErrorKind::InvalidInput
            ),
            Self::Refused { .. } => false,
        }
    }
}

/// Dials over one transport, with a timeout.
pub(super) async fn dial_over(
    inner: &Arc<Inner>,
    address: SocketAddr,
    expect: &ClusterId,
    transport: Transport,
) -> Result<Tunnel, DialError> {
    open_in_time(inner, address, expect, transport, &AtomicBool::new(false)).await
}

/// Sets `is_accepted` when there is a TCP connection.
pub(super) async fn open_in_time(
    inner: &Arc<Inner>,
    address: SocketAddr,
    expect: &ClusterId,
    transport: Transport,
    is_accepted: &AtomicBool,
) -> Result<Tunnel, DialError> {
    let opened = timeout(DIAL_TIMEOUT, open(inner, address, expect, transport, is_accepted)).await;

    opened.unwrap_or(Err(DialError::Timeout {
        address,
        transport,
        after: DIAL_TIMEOUT,
    }))
}

async fn open(
    inner: &Arc<Inner>,
    address: SocketAddr,
    expect: &ClusterId,
    transport: Transport,
    is_accepted: &AtomicBool,
) -> Result<Tunnel, DialError> {
    let failed = |source| DialError::Failed {
        address,
        transport,
        source,
    };
    let refused = |error: &dyn std::fmt::Display| DialError::Refused {
        address,
        reason: error.to_string(),
    };
    let generation = inner.identity.generation();

    // Register the address before the first packet, so that a cut also affects the handshake.
    let named = inner.cut.name(address, expect);
    let connected = match transport {
        Transport::Quic => connect_quic(inner, address, expect).await,
        Transport::H2 => {
            let stream = connect_tcp(inner, address, expect).await.map_err(failed)?;
            is_accepted.store(true, Ordering::Relaxed);
            connect_h2(inner, stream, address, expect).await
        }
    };
    let (chain, carrier) = connected.map_err(failed)?;

    let identified = inner
        .identify(chain, address, generation)
        .map_err(|error| refused(&error))?;
    let cluster = &identified.cluster;
    let certified = identified.certified;
    let greeted = greet(&carrier, Direction::Outbound, &inner.own, cluster, certified).await;
    let greeted = greeted.map_err(|error| refused(&error))?;
    drop(named);
    inner
        .admit(carrier, Direction::Outbound, identified, greeted)
        .map_err(|error| refused(&error))
}

/// The peer's certificates, and the connection to it.
type Connected = (Vec<CertificateDer<'static>>, Carrier);

async fn connect_quic(inner: &Inner, address: SocketAddr, expect: &ClusterId) -> io::Result<Connected> {
    let address = canonical(address);
    let source = inner.local_addr.map(|local| local.ip());
    let quic::QuicEndpoint { endpoint, socket } = quic::open_dialler(
        source,
        address,
        inner.seams.network.as_ref(),
        Arc::clone(&inner.cut),
    )?;

    let permit = Permit::Gateway(expect.clone());
    let tls = inner.identity.client_tls(permit, &[quic::ALPN]);
    let random = inner.seams.entropy.rng().random();
    let config = quic::client_config(tls, &inner.limits, random)?;
    let connection = quic::dial(&endpoint, address, config).await?;

    let chain = quic::peer_chain(&connection);
    Ok((
        chain,
        Carrier::Quic {
            turns: Turns::of_quic(),
            connection,
            socket,
        },
    ))
}

async fn connect_tcp(inner: &Inner, address: SocketAddr, expect: &ClusterId) -> io::Result<PacedStream> {
    let is_remote = *expect != inner.own.cluster;
    let options = DialOptions {
        mss: is_remote.then(|| tcp_options::safe_segment(address)),
        ..DialOptions::default()
    };
    let stream = inner.seams.network.dial_with(address, options).await?;

    tcp_options::configure(&stream, Direction::Outbound)?;
    PacedStream::new(stream)
}

async fn connect_h2(
    inner: &Inner,
    stream: PacedStream,
    address: SocketAddr,
    expect: &ClusterId,
) -> io::Result<Connected> {
    let cluster = Arc::new(OnceLock::from(expect.clone()));
    let stream = ReadAhead::new(CutStream::new(stream, Arc::clone(&inner.cut), cluster));

    let permit = Permit::Gateway(expect.clone());
    let connector = TlsConnector::from(inner.identity.client_tls(permit, &[h2::ALPN]));
    // The verifier checks the SPIFFE id, not this name. The name is not sent either.
    let tls = connector.connect(ServerName::from(address.ip()), stream).await?;
    let chain = tls.get_ref().1.peer_certificates().unwrap_or_default().to_vec();

    let reversible = inner.own.reversible;
    let carrier = H2Carrier::client(tls.into(), address, &inner.limits, reversible, &inner.tasks).await?;
    Ok((chain, Carrier::H2(Box::new(carrier))))
}
