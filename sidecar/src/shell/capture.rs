//! Finds the original destination of connections that a firewall's REDIRECT rule sent to the sidecar.
//!
//! The rule must exempt the sidecar's own connections. The sidecar resets its own connections if they arrive here,
//! because serving them would create a loop.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tombolo_clusterset::Snapshot;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::places::{ListenAddress, Target};
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_daemon::seam::net::Stream;
use tombolo_proxy::outbound::Destination;
use tombolo_proxy::upstream::OwnConnections;
use tombolo_wire::local::SnapshotFeed;

use crate::listeners;

/// The targets of one snapshot by VIP and port.
#[derive(Debug, Default)]
struct Index {
    of: Option<Arc<Snapshot>>,
    places: BTreeMap<ListenAddress, Target>,
}

impl Index {
    fn of(&mut self, snapshot: Arc<Snapshot>) -> &BTreeMap<ListenAddress, Target> {
        if !self.of.as_ref().is_some_and(|of| Arc::ptr_eq(of, &snapshot)) {
            self.places = listeners::places(&snapshot);
            self.of = Some(snapshot);
        }
        &self.places
    }
}

/// The addresses of a captured connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ends {
    pub(super) client: SocketAddr,
    /// The address that accepted it.
    pub(super) local: SocketAddr,
    /// The original destination. Without a redirect it equals the address that accepted the connection.
    pub(super) original: SocketAddr,
}

/// Finds the import for captured connections.
#[derive(Debug)]
pub(super) struct Capture {
    pub(super) snapshots: SnapshotFeed,
    pub(super) own: OwnConnections,
    index: Mutex<Index>,
}

impl Capture {
    pub(super) fn new(snapshots: SnapshotFeed, own: OwnConnections) -> Self {
        let index = Mutex::default();
        Self {
            snapshots,
            own,
            index,
        }
    }

    /// The destination of a captured connection of `client`.
    ///
    /// # Errors
    /// The reason to reset the connection.
    pub(super) fn destination(&self, stream: &Stream, client: SocketAddr) -> Result<Destination, String> {
        let ends =
            ends(stream, client).map_err(|error| format!("cannot read the original destination: {error}"))?;
        let snapshot = self.snapshots.current().ok_or("there is no snapshot yet")?;
        let target = target(ends, &self.own, self.index.lock().of(snapshot))?;
        Ok(Destination::Service(Scope::Clusterset, target))
    }
}

/// The target for a connection's original destination. `own` are the connections that this sidecar opened itself.
fn target(
    Ends {
        client,
        local,
        original,
    }: Ends,
    own: &OwnConnections,
    places: &BTreeMap<ListenAddress, Target>,
) -> Result<Target, String> {
    if own.contains(client, original) {
        return Err(
            "this sidecar opened the connection itself; exempt its user from the redirect rule".to_owned(),
        );
    }
    if local == original {
        return Err("the connection was not redirected, but opened to the capture listener".to_owned());
    }
    let place = ListenAddress {
        address: original,
        protocol: Protocol::Tcp,
    };
    let target = places.get(&place).cloned();
    target.ok_or_else(|| {
        format!("{original} is not an import of this workload; redirect only connections to agent.vip_range (`-d`)")
    })
}

/// Reads the addresses of a connection, the original destination with `SO_ORIGINAL_DST`.
pub(super) fn ends(stream: &Stream, client: SocketAddr) -> io::Result<Ends> {
    let Stream::Tcp(tcp) = stream else {
        return Err(io::Error::other(
            "the connection is not a TCP socket of this host",
        ));
    };
    let local = canonical(stream.local_addr()?);
    let original = original_destination(tcp.into(), local)?
        .as_socket()
        .ok_or_else(|| io::Error::other("the destination is not an IP address"))?;
    Ok(Ends {
        client,
        local,
        original: canonical(original),
    })
}

#[cfg(target_os = "linux")]
fn original_destination(socket: socket2::SockRef<'_>, local: SocketAddr) -> io::Result<socket2::SockAddr> {
    match local {
        SocketAddr::V4(_) => socket.original_dst_v4(),
        SocketAddr::V6(_) => socket.original_dst_v6(),
    }
}

#[cfg(not(target_os = "linux"))]
fn original_destination(_: socket2::SockRef<'_>, _: SocketAddr) -> io::Result<socket2::SockAddr> {
    Err(io::ErrorKind::Unsupported.into())
}

/// A socket of both families reports IPv4 addresses as mapped ones.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tombolo_test_support::fixtures::{self, key};

    #[test]
    fn a_captured_connection_gets_the_import_of_its_original_destination() {
        let places = listeners::places(&fixtures::snapshot());
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let local = address("127.0.0.1:15001");
        let checkout = address("127.11.64.1:80");
        let workload = address("127.0.0.1:40000");
        let sidecar = address("127.0.0.1:40001");
        let own = OwnConnections::from_iter([(sidecar, checkout)]);
        let service = |client, text| {
            let ends = Ends {
                client,
                local,
                original: address(text),
            };
            target(ends, &own, &places).map(|target| target.service)
        };
        assert_eq!(service(workload, "127.11.64.1:80"), Ok(key("shop/checkout")));
        // The same client port with another destination.
        assert_eq!(service(sidecar, "127.11.64.2:80"), Ok(key("shop/local")));
        for (client, to, reason) in [
            (sidecar, "127.11.64.1:80", "exempt its user"),
            (workload, "127.0.0.1:15001", "not redirected"),
            (workload, "10.0.0.9:5432", "agent.vip_range"),
        ] {
            let error = service(client, to).unwrap_err();
            assert!(error.contains(reason), "{to}: {error}");
        }
    }
}
