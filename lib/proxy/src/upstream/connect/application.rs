//! Connections to the application behind this sidecar.
//!
//! In a pod, the application sees the address of its caller. The sidecar has no privilege for that. It dials
//! the caller's address on a marked socket, and the rules of the pod swap source and destination, so the
//! connection never leaves the pod.
//!
//! Where that is impossible, the sidecar dials from a stand-in. With the pod's own address, each caller would
//! pass rules such as PostgreSQL's `samehost trust`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::time::timeout;
use tombolo_clusterset::balance::dispatch::OPEN_LIMIT;
use tombolo_clusterset::mesh::{STAND_IN_V4, STAND_IN_V6, SWAP_PORT_MASK, SWAP_PRIORITY};
use tombolo_daemon::seam::net::{DialOptions, Network, Stream};

use super::error::{CONNECT_TIMEOUT, ConnectError};
use super::{Backend, endpoint};
use crate::upstream::Upstream;

/// No rule of the pod concerns a connection with this priority.
const USUAL_PRIORITY: u8 = 0;

/// The address from which an application gets the connections of its sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DialSource {
    /// That of the caller. The rules of the pod swap addresses.
    Caller,
    /// 127.0.0.6 or `::6`.
    StandIn,
    /// The one that the kernel chooses.
    Host,
}

impl DialSource {
    /// Finds the best one that works in the pod with the address `own`.
    pub async fn of_pod(network: &dyn Network, own: IpAddr) -> Self {
        // Without the rules, this check stays on loopback.
        let loopback: IpAddr = match own {
            IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        };
        let Err(error) = check(network, loopback, own).await else {
            return Self::Caller;
        };

        let (source, seen) = match check(network, stand_in(own), own).await {
            Ok(()) => (Self::StandIn, stand_in(own)),
            Err(_) => (Self::Host, own),
        };
        tracing::warn!(%error, %seen, "the application sees one address for all callers; see the log of the container tombolo-rules");
        source
    }

    /// The address that the application at `to` sees for `caller`. None: the kernel chooses it.
    #[must_use]
    pub fn address(self, caller: IpAddr, to: SocketAddr) -> Option<IpAddr> {
        match self {
            _ if caller == to.ip() => None,
            Self::Caller if can_swap(caller, to) => Some(caller),
            Self::Caller | Self::StandIn => Some(stand_in(to.ip())),
            Self::Host => None,
        }
    }
}

/// Connects to the application from the address `seen`. A full accept queue delays that, as it would without a sidecar.
pub(super) async fn dial(
    upstream: &Upstream,
    address: SocketAddr,
    seen: Option<IpAddr>,
) -> Result<Backend, ConnectError> {
    let Some(seen) = seen else {
        let (stream, own) = endpoint::dial(upstream, address, DialOptions::default(), OPEN_LIMIT).await?;
        return Ok(Backend::Connection(stream, own));
    };

    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("cannot connect to {address}: {error}"));
    let stream = timeout(
        OPEN_LIMIT,
        dial_from(&*upstream.process.seams.network, seen, address),
    )
    .await
    .map_err(|_| ConnectError::Silent { address })?
    .map_err(|error| ConnectError::of(address, named(error)))?;

    Ok(Backend::Connection(stream, None))
}

/// Checks that a server at `own` can get a connection from `wanted`.
async fn check(network: &dyn Network, wanted: IpAddr, own: IpAddr) -> io::Result<()> {
    let listener = network.listen(SocketAddr::new(own, 0)).await?;
    let check = async {
        let _client = dial_from(network, wanted, listener.local_addr()?).await?;
        match listener.accept().await?.1.ip() {
            seen if seen == wanted => Ok(()),
            seen => Err(io::Error::other(format!("a test connection came from {seen}"))),
        }
    };

    timeout(CONNECT_TIMEOUT, check).await?
}

/// A connection that arrives at `to` and comes from `seen`.
async fn dial_from(network: &dyn Network, seen: IpAddr, to: SocketAddr) -> io::Result<Stream> {
    if seen == stand_in(to.ip()) {
        return network.dial_marked(seen, to, USUAL_PRIORITY).await;
    }

    let disguise = SocketAddr::new(seen, to.port() ^ SWAP_PORT_MASK);
    network.dial_marked(to.ip(), disguise, SWAP_PRIORITY).await
}

fn can_swap(caller: IpAddr, to: SocketAddr) -> bool {
    let needs_scope = matches!(caller, IpAddr::V6(caller) if caller.is_unicast_link_local());
    caller.is_ipv4() == to.is_ipv4() && !needs_scope && to.port() != SWAP_PORT_MASK
}

fn stand_in(own: IpAddr) -> IpAddr {
    match own {
        IpAddr::V4(_) => STAND_IN_V4.into(),
        IpAddr::V6(_) => STAND_IN_V6.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_a_pod_only_the_pod_itself_looks_local() {
        for (source, caller, to, expected) in [
            (DialSource::Caller, "10.0.0.1", "10.0.0.2:80", Some("10.0.0.1")),
            (
                DialSource::Caller,
                "10.0.0.1",
                "10.0.0.2:65535",
                Some("127.0.0.6"),
            ),
            (DialSource::Caller, "fe80::1", "[fd00::2]:80", Some("::6")),
            (DialSource::StandIn, "10.0.0.1", "10.0.0.2:80", Some("127.0.0.6")),
            (DialSource::StandIn, "10.0.0.2", "10.0.0.2:80", None),
            (DialSource::Host, "10.0.0.1", "127.0.0.1:80", None),
        ] {
            let seen = source.address(caller.parse().unwrap(), to.parse().unwrap());
            assert_eq!(
                seen,
                expected.map(|text| text.parse().unwrap()),
                "{source:?} {caller} {to}"
            );
        }
    }
}
