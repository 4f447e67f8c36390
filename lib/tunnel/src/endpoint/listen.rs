//! Accepts connections: handshake, hello and tunnel, each with a timeout and limits.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedSemaphorePermit};
use tokio_rustls::TlsAcceptor;
use tombolo_clusterset::ClusterId;
use tombolo_daemon::connection_limit::{ConnectionSlot, source_of};
use tombolo_daemon::log_limit::LogLimit;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::net::{ACCEPT_PAUSE, Listener, Stream};
use tombolo_trust::CertificateDer;

use super::{BindError, Inner, dialler_permit};
use crate::limits::HANDSHAKE_TIMEOUT;
use crate::metrics::Direction;
use crate::shell::carrier::Carrier;
use crate::shell::cut::{CutSet, CutStream, canonical};
use crate::shell::h2::{self, H2Carrier};
use crate::shell::paced::PacedStream;
use crate::shell::quic::{self, QuicEndpoint};
use crate::shell::read_ahead::ReadAhead;
use crate::shell::tcp_options;
use crate::tunnel::greet;
use crate::turns::Turns;

/// With port 0: how many ports are tried. One that is free for TCP may be in use for UDP.
const PORTS_TRIED: u32 = 16;

/// How often the UDP port of an earlier process is tried.
const UDP_RETRY_EVERY: Duration = Duration::from_millis(250);

/// The listening sockets.
pub(super) struct Sockets {
    pub(super) address: SocketAddr,
    pub(super) tcp: Listener,
    /// None while an earlier process has the UDP port.
    pub(super) quic: Option<QuicEndpoint>,
    pub(super) quic_config: Arc<quinn::ServerConfig>,
}

impl Sockets {
    pub(super) async fn bind(
        wanted: SocketAddr,
        quic_config: quinn::ServerConfig,
        waits_for_udp: bool,
        seams: &Seams,
        cut: &Arc<CutSet>,
    ) -> Result<Self, BindError> {
        let mut ports_left = PORTS_TRIED;

        loop {
            // TCP first: with port 0, UDP then uses the port that TCP got.
            let tcp = seams.network.listen(wanted).await.map_err(BindError::Tcp)?;
            let address = tcp.local_addr().map_err(BindError::Tcp)?;
            ports_left -= 1;

            let server = quic_config.clone();
            let may_choose = wanted.port() == 0 && ports_left > 0;
            let quic = match quic::listen(address, seams.network.as_ref(), server, Arc::clone(cut)) {
                Ok(quic) => Some(quic),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && may_choose => continue,
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && waits_for_udp => None,
                Err(error) => return Err(BindError::Udp(error)),
            };

            return Ok(Self {
                address,
                tcp,
                quic,
                quic_config: Arc::new(quic_config),
            });
        }
    }
}

/// Accepts QUIC connections until the endpoint closes.
pub(super) async fn accept_quic(inner: Arc<Inner>, address: SocketAddr, config: Arc<quinn::ServerConfig>) {
    let QuicEndpoint { endpoint, socket } = wait_for_udp_port(&inner, address, &config).await;

    while let Some(incoming) = endpoint.accept().await {
        let remote = incoming.remote_address();
        let slot = match decide(&inner, &incoming) {
            Decision::Accept(slot) => slot,
            Decision::Validate => {
                if let Err(error) = incoming.retry() {
                    tracing::debug!(%remote, %error, "cannot ask for address validation");
                }
                continue;
            }
            Decision::Refuse => {
                inner.metrics.handshake_failed();
                incoming.refuse();
                continue;
            }
            Decision::Ignore => {
                incoming.ignore();
                continue;
            }
        };

        // A drain may remove the configuration of the endpoint before the task runs.
        let config = Arc::clone(&config);
        let socket = Arc::clone(&socket);
        inner.spawn(|inner| async move {
            let generation = inner.identity.generation();
            let greeted = AtomicBool::new(false);
            let handshake = async {
                let mut connecting = incoming.accept_with(config)?;
                greeted.store(connecting.handshake_data().await.is_ok(), Ordering::Relaxed);
                let connection = connecting.await?;
                let chain = quic::peer_chain(&connection);

                Ok((
                    chain,
                    Carrier::Quic {
                        turns: Turns::of_quic(),
                        connection,
                        socket,
                    },
                ))
            };

            let failed = set_up_tunnel(&inner, handshake, remote, generation, slot, |_| {}).await;
            if let Some(_slot) = failed.filter(|_| !greeted.load(Ordering::Relaxed)) {
                // quinn keeps a connection whose first packet was its close for the whole idle timeout, so it
                // counts towards the limit for as long.
                tokio::time::sleep(inner.limits.idle_timeout).await;
            }
        });
        let_others_run().await;
    }
}

async fn wait_for_udp_port(inner: &Inner, address: SocketAddr, config: &quinn::ServerConfig) -> QuicEndpoint {
    let failures = LogLimit::default();

    loop {
        if let Some(endpoint) = inner.quic.get() {
            return endpoint.clone();
        }

        let server = config.clone();
        match quic::listen(address, inner.seams.network.as_ref(), server, Arc::clone(&inner.cut)) {
            Ok(endpoint) => return inner.quic.get_or_init(|| endpoint).clone(),
            Err(error) => failures.write(inner.seams.clock.now(), |_| {
                tracing::info!(%address, %error, "accepting only TCP until the old gateway has closed the UDP port");
            }),
        }
        tokio::time::sleep(UDP_RETRY_EVERY).await;
    }
}

/// Decision about a new QUIC connection.
enum Decision {
    Accept(Slot),
    /// Validate the client's address first.
    Validate,
    /// Refuse it, because its host has too many handshakes. The address is validated, so the client gets an
    /// answer.
    Refuse,
    /// Do not answer, because the address may be forged.
    Ignore,
}

/// The share of the limits that a QUIC connection takes until its hello.
struct Slot {
    _of_all: OwnedSemaphorePermit,
    _of_source: ConnectionSlot<IpAddr>,
}

fn decide(inner: &Inner, incoming: &quinn::Incoming) -> Decision {
    let Ok(of_all) = Arc::clone(&inner.handshakes).try_acquire_owned() else {
        return Decision::Ignore;
    };

    let source = source_of(incoming.remote_address().ip());
    let validated = incoming.remote_address_validated();
    // Once half of the slots are in use, clients must validate their address (RFC 9000 §8.1.2).
    let is_busy = inner.handshakes.available_permits() < inner.limits.handshakes / 2;
    if is_busy && incoming.may_retry() {
        return Decision::Validate;
    }

    let limit = if validated {
        &inner.validated
    } else {
        &inner.unvalidated
    };

    match limit.admit(source) {
        Ok(of_source) => Decision::Accept(Slot {
            _of_all: of_all,
            _of_source: of_source,
        }),
        // Forged addresses only use up the limit for unvalidated addresses, not the limit of the real host.
        Err(_) if incoming.may_retry() => Decision::Validate,
        Err(_) if validated => Decision::Refuse,
        Err(_) => Decision::Ignore,
    }
}

/// Accepts TCP connections until the endpoint closes.
pub(super) async fn accept_h2(inner: Arc<Inner>, listener: Listener) {
    let acceptor = TlsAcceptor::from(inner.identity.server_tls(dialler_permit(), &[h2::ALPN]));
    let turn = Arc::new(Mutex::new(()));

    loop {
        let (mut stream, remote) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections; has the process reached its limit of open files?");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        let mut pending = match inner.pending.admit(source_of(remote.ip())) {
            Ok(pending) => pending,
            Err(full) => {
                inner.metrics.handshake_failed();
                tracing::debug!(%remote, %full, "connection reset");
                stream.abort();
                continue;
            }
        };

        let acceptor = acceptor.clone();
        let turn = Arc::clone(&turn);
        inner.spawn(|inner| async move {
            let generation = inner.identity.generation();
            let cluster = Arc::new(OnceLock::new());
            let handshake = async {
                tcp_options::configure(&stream, Direction::Inbound)?;
                wait_for_turn(&mut stream, &turn).await?;
                let stream = PacedStream::new(stream)?;
                let stream = CutStream::new(stream, Arc::clone(&inner.cut), Arc::clone(&cluster));
                let tls = acceptor.accept(ReadAhead::new(stream)).await?;
                let chain = tls.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
                let carrier = H2Carrier::server(tls.into(), remote, &inner.limits, &inner.tasks).await?;
                Ok((chain, Carrier::H2(Box::new(carrier))))
            };
            let named = |id: &ClusterId| drop(cluster.set(id.clone()));

            tokio::select! {
                _ = set_up_tunnel(&inner, handshake, remote, generation, (), named) => {}
                full = pending.until_replaced() => {
                    inner.metrics.handshake_failed();
                    tracing::debug!(%remote, %full, "connection reset");
                }
            }
        });
        let_others_run().await;
    }
}

/// Begins one handshake in each turn of the scheduler. The rest of a burst waits in the listener's queue, and not in
/// front of the probes of open tunnels.
async fn let_others_run() {
    tokio::task::yield_now().await;
}

/// The hellos of many accepted connections can arrive together, so these take turns too.
async fn wait_for_turn(stream: &mut Stream, turn: &Mutex<()>) -> io::Result<()> {
    if let Stream::Tcp(tcp) = stream {
        // `readable` may resolve without bytes.
        tcp.peek(&mut [0]).await?;
    }

    let _turn = turn.lock().await;
    let_others_run().await;
    Ok(())
}

/// Creates a tunnel from a new connection. Returns `slot` if the handshake failed.
async fn set_up_tunnel<S>(
    inner: &Arc<Inner>,
    handshake: impl Future<Output = io::Result<(Vec<CertificateDer<'static>>, Carrier)>>,
    remote: SocketAddr,
    generation: u64,
    slot: S,
    named: impl FnOnce(&ClusterId),
) -> Option<S> {
    let remote = canonical(remote);
    let failed = |step: &str, error: &dyn std::fmt::Display| {
        inner.metrics.handshake_failed();
        tracing::debug!(%remote, step, %error, "connection refused");
    };

    let (chain, carrier) = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(done)) => done,
        Ok(Err(error)) => {
            failed("handshake", &error);
            return Some(slot);
        }
        Err(late) => {
            failed("handshake", &late);
            return Some(slot);
        }
    };

    let identified = match inner.identify(chain, remote, generation) {
        Ok(identified) => identified,
        Err(error) => {
            carrier.close(&error);
            failed("identity", &error);
            return None;
        }
    };
    named(&identified.cluster);

    let cluster = &identified.cluster;
    let certified = identified.certified;
    let hello = greet(&carrier, Direction::Inbound, &inner.own, cluster, certified);
    let greeted = match tokio::time::timeout(inner.limits.header_timeout, hello).await {
        Ok(Ok(greeted)) => greeted,
        Ok(Err(error)) => {
            carrier.close(&error.to_string());
            failed("hello", &error);
            return None;
        }
        Err(late) => {
            carrier.close("no hello in time");
            failed("hello", &late);
            return None;
        }
    };
    drop(slot);

    if let Err(error) = inner.admit(carrier, Direction::Inbound, identified, greeted) {
        failed("admission", &error);
    }

    None
}
