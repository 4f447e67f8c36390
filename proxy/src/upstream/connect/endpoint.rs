//! Connections to endpoints of this cluster.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::timeout;
use tombolo_daemon::seam::net::Stream;

use super::error::{CONNECT_TIMEOUT, ConnectError};
use super::own::OwnConnection;
use super::shared::Key;
use super::{Backend, DatagramBackend};
use crate::callee::Callee;
use crate::codec::Version;
use crate::upstream::Upstream;
use crate::upstream::route::{Peer, Route};
use crate::{foreign, mtls};

/// Time limit for a connection to an address that belongs to no service. There is nothing else to try, and the client has a limit of its
/// own.
const PASSING_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum number of handshakes if the answer is not TLS. After 10 ms of silence, a permissive sidecar connects the caller to the
/// application, which may send a greeting. A caller on a busy machine can be silent for so long.
const HANDSHAKES_MAX: u32 = 3;

/// Most handshakes with one sidecar at once. Further connections wait for their turn. The sidecar allows a host many more.
pub(super) const HANDSHAKES_AT_ONCE: usize = 16;

/// Connects to an endpoint and reports the result to its health. The connection continues in its own task when another attempt
/// wins, because a silent endpoint must be recognised as silent.
pub(super) async fn tcp(
    upstream: &Arc<Upstream>,
    route: &Route,
    address: SocketAddr,
    peer: &Peer,
) -> Result<Backend, ConnectError> {
    // The sidecar of this pod does not catch its own connections, so the application answers.
    let namespace = match peer {
        Peer::Workload(namespace) if !upstream.process.pod.contains(&address.ip()) => Some(namespace.clone()),
        _ => None,
    };
    let turn = match namespace {
        Some(_) => Some(upstream.connector.handshakes.acquire(address).await),
        None => None,
    };
    let (own, callee, source) = (Arc::clone(upstream), route.callee.clone(), route.source.clone());
    let may_share = route.version == Some(Version::Http1);
    let connecting = tokio::spawn(async move {
        let (upstream, _turn) = (own, turn);
        let limit = match callee {
            Callee::Address(_) => PASSING_TIMEOUT,
            _ => CONNECT_TIMEOUT,
        };
        let connecting = async {
            match &namespace {
                Some(namespace) => {
                    to_sidecar(&upstream, &(address, namespace.clone(), source), may_share, limit).await
                }
                None => dial(&upstream, address, limit).await,
            }
        };
        let connected = timeout(limit, connecting).await;
        let connected = connected.unwrap_or(Err(ConnectError::Silent { address }));
        if connected.as_ref().err().is_none_or(ConnectError::blames_endpoint) {
            upstream.report(&callee, address, connected.is_ok());
        }
        connected
    });
    let (mut stream, own) = connecting.await??;
    let is_http2 = route.version == Some(Version::Http2);
    if let Peer::Foreign(name, ids) = peer {
        let encrypted = Box::pin(foreign::connect(&upstream.process, stream, (name, ids), is_http2)).await;
        stream = encrypted.map_err(|error| failed(address, &format!("mTLS to {name}"), &error))?;
    } else if let Peer::Host(name) = peer {
        let encrypted = upstream
            .connector
            .authorities
            .connect(stream, name, is_http2)
            .await;
        stream = encrypted.map_err(|error| failed(address, &format!("TLS to {name}"), &error))?;
    }
    Ok(Backend::Connection(stream, own))
}

/// With `may_share`, the result can be a stream in a shared connection.
async fn to_sidecar(
    upstream: &Upstream,
    key: &Key,
    may_share: bool,
    limit: Duration,
) -> Result<(Stream, Option<OwnConnection>), ConnectError> {
    let (address, namespace, caller) = (key.0, &key.1, key.2.as_deref());
    let (shared, process) = (&upstream.connector.shared, &upstream.process);
    if may_share && let Some(stream) = shared.open(key).await {
        return Ok((stream, None));
    }
    let mut handshakes = 0;
    let error = loop {
        let (stream, own) = dial(upstream, address, limit).await?;
        handshakes += 1;
        match mtls::to_workload(
            &process.identity,
            stream,
            address.ip(),
            namespace,
            caller,
            may_share,
        )
        .await
        {
            Ok((stream, false)) => return Ok((stream, own)),
            Ok((stream, true)) => match shared.add(key, (stream, own), process.now()).await {
                Ok(stream) => return Ok((stream, None)),
                Err(error) => break error,
            },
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
