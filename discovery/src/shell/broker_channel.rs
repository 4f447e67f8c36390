//! One connection to one broker: TCP, TLS and HTTP/2. It does not reconnect; the caller tries the next broker instead.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls_config::ClientConfig;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls as rustls_config;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::net::{SilenceLimit, Stream, UNSENT_MAX};
use tombolo_trust::CertificateDer;
use tonic::transport::{Channel, Endpoint, Uri};

/// The ALPN protocol of gRPC.
pub const ALPN: &[&[u8]] = &[b"h2"];

/// Timeout for TCP and TLS together. A broker on another continent needs 0.5 s. If a broker takes longer than the timeout, the
/// agent tries the next one.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval of HTTP/2 pings on an idle connection, and how long a ping may wait behind data.
const PING_EVERY: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(60);

/// A connection without progress for this long is lost. A publishing agent notices that earlier, by its lease renewals.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// The window of a stream is what 100 Mbit/s deliver in a round trip, within these limits. A larger one would hold outdated
/// versions of a service on a thin link.
const WINDOW_BYTES_PER_MS: u32 = 12_500;
const WINDOW_MIN: u32 = 128 * 1024;
const WINDOW_MAX: u32 = 2 * 1024 * 1024;

/// Largest message from a broker, bytes. An export record with 128 slices of 1,000 endpoints, about 60 bytes each, takes 8 MB.
pub const MAX_MESSAGE: usize = 16 << 20;

/// Why the connection failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum ConnectError {
    #[error("{0}")]
    Dial(io::Error),
    #[error("the connection was not ready within {} s", CONNECT_TIMEOUT.as_secs())]
    TimedOut,
    #[error("the broker's certificate is not trusted: {0}")]
    Untrusted(tombolo_trust::TrustError),
    #[error("TLS failed: {0}")]
    Tls(io::Error),
    #[error("HTTP/2 failed: {0}")]
    Http(#[from] tonic::transport::Error),
}

/// A connection and the broker's certificates.
#[derive(Debug)]
pub struct BrokerChannel {
    /// Channel for gRPC clients.
    pub channel: Channel,
    /// The broker's certificate chain, leaf first.
    pub certs: Vec<CertificateDer<'static>>,
}

/// Connects to the broker at `address`.
///
/// # Errors
/// [`ConnectError`]. Its message does not contain the address.
pub async fn connect(
    seams: &Seams,
    config: Arc<ClientConfig>,
    address: SocketAddr,
) -> Result<BrokerChannel, ConnectError> {
    let connected = async {
        let stream = seams.network.dial(address).await.map_err(ConnectError::Dial)?;
        handshake(seams, stream, config, address).await
    };
    with_timeout(connected).await
}

/// Sets up TLS and HTTP/2 on `stream`, an open connection to the broker at `address`.
///
/// # Errors
/// [`ConnectError`].
pub async fn connect_over(
    seams: &Seams,
    stream: Stream,
    config: Arc<ClientConfig>,
    address: SocketAddr,
) -> Result<BrokerChannel, ConnectError> {
    with_timeout(handshake(seams, stream, config, address)).await
}

/// Limits `connected` to [`CONNECT_TIMEOUT`].
pub(super) async fn with_timeout<T>(
    connected: impl Future<Output = Result<T, ConnectError>>,
) -> Result<T, ConnectError> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, connected).await;
    connected.map_err(|_| ConnectError::TimedOut)?
}

async fn handshake(
    seams: &Seams,
    stream: Stream,
    config: Arc<ClientConfig>,
    address: SocketAddr,
) -> Result<BrokerChannel, ConnectError> {
    stream.limit_unsent(UNSENT_MAX).map_err(ConnectError::Dial)?;
    let began = seams.clock.now();
    let tls = TlsConnector::from(config)
        .connect(
            address.ip().into(),
            SilenceLimit::new(stream, SILENCE_MAX, Arc::clone(&seams.clock)),
        )
        .await
        .map_err(|error| match tombolo_trust::refusal(&error) {
            Some(refusal) => ConnectError::Untrusted(refusal.clone()),
            None => ConnectError::Tls(error),
        })?;
    let round_trip_ms = u32::try_from(began.elapsed().as_millis()).unwrap_or(u32::MAX);
    let window = round_trip_ms
        .saturating_mul(WINDOW_BYTES_PER_MS)
        .clamp(WINDOW_MIN, WINDOW_MAX);

    let certs = tls
        .get_ref()
        .1
        .peer_certificates()
        .unwrap_or_default()
        .iter()
        .map(|cert| cert.clone().into_owned())
        .collect();
    let once = Arc::new(Mutex::new(Some(tls)));
    let connector = tower::service_fn(move |_: Uri| {
        let stream = once.lock().take();
        async move {
            stream
                .map(TokioIo::new)
                .ok_or_else(|| io::Error::other("the connection to the broker is closed"))
        }
    });
    let channel = Endpoint::from_static("http://broker.tombolo")
        .initial_stream_window_size(window)
        .http2_keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .connect_with_connector(connector)
        .await?;
    Ok(BrokerChannel { channel, certs })
}
