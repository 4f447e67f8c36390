//! Connections to endpoints that this process reaches without a tunnel.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tombolo_clusterset::balance::dispatch::OPEN_LIMIT;
use tombolo_daemon::seam::net::{DialOptions, Stream};
use tombolo_tunnel::Handling;

use super::error::{CONNECT_TIMEOUT, ConnectError};
use super::lost_cluster::until_cluster_is_lost;
use super::multiplexed::{Key, MultiplexedStream, NewConnection, Sidecar};
use super::own::OwnConnection;
use super::{Backend, DatagramBackend, Success, link};
use crate::callee::{Callee, PortId};
use crate::codec::Version;
use crate::stream::{ending_with_its_socket, send};
use crate::transport::mtls::Server;
use crate::transport::opening::{Content, ForwardedClient, Mode, Opening, Origin};
use crate::transport::{foreign, mtls};
use crate::upstream::retirement::{Retirement, Way};
use crate::upstream::route::{Peer, Route};
use crate::upstream::{Upstream, egress_gateway, health};

/// An egress gateway resolves a host for each new connection. With this age, requests follow a host that has
/// moved.
const GATEWAY_AGE_MAX: Duration = Duration::from_secs(30);

/// After 10 ms of silence, a permissive sidecar connects the caller to the application, which may send a
/// greeting. A caller on a busy node can be silent for so long. So its connection arrives with its ClientHello.
const TO_SIDECAR: DialOptions = DialOptions {
    mss: None,
    defers_ack: true,
};

/// Maximum number of handshakes if the answer is a greeting and not TLS. The caller has then paused for longer
/// than the kernel defers its ACK.
const HANDSHAKES_MAX: u32 = 3;

/// Maximum number of handshakes with one sidecar at once. Further connections wait for their turn. The
/// sidecar allows a host many more.
pub(super) const HANDSHAKES_AT_ONCE: usize = 16;

/// A connection to an endpoint.
pub(super) struct EndpointConnection {
    stream: Stream,
    own: Option<OwnConnection>,
    /// Whether its sidecar expects the TLS connection of the caller.
    is_nested: bool,
    retirement: Retirement,
}

impl From<MultiplexedStream> for EndpointConnection {
    fn from(multiplexed: MultiplexedStream) -> Self {
        Self {
            stream: multiplexed.stream,
            own: None,
            is_nested: false,
            retirement: multiplexed.retirement,
        }
    }
}

impl From<EndpointConnection> for Success {
    fn from(connection: EndpointConnection) -> Self {
        Self {
            backend: Backend::Connection(connection.stream, connection.own),
            handling: Handling {
                is_nested: connection.is_nested,
                ..Handling::default()
            },
            retirement: connection.retirement,
        }
    }
}

/// Connects to an endpoint, and to the server behind it if it is an egress gateway.
pub(super) async fn connect_tcp(
    upstream: &Arc<Upstream>,
    route: &Route,
    address: SocketAddr,
    mut peer: &Peer,
) -> Result<Success, ConnectError> {
    let mut connection = connect_and_report(upstream, route, address, peer).await?;

    if let Some(hello) = route.client_hello.as_ref().filter(|_| connection.is_nested) {
        let sent = send(&mut connection.stream, hello).await;
        sent.map_err(|error| failed(address, &format!("mTLS to {address}"), &error))?;
    }

    if let Peer::Gateway(target) = peer {
        connection.stream = Box::pin(egress_gateway::open(connection.stream, target, route.version)).await?;
        connection.retirement = Retirement::at(upstream.process.now() + GATEWAY_AGE_MAX);
        peer = target.server.as_ref().unwrap_or(&Peer::Anyone);
    }

    let encrypted = Box::pin(encrypt(upstream, connection.stream, peer, route.version)).await;
    connection.stream = encrypted.map_err(|(step, error)| failed(address, &step, &error))?;
    Ok(connection.into())
}

/// Connects, and reports the result to the health of the endpoint. The connection continues in its own task
/// when another attempt wins, because a silent endpoint must be recognised as silent.
///
/// A server with a full accept queue is silent too. So the client may wait for it while it is ready.
async fn connect_and_report(
    upstream: &Arc<Upstream>,
    route: &Route,
    address: SocketAddr,
    peer: &Peer,
) -> Result<EndpointConnection, ConnectError> {
    let sidecar =
        sidecar_of(upstream, address, peer).map(|sidecar| (sidecar, opening(upstream, route, peer)));
    let turn = match sidecar {
        Some(_) => Some(upstream.connector.handshakes.acquire(address).await),
        None => None,
    };

    let upstream = Arc::clone(upstream);
    let callee = route.callee.clone();
    let (mut waiting, _waiter) = oneshot::channel::<()>();

    let connecting = tokio::spawn(async move {
        let _turn = turn;
        let connecting = async {
            match &sidecar {
                Some((sidecar, opening)) => {
                    connect_to_sidecar(&upstream, callee.service(), sidecar, opening, OPEN_LIMIT).await
                }
                None => connect_to_application(&upstream, callee.service(), address, OPEN_LIMIT).await,
            }
        };
        let mut connecting = pin!(timeout(OPEN_LIMIT, connecting));
        let silent = || Err(ConnectError::Silent { address });

        if let Ok(Ok(connected)) = timeout(CONNECT_TIMEOUT, &mut connecting).await {
            if connected.as_ref().err().is_none_or(ConnectError::blames_endpoint) {
                upstream.report(&callee, address, connected.is_ok());
            }
            return connected;
        }

        upstream.report(&callee, address, false);
        tokio::select! {
            connected = connecting => connected.unwrap_or_else(|_| silent()),
            () = waiting.closed() => silent(),
            () = is_given_up(&upstream, &callee, address) => silent(),
        }
    });

    connecting.await?
}

/// Resolves when no client should wait any longer for the silent endpoint at `address`.
async fn is_given_up(upstream: &Upstream, callee: &Callee, address: SocketAddr) {
    match (callee, callee.service()) {
        // There is nothing else to try, and the client has a limit of its own.
        (Callee::Address(_), _) => std::future::pending().await,
        (_, Some(port)) => health::unlisted(&upstream.process, port, address).await,
        (_, None) => {}
    }
}

/// The sidecar that answers at `address`, if one does.
fn sidecar_of(upstream: &Upstream, address: SocketAddr, peer: &Peer) -> Option<Sidecar> {
    let here = &upstream.process.cluster;
    let (cluster, namespace) = match peer {
        // The sidecar of this pod does not catch its own connections, so the application answers.
        Peer::Workload(namespace) if !upstream.process.pod.contains(&address.ip()) => (here, namespace),
        Peer::Remote(cluster, namespace) => (cluster, namespace),
        Peer::Gateway(target) => (here, &target.namespace),
        _ => return None,
    };

    Some(Sidecar {
        address,
        cluster: cluster.clone(),
        namespace: namespace.clone(),
        remote_port: None,
        places: None,
    })
}

/// What this process tells the sidecar of `peer`.
fn opening(upstream: &Upstream, route: &Route, peer: &Peer) -> Opening {
    let content = match peer {
        Peer::Gateway(_) => Content::Connection,
        _ => content_of(route),
    };
    let own = upstream.process.identity.id();
    if !mtls::is_gateway(&own) {
        return Opening::for_self(content);
    }

    // A gateway passes bytes. If they have streams, these are between the sidecars.
    let mode = Mode {
        origin: match route.client_hello {
            Some(_) => Origin::Nested,
            None => Origin::Forwarded,
        },
        content: match content {
            Content::Streams => Content::Connection,
            content => content,
        },
    };

    Opening {
        mode,
        caller: Some(route.source.as_deref().cloned().unwrap_or(own)),
        pod: route.pod.clone(),
        client: ForwardedClient {
            address: Some(
                route
                    .caller
                    .as_ref()
                    .map_or(route.client.ip(), |caller| caller.address),
            ),
            // No connection has the port 0, so the gateway is the client itself.
            is_drill: route.client.port() == 0,
        },
    }
}

/// The content for a connection of `route` to a sidecar. A refused request has an answer of its own, and
/// can be repeated.
pub(super) fn content_of(route: &Route) -> Content {
    match (route.version, &route.callee) {
        (Some(Version::Http1), _) => Content::Streams,
        (None, Callee::Service(_)) => Content::ConfirmedConnection,
        _ => Content::Connection,
    }
}

/// Begins the TLS that a server outside the clusterset needs. An error has the name of that step.
async fn encrypt(
    upstream: &Upstream,
    stream: Stream,
    server: &Peer,
    version: Option<Version>,
) -> Result<Stream, (String, io::Error)> {
    let connector = &upstream.connector;

    let (name, encrypted) = match server {
        Peer::Foreign(name, ids) => {
            let is_http2 = version == Some(Version::Http2);
            let encrypted = foreign::connect(&upstream.process, stream, name, ids, is_http2).await;
            return encrypted.map_err(|error| (format!("mTLS to {name}"), error));
        }
        Peer::Host(name) => (name, connector.authorities.connect(stream, name, version).await),
        Peer::PrivateHost(name, trust) => match connector.private.of(trust, upstream.process.now()).await {
            Ok(configs) => (name, configs.connect(stream, name, version).await),
            Err(error) => (name, Err(error)),
        },
        Peer::Anyone | Peer::Workload(_) | Peer::Remote(..) | Peer::Gateway(_) => return Ok(stream),
    };

    encrypted
        .map(ending_with_its_socket)
        .map_err(|error| (format!("TLS to {name}"), error))
}

async fn connect_to_application(
    upstream: &Upstream,
    port: Option<&PortId>,
    address: SocketAddr,
    limit: Duration,
) -> Result<EndpointConnection, ConnectError> {
    let (stream, own) = dial(upstream, address, DialOptions::default(), limit).await?;
    let stream = upstream
        .dead_hosts
        .watch(&upstream.process, port, address.ip(), stream);

    Ok(EndpointConnection {
        stream,
        own,
        is_nested: false,
        retirement: Retirement::default(),
    })
}

/// With [`Content::Streams`], the result is a stream in a multiplexed connection.
pub(super) async fn connect_to_sidecar(
    upstream: &Upstream,
    port: Option<&PortId>,
    sidecar: &Sidecar,
    opening: &Opening,
    limit: Duration,
) -> Result<EndpointConnection, ConnectError> {
    let process = &upstream.process;
    let multiplexed = &upstream.connector.multiplexed;
    let key = Key::Socket(sidecar.clone());
    if opening.mode.content == Content::Streams
        && let Some(stream) = multiplexed.open(&key, process.now()).await
    {
        return Ok(stream.into());
    }

    let began = process.now();
    let (stream, own) = handshake(upstream, port, sidecar, opening, limit).await?;
    let now = process.now();
    let retirement = match sidecar.remote_port {
        Some(_) => Retirement::of_way(Way::Direct(sidecar.cluster.clone(), upstream.links.clone())),
        None => Retirement::default(),
    };

    if opening.mode.content != Content::Streams {
        return Ok(EndpointConnection {
            stream,
            own,
            is_nested: opening.mode.origin == Origin::Nested,
            retirement,
        });
    }

    let rtt = link(&upstream.links.borrow(), &sidecar.cluster).rtt;
    let new = NewConnection {
        stream,
        own,
        rtt: (sidecar.cluster != process.cluster).then(|| rtt.unwrap_or(now - began)),
        retirement,
    };
    let stream = multiplexed.add(&key, new, now).await;

    stream
        .map(EndpointConnection::from)
        .map_err(|error| failed(sidecar.address, &format!("mTLS to {}", sidecar.address), &error))
}

async fn handshake(
    upstream: &Upstream,
    port: Option<&PortId>,
    sidecar: &Sidecar,
    opening: &Opening,
    limit: Duration,
) -> Result<(Stream, Option<OwnConnection>), ConnectError> {
    let address = sidecar.address;
    let server = Server {
        cluster: &sidecar.cluster,
        namespace: &sidecar.namespace,
    };
    let mut handshakes = 0;

    loop {
        let (mut stream, own) = dial(upstream, address, TO_SIDECAR, limit).await?;
        stream = upstream
            .dead_hosts
            .watch(&upstream.process, port, address.ip(), stream);
        if let Some(port) = &sidecar.remote_port {
            stream = until_cluster_is_lost(upstream, port, sidecar.places.clone(), &sidecar.cluster, stream);
        }

        handshakes += 1;
        match mtls::connect(&upstream.process.identity, stream, server, opening).await {
            Ok(stream) => return Ok((stream, own)),
            Err(error) if handshakes < HANDSHAKES_MAX && mtls::is_plain(&error) => {}
            Err(error) => return Err(failed(address, &format!("mTLS to {address}"), &error)),
        }
    }
}

fn failed(address: SocketAddr, step: &str, error: &io::Error) -> ConnectError {
    ConnectError::of(
        address,
        io::Error::new(error.kind(), format!("{step} failed: {error}")),
    )
}

/// A plain TCP connection.
pub(super) async fn dial(
    upstream: &Upstream,
    address: SocketAddr,
    options: DialOptions,
    limit: Duration,
) -> Result<(Stream, Option<OwnConnection>), ConnectError> {
    let dialled = timeout(limit, upstream.process.seams.network.dial_with(address, options)).await;
    let stream = dialled
        .map_err(|_| ConnectError::Silent { address })?
        .map_err(|error| ConnectError::of(address, error))?;
    let own = upstream.connector.own.as_ref();
    let own = own.and_then(|own| own.remember(&stream, address));
    Ok((stream, own))
}

/// A UDP socket of its own for the flow, so that it receives the endpoint's ICMP errors.
pub(super) async fn connect_udp(address: SocketAddr, peer: &Peer) -> Result<Backend, ConnectError> {
    if *peer != Peer::Anyone {
        return Err(ConnectError::NoMtlsOverUdp);
    }

    let any: SocketAddr = match address {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let connected = async {
        let socket = UdpSocket::bind(any).await?;
        socket.connect(address).await?;
        Ok(socket)
    };
    let socket = connected
        .await
        .map_err(|error| ConnectError::of(address, error))?;

    Ok(Backend::Datagrams(DatagramBackend::Socket(socket)))
}
