use super::*;
use tombolo_test_support::fixtures::{self, cluster, key};
use tombolo_tunnel::liveness::RESET_AFTER;
use tombolo_wire::convert::LinkReport;

#[test]
fn a_pod_uses_the_ready_gateways_of_its_own_cluster() {
    let mut snapshot = fixtures::snapshot();
    let mut service = snapshot.imports[&key("shop/checkout")].as_ref().clone();
    service.ips = vec!["10.96.0.7".parse().unwrap()];
    let own = service.clusters.get_mut("home").unwrap();
    let mut ending = own.slices[0].endpoints[0].clone();
    let ready = ending.address;
    ending.address = "10.1.0.9".parse().unwrap();
    ending.readiness = Readiness::Terminating;
    own.slices[0].endpoints.push(ending);
    let key = service.key.clone();
    snapshot
        .services
        .insert(key.clone(), std::sync::Arc::new(service));
    let way = |service, ip: &str| {
        let way = Topology::OwnGateways {
            cluster: cluster("home"),
            service,
            addresses: vec![ip.parse().unwrap()],
        };
        way.targets(&snapshot, &LinkTable::new())["home"]
            .addresses
            .clone()
    };
    let expected = SocketAddr::new(ready, GATEWAY_PORT);
    assert_eq!(way(None, "10.96.0.7"), [expected]);
    assert_eq!(way(None, "10.96.0.8"), []);
    assert_eq!(
        way(Some(key), "10.96.0.8"),
        [expected],
        "the Service has a new address"
    );
}

#[test]
fn tunnels_that_calls_bypass_are_probed_fast() {
    let cadence_with = |state: Option<LinkState>| {
        let report = |state| LinkReport {
            cluster: cluster("gke"),
            state,
            load: Default::default(),
            reset_after: RESET_AFTER,
            relay: None,
            rtt: None,
            transport: String::new(),
            peer: String::new(),
            reversed: false,
            reason: String::new(),
        };
        let reported = LinkTable::from_iter(state.map(|state| (cluster("gke"), report(state))));
        let targets = Topology::Local.targets(&fixtures::snapshot(), &reported);

        assert_eq!(targets["home"].cadence, Cadence::Usual);
        targets["gke"].cadence
    };

    assert_eq!(cadence_with(Some(LinkState::Up)), Cadence::Fast);
    assert_eq!(cadence_with(Some(LinkState::Down)), Cadence::Usual);
    assert_eq!(cadence_with(None), Cadence::Usual);
}
