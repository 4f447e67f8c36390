//! Connections to the application behind this sidecar.
//!
//! In a pod, the application sees the address of its caller. The sidecar has no privilege for that. It dials
//! the caller's address on a marked socket, and the rules of the pod swap source and destination, so the
//! connection never leaves the pod.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::time::timeout;
use tombolo_clusterset::balance::dispatch::OPEN_LIMIT;
use tombolo_clusterset::mesh::{SWAP_PORT_MASK, SWAP_PRIORITY};
use tombolo_daemon::seam::net::{DialOptions, Network, Stream};

use super::error::{CONNECT_TIMEOUT, ConnectError};
use super::{Backend, endpoint};
use crate::upstream::Upstream;

/// Connects to the application on behalf of `caller`. A full accept queue delays that, as it would without a sidecar.
pub(super) async fn dial(
    upstream: &Upstream,
    address: SocketAddr,
    caller: Option<IpAddr>,
) -> Result<Backend, ConnectError> {
    let Some(caller) = caller.filter(|caller| can_swap(*caller, address)) else {
        let (stream, own) = endpoint::dial(upstream, address, DialOptions::default(), OPEN_LIMIT).await?;
        return Ok(Backend::Connection(stream, own));
    };

    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("cannot connect to {address}: {error}"));
    let stream = timeout(
        OPEN_LIMIT,
        dial_swapped(&*upstream.process.seams.network, caller, address),
    )
    .await
    .map_err(|_| ConnectError::Silent { address })?
    .map_err(|error| ConnectError::of(address, named(error)))?;

    Ok(Backend::Connection(stream, None))
}

/// Checks that the pod with the address `own` has the rules that swap addresses. The check stays on loopback
/// if it has none.
///
/// # Errors
/// It has none. Its sidecar must not dial the address of a caller.
pub async fn can_keep_caller_address(network: &dyn Network, own: IpAddr) -> io::Result<()> {
    let caller: IpAddr = match own {
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };

    let listener = network.listen(SocketAddr::new(own, 0)).await?;
    let check = async {
        let _client = dial_swapped(network, caller, listener.local_addr()?).await?;
        match listener.accept().await?.1.ip() {
            seen if seen == caller => Ok(()),
            seen => Err(io::Error::other(format!("a test connection came from {seen}"))),
        }
    };

    timeout(CONNECT_TIMEOUT, check).await?
}

/// A connection that arrives at `to` and comes from `caller`.
async fn dial_swapped(network: &dyn Network, caller: IpAddr, to: SocketAddr) -> io::Result<Stream> {
    let disguise = SocketAddr::new(caller, to.port() ^ SWAP_PORT_MASK);
    network.dial_marked(to.ip(), disguise, SWAP_PRIORITY).await
}

fn can_swap(caller: IpAddr, to: SocketAddr) -> bool {
    let needs_scope = matches!(caller, IpAddr::V6(caller) if caller.is_unicast_link_local());
    caller != to.ip() && caller.is_ipv4() == to.is_ipv4() && !needs_scope && to.port() != SWAP_PORT_MASK
}
