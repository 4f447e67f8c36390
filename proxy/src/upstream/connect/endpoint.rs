//! Connections to endpoints that this process reaches without a tunnel.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::UdpSocket;
use tokio::time::timeout;
use tombolo_clusterset::Namespace;
use tombolo_daemon::seam::net::Stream;

use super::error::{CONNECT_TIMEOUT, ConnectError};
use super::own::OwnConnection;
use super::shared::Key;
use super::silence::until_cluster_is_lost;
use super::{Backend, DatagramBackend};
use crate::callee::Callee;
use crate::codec::Version;
use crate::mtls::{Content, Options, Origin};
use crate::stream::ending_with_its_socket;
use crate::upstream::route::{Peer, Route};
use crate::upstream::{Upstream, egress_gateway};
use crate::{foreign, mtls};

/// Time limit for a connection to an address that belongs to no service. There is nothing else to try, and the client has a limit of its
/// own.
const PASSING_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum number of handshakes if the answer is not TLS. After 10 ms of silence, a permissive sidecar connects the caller to the
/// application, which may send a greeting. A caller on a busy machine can be silent for so long.
const HANDSHAKES_MAX: u32 = 3;

/// Most handshakes with one sidecar at once. Further connections wait for their turn. The sidecar allows a host many more.
pub(super) const HANDSHAKES_AT_ONCE: usize = 16;

/// A connection to an endpoint.
pub(super) struct EndpointConnection {
    pub(super) stream: Stream,
    pub(super) own: Option<OwnConnection>,
    /// Whether its sidecar expects the TLS connection of the caller.
    is_nested: bool,
}

/// Connects to an endpoint and reports the result to its health. The connection continues in its own task when another attempt
/// wins, because a silent endpoint must be recognised as silent. Returns whether the endpoint has got the ClientHello of `route`.
pub(super) async fn tcp(
    upstream: &Arc<Upstream>,
    route: &Route,
    address: SocketAddr,
    peer: &Peer,
) -> Result<(Backend, bool), ConnectError> {
    // The sidecar of this pod does not catch its own connections, so the application answers.
    let here = |namespace: &Namespace| (upstream.process.cluster.clone(), namespace.clone());
    let sidecar = match peer {
        Peer::Workload(namespace) if !upstream.process.pod.contains(&address.ip()) => Some(here(namespace)),
        Peer::Remote(cluster, namespace) => Some((cluster.clone(), namespace.clone())),
        Peer::Gateway(target) => Some(here(&target.namespace)),
        _ => None,
    };
    let turn = match sidecar {
        Some(_) => Some(upstream.connector.handshakes.acquire(address).await),
        None => None,
    };
    let (own, callee, source) = (Arc::clone(upstream), route.callee.clone(), route.source.clone());
    let content = match peer {
        Peer::Gateway(_) => Content::Connection,
        _ => preferred_content(route),
    };
    let pod = route.pod.account().cloned();
    let may_nest = route.client_hello.is_some();
    let connecting = tokio::spawn(async move {
        let (upstream, _turn) = (own, turn);
        let limit = match callee {
            Callee::Address(_) => PASSING_TIMEOUT,
            _ => CONNECT_TIMEOUT,
        };
        let connecting = async {
            match sidecar {
                Some((cluster, namespace)) => {
                    let key = Key {
                        address,
                        cluster,
                        namespace,
                        caller: source,
                        pod,
                        may_nest,
                        remote_port: None,
                    };
                    to_sidecar(&upstream, &key, content, limit).await
                }
                None => {
                    let (stream, own) = dial(&upstream, address, limit).await?;
                    Ok(EndpointConnection {
                        stream,
                        own,
                        is_nested: false,
                    })
                }
            }
        };
        let connected = timeout(limit, connecting).await;
        let connected = connected.unwrap_or(Err(ConnectError::Silent { address }));
        if connected.as_ref().err().is_none_or(ConnectError::blames_endpoint) {
            upstream.report(&callee, address, connected.is_ok());
        }
        connected
    });
    let EndpointConnection {
        mut stream,
        own,
        is_nested,
    } = connecting.await??;
    if let Some(hello) = route.client_hello.as_ref().filter(|_| is_nested) {
        let sent = async {
            stream.write_all(hello).await?;
            stream.flush().await
        };
        sent.await
            .map_err(|error| failed(address, &format!("mTLS to {address}"), &error))?;
    }
    let mut peer = peer;
    if let Peer::Gateway(target) = peer {
        stream = Box::pin(egress_gateway::open(stream, target, route.version)).await?;
        peer = target.server.as_ref().unwrap_or(&Peer::Anyone);
    }
    let is_http2 = route.version == Some(Version::Http2);
    if let Peer::Foreign(name, ids) = peer {
        let encrypted = Box::pin(foreign::connect(&upstream.process, stream, (name, ids), is_http2)).await;
        stream = encrypted.map_err(|error| failed(address, &format!("mTLS to {name}"), &error))?;
    } else if let Peer::Host(name) = peer {
        let encrypted = upstream
            .connector
            .authorities
            .connect(stream, name, route.version)
            .await;
        stream = ending_with_its_socket(
            encrypted.map_err(|error| failed(address, &format!("TLS to {name}"), &error))?,
        );
    } else if let Peer::PrivateHost(name, trust) = peer {
        let encrypted = Box::pin(async {
            let configs = upstream
                .connector
                .private
                .of(trust, upstream.process.now())
                .await?;
            configs.connect(stream, name, route.version).await
        });
        let encrypted = encrypted.await;
        stream = ending_with_its_socket(
            encrypted.map_err(|error| failed(address, &format!("TLS to {name}"), &error))?,
        );
    }
    Ok((Backend::Connection(stream, own), is_nested))
}

/// The best content for a connection of `route` to a sidecar. A refused request has an answer of its own, and can be repeated.
pub(super) fn preferred_content(route: &Route) -> Content {
    match (route.version, &route.callee) {
        (Some(Version::Http1), _) => Content::Streams,
        (None, Callee::Service(_)) => Content::ConfirmedConnection,
        _ => Content::Connection,
    }
}

/// With [`Content::Streams`], the result can be a stream in a shared connection.
pub(super) async fn to_sidecar(
    upstream: &Upstream,
    key: &Key,
    content: Content,
    limit: Duration,
) -> Result<EndpointConnection, ConnectError> {
    let (shared, process, address) = (&upstream.connector.shared, &upstream.process, key.address);
    let in_shared = |(stream, is_nested)| EndpointConnection {
        stream,
        own: None,
        is_nested,
    };
    if content == Content::Streams
        && let Some(opened) = shared.open(key).await
    {
        return Ok(in_shared(opened));
    }
    let server = (address.ip(), &key.cluster, &key.namespace);
    let options = Options {
        caller: key.caller.as_deref(),
        pod: key.pod.as_deref(),
        content,
        may_nest: key.may_nest,
    };
    let mut handshakes = 0;
    let error = loop {
        let (mut stream, own) = dial(upstream, address, limit).await?;
        if let Some(port) = &key.remote_port {
            stream = until_cluster_is_lost(upstream, port, &key.cluster, stream);
        }
        handshakes += 1;
        match mtls::to_workload(&process.identity, stream, server, options).await {
            Ok((stream, mode)) => {
                let is_nested = mode.origin == Origin::Nested;
                if mode.content != Content::Streams {
                    return Ok(EndpointConnection {
                        stream,
                        own,
                        is_nested,
                    });
                }
                match shared.add(key, (stream, own), is_nested, process.now()).await {
                    Ok(opened) => return Ok(in_shared(opened)),
                    Err(error) => break error,
                }
            }
            Err(error) if handshakes < HANDSHAKES_MAX && mtls::is_plain(&error) => {}
            Err(error) => break error,
        }
    };
    Err(failed(address, &format!("mTLS to {address}"), &error))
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
    limit: Duration,
) -> Result<(Stream, Option<OwnConnection>), ConnectError> {
    let dialled = timeout(limit, upstream.process.seams.network.dial(address)).await;
    let stream = dialled
        .map_err(|_| ConnectError::Silent { address })?
        .map_err(|error| ConnectError::of(address, error))?;
    let own = upstream.connector.own.as_ref();
    let own = own.and_then(|own| own.remember(&stream, address));
    Ok((stream, own))
}

/// A UDP socket of its own for the flow, so that it receives the endpoint's ICMP errors.
pub(super) async fn udp(address: SocketAddr, peer: &Peer) -> Result<Backend, ConnectError> {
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
