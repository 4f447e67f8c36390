//! An egress gateway: it connects sidecars to servers outside the clusterset.
//!
//! ```text
//! mTLS ─▶ CONNECT ─▶ admission ─▶ entry ─▶ addresses ─▶ connect ─▶ copy
//! ```

use std::io;
use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use rand::seq::SliceRandom;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_daemon::seam::net::Stream;
use tombolo_edge_rules::{Exit, Payload};
use tombolo_traffic::Request;
use tombolo_traffic::egress::Address;
use tombolo_trust::{SpiffeId, Subject};
use tombolo_tunnel::ReadAhead;

use super::admission::Admitter;
use super::{Connection, Edge};
use crate::access;
use crate::callee::{Callee, PortId};
use crate::codec::Version;
use crate::codec::h1::head::{self, Search, take_request, write_response};
use crate::codec::message::{REASON_HEADER, RequestHead};
use crate::flow::{self, detect::HELLO_TIMEOUT};
use crate::http::answer;
use crate::stream::{rewound, send};
use crate::telemetry::{Direction, ErrorKind, FlowError, FlowRecord};
use crate::transport::mtls;
use crate::transport::opening::{Content, Origin};
use crate::upstream::called::{CALLED_HEADER, Called, Choice};
use crate::upstream::egress_gateway::{CONTENT_HEADER, TLS, TLS_HEADER, VERSIONS};
use crate::upstream::{Attempt, Fallback, Peer, Route, Upstream};

/// A connection tries at most this many addresses of its host.
const ATTEMPTS_MAX: usize = 5;

/// The answer to a CONNECT that gets no connection.
struct Refusal {
    status: u16,
    reason: String,
}

impl Refusal {
    fn new(status: u16, reason: String) -> Self {
        Self { status, reason }
    }
}

/// Serves one connection of a sidecar until it ends. Each call gets a line in the log.
pub(super) async fn serve(edge: &Edge, stream: Stream, connection: &Connection) -> Result<(), FlowError> {
    let upstream = &edge.outbound.upstream;
    let client = connection.client;
    let opened = timeout(HELLO_TIMEOUT, Box::pin(accept(upstream, stream))).await;
    let opened = opened.map_err(io::Error::from).flatten();
    let (mut stream, caller, mut head) =
        opened.map_err(|error| FlowError::new(ErrorKind::Unauthenticated, error))?;

    let host = head.authority().to_owned();
    let log_refusal =
        |reason: &str| tracing::warn!(%caller, client = %client.ip(), host, reason, "egress call failed");
    let (route, fallback, exit) = match Box::pin(route(edge, connection, &caller, &mut head)).await {
        Ok(route) => route,
        Err(refusal) => {
            log_refusal(&refusal.reason);
            return refuse(stream, refusal).await;
        }
    };

    let mut record = FlowRecord::begin(
        &upstream.telemetry,
        Direction::Outbound,
        route.callee.clone(),
        client,
    );

    let connecting = upstream.connect_to_host(&route, &fallback, |to| allows(upstream, &exit, to));
    let connected = match Box::pin(connecting).await {
        Ok(connected) => connected,
        Err(error) => {
            log_refusal(&error.detail);
            let refusal = Refusal::new(502, error.detail.clone());
            record.end(Err(error));
            return refuse(stream, refusal).await;
        }
    };

    let server = connected.attempt.address().map(tracing::field::display);
    tracing::info!(%caller, client = %client.ip(), host, server, "egress call");
    record.connected(
        connected.attempt.labels(&upstream.process.cluster),
        connected.attempts,
    );

    let end = match send(&mut stream, b"HTTP/1.1 200 OK\r\n\r\n").await {
        Ok(()) => Ok(flow::relay(stream, connected.backend, &record).await),
        Err(_) => Err(FlowError::abandoned()),
    };
    record.end(end);
    Ok(())
}

/// Accepts mTLS from this cluster, and reads the request.
async fn accept(upstream: &Upstream, stream: Stream) -> io::Result<(Stream, SpiffeId, RequestHead)> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), ReadAhead::new(stream)).await?;
    let (incoming, session) = mtls::accept(&upstream.process.identity, start, |_| false).await?;
    let is_own_call = session.mode.origin == Origin::Peer && session.mode.content == Content::Connection;
    let caller = session.caller.filter(|_| is_own_call);
    let caller = caller.ok_or_else(|| io::Error::other("only a workload may call, and only for itself"))?;

    let mut stream = incoming.reply(true).await?;
    let mut input = BytesMut::new();
    let mut search = Search::default();

    loop {
        if let Some((head, _)) = take_request(&mut input, &mut search).map_err(io::Error::other)? {
            return Ok((rewound(input, stream), caller, head));
        }
        if stream.read_buf(&mut input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Checks the request against the access rules and the entries of the gateway.
async fn route(
    edge: &Edge,
    connection: &Connection,
    caller: &SpiffeId,
    head: &mut RequestHead,
) -> Result<(Route, Fallback, Exit), Refusal> {
    let Subject::Workload { namespace, .. } = caller.subject() else {
        return Err(Refusal::new(
            403,
            "only workloads may use an egress gateway".to_owned(),
        ));
    };

    let (host, port, payload, version) = parse_connect(head)
        .ok_or_else(|| Refusal::new(400, "the request must be CONNECT HOST:PORT".to_owned()))?;
    let served = edge.find_gateway(&connection.gateway.service);
    let found = served
        .as_ref()
        .and_then(|served| Some((served, served.gateway.exits.as_ref()?)));
    let (served, exits) = found.ok_or_else(|| Refusal::new(503, "the Gateway was deleted".to_owned()))?;

    let name = caller.to_string();
    let peer = access::peer(caller, false, None);
    let admitter = || Admitter::new(edge, served, connection, connection.client).of_caller(&name, &peer);
    admitter()
        .admit_connect(head)
        .await
        .map_err(|answer| match answer.head.status {
            429 => Refusal::new(429, "the rate limit of the Gateway is reached".to_owned()),
            _ => Refusal::new(
                403,
                "the access rules of the Gateway deny it; the log of its pods names the rule".to_owned(),
            ),
        })?;

    let exit = exits.find(namespace, &host, port, payload);
    let exit = exit.map_err(|reason| Refusal::new(403, reason))?;
    if admitter().admit_to_entry(exit.entry(), port).await.is_err() {
        let entry = exit.entry();
        return Err(Refusal::new(
            403,
            format!("the access rules of {entry} deny it; the log of the gateway names the rule"),
        ));
    }

    let upstream = &edge.outbound.upstream;
    let called = head.headers.get(CALLED_HEADER).and_then(Called::parse);
    let (servers, fallback) = choose_servers(upstream, &exit, called).await?;
    let attempts = plan_attempts(upstream, &exit, &servers, &host).await?;
    let callee = Callee::Service(PortId::tcp(Scope::Cluster, exit.service.clone(), port));
    let route = Route {
        version,
        ..Route::new(callee, connection.client, attempts)
    };

    Ok((route, fallback, exit))
}

/// Host and port of a CONNECT, and what will follow it.
fn parse_connect(head: &RequestHead) -> Option<(String, u16, Payload, Option<Version>)> {
    let (host, port) = head.authority().rsplit_once(':').filter(|_| head.is("CONNECT"))?;
    let content = head.headers.get(CONTENT_HEADER).unwrap_or_default();
    let version = VERSIONS.into_iter().find(|(_, name)| name.as_bytes() == content);
    let payload = match head.headers.get(TLS_HEADER) {
        Some(_) => Payload::NeedsTls,
        None if content == TLS.as_bytes() => Payload::Tls,
        None => Payload::Plain,
    };
    let host = host.trim_matches(['[', ']']).to_owned();

    Some((
        host,
        port.parse().ok()?,
        payload,
        version.map(|(version, _)| version),
    ))
}

/// The servers that get a call first, and those after them.
async fn choose_servers(
    upstream: &Upstream,
    exit: &Exit,
    called: Option<Called>,
) -> Result<(Vec<(Address, u16)>, Fallback), Refusal> {
    let by_name = Fallback::new(&exit.servers, server_of(exit));
    let Some((called, (name, port))) = called.zip(exit.name()) else {
        return Ok((exit.servers.clone(), by_name));
    };

    let now = upstream.process.now();
    let mut answer = upstream.names().valid(name, now).await;
    if !answer.leads_to(called.ip) {
        answer = upstream.names().recent(name, now).await;
    }

    let own = vec![(Address::Ip(called.ip), port)];
    match called.choice(&answer, exit.lists(called.ip)) {
        Choice::CalledFirst => Ok((own, by_name)),
        Choice::CalledOnly => Ok((own, Fallback::new(&[], server_of(exit)))),
        Choice::Name => Ok((exit.servers.clone(), by_name)),
        Choice::Nowhere => Err(Refusal::new(
            502,
            format!("{name} no longer has the address {}", called.ip),
        )),
    }
}

async fn plan_attempts(
    upstream: &Upstream,
    exit: &Exit,
    servers: &[(Address, u16)],
    host: &str,
) -> Result<Vec<Attempt>, Refusal> {
    let mut addresses = upstream.addresses_of_servers(servers, None).await;
    let Some(first) = addresses.first().map(SocketAddr::ip) else {
        return Err(Refusal::new(502, format!("it finds no address for {host}")));
    };

    addresses.retain(|to| allows(upstream, exit, to));
    if addresses.is_empty() {
        let advice = "name this address in `addresses` or `endpoints` of the ServiceEntry";
        return Err(Refusal::new(
            403,
            format!("{host} leads to {first}, which is local or belongs to the cluster; {advice}"),
        ));
    }

    addresses.shuffle(&mut upstream.process.rng());
    let peer = server_of(exit);
    let attempt = |address| peer.at(address);
    Ok(addresses.into_iter().take(ATTEMPTS_MAX).map(attempt).collect())
}

fn allows(upstream: &Upstream, exit: &Exit, to: &SocketAddr) -> bool {
    let process = &upstream.process;
    let snapshot = process.snapshots.current();

    exit.allows(to.ip(), |ip| {
        let to = SocketAddr::new(ip, to.port());
        process.pod.contains(&ip) || snapshot.as_ref().is_none_or(|snapshot| snapshot.has_address(to))
    })
}

fn server_of(exit: &Exit) -> Peer {
    (exit.tls.clone()).map_or(Peer::Anyone, |(name, trust)| Peer::PrivateHost(name, trust))
}

async fn refuse(mut stream: Stream, refusal: Refusal) -> Result<(), FlowError> {
    let Refusal { status, reason } = refusal;
    let mut answer = answer::plain(status, Bytes::new());
    let mut bytes = BytesMut::new();
    answer
        .head
        .headers
        .set(REASON_HEADER, reason.replace(char::is_control, " "));

    write_response(&answer.head, head::Connection::default(), &mut bytes);

    let sent = async {
        send(&mut stream, &bytes).await?;
        stream.reset_on_drop(false)?;
        stream.shutdown().await
    };

    sent.await.map_err(|_| FlowError::abandoned())
}
