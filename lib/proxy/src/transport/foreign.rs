//! mTLS between a sidecar and a workload of another trust domain. Such a connection ends with the trust in
//! its root.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{StartHandshake, TlsConnector};
use tombolo_clusterset::Snapshot;
use tombolo_clusterset::model::foreign::ForeignId;
use tombolo_daemon::seam::net::Stream;
use tombolo_trust::WallClock;
use tombolo_trust::foreign::Verifier;
use tombolo_tunnel::ReadAhead;

use crate::process::Process;
use crate::stream::{of_tls, revocable};

const HTTP1: &[u8] = b"http/1.1";
const HTTP2: &[u8] = b"h2";

/// Time limit for the handshake with a server: a slow one far away needs a second.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Continues the handshake of a client, which must prove an id of a trusted domain.
///
/// A client that offers both versions of HTTP gets the one that every application speaks.
pub(crate) async fn accept(
    process: &Process,
    start: StartHandshake<ReadAhead<Stream>>,
) -> io::Result<(Stream, ForeignId)> {
    let is_offered = |protocol: &&[u8]| {
        start
            .client_hello()
            .alpn()
            .is_some_and(|mut all| all.any(|name| name == *protocol))
    };
    let protocol = [HTTP1, HTTP2].into_iter().find(is_offered);
    let verifier = verifier(process, Arc::default());
    let config = verifier.server_config(Arc::clone(process.identity.certs()), protocol.as_slice());
    finish_handshake(process, &verifier, start.into_stream(config).await.map(of_tls))
}

/// Connects to the server `name`, which must prove one of `ids`. There is no fallback to plain text.
pub(crate) async fn connect(
    process: &Process,
    stream: Stream,
    name: &str,
    ids: &Arc<[ForeignId]>,
    http2: bool,
) -> io::Result<Stream> {
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    let verifier = verifier(process, Arc::clone(ids));
    let config = verifier.client_config(
        Some(Arc::clone(process.identity.certs())),
        &[if http2 { HTTP2 } else { HTTP1 }],
    );
    let handshake = timeout(
        HANDSHAKE_TIMEOUT,
        TlsConnector::from(config).connect(name, ReadAhead::new(stream)),
    )
    .await?;

    let stream =
        handshake.and_then(
            |stream| match http2 && stream.get_ref().1.alpn_protocol() != Some(HTTP2) {
                true => Err(io::Error::other("the server does not speak HTTP/2")),
                false => Ok(of_tls(stream)),
            },
        );

    finish_handshake(process, &verifier, stream).map(|(stream, _)| stream)
}

fn verifier(process: &Process, servers: Arc<[ForeignId]>) -> Arc<Verifier> {
    let bundles = process
        .snapshots
        .current()
        .map(|snapshot| Arc::clone(&snapshot.foreign));
    Verifier::new(
        bundles.unwrap_or_default(),
        servers,
        WallClock::new(process.seams.wall()),
    )
}

/// The result of a handshake, with the id of the peer.
fn finish_handshake(
    process: &Process,
    verifier: &Verifier,
    handshake: io::Result<Stream>,
) -> io::Result<(Stream, ForeignId)> {
    let (stream, proof) = match (handshake, verifier.verdict()) {
        (_, Some(Err(refusal))) => return Err(io::Error::new(io::ErrorKind::InvalidData, refusal.clone())),
        (Err(error), _) => return Err(error),
        (Ok(_), None) => return Err(io::Error::other("the peer has sent no certificate")),
        (Ok(stream), Some(Ok(proof))) => (stream, proof.clone()),
    };

    let id = proof.id.clone();
    let mut snapshots = process.snapshots.receiver();
    let revoked = async move {
        let is_revoked = |newest: &Option<Arc<Snapshot>>| {
            newest
                .as_ref()
                .is_some_and(|newest| !proof.holds(&newest.foreign))
        };

        // Without further snapshots, the trust stays as it is.
        if snapshots.wait_for(is_revoked).await.is_err() {
            std::future::pending::<()>().await;
        }
        tracing::info!(peer = %proof.id, "connection closed, because the root of the peer is no longer trusted");
    };

    let reason = "the peer is no longer trusted; see `tombolo trust list`";
    Ok((revocable(stream, reason, |_| revoked), id))
}
