//! mTLS to sidecars: from other sidecars, and from the gateways of their cluster.

pub(crate) mod nested;

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio_rustls::rustls;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{StartHandshake, TlsConnector};
use tombolo_clusterset::pods::PodAccount;
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_daemon::seam::net::Stream;
use tombolo_trust::cert::spiffe_id;
use tombolo_trust::{CertificateDer, Permit, Role, SpiffeId, Subject};
use tombolo_tunnel::{ClientPod, LocalIdentity, ReadAhead};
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

/// From a gateway: a second TLS connection within this one, from the sidecar of the caller.
pub const NESTED: &[u8] = b"tombolo-sidecar-nested/1";

/// From a gateway: many streams, each with such a connection and HTTP/1 within that.
pub const NESTED_SHARED: &[u8] = b"tombolo-sidecar-nested-shared/1";

/// Like [`ALPN`]. The sidecar first answers with one byte, which says whether its application has accepted the connection.
pub const CONFIRMED: &[u8] = b"tombolo-sidecar-confirmed/1";

/// Like [`FORWARDED`], with that byte.
pub const FORWARDED_CONFIRMED: &[u8] = b"tombolo-sidecar-forwarded-confirmed/1";

/// Like [`NESTED`], with that byte. The gateway names the caller first, so that a denied one causes no connection to the application.
pub const NESTED_CONFIRMED: &[u8] = b"tombolo-sidecar-nested-confirmed/1";

/// The byte for a connection that the application has not refused.
const ACCEPTED: u8 = 1;

/// How a sidecar learns who calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The caller is the other side of the connection.
    #[default]
    Direct,
    /// A gateway names the caller. It names itself for clients without an identity.
    Forwarded,
    /// A gateway passes on the caller's own TLS connection.
    Nested,
}

/// What a connection to a sidecar carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mode {
    pub(crate) origin: Origin,
    pub(crate) content: Content,
}

/// What follows the handshake.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Content {
    /// One connection.
    #[default]
    Connection,
    /// One connection, after the sidecar has said whether its application has accepted it.
    ConfirmedConnection,
    /// Many streams.
    Streams,
}

/// The protocols, best first.
const PROTOCOLS: [(&[u8], Origin, Content); 9] = [
    (NESTED_SHARED, Origin::Nested, Content::Streams),
    (NESTED_CONFIRMED, Origin::Nested, Content::ConfirmedConnection),
    (NESTED, Origin::Nested, Content::Connection),
    (FORWARDED_SHARED, Origin::Forwarded, Content::Streams),
    (
        FORWARDED_CONFIRMED,
        Origin::Forwarded,
        Content::ConfirmedConnection,
    ),
    (FORWARDED, Origin::Forwarded, Content::Connection),
    (SHARED, Origin::Direct, Content::Streams),
    (CONFIRMED, Origin::Direct, Content::ConfirmedConnection),
    (ALPN, Origin::Direct, Content::Connection),
];

impl Mode {
    /// Whether the first message names the caller.
    fn names_caller(self) -> bool {
        match self.origin {
            Origin::Direct => false,
            Origin::Forwarded => true,
            Origin::Nested => self.content == Content::ConfirmedConnection,
        }
    }
}

/// What a client can use, if the sidecar knows it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Options<'o> {
    /// The caller that a gateway speaks for. Without one, it names itself.
    pub(crate) caller: Option<&'o SpiffeId>,
    /// The pod that a gateway has found at the address of its client.
    pub(crate) pod: Option<&'o PodAccount>,
    /// What it prefers to a plain connection.
    pub(crate) content: Content,
    /// Whether the sidecar of that caller offers its own TLS connection.
    pub(crate) may_nest: bool,
}

/// Connects to the sidecar of a workload in `namespace` of `cluster`. `stream` leads to its `address`.
///
/// # Errors
/// The other side did not prove such an identity, or its application has refused. There is no fallback to plain text.
pub(crate) async fn to_workload(
    identity: &LocalIdentity,
    stream: Stream,
    (address, cluster, namespace): (IpAddr, &ClusterId, &Namespace),
    options: Options<'_>,
) -> io::Result<(Stream, Mode)> {
    let own = identity.id();
    let caller = options.caller.or_else(|| is_gateway(&own).then_some(&own));
    let is_offered = |(_, origin, content): &(&[u8], Origin, Content)| match origin {
        _ if ![Content::Connection, options.content].contains(content) => false,
        Origin::Nested => options.may_nest,
        Origin::Forwarded => caller.is_some(),
        Origin::Direct => caller.is_none() || *content == Content::Connection,
    };
    let protocols: Vec<_> = PROTOCOLS
        .into_iter()
        .filter(is_offered)
        .map(|(name, ..)| name)
        .collect();
    let connector = TlsConnector::from(identity.client_tls(workload_of(cluster, namespace), &protocols));
    // The verifier checks the SPIFFE id. It ignores this name, and the name is not sent.
    let mut stream = connector
        .connect(ServerName::from(address), ReadAhead::new(stream))
        .await?;
    let mode = negotiated(stream.get_ref().1);
    if let Some(caller) = caller.filter(|_| mode.names_caller()) {
        let source = caller.to_string();
        let pod = options.pod.map(ToString::to_string).unwrap_or_default();
        let message = frame::encode(&v1::ForwardedCaller { source, pod }).map_err(io::Error::other)?;
        stream.write_all(&message).await?;
        stream.flush().await?;
    }
    if mode.content == Content::ConfirmedConnection && stream.read_u8().await? != ACCEPTED {
        let reason = "the application behind the sidecar accepts no connection";
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, reason));
    }
    Ok((of_tls(stream), mode))
}

/// Tells the caller of a [`Content::ConfirmedConnection`] whether the application has accepted it.
pub(crate) async fn confirm(stream: &mut Stream, is_accepted: bool) -> io::Result<()> {
    stream.write_u8(if is_accepted { ACCEPTED } else { 0 }).await?;
    stream.flush().await
}

fn workload_of(cluster: &ClusterId, namespace: &Namespace) -> Permit {
    let expected = format!("a workload of cluster {cluster} in namespace {namespace}");
    let wanted = (cluster.clone(), namespace.clone());
    Permit::custom(&expected, move |id: &SpiffeId| {
        matches!(id.subject(), Subject::Workload { cluster, namespace, .. }
            if *cluster == wanted.0 && *namespace == wanted.1)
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

/// An accepted connection.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) stream: Stream,
    /// The certificates of the other side.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The caller: the other side, or the one that a gateway speaks for.
    pub(crate) caller: Option<SpiffeId>,
    /// The client, if the caller is a gateway.
    pub(crate) pod: ClientPod,
    pub(crate) origin: Origin,
    pub(crate) content: Content,
}

/// Accepts a workload, a sidecar or a gateway of this cluster, or a workload of a cluster that `is_granted`.
///
/// # Errors
/// The caller did not prove such an identity.
pub(crate) async fn accept(
    identity: &LocalIdentity,
    start: StartHandshake<ReadAhead<Stream>>,
    is_granted: impl Fn(&ClusterId) -> bool + Send + Sync + 'static,
) -> io::Result<Session> {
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
    let config = identity.server_tls(permit, &PROTOCOLS.map(|(name, ..)| name));
    let mut stream = start.into_stream(config).await?;
    let (chain, peer) = peer_of(stream.get_ref().1);
    let mode = negotiated(stream.get_ref().1);
    let Mode { origin, content } = mode;
    let (caller, pod) = match (origin, peer) {
        (Origin::Direct, peer) => (peer, ClientPod::Unnamed),
        (_, Some(peer)) if is_gateway(&peer) && mode.names_caller() => {
            let (caller, pod) = forwarded(&mut stream, &peer).await?;
            (Some(caller), pod)
        }
        (Origin::Nested, Some(peer)) if is_gateway(&peer) => (Some(peer), ClientPod::Unnamed),
        _ => {
            return Err(invalid(
                "only a gateway may connect for another caller".to_owned(),
            ));
        }
    };
    Ok(Session {
        content,
        stream: of_tls(stream),
        chain,
        caller,
        pod,
        origin,
    })
}

/// The certificates of the other side, and its id.
fn peer_of(session: &rustls::CommonState) -> (Vec<CertificateDer<'static>>, Option<SpiffeId>) {
    let chain = session.peer_certificates().unwrap_or_default().to_vec();
    let id = chain.first().and_then(|leaf| spiffe_id(leaf).ok());
    (chain, id)
}

fn negotiated(session: &rustls::CommonState) -> Mode {
    let mut protocols = PROTOCOLS.into_iter();
    let found = protocols.find(|(name, ..)| session.alpn_protocol() == Some(name));
    let (_, origin, content) = found.unwrap_or((ALPN, Origin::Direct, Content::Connection));
    Mode { origin, content }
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

fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Reads the caller that `gateway` names.
async fn forwarded(
    stream: &mut (impl AsyncRead + Unpin),
    gateway: &SpiffeId,
) -> io::Result<(SpiffeId, ClientPod)> {
    let message: v1::ForwardedCaller = frame::read(stream).await?;
    let caller = SpiffeId::parse(&message.source).map_err(|error| invalid(error.to_string()))?;
    if caller.trust_domain() != gateway.trust_domain() {
        return Err(invalid(format!("{caller} is not of this clusterset")));
    }
    let pod = ClientPod::parse(&message.pod, &caller).map_err(invalid)?;
    Ok((caller, pod))
}
