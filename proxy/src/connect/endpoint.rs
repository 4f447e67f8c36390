//! Connections to endpoints of this cluster.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::{Backend, ConnectError};
use crate::balance::Attempt;
use crate::copy::Datagrams;
use crate::mtls;
use crate::proxy::Proxy;
use crate::record::FlowInfo;
use crate::route::Destination;

/// Time limit for a connection within the cluster. A lost SYN packet is sent again after 1 s (RFC 6298 §2.1). Meanwhile other
/// endpoints are tried.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Time limit for a connection to an address that belongs to no service. There is nothing else to try, and the client has a limit of its
/// own.
const PASSING_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum number of handshakes if the answer is not TLS. After 10 ms of silence, a permissive sidecar connects the caller to the
/// application, which may send a greeting. A caller on a busy machine can be silent for so long.
const HANDSHAKES_MAX: u32 = 3;

/// Most handshakes with one sidecar at once. Further connections wait for their turn. The sidecar allows a host many more.
pub(crate) const HANDSHAKES_AT_ONCE: usize = 16;

/// Connects to an endpoint and reports the result to its health. The connection continues in its own task when another attempt
/// wins, because a silent endpoint must be recognised as silent.
pub(super) async fn tcp(
    proxy: &Arc<Proxy>,
    flow: &FlowInfo,
    address: SocketAddr,
    mtls: bool,
) -> Result<Backend, ConnectError> {
    let turn = match mtls {
        true => Some(proxy.handshakes.acquire(address).await),
        false => None,
    };
    let (proxy, flow) = (Arc::clone(proxy), flow.clone());
    let connecting = tokio::spawn(async move {
        let _turn = turn;
        let limit = match flow.destination {
            Destination::Address(_) => PASSING_TIMEOUT,
            _ => CONNECT_TIMEOUT,
        };
        let connected = timeout(limit, secured(&proxy, &flow, address, mtls, limit)).await;
        let connected = connected.unwrap_or(Err(ConnectError::Silent { address }));
        if connected.as_ref().err().is_none_or(ConnectError::blames_endpoint) {
            proxy.report(&flow, &Attempt::Endpoint { address, mtls }, connected.is_ok());
        }
        connected
    });
    connecting.await?
}

async fn secured(
    proxy: &Arc<Proxy>,
    flow: &FlowInfo,
    address: SocketAddr,
    mtls: bool,
    limit: Duration,
) -> Result<Backend, ConnectError> {
    let mut handshakes = 0;
    loop {
        let Backend::Connection { stream, own } = dial(proxy, address, limit).await? else {
            return Err(ConnectError::Silent { address });
        };
        // The sidecar of this pod does not catch its own connections, so the application answers.
        let is_own_pod = proxy.pod.contains(&address.ip());
        let namespace = flow.destination.namespace().filter(|_| mtls && !is_own_pod);
        let Some(namespace) = namespace else {
            return Ok(Backend::Connection { stream, own });
        };
        handshakes += 1;
        let caller = flow.source.as_deref();
        match mtls::to_workload(&proxy.identity, stream, address.ip(), namespace, caller).await {
            Ok(stream) => return Ok(Backend::Connection { stream, own }),
            Err(error) if handshakes < HANDSHAKES_MAX && mtls::is_plain(&error) => {}
            Err(error) => {
                let text = format!("mTLS to {address} failed: {error}");
                return Err(ConnectError::of(address, std::io::Error::new(error.kind(), text)));
            }
        }
    }
}

/// A plain TCP connection.
pub(super) async fn dial(
    proxy: &Arc<Proxy>,
    address: SocketAddr,
    limit: Duration,
) -> Result<Backend, ConnectError> {
    let dialled = timeout(limit, proxy.seams.network.dial(address)).await;
    let stream = dialled
        .map_err(|_| ConnectError::Silent { address })?
        .map_err(|error| ConnectError::of(address, error))?;
    let own = proxy.own.as_ref().and_then(|own| own.remember(&stream, address));
    Ok(Backend::Connection { stream, own })
}

/// A UDP socket of its own for the flow, so that it receives the endpoint's ICMP errors.
pub(super) async fn udp(address: SocketAddr) -> Result<Backend, ConnectError> {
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
    Ok(Backend::Datagrams(Datagrams::Socket(socket)))
}
