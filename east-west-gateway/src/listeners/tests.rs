use tombolo_clusterset::model::endpoint::Protocol::{self, Tcp, Udp};
use tombolo_clusterset::model::snapshot::GatewayPort;

use super::*;
use crate::fixtures;

fn place(address: &str, protocol: Protocol) -> ListenAddress {
    ListenAddress {
        address: address.parse().unwrap(),
        protocol,
    }
}

fn target(service: &str, port: u16, endpoint: Option<&str>) -> Target {
    let endpoint = endpoint.map(|text| (fixtures::cluster("kind"), fixtures::address(text)));
    Target {
        service: fixtures::key(service),
        port,
        endpoint,
        pod: None,
    }
}

fn links(states: &[(&str, LinkState)]) -> BTreeMap<ClusterId, Link> {
    let link = |state| Link {
        state,
        ..Link::default()
    };
    states
        .iter()
        .map(|(id, state)| (fixtures::cluster(id), link(*state)))
        .collect()
}

#[test]
fn every_import_has_its_listeners() {
    let expected = BTreeMap::from([
        (place("127.11.64.1:80", Tcp), target("shop/checkout", 80, None)),
        (place("127.11.64.1:53", Udp), target("shop/checkout", 53, None)),
        (place("127.11.64.2:80", Tcp), target("shop/elsewhere", 80, None)),
        (
            place("127.11.65.1:15432", Tcp),
            target("shop/db", 5432, Some("10.9.0.1")),
        ),
        (
            place("127.11.65.2:15432", Tcp),
            target("shop/db", 5432, Some("10.9.0.2")),
        ),
    ]);
    let mut listeners = Listeners::new(ListenOn::Imports);
    let snapshot = fixtures::snapshot();
    let now = Instant::now();
    assert_eq!(listeners.update(&snapshot, now).len(), 3);
    assert_eq!(listeners.wanted(), &expected);
    assert_eq!(listeners.skipped(), 0);
    assert!(listeners.update(&snapshot, now).is_empty(), "nothing changed");
}

/// A snapshot with gateway ports, given as (service, service port, gateway port).
fn with_ports(ports: &[(&str, u16, u16)]) -> Snapshot {
    let mut snapshot = fixtures::snapshot();
    for (service, port, listen) in ports {
        let import = snapshot.imports.get_mut(&fixtures::key(service)).unwrap();
        let wanted = GatewayPort {
            protocol: Tcp,
            port: *port,
            endpoint: None,
        };
        Arc::make_mut(import).gateway_ports.insert(wanted, *listen);
    }
    snapshot
}

#[test]
fn a_released_port_is_quarantined_before_another_service_gets_it() {
    let start = Instant::now();
    let mut listeners = Listeners::new(ListenOn::Own("0.0.0.0".parse().unwrap()));
    let port = place("0.0.0.0:10000", Tcp);
    let mut check = |ports: &[(&str, u16, u16)], after: Duration, expected: Option<&str>, skipped: usize| {
        listeners.update(&with_ports(ports), start + after);
        let service = listeners
            .wanted()
            .get(&port)
            .map(|target| target.service.to_string());
        assert_eq!(service.as_deref(), expected, "{ports:?} after {after:?}");
        assert_eq!(listeners.skipped(), skipped, "{ports:?} after {after:?}");
    };
    let second = Duration::from_secs(1);
    let checkout = ("shop/checkout", 80, 10_000);
    let elsewhere = ("shop/elsewhere", 80, 10_000);
    check(&[checkout], second, Some("shop/checkout"), 0);
    // Assigned to another service too early: no listener.
    check(&[elsewhere], second * 2, None, 1);
    check(&[], second * 3, None, 0);
    check(&[elsewhere], second * 4, None, 1);
    // The old service gets it back.
    check(&[checkout], second * 5, Some("shop/checkout"), 0);
    check(&[], second * 6, None, 0);
    check(&[elsewhere], second * 6 + QUARANTINE - second, None, 1);
    check(&[elsewhere], second * 6 + QUARANTINE, Some("shop/elsewhere"), 0);
    // Both services have it: the current one keeps it.
    check(
        &[checkout, elsewhere],
        second * 7 + QUARANTINE,
        Some("shop/elsewhere"),
        1,
    );
}

#[test]
fn a_port_serves_while_another_cluster_has_an_endpoint_and_a_link() {
    use LinkState::{Down, Suspect, Unknown, Up};
    let snapshot = with_ports(&[("shop/checkout", 80, 10_000), ("shop/elsewhere", 80, 10_001)]);
    let mut listeners = Listeners::new(ListenOn::Own("0.0.0.0".parse().unwrap()));
    listeners.update(&snapshot, Instant::now());
    let check = |snapshot: &Snapshot, states: &[(&str, LinkState)], expected: [bool; 2]| {
        let links = links(states);
        let served = ["0.0.0.0:10000", "0.0.0.0:10001"]
            .map(|address| listeners.serves(&place(address, Tcp), snapshot, &links));
        assert_eq!(served, expected, "{states:?}");
    };
    // checkout is served by aks (this cluster), gke and kind; elsewhere by kind alone.
    check(&snapshot, &[("gke", Up), ("kind", Up)], [true, true]);
    check(&snapshot, &[("gke", Up), ("kind", Down)], [true, false]);
    check(&snapshot, &[("gke", Down), ("kind", Suspect)], [true, true]);
    check(&snapshot, &[("gke", Down), ("kind", Down)], [false, false]);
    check(&snapshot, &[("gke", Unknown), ("kind", Unknown)], [false, false]);
    check(&snapshot, &[], [false, false]);
    let mut evicted = snapshot.clone();
    evicted.clusters.remove(&fixtures::cluster("kind"));
    check(&evicted, &[("kind", Up)], [false, false]);

    let mut unready = snapshot.clone();
    let import = unready.imports.get_mut(&fixtures::key("shop/elsewhere")).unwrap();
    for imported in Arc::make_mut(import).clusters.values_mut() {
        for endpoint in imported.slices.iter_mut().flat_map(|slice| &mut slice.endpoints) {
            endpoint.readiness = Readiness::NotReady;
        }
    }
    listeners.update(&unready, Instant::now());
    let up = links(&[("gke", Up), ("kind", Up)]);
    assert!(!listeners.serves(&place("0.0.0.0:10001", Tcp), &unready, &up));
    assert!(
        !listeners.serves(&place("0.0.0.0:10002", Tcp), &unready, &up),
        "the port is not assigned"
    );
}

#[test]
fn a_changed_lease_affects_the_services_of_its_cluster() {
    let mut alive = with_ports(&[("shop/checkout", 80, 10_000), ("shop/elsewhere", 80, 10_001)]);
    alive.fresh = true;
    let mut lost = alive.clone();
    lost.clusters.get_mut(&fixtures::cluster("gke")).unwrap().lease = Lease::Lost;
    let mut listeners = Listeners::new(ListenOn::Own("0.0.0.0".parse().unwrap()));
    listeners.update(&alive, Instant::now());
    let checkout = BTreeSet::from([fixtures::key("shop/checkout")]);
    for (snapshot, expected) in [(&lost, &checkout), (&lost, &BTreeSet::new()), (&alive, &checkout)] {
        assert_eq!(listeners.update(snapshot, Instant::now()), *expected);
    }
}

#[test]
fn a_short_loss_of_a_link_changes_nothing() {
    use LinkState::{Down, Suspect, Up};
    let start = Instant::now();
    let mut delayed = DelayedLinks::default();
    let kind = fixtures::cluster("kind");
    let mut step = |state, after: Duration| {
        let changed = delayed.update(&links(&[("kind", state)]), start + after);
        (changed, delayed.links()[&kind].state, delayed.deadline())
    };
    let second = Duration::from_secs(1);
    assert_eq!(step(Up, Duration::ZERO), (true, Up, None));
    let at = Some(start + second + DOWN_DELAY);
    assert_eq!(step(Down, second), (true, Suspect, at));
    assert_eq!(step(Down, second * 2), (false, Suspect, at));
    assert_eq!(step(Up, second * 2), (true, Up, None), "back in time");
    assert_eq!(step(Down, second * 3).1, Suspect);
    assert_eq!(step(Down, second * 3 + DOWN_DELAY), (true, Down, None));
    let mut fresh = DelayedLinks::default();
    fresh.update(&links(&[("kind", Down)]), start);
    assert_eq!(fresh.links()[&kind].state, Down, "it was never up");
}
