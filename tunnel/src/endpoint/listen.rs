//! Accepts connections: handshake, hello and tunnel, each with a timeout and limits.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tombolo_clusterset::ClusterId;
use tombolo_daemon::connection_limit::{ConnectionSlot, source_of};
use tombolo_daemon::seam::net::{ACCEPT_PAUSE, Listener};
use tombolo_trust::CertificateDer;

use super::{Shared, dialler_permit};
use crate::limits::HANDSHAKE_TIMEOUT;
use crate::metrics::Direction;
use crate::shell::carrier::Carrier;
use crate::shell::cut::{CutStream, canonical};
use crate::shell::direct;
use crate::shell::h2::{self, H2Carrier};
use crate::shell::quic;
use crate::shell::read_ahead::ReadAhead;
use crate::tunnel::greet;

/// Accepts QUIC connections until the endpoint closes.
pub(super) async fn quic(shared: Arc<Shared>) {
    while let Some(incoming) = shared.quic.accept().await {
        let remote = incoming.remote_address();
        let slot = match decide(&shared, &incoming) {
            Decision::Accept(slot) => slot,
            Decision::Validate => {
                if let Err(error) = incoming.retry() {
                    tracing::debug!(%remote, %error, "cannot ask for address validation");
                }
                continue;
            }
            Decision::Refuse => {
                shared.metrics.handshake_failed();
                incoming.refuse();
                continue;
            }
            Decision::Ignore => {
                incoming.ignore();
                continue;
            }
        };
        shared.spawn(|shared| async move {
            let generation = shared.identity.generation();
            let greeted = AtomicBool::new(false);
            let handshake = async {
                let mut connecting = incoming.accept()?;
                greeted.store(connecting.handshake_data().await.is_ok(), Ordering::Relaxed);
                let connection = connecting.await?;
                Ok((quic::peer_chain(&connection), Carrier::Quic(connection)))
            };
            let failed = set_up_tunnel(&shared, handshake, remote, generation, slot, |_| {}).await;
            if let Some(_slot) = failed.filter(|_| !greeted.load(Ordering::Relaxed)) {
                // quinn keeps a connection whose first packet was its close for the whole idle timeout, so it counts
                // towards the limit for as long.
                tokio::time::sleep(shared.limits.idle_timeout).await;
            }
        });
    }
}

/// Decision about a new QUIC connection.
enum Decision {
    Accept(Slot),
    /// Validate the client's address first.
    Validate,
    /// Refuse it, because its host has too many handshakes. The address is validated, so the client gets an answer.
    Refuse,
    /// Do not answer, because the address may be forged.
    Ignore,
}

/// The share of the limits that a QUIC connection takes until its hello.
struct Slot {
    _of_all: OwnedSemaphorePermit,
    _of_source: ConnectionSlot<IpAddr>,
}

fn decide(shared: &Shared, incoming: &quinn::Incoming) -> Decision {
    let Ok(of_all) = Arc::clone(&shared.handshakes).try_acquire_owned() else {
        return Decision::Ignore;
    };
    let source = source_of(incoming.remote_address().ip());
    let validated = incoming.remote_address_validated();
    // Once half of the slots are in use, clients must validate their address (RFC 9000 §8.1.2).
    let is_busy = shared.handshakes.available_permits() < shared.limits.handshakes / 2;
    if is_busy && incoming.may_retry() {
        return Decision::Validate;
    }
    let limit = if validated {
        &shared.validated
    } else {
        &shared.unvalidated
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
pub(super) async fn h2(shared: Arc<Shared>, listener: Listener) {
    let acceptor = TlsAcceptor::from(
        shared
            .identity
            .server_tls(dialler_permit(), &[h2::ALPN, direct::ALPN]),
    );
    loop {
        let (stream, remote) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections; has the process reached its limit of open files?");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let mut pending = match shared.pending.admit(source_of(remote.ip())) {
            Ok(pending) => pending,
            Err(full) => {
                shared.metrics.handshake_failed();
                tracing::debug!(%remote, %full, "connection reset");
                stream.abort();
                continue;
            }
        };
        let acceptor = acceptor.clone();
        shared.spawn(|shared| async move {
            let generation = shared.identity.generation();
            let cluster = Arc::new(OnceLock::new());
            let stream = CutStream::new(stream, Arc::clone(&shared.cut), Arc::clone(&cluster));
            let connected = async {
                let tls = acceptor.accept(ReadAhead::new(stream));
                let tls = match timeout(HANDSHAKE_TIMEOUT, tls).await? {
                    Ok(tls) if tls.get_ref().1.alpn_protocol() == Some(direct::ALPN) => tls,
                    tls => {
                        let named = |id: &ClusterId| drop(cluster.set(id.clone()));
                        let handshake = h2_handshake(&shared, tls, remote);
                        set_up_tunnel(&shared, handshake, remote, generation, (), named).await;
                        return Ok(None);
                    }
                };
                let accepted = super::direct::accept(&shared, tls, &cluster);
                timeout(shared.limits.header_timeout, accepted).await?
            };
            let connected: io::Result<_> = tokio::select! {
                connected = connected => connected,
                full = pending.until_replaced() => Err(io::Error::other(full)),
            };
            drop(pending);
            match connected {
                Ok(None) => {}
                Ok(Some((tunnel, stream))) => {
                    tunnel.serve_direct(stream, Arc::clone(&shared.handler)).await;
                }
                Err(error) => {
                    shared.metrics.handshake_failed();
                    tracing::debug!(%remote, %error, "connection reset");
                }
            }
        });
    }
}

/// The HTTP/2 connection of a tunnel.
async fn h2_handshake(
    shared: &Shared,
    tls: io::Result<TlsStream<ReadAhead<CutStream>>>,
    remote: SocketAddr,
) -> io::Result<(Vec<CertificateDer<'static>>, Carrier)> {
    let tls = tls?;
    let (_, session) = tls.get_ref();
    require_h2(session.alpn_protocol())?;
    let chain = session.peer_certificates().unwrap_or_default().to_vec();
    let carrier = H2Carrier::server(tls, remote, &shared.limits, &shared.tasks).await?;
    Ok((chain, Carrier::H2(carrier)))
}

pub(super) fn require_h2(alpn: Option<&[u8]>) -> io::Result<()> {
    match alpn {
        Some(protocol) if protocol == h2::ALPN => Ok(()),
        _ => Err(io::Error::other(
            "the peer did not select HTTP/2 for this connection (ALPN)",
        )),
    }
}

/// Creates a tunnel from a new connection. Returns `slot` if the handshake failed.
async fn set_up_tunnel<S>(
    shared: &Arc<Shared>,
    handshake: impl Future<Output = io::Result<(Vec<CertificateDer<'static>>, Carrier)>>,
    remote: SocketAddr,
    generation: u64,
    slot: S,
    named: impl FnOnce(&ClusterId),
) -> Option<S> {
    let remote = canonical(remote);
    let failed = |step: &str, error: &dyn std::fmt::Display| {
        shared.metrics.handshake_failed();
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
    let identified = match shared.identify(chain, remote, generation) {
        Ok(identified) => identified,
        Err(error) => {
            carrier.close(&error);
            failed("identity", &error);
            return None;
        }
    };
    named(&identified.cluster);
    let (cluster, certified) = (&identified.cluster, identified.certified);
    let own = shared.hello();
    let hello = greet(&carrier, Direction::Inbound, &own, cluster, certified);
    let greeted = match tokio::time::timeout(shared.limits.header_timeout, hello).await {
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
    if let Err(error) = shared.admit(carrier, Direction::Inbound, identified, greeted) {
        failed("admission", &error);
    }
    None
}
