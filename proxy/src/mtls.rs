//! mTLS between workloads of one cluster.

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncWriteExt};
use tokio_rustls::rustls;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{StartHandshake, TlsConnector};
use tombolo_clusterset::Namespace;
use tombolo_daemon::seam::net::Stream;
use tombolo_trust::cert::spiffe_id;
use tombolo_trust::{CertificateDer, Permit, Role, SpiffeId, Subject};
use tombolo_tunnel::{LocalIdentity, ReadAhead};
use tombolo_wire::{frame, v1};

use crate::stream::of_tls;

/// The protocol between callers and sidecars (RFC 7301): the application's own protocol, within TLS.
pub const ALPN: &[u8] = b"tombolo-sidecar/1";

/// The same, after a first message in which a gateway names the caller.
pub const FORWARDED: &[u8] = b"tombolo-sidecar-forwarded/1";

/// Many streams within TLS, each with the HTTP/1 requests of one connection.
pub const SHARED: &[u8] = b"tombolo-sidecar-shared/1";

/// The same, after a first message in which a gateway names the caller of all streams.
pub const FORWARDED_SHARED: &[u8] = b"tombolo-sidecar-forwarded-shared/1";

/// Connects to the sidecar of a workload in `namespace` of this cluster. `stream` leads to its `address`. A gateway names the `caller`
/// that it speaks for, or itself if the caller has no identity. Returns whether the connection is shared, which needs `may_share`.
///
/// # Errors
/// The other side did not prove such an identity. There is no fallback to plain text.
pub(crate) async fn to_workload(
    identity: &LocalIdentity,
    stream: Stream,
    address: IpAddr,
    namespace: &Namespace,
    caller: Option<&SpiffeId>,
    may_share: bool,
) -> io::Result<(Stream, bool)> {
    let (cluster, wanted) = (identity.id().cluster().cloned(), namespace.clone());
    let expected = format!("a workload of this cluster in namespace {wanted}");
    let permit = Permit::custom(&expected, move |id: &SpiffeId| {
        matches!(id.subject(), Subject::Workload { cluster: own, namespace, .. }
            if Some(own) == cluster.as_ref() && *namespace == wanted)
    });
    let own = identity.id();
    let caller = caller.or_else(|| is_gateway(&own).then_some(&own));
    let protocols: &[&[u8]] = match caller {
        Some(_) if may_share => &[FORWARDED_SHARED, FORWARDED, ALPN],
        Some(_) => &[FORWARDED, ALPN],
        None if may_share => &[SHARED, ALPN],
        None => &[ALPN],
    };
    let connector = TlsConnector::from(identity.client_tls(permit, protocols));
    // The verifier checks the SPIFFE id. It ignores this name, and the name is not sent.
    let mut stream = connector
        .connect(ServerName::from(address), ReadAhead::new(stream))
        .await?;
    let (is_forwarded, is_shared) = negotiated(stream.get_ref().1);
    if let Some(caller) = caller.filter(|_| is_forwarded) {
        let source = caller.to_string();
        let message = frame::encode(&v1::ForwardedCaller { source }).map_err(io::Error::other)?;
        stream.write_all(&message).await?;
    }
    Ok((of_tls(stream), is_shared))
}

/// Whether a handshake failed because the other side does not speak TLS.
#[must_use]
pub fn is_plain(error: &io::Error) -> bool {
    let source = error.get_ref().and_then(|source| source.downcast_ref());
    matches!(source, Some(rustls::Error::InvalidMessage(_)))
}

/// Whether a ClientHello is that of a sidecar or a gateway.
pub(crate) fn is_own(hello: &rustls::server::ClientHello<'_>) -> bool {
    hello
        .alpn()
        .is_some_and(|mut offered| offered.any(|name| name == ALPN))
}

/// An accepted connection.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) stream: Stream,
    /// The certificates of the other side.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The caller: the other side, or the one that a gateway speaks for.
    pub(crate) caller: Option<SpiffeId>,
    /// Whether a gateway has named the caller. It names itself for clients without an identity.
    pub(crate) is_forwarded: bool,
    /// Whether the connection carries many streams.
    pub(crate) is_shared: bool,
}

/// Accepts a caller of this cluster: a workload, a sidecar or a gateway. Callers from other clusters come through the gateway, which
/// has checked them and names them.
///
/// # Errors
/// The caller did not prove such an identity.
pub(crate) async fn accept(
    identity: &LocalIdentity,
    start: StartHandshake<ReadAhead<Stream>>,
) -> io::Result<Session> {
    let own = identity.id().cluster().cloned();
    let permit = Permit::custom("a workload, a sidecar or a gateway of this cluster", move |id| {
        let may_call = matches!(
            id.subject(),
            Subject::Workload { .. }
                | Subject::Role {
                    role: Role::Sidecar | Role::Gateway,
                    ..
                }
        );
        may_call && id.cluster() == own.as_ref()
    });
    let config = identity.server_tls(permit, &[FORWARDED_SHARED, FORWARDED, SHARED, ALPN]);
    let mut stream = start.into_stream(config).await?;
    let chain = stream
        .get_ref()
        .1
        .peer_certificates()
        .unwrap_or_default()
        .to_vec();
    let mut caller = chain.first().and_then(|leaf| spiffe_id(leaf).ok());
    let (is_forwarded, is_shared) = negotiated(stream.get_ref().1);
    if is_forwarded {
        caller = Some(forwarded(&mut stream, caller).await?);
    }
    Ok(Session {
        is_shared,
        stream: of_tls(stream),
        chain,
        caller,
        is_forwarded,
    })
}

/// Whether a gateway names the caller, and whether the connection is shared.
fn negotiated(session: &rustls::CommonState) -> (bool, bool) {
    let protocol = session.alpn_protocol();
    (
        matches!(protocol, Some(FORWARDED | FORWARDED_SHARED)),
        matches!(protocol, Some(SHARED | FORWARDED_SHARED)),
    )
}

fn is_gateway(id: &SpiffeId) -> bool {
    matches!(
        id.subject(),
        Subject::Role {
            role: Role::Gateway,
            ..
        }
    )
}

/// Reads the caller that a gateway names. `peer` is the other side.
async fn forwarded(stream: &mut (impl AsyncRead + Unpin), peer: Option<SpiffeId>) -> io::Result<SpiffeId> {
    let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    let Some(gateway) = peer.filter(is_gateway) else {
        return Err(invalid("only a gateway may name another caller".to_owned()));
    };
    let message: v1::ForwardedCaller = frame::read(stream).await?;
    let caller = SpiffeId::parse(&message.source).map_err(|error| invalid(error.to_string()))?;
    if caller.trust_domain() != gateway.trust_domain() {
        return Err(invalid(format!("{caller} is not of this clusterset")));
    }
    Ok(caller)
}
