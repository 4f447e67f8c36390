use super::*;
use crate::Endpoint;
use crate::balance::select::{Draw, draw};
use crate::fixtures::{World, endpoint, id, key, slice, spec};
use rand::SeedableRng;
use rand::rngs::StdRng;

fn export(endpoints: Vec<Endpoint>) -> LocalExport {
    let slices = vec![slice(&[("http", 8080), ("admin", 9090)], endpoints)];
    LocalExport {
        key: key("shop/checkout"),
        spec: spec(&[("http", 80), ("admin", 90)]),
        slices,
        granted: None,
        remote_calls: Default::default(),
    }
}

fn gateway(zone: &str) -> Locality {
    Locality {
        region: "eu".to_owned(),
        zone: zone.to_owned(),
        node: String::new(),
    }
}

fn request(from: &Locality, port: u16) -> LocalRequest<'_> {
    LocalRequest {
        protocol: Protocol::Tcp,
        port,
        family: None,
        from,
    }
}

/// The endpoints that one flow tries, in order, as "address:port".
fn drawn(
    export: &LocalExport,
    request: LocalRequest<'_>,
    ejected: &[&str],
    client: Option<IpAddr>,
    seed: u64,
) -> Option<Vec<String>> {
    let world = World::new();
    let ejected = ejected
        .iter()
        .map(|a| (id("home"), a.parse().expect("an address"), 8080))
        .collect();
    let plan = plan(&world.snapshot, export, request, &ejected)?;
    let flow = Draw {
        cluster: &world.snapshot.cluster,
        own_max: usize::MAX,
        remote_max: 1,
        client,
    };
    let drawn = draw(&plan.tiers, flow, &mut StdRng::seed_from_u64(seed));
    Some(
        drawn
            .iter()
            .map(|candidate| format!("{}:{}", candidate.endpoint.address, candidate.port))
            .collect(),
    )
}

fn picked(
    export: &LocalExport,
    request: LocalRequest<'_>,
    ejected: &[&str],
    seed: u64,
) -> Option<Vec<String>> {
    drawn(export, request, ejected, None, seed)
}

#[test]
fn endpoints_in_the_gateways_zone_come_first_and_terminating_ones_last() {
    let terminating = Endpoint {
        readiness: Readiness::Terminating,
        ..endpoint("10.0.0.3", "eu-1")
    };
    let unready = Endpoint {
        readiness: Readiness::NotReady,
        ..endpoint("10.0.0.4", "eu-1")
    };
    let mut export = export(vec![
        terminating,
        unready,
        endpoint("10.0.0.1", "eu-2"),
        endpoint("10.0.0.2", "eu-1"),
    ]);
    let is_near = |seed: &u64| {
        picked(&export, request(&gateway("eu-1"), 80), &[], *seed).expect("exported")[0] == "10.0.0.2:8080"
    };
    let near = (0..1_000).filter(is_near).count();
    assert!((650..750).contains(&near), "{near} of 1,000");

    export.spec.traffic_distribution = "PreferSameZone".to_owned();
    for seed in 0..20 {
        let order = picked(&export, request(&gateway("eu-1"), 80), &[], seed);
        assert_eq!(
            order,
            Some(vec![
                "10.0.0.2:8080".into(),
                "10.0.0.1:8080".into(),
                "10.0.0.3:8080".into()
            ])
        );
    }
    let order = picked(&export, request(&gateway("eu-1"), 90), &[], 1).expect("exported");
    assert_eq!(order[0], "10.0.0.2:9090", "the slice's port of that Service port");
}

#[test]
fn ejected_endpoints_are_tried_last() {
    let export = export(vec![endpoint("10.0.0.1", "eu-2"), endpoint("10.0.0.2", "eu-1")]);
    let order = picked(&export, request(&gateway("eu-1"), 80), &["10.0.0.2"], 1);
    assert_eq!(order, Some(vec!["10.0.0.1:8080".into(), "10.0.0.2:8080".into()]));
    let order = picked(
        &export,
        request(&gateway("eu-1"), 80),
        &["10.0.0.1", "10.0.0.2"],
        1,
    );
    let order: BTreeSet<String> = order.expect("exported").into_iter().collect();
    assert_eq!(
        order,
        BTreeSet::from(["10.0.0.1:8080".into(), "10.0.0.2:8080".into()])
    );
}

#[test]
fn a_zone_with_ejected_endpoints_spills_into_the_next() {
    let export = export(vec![
        endpoint("10.0.0.1", "eu-1"),
        endpoint("10.0.0.2", "eu-1"),
        endpoint("10.0.0.3", "eu-2"),
    ]);
    let spilled = (0..1_000)
        .filter(|seed| {
            let order =
                picked(&export, request(&gateway("eu-1"), 80), &["10.0.0.1"], *seed).expect("exported");
            order[0] == "10.0.0.3:8080"
        })
        .count();
    assert!((250..350).contains(&spilled), "{spilled} of 1,000");
}

#[test]
fn only_exported_ports_are_served() {
    let with = export(vec![endpoint("10.0.0.1", "")]);
    let without = export(Vec::new());
    let from = gateway("");
    assert_eq!(picked(&with, request(&from, 8080), &[], 1), None);
    let udp = LocalRequest {
        protocol: Protocol::Udp,
        ..request(&from, 80)
    };
    assert_eq!(picked(&with, udp, &[], 1), None);
    assert_eq!(picked(&without, request(&from, 80), &[], 1), None);
    let v6 = LocalRequest {
        family: Some(IpFamily::V6),
        ..request(&from, 80)
    };
    assert_eq!(picked(&with, v6, &[], 1), None);
}

#[test]
fn session_affinity_sends_a_client_to_the_same_endpoint() {
    let export = export((1..9).map(|n| endpoint(&format!("10.0.0.{n}"), "")).collect());
    let from = gateway("");
    let of = |client: u8, seed| {
        let client = Some(IpAddr::from([192, 0, 2, client]));
        drawn(&export, request(&from, 80), &[], client, seed).expect("exported")
    };
    assert_eq!(of(1, 1), of(1, 2));
    let firsts: BTreeSet<String> = (0..100).map(|client| of(client, 1)[0].clone()).collect();
    assert_eq!(firsts.len(), 8);
}
