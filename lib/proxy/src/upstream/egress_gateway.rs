//! The way through an egress gateway: its pods, and the request that asks one of them for a connection.
//!
//! The request is an HTTP/1.1 CONNECT within mTLS. After the answer 200, the connection carries the bytes of
//! the server.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use rand::seq::SliceRandom;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;
use tombolo_clusterset::model::endpoint::Readiness;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_clusterset::{ServiceKey, Snapshot};
use tombolo_daemon::seam::net::Stream;
use tombolo_traffic::egress::GatewayName;
use tombolo_wire::local::Need;

use super::Upstream;
use super::called::{CALLED_HEADER, Called};
use super::route::{Attempt, EgressTarget, NoRoute, Peer};
use crate::codec::Version;
use crate::codec::h1::head::{Search, take_response};
use crate::codec::message::REASON_HEADER;
use crate::stream::{rewound, send};

/// Asks the gateway to refuse the call unless it begins TLS. Without this header, it begins TLS if its own
/// rules say so.
pub(crate) const TLS_HEADER: &str = "x-tombolo-begin-tls";

/// Says what the connection will carry, if that is known: [`TLS`] or one of [`VERSIONS`].
pub(crate) const CONTENT_HEADER: &str = "x-tombolo-content";
pub(crate) const TLS: &str = "tls";
pub(crate) const VERSIONS: [(Version, &str); 2] = [(Version::Http1, "http/1.1"), (Version::Http2, "h2")];

/// Time limit for the answer. The gateway needs at most 8 s for the name and 10 s for the connection.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// A flow tries at most this many pods of the gateway.
const ATTEMPTS_MAX: usize = 3;

/// Why a gateway gave no connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum GatewayError {
    /// The gateway has refused the call. Its other pods would refuse it too.
    #[error("the egress gateway refused the call: {0}")]
    Refusal(String),
    /// Its rate limit is reached.
    #[error("the egress gateway refused the call: {0}")]
    Limit(String),
    #[error("the egress gateway gave no connection: {0}")]
    Failure(#[from] io::Error),
}

impl Upstream {
    /// The attempts of a flow through `gateway`, whose pods are `peer`.
    pub(crate) async fn through_gateway(
        &self,
        gateway: &GatewayName,
        peer: &Peer,
    ) -> Result<Vec<Attempt>, NoRoute> {
        let mut pods = self.await_gateway(gateway).await?;
        pods.shuffle(&mut self.process.rng());

        let attempt = |address| peer.at(address);
        Ok(pods.into_iter().take(ATTEMPTS_MAX).map(attempt).collect())
    }

    /// The pods of `gateway`, after this process has asked for them. There is at least one.
    pub(super) async fn await_gateway(&self, gateway: &GatewayName) -> Result<Vec<SocketAddr>, NoRoute> {
        if let Some(service) = gateway.service() {
            self.process.snapshots.know(&Need::Service(service)).await;
        }
        Some(self.gateway_pods(gateway))
            .filter(|pods| !pods.is_empty())
            .ok_or_else(|| unreachable_gateway(gateway))
    }

    /// The pods of `gateway` that this process knows.
    pub(super) fn gateway_pods(&self, gateway: &GatewayName) -> Vec<SocketAddr> {
        let known = self.process.snapshots.current().zip(gateway.service());
        known
            .and_then(|(snapshot, service)| pods(&snapshot, &service))
            .unwrap_or_default()
    }
}

fn unreachable_gateway(gateway: &GatewayName) -> NoRoute {
    match gateway.invalid_entry() {
        Some(entry) => NoRoute::InvalidEntry(entry.to_string()),
        None => NoRoute::NoEgressGateway(gateway.to_string()),
    }
}

/// `server` is that of [`EgressTarget`]. `is_tls`: the application speaks TLS.
pub(crate) fn peer(
    gateway: &GatewayName,
    authority: String,
    called: Option<Called>,
    server: Option<Peer>,
    is_tls: bool,
) -> Result<Peer, NoRoute> {
    let service = gateway.service();
    let namespace = service.ok_or_else(|| unreachable_gateway(gateway))?.namespace;

    Ok(Peer::Gateway(Arc::new(EgressTarget {
        namespace,
        authority,
        called,
        is_tls: is_tls || server.as_ref().is_some_and(|server| *server != Peer::Anyone),
        server,
    })))
}

/// Stopping pods count only if no other is ready. A stale view adds the ClusterIP, which the platform keeps
/// up to date.
fn pods(snapshot: &Snapshot, service: &ServiceKey) -> Option<Vec<SocketAddr>> {
    let service = snapshot.service(Scope::Cluster, service)?;
    let port = service.spec.ports.first()?;
    let with = |readiness| {
        let own = service.clusters.get(&snapshot.cluster).into_iter();
        let endpoints = own.flat_map(|own| own.endpoints(port, None));
        let endpoints = endpoints.filter(|(pod, _)| pod.readiness == readiness);
        endpoints
            .map(|(pod, port)| SocketAddr::new(pod.address, port))
            .collect::<Vec<_>>()
    };
    let mut pods = with(Readiness::Ready);
    if pods.is_empty() {
        pods = with(Readiness::Terminating);
    }

    let platform = service.ips.first().filter(|_| !snapshot.fresh);
    pods.extend(platform.map(|ip| SocketAddr::new(*ip, port.port)));
    Some(pods)
}

/// Asks the gateway at `stream` for a connection to `target`. `version` is that of the requests that will
/// follow.
pub(super) async fn open(
    stream: Stream,
    target: &EgressTarget,
    version: Option<Version>,
) -> Result<Stream, GatewayError> {
    let opened = timeout(ANSWER_TIMEOUT, ask(stream, target, version)).await;
    opened.map_err(io::Error::from)?
}

async fn ask(
    mut stream: Stream,
    target: &EgressTarget,
    version: Option<Version>,
) -> Result<Stream, GatewayError> {
    let authority = &target.authority;
    let mut request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n");
    let http = VERSIONS.into_iter().find(|(own, _)| Some(*own) == version);
    if let Some(content) = target.is_tls.then_some(TLS).or(http.map(|(_, name)| name)) {
        request.extend([CONTENT_HEADER, ": ", content, "\r\n"]);
    }

    if let Some(called) = target.called {
        request.extend([CALLED_HEADER, ": ", &called.to_string(), "\r\n"]);
    }
    if target.server.is_none() {
        request.extend([TLS_HEADER, ": required\r\n"]);
    }

    request.push_str("\r\n");
    send(&mut stream, request.as_bytes()).await?;

    let mut input = BytesMut::new();
    let mut search = Search::default();
    let head = loop {
        if let Some((head, _)) =
            take_response(&mut input, &mut search, b"CONNECT").map_err(io::Error::other)?
        {
            break head;
        }
        if stream.read_buf(&mut input).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    };

    let reason =
        || String::from_utf8_lossy(head.headers.get(REASON_HEADER).unwrap_or(&head.reason)).into_owned();

    match head.status {
        // A server that speaks first may have done so already.
        200 => Ok(rewound(input, stream)),
        429 => Err(GatewayError::Limit(reason())),
        400..500 => Err(GatewayError::Refusal(reason())),
        _ => Err(io::Error::other(reason()).into()),
    }
}
