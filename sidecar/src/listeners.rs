//! Where this sidecar listens: the VIP and port of each import, mapped from the agent's VIP range to the sidecar's
//! range.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tombolo_clusterset::Snapshot;
use tombolo_clusterset::model::places::{ListenAddress, Target, places_of};

use crate::config::Mirror;

/// Listeners of one sidecar, each with a file descriptor. This is enough for all services of a clusterset with one or
/// two ports. Further ones are not bound, and the sidecar logs a warning.
pub const LISTENERS_MAX: usize = 16_384;

/// The listeners for a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListenerPlan {
    /// The target of each listener, at most [`LISTENERS_MAX`].
    pub places: BTreeMap<ListenAddress, Target>,
    /// Number of service ports whose VIP is outside the agent's range.
    pub outside: usize,
    /// Number of service ports above [`LISTENERS_MAX`].
    pub too_many: usize,
}

/// The listeners for `snapshot`.
#[must_use]
pub fn wanted(snapshot: &Snapshot, mirror: Mirror) -> ListenerPlan {
    let mut wanted = ListenerPlan::default();
    for (place, target) in snapshot.imports.values().flat_map(|import| places_of(import)) {
        let Some(address) = mirror.listener(place.address.ip()) else {
            wanted.outside += 1;
            continue;
        };
        if wanted.places.len() >= LISTENERS_MAX {
            wanted.too_many += 1;
            continue;
        }
        let place = ListenAddress {
            address: SocketAddr::new(address, place.address.port()),
            ..place
        };
        // Two imports should never share an address. If they do, the first service by name gets it in every sidecar.
        wanted.places.entry(place).or_insert(target);
    }
    wanted
}

/// All imports by VIP and port. This gives the import for the original destination of a captured connection.
#[must_use]
pub fn places(snapshot: &Snapshot) -> BTreeMap<ListenAddress, Target> {
    snapshot
        .imports
        .values()
        .flat_map(|import| places_of(import))
        .collect()
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::endpoint::Protocol;

    use super::*;
    use tombolo_test_support::fixtures::{self, cluster, key};

    fn place(text: &str) -> ListenAddress {
        ListenAddress {
            address: text.parse().unwrap(),
            protocol: Protocol::Tcp,
        }
    }

    #[test]
    fn each_listener_is_in_the_range_of_the_sidecar() {
        let range = |text: &str| text.parse::<ipnet::IpNet>().unwrap();
        let mirror = Mirror::new(range("127.11.64.0/20"), range("127.11.80.0/20")).unwrap();
        let snapshot = fixtures::snapshot();
        let found = wanted(&snapshot, mirror);
        let addresses: Vec<String> = found
            .places
            .keys()
            .map(|place| place.address.to_string())
            .collect();
        assert_eq!(
            addresses,
            [
                "127.11.80.1:80",
                "127.11.80.2:80",
                "127.11.80.9:5432",
                "127.11.80.10:5432"
            ]
        );
        let db = &found.places[&place("127.11.80.9:5432")];
        assert_eq!(db.endpoint, Some((cluster("gke"), "10.0.0.7".parse().unwrap())));
        assert_eq!((found.outside, found.too_many), (0, 0));

        let elsewhere = Mirror::new(range("127.99.64.0/20"), range("127.11.80.0/20")).unwrap();
        assert_eq!(
            wanted(&snapshot, elsewhere),
            ListenerPlan {
                outside: 4,
                ..ListenerPlan::default()
            }
        );
    }

    #[test]
    fn the_original_destination_gives_the_import() {
        let snapshot = fixtures::snapshot();
        let places = places(&snapshot);
        let service = |address| places.get(&place(address)).map(|target| target.service.clone());
        assert_eq!(service("127.11.64.1:80"), Some(key("shop/checkout")));
        assert_eq!(service("127.11.64.10:5432"), Some(key("shop/db")));
        assert_eq!(service("127.11.64.1:81"), None);
    }
}
