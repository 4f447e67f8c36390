mod fixture;
mod platform_addresses;
mod pod_names;

use std::net::IpAddr;
use tombolo_clusterset::model::conditions::ConditionStatus;
use tombolo_clusterset::model::snapshot::GatewayPort;

use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::{
    Endpoint, EndpointSlice, Import, ImportedCluster, Label, Locality, LossPolicy, Readiness, ServicePort,
    ServiceSpec, ServiceType, SlicePort,
};

use self::fixture::*;
use super::*;
use crate::platform::{AssignedAddresses, AssignmentProblem};
use crate::vip::{Holder, MAX_STAND_INS, VipBook};

#[test]
fn exports_of_all_clusters_merge_into_one_import() {
    let mut fixture = Fixture::new();
    fixture.admit(1, export("far", VIP, &[("http", 80)], &["10.0.0.1"]));
    fixture.admit(2, export("here", VIP, &[("http", 80)], &["10.0.0.1"]));
    fixture.offer(export("here", VIP, &[("http", 80)], &["10.0.0.2", "10.0.0.3"]));
    let import = fixture.refresh().unwrap();
    assert_eq!(
        summary(&import),
        [
            "far: http=80>8080 at 10.0.0.1",
            "here: http=80>8080 at 10.0.0.2 10.0.0.3"
        ],
        "own endpoints come from the manifests, not from the broker"
    );
    assert_eq!(import.ips.len(), 1);
    assert_eq!(fixture.ready().0, ConditionStatus::True);
    assert!(fixture.view.conflicts(&key()).is_empty());
    let again = fixture.refresh().unwrap();
    assert!(Arc::ptr_eq(&import, &again), "unchanged imports are shared");
}

#[test]
fn each_cluster_serves_only_its_own_ports() {
    let mut fixture = Fixture::new();
    fixture.admit(1, export("far", VIP, &[("http", 80)], &["10.0.0.1"]));
    fixture.admit(
        2,
        export("near", VIP, &[("web", 80), ("admin", 81)], &["10.0.0.2"]),
    );
    fixture.admit(3, export("here", VIP, &[("http", 8081)], &["10.0.0.3"]));
    fixture.offer(export("here", VIP, &[("http", 8081)], &["10.0.0.3"]));
    let import = fixture.refresh().unwrap();
    let ports: Vec<(&str, u16)> = import
        .spec
        .ports
        .iter()
        .map(|port| (port.name.as_str(), port.port))
        .collect();
    assert!(
        ports.contains(&("http", 80)) && ports.contains(&("admin", 81)),
        "{ports:?}"
    );
    for (cluster, imported) in &import.clusters {
        for port in &imported.ports {
            assert!(
                import.spec.ports.contains(port),
                "{cluster}: {port:?} is a merged port"
            );
        }
    }
    let near = &import.clusters[&id("near")];
    assert_eq!(near.slices[0].port("admin", Protocol::Tcp), Some(8081));
    let here = &import.clusters[&id("here")];
    assert!(
        here.slices
            .iter()
            .all(|slice| slice.port("http", Protocol::Tcp).is_none()),
        "http has a different port number in this cluster: {here:?}"
    );
    assert_eq!(fixture.view.conflicts(&key())[0].0, Conflict::Port);
}

#[test]
fn grants_and_membership_filter_endpoints_but_not_the_merge() {
    let mut fixture = Fixture::new();
    fixture.admit(1, export("far", VIP, &[("http", 80)], &["10.0.0.1"]));
    fixture.admit(2, export("near", VIP, &[("http", 81)], &["10.0.0.2"]));
    fixture
        .watched
        .grants
        .by_export
        .insert((key(), id("far")), BTreeSet::from([id("near")]));
    let import = fixture.refresh().unwrap();
    assert!(!import.clusters.contains_key(&id("far")), "not granted to here");
    assert_eq!(
        import.spec.ports[0].port, 80,
        "far is older and still wins the merge"
    );
    fixture
        .watched
        .grants
        .by_export
        .insert((key(), id("near")), BTreeSet::new());
    assert_eq!(fixture.refresh(), None, "no endpoint remains");
    fixture.watched.grants.by_export.clear();
    fixture.watched.members.remove(&id("far"));
    let import = fixture.refresh().unwrap();
    assert_eq!(
        import.clusters.keys().collect::<Vec<_>>(),
        [&id("near")],
        "far has left the clusterset"
    );
}

#[test]
fn own_endpoints_are_imported_without_a_broker() {
    let mut fixture = Fixture::new();
    fixture.watched = ClustersetState::default();
    fixture.offer(export("here", VIP, &[("http", 80)], &["10.0.0.2"]));
    assert_eq!(
        summary(&fixture.refresh().unwrap()),
        ["here: http=80>8080 at 10.0.0.2"]
    );
    fixture.exports.clear();
    assert_eq!(fixture.refresh(), None, "a deleted export is removed at once");
}

#[test]
fn export_that_is_not_admitted_has_the_lowest_precedence() {
    let mut fixture = Fixture::new();
    fixture.admit(9, export("far", VIP, &[("http", 80)], &["10.0.0.1"]));
    fixture.offer(export(
        "here",
        ServiceType::Headless,
        &[("http", 80)],
        &["10.0.0.2"],
    ));
    let import = fixture.refresh().unwrap();
    assert_eq!(
        import.spec.service_type, VIP,
        "other clusters do not know this export yet"
    );
    assert_eq!(import.clusters.len(), 2);
    fixture
        .watched
        .grants
        .reserved
        .insert(key().namespace, BTreeSet::from([id("far")]));
    let import = fixture.refresh().unwrap();
    assert_eq!(import.clusters.len(), 1, "the namespace is reserved for far");
    assert!(fixture.snapshot().exports.is_empty());
}

#[test]
fn edited_spec_is_merged_as_admitted() {
    let mut fixture = Fixture::new();
    fixture.admit(1, export("here", VIP, &[("http", 80)], &["10.0.0.1"]));
    fixture.admit(2, export("far", VIP, &[("http", 80)], &["10.0.0.9"]));
    fixture.offer(export("here", VIP, &[("http", 90)], &["10.0.0.2"]));
    let import = fixture.refresh().unwrap();
    assert_eq!(
        import.spec.ports,
        [port("http", 80)],
        "other clusters use this spec until a broker admits the new one"
    );
    let own = &import.clusters[&id("here")];
    assert_eq!(
        own.endpoints(&own.ports[0], None).count(),
        1,
        "the endpoints are used although the port number changed"
    );
    let snapshot = fixture.snapshot();
    let served = &snapshot.exports[&key()];
    assert_eq!(
        served.spec.ports,
        [port("http", 90), port("80/TCP", 80)],
        "the gateway serves the new port and the one that other clusters still use"
    );
    for port in &served.spec.ports {
        assert_eq!(served.slices[0].port(&port.name, port.protocol), Some(8090));
    }
    fixture.admit(1, export("here", VIP, &[("http", 90)], &["10.0.0.2"]));
    fixture.refresh().unwrap();
    assert_eq!(fixture.snapshot().exports[&key()].spec.ports, [port("http", 90)]);
}

#[test]
fn own_endpoints_remain_usable_while_a_port_is_renamed() {
    let mut fixture = Fixture::new();
    fixture.admit(1, export("here", VIP, &[("", 80)], &["10.0.0.1"]));
    let renamed = [("metrics", 90), ("http", 80)];
    fixture.offer(export("here", VIP, &renamed, &["10.0.0.2"]));
    let import = fixture.refresh().unwrap();
    let own = &import.clusters[&id("here")];
    let endpoints: Vec<_> = own.endpoints(&own.ports[0], None).collect();
    let [(endpoint, 8080)] = endpoints[..] else {
        panic!("{endpoints:?}");
    };
    assert_eq!(
        endpoint.address.to_string(),
        "10.0.0.2",
        "the current endpoint, without an answer from a broker"
    );
}

#[test]
fn headless_endpoints_on_other_networks_get_stand_ins() {
    let mut fixture = Fixture::new();
    for (admitted, cluster, address) in [
        (1, "far", "10.0.0.1"),
        (2, "near", "10.0.0.2"),
        (3, "here", "10.0.0.3"),
    ] {
        fixture.admit(
            admitted,
            export(cluster, ServiceType::Headless, &[("http", 80)], &[address]),
        );
    }
    fixture.offer(export(
        "here",
        ServiceType::Headless,
        &[("http", 80)],
        &["10.0.0.3"],
    ));
    let import = fixture.refresh().unwrap();
    assert!(import.ips.is_empty());
    let stand_ins: Vec<usize> = import
        .clusters
        .values()
        .map(|imported| imported.stand_ins.len())
        .collect();
    assert_eq!(stand_ins, [1, 0, 0], "far, here, near");
    let stand_in = import.clusters[&id("far")].stand_ins[&"10.0.0.1".parse::<IpAddr>().unwrap()];
    fixture.watched.records.clear();
    fixture.exports.clear();
    assert_eq!(fixture.refresh(), None);
    assert_eq!(
        fixture
            .addresses
            .book()
            .unwrap()
            .held(&Holder::import(&key(), IpFamily::V4)),
        None
    );
    fixture.admit(
        1,
        export("far", ServiceType::Headless, &[("http", 80)], &["10.0.0.1"]),
    );
    let again = fixture.refresh().unwrap();
    assert_eq!(
        again.clusters[&id("far")]
            .stand_ins
            .values()
            .copied()
            .collect::<Vec<_>>(),
        [stand_in],
        "the endpoint gets its previous address"
    );
}

#[test]
fn number_of_stand_ins_is_limited_and_reported() {
    let mut fixture = Fixture::new();
    let addresses: Vec<String> = (0..=MAX_STAND_INS)
        .map(|number| format!("10.0.1.{number}"))
        .collect();
    let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
    fixture.admit(
        1,
        export("far", ServiceType::Headless, &[("http", 80)], &addresses),
    );
    let import = fixture.refresh().unwrap();
    assert_eq!(import.clusters[&id("far")].stand_ins.len(), MAX_STAND_INS);
    let (status, message) = fixture.ready();
    assert_eq!(status, ConditionStatus::True);
    assert!(message.contains("only 64 of 65 remote endpoints"), "{message}");
    assert_eq!(
        serving(&import.clusters[&id("far")].slices).count(),
        MAX_STAND_INS,
        "endpoints without a stand-in are left out"
    );
}

#[test]
fn condition_explains_why_an_import_has_no_address() {
    let mut fixture = Fixture::new();
    fixture.addresses = VipBook::new(vec!["127.11.64.0/32".parse().unwrap()]).into();
    fixture.admit(1, export("far", VIP, &[("http", 80)], &["10.0.0.1"]));
    let import = fixture.refresh().unwrap();
    assert!(import.ips.is_empty());
    let (status, message) = fixture.ready();
    assert_eq!(status, ConditionStatus::False);
    assert!(
        message.contains("127.11.64.0/32 has no free address"),
        "{message}"
    );
    let mut v6 = export("far", VIP, &[("http", 80)], &[]);
    v6.spec.ip_families = vec![IpFamily::V6, IpFamily::V4];
    let mut fixture = Fixture::new();
    fixture.admit(1, v6);
    let import = fixture.refresh().unwrap();
    assert_eq!(
        (import.ips.len(), import.spec.ip_families.as_slice()),
        (1, [IpFamily::V4].as_slice()),
        "only IPv4 has a range"
    );
}

#[test]
fn leases_are_unknown_while_the_watch_is_not_fresh() {
    let mut fixture = Fixture::new();
    fixture.refresh();
    let gateways = OwnGateways {
        awaits_dns: false,
        external: vec!["127.0.0.1:7443".parse().unwrap()],
        network: vec!["10.244.0.7:7443".parse().unwrap()],
    };
    let snapshot = fixture.view.snapshot(&fixture.watch, &fixture.site, &gateways, 1);
    assert!(!snapshot.fresh);
    assert!(
        snapshot
            .clusters
            .values()
            .all(|view| view.lease == Lease::Unknown)
    );
    let own = &snapshot.clusters[&id("here")];
    assert_eq!(
        (&own.gateways, &own.network_gateways),
        (&gateways.external, &gateways.network),
        "this cluster's own gateways are always current"
    );
    assert_eq!(
        (
            snapshot.version.incarnation,
            snapshot.version.revision,
            snapshot.confirmed_unix_ms
        ),
        (1, 7, 3)
    );
}

#[test]
fn refreshing_only_dirty_services_is_sufficient() {
    let mut fixture = Fixture::new();
    fixture.admit(1, export("far", VIP, &[("http", 80)], &["10.0.0.1"]));
    let before = fixture.refresh().unwrap();
    fixture.admit(1, export("far", VIP, &[("http", 80)], &["10.0.0.7"]));
    let dirty = BTreeSet::from([key()]);
    let after = fixture.refresh_only(Some(&dirty)).unwrap();
    assert_eq!(summary(&after), ["far: http=80>8080 at 10.0.0.7"]);
    assert_eq!(before.ips, after.ips);
    fixture.watched.records.clear();
    assert_eq!(fixture.refresh_only(Some(&dirty)), None);
    assert_eq!(
        fixture
            .addresses
            .book()
            .unwrap()
            .held(&Holder::import(&key(), IpFamily::V4)),
        None,
        "released"
    );
}
