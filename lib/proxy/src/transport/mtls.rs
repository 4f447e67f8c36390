//! mTLS to sidecars: from other sidecars, and from the gateways of their cluster.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{StartHandshake, TlsConnector, client, rustls, server};
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_daemon::seam::net::Stream;
use tombolo_trust::cert::spiffe_id;
use tombolo_trust::{CertificateDer, Permit, Role, SpiffeId, Subject};
use tombolo_tunnel::{ClientPod, LocalIdentity, ReadAhead};

use super::opening::{ForwardedClient, Mode, Opening, Origin, invalid};
use super::reply::{Incoming, Reply};

/// The protocol to sidecars (RFC 7301). An [`Opening`] follows the handshake.
pub const ALPN: &[u8] = b"tombolo-sidecar/2";

/// The workloads that may answer a caller.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Server<'s> {
    pub(crate) cluster: &'s ClusterId,
    pub(crate) namespace: &'s Namespace,
}

/// Connects to the sidecar of `server` over `stream`.
///
/// # Errors
/// The other side did not prove such an identity, or its application has refused. There is no fallback to
/// plain text.
pub(crate) async fn connect(
    identity: &LocalIdentity,
    stream: Stream,
    server: Server<'_>,
    opening: &Opening,
) -> io::Result<Stream> {
    let handshake = connector(identity, server).connect(any_name(), ReadAhead::new(stream));
    let mut session = handshake.await?;

    open(&mut session, opening).await?;
    Reply::of(opening.mode).receive(session).await
}

/// Accepts only `server`.
pub(super) fn connector(identity: &LocalIdentity, server: Server<'_>) -> TlsConnector {
    TlsConnector::from(identity.client_tls(permit_for(server), &[ALPN]))
}

/// The verifier checks the SPIFFE id. It ignores this name, and the name is not sent.
pub(super) fn any_name() -> ServerName<'static> {
    ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED))
}

/// Sends `opening` after the handshake.
pub(super) async fn open(
    session: &mut client::TlsStream<ReadAhead<Stream>>,
    opening: &Opening,
) -> io::Result<()> {
    check_protocol(session.get_ref().1)?;
    opening.write(session).await
}

/// TLS lets a handshake succeed if one side names no protocol.
fn check_protocol(state: &rustls::CommonState) -> io::Result<()> {
    match state.alpn_protocol() {
        Some(ALPN) => Ok(()),
        _ => Err(invalid(
            "the other side does not speak the protocol of sidecars (ALPN)",
        )),
    }
}

fn permit_for(server: Server<'_>) -> Permit {
    let wanted_cluster = server.cluster.clone();
    let wanted_namespace = server.namespace.clone();
    let expected = format!("a workload of cluster {wanted_cluster} in namespace {wanted_namespace}");

    Permit::custom(&expected, move |id: &SpiffeId| {
        matches!(id.subject(), Subject::Workload { cluster, namespace, .. }
            if *cluster == wanted_cluster && *namespace == wanted_namespace)
    })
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

/// What the handshake and the opening of an accepted connection say.
#[derive(Debug)]
pub(crate) struct Session {
    /// The certificates of the other side.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The caller: the other side, or the one that a gateway speaks for.
    pub(crate) caller: Option<SpiffeId>,
    /// The client, if the caller is a gateway.
    pub(crate) pod: ClientPod,
    pub(crate) client: ForwardedClient,
    pub(crate) mode: Mode,
}

/// Accepts a workload, a sidecar or a gateway of this cluster, or a workload of a cluster that `is_granted`.
///
/// # Errors
/// The caller did not prove such an identity.
pub(crate) async fn accept(
    identity: &LocalIdentity,
    start: StartHandshake<ReadAhead<Stream>>,
    is_granted: impl Fn(&ClusterId) -> bool + Send + Sync + 'static,
) -> io::Result<(Incoming, Session)> {
    let own = identity.id().cluster().cloned();
    let permit = Permit::custom(
        "a caller of this cluster, or a workload of a cluster with a grant",
        move |id| {
            let may_call = matches!(
                id.subject(),
                Subject::Workload { .. }
                    | Subject::Role {
                        role: Role::Sidecar | Role::Gateway,
                        ..
                    }
            );
            (may_call && id.cluster() == own.as_ref())
                || (is_workload(id) && id.cluster().is_some_and(&is_granted))
        },
    );

    let mut tls = start.into_stream(identity.server_tls(permit, &[ALPN])).await?;
    let session = identify(&mut tls).await?;

    let reply = Reply::of(session.mode);
    Ok((Incoming::new(tls, reply), session))
}

/// Reads the opening after the handshake, and checks that the other side may send it.
pub(super) async fn identify(session: &mut server::TlsStream<ReadAhead<Stream>>) -> io::Result<Session> {
    let state = session.get_ref().1;
    let chain = state.peer_certificates().unwrap_or_default().to_vec();
    let peer = chain.first().and_then(|leaf| spiffe_id(leaf).ok());
    check_protocol(state)?;

    let opening = Opening::read(session).await?;
    if opening.mode.origin != Origin::Peer {
        check_gateway(peer.as_ref(), opening.caller.as_ref())?;
    }

    Ok(Session {
        chain,
        caller: opening.caller.or(peer),
        pod: opening.pod,
        client: opening.client,
        mode: opening.mode,
    })
}

/// Checks that `peer` may connect for `caller`.
fn check_gateway(peer: Option<&SpiffeId>, caller: Option<&SpiffeId>) -> io::Result<()> {
    let Some(gateway) = peer.filter(|peer| is_gateway(peer)) else {
        return Err(invalid("only a gateway may connect for another caller"));
    };

    match caller.filter(|caller| caller.trust_domain() != gateway.trust_domain()) {
        Some(caller) => Err(invalid(format!("{caller} is not of this clusterset"))),
        None => Ok(()),
    }
}

pub(crate) fn is_workload(id: &SpiffeId) -> bool {
    matches!(id.subject(), Subject::Workload { .. })
}

pub(crate) fn is_gateway(id: &SpiffeId) -> bool {
    matches!(
        id.subject(),
        Subject::Role {
            role: Role::Gateway,
            ..
        }
    )
}
