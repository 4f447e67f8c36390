use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use tombolo_clusterset::model::policy::MTLS_ANNOTATION;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_clusterset::{Link, LinkState};

use tombolo_clusterset::mesh::SIDECAR_LABEL;

use super::*;
use crate::upstream::endpoints::{Choice, Endpoints};
use tombolo_test_support::fixtures::{self, cluster, key};

fn endpoint(address: &str) -> Attempt {
    Attempt::Endpoint {
        address: address.parse().unwrap(),
        peer: Peer::Anyone,
    }
}

fn remote(id: &str) -> Attempt {
    Attempt::Cluster {
        cluster: cluster(id),
        endpoint: None,
    }
}

fn attempts(backends: &Backends, seed: u64) -> Vec<Attempt> {
    let choice = Choice {
        running: None,
        how: &Default::default(),
        now: std::time::Instant::now(),
    };
    Endpoints::of(backends).attempts(None, choice, &mut StdRng::seed_from_u64(seed))
}

fn links(states: &[(&str, LinkState, u64)]) -> Signals {
    let link = |state, rtt| Link {
        state,
        rtt: Some(Duration::from_millis(rtt)),
        both_lost_for: None,
        reset_after: None,
    };
    let links = states
        .iter()
        .map(|(id, state, rtt)| (cluster(id), link(*state, *rtt)));
    Signals {
        links: links.collect(),
        ..Signals::default()
    }
}

/// The attempts of a flow to the first port of `service`. They must not depend on chance.
fn of(snapshot: &Snapshot, service: &str, signals: &Signals) -> Vec<Attempt> {
    let import = &snapshot.imports[&key(service)];
    let port = &import.spec.ports[0];
    let backends = of_import(
        snapshot,
        Scope::Clusterset,
        import,
        port,
        &Locality::default(),
        signals,
    );
    let drawn: BTreeSet<_> = (0..20).map(|seed| attempts(&backends, seed)).collect();
    assert_eq!(drawn.len(), 1, "these tables have one endpoint per cluster");
    drawn.into_iter().next().unwrap_or_default()
}

#[test]
fn own_endpoints_come_first_and_then_clusters_by_round_trip() {
    use LinkState::{Suspect, Up};
    let snapshot = fixtures::snapshot();
    for (signals, others) in [
        (links(&[("gke", Up, 5), ("eks", Up, 9)]), ["gke", "eks", "kind"]),
        (links(&[("gke", Up, 9), ("eks", Up, 5)]), ["eks", "gke", "kind"]),
        (
            links(&[("gke", Suspect, 5), ("eks", Up, 9)]),
            ["eks", "kind", "gke"],
        ),
        (
            links(&[("kind", Up, 1), ("gke", Up, 5), ("eks", Up, 9)]),
            ["kind", "gke", "eks"],
        ),
    ] {
        let expected = [vec![endpoint("127.0.0.2:8080")], others.map(remote).to_vec()].concat();
        assert_eq!(of(&snapshot, "shop/checkout", &signals), expected, "{signals:?}");
    }
}

#[test]
fn clusters_that_a_drill_hides_are_not_tried() {
    let snapshot = fixtures::snapshot();
    let hidden = Signals {
        hidden: BTreeSet::from([cluster("home")]),
        ..links(&[("gke", LinkState::Up, 5), ("eks", LinkState::Up, 9)])
    };
    let expected = ["gke", "eks", "kind"].map(remote);
    let attempts = of(&snapshot, "shop/checkout", &hidden);
    assert_eq!(attempts, expected);
}

#[test]
fn an_ejected_endpoint_is_tried_last() {
    let snapshot = fixtures::snapshot();
    let mut signals = links(&[("gke", LinkState::Up, 5), ("eks", LinkState::Up, 9)]);
    signals
        .ejected
        .insert((cluster("home"), "127.0.0.2".parse().unwrap(), 8080));
    let mut expected = ["gke", "eks", "kind"].map(remote).to_vec();
    expected.push(endpoint("127.0.0.2:8080"));
    let attempts = of(&snapshot, "shop/checkout", &signals);
    assert_eq!(attempts, expected);
}

#[test]
fn a_flow_to_one_endpoint_has_one_attempt() {
    let snapshot = fixtures::snapshot();
    let port = PortId {
        scope: Scope::Clusterset,
        service: key("shop/db"),
        protocol: Protocol::Tcp,
        port: 5432,
    };
    let to =
        |side, id, address: &str| of_endpoint(&snapshot, side, &port, &cluster(id), address.parse().unwrap());
    let in_gke = Attempt::Cluster {
        cluster: cluster("gke"),
        endpoint: Some("10.0.0.7".parse().unwrap()),
    };
    assert_eq!(to(Side::Import, "gke", "10.0.0.7"), Some(in_gke));
    assert_eq!(to(Side::Import, "gke", "10.0.0.8"), None);
    assert_eq!(to(Side::Import, "nobody", "10.0.0.7"), None);
    for side in [Side::Import, Side::Export] {
        assert_eq!(to(side, "home", "127.0.0.4"), Some(endpoint("127.0.0.4:5432")));
        assert_eq!(to(side, "home", "127.0.0.9"), None);
    }
}

#[test]
fn mtls_is_used_where_the_own_export_requires_it() {
    let mut snapshot = fixtures::snapshot();
    for (value, mtls) in [("required", true), ("true", false), ("", false)] {
        let export = snapshot.exports.get_mut(&key("shop/local")).unwrap();
        let annotations = &mut Arc::make_mut(export).spec.annotations;
        annotations.insert(MTLS_ANNOTATION.to_owned(), value.to_owned());
        let attempts = of(&snapshot, "shop/local", &Signals::default());
        let address = "127.0.0.3:8080".parse().unwrap();
        assert_eq!(attempts, [own(address, &key("shop/local"), mtls)], "{value}");
    }
}

#[test]
fn own_endpoints_are_not_called_when_this_cluster_does_not_export_the_service() {
    let mut snapshot = fixtures::snapshot();
    snapshot.exports.remove(&key("shop/checkout"));
    let signals = links(&[("gke", LinkState::Up, 5), ("eks", LinkState::Up, 9)]);
    let others = ["gke", "eks", "kind"].map(remote);
    let attempts = of(&snapshot, "shop/checkout", &signals);
    assert_eq!(attempts, others);
}

#[test]
fn callers_from_other_clusters_get_endpoints_of_the_export_only() {
    let snapshot = fixtures::snapshot();
    let port = PortId {
        scope: Scope::Clusterset,
        service: key("shop/checkout"),
        protocol: Protocol::Tcp,
        port: 80,
    };
    let export = &snapshot.exports[&port.service];
    let backends = of_export(&snapshot, export, &port, &Locality::default(), &BTreeSet::new());
    let attempts = attempts(&backends, 1);
    assert_eq!(attempts, [endpoint("127.0.0.2:8080")]);
}

#[test]
fn pods_with_a_sidecar_are_called_with_mtls_unless_a_policy_disables_it() {
    let snapshot = fixtures::snapshot();
    let import = &snapshot.imports[&key("shop/checkout")];
    let port = &import.spec.ports[0];
    let signals = Signals::default();
    let backends = of_import(
        &snapshot,
        Scope::Clusterset,
        import,
        port,
        &Locality::default(),
        &signals,
    );
    let of_cluster = |candidate: &&Candidate| candidate.cluster == snapshot.cluster;
    let mut candidates = backends.plan.tiers.iter().flat_map(|tier| &tier.candidates);
    let mut pod = candidates.find(of_cluster).expect("an own endpoint").clone();
    let uses_mtls = |backends: &Backends, pod: &Candidate| match backends.attempt(pod) {
        Some(Attempt::Endpoint { peer, .. }) => peer != Peer::Anyone,
        other => panic!("{other:?}"),
    };
    assert!(!uses_mtls(&backends, &pod));
    let label = (SIDECAR_LABEL.to_owned(), "0.8.0".to_owned());
    pod.endpoint.labels = BTreeMap::from([label]).into();
    assert!(uses_mtls(&backends, &pod));
    let of_udp = Backends {
        protocol: Protocol::Udp,
        ..backends.clone()
    };
    assert!(!uses_mtls(&of_udp, &pod));
    let avoiding = Backends {
        plain: BTreeSet::from([SocketAddr::new(pod.endpoint.address, pod.port)]),
        ..backends
    };
    assert!(!uses_mtls(&avoiding, &pod));
}

#[test]
fn endpoints_of_a_service_are_equal_but_those_of_an_import_are_not() {
    let snapshot = fixtures::snapshot();
    let mut service = snapshot.imports[&key("shop/checkout")].as_ref().clone();
    let own = service.clusters.get_mut(&snapshot.cluster).unwrap();
    own.slices[0].endpoints[0].zone = "a".to_owned();
    let from = Locality {
        zone: "a".to_owned(),
        ..Locality::default()
    };
    for (scope, expected) in [(Scope::Cluster, Rank::Cluster), (Scope::Clusterset, Rank::Zone)] {
        let port = &service.spec.ports[0];
        let signals = Signals::default();
        let backends = of_import(&snapshot, scope, &service, port, &from, &signals);
        assert_eq!(backends.plan.tiers[0].rank, expected);
    }
}
