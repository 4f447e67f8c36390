//! Imports whose addresses the platform assigns.

use tombolo_clusterset::balance::moves::Cause;

use super::*;
use crate::detour::Detour;

/// A fixture whose platform has assigned `assigned` to the service.
fn platform(assigned: AssignedAddresses) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.addresses = Addresses::from_platform();
    fixture.proven = Some(BTreeSet::new());
    fixture.addresses.update(BTreeMap::from([(key(), assigned)]));
    fixture
}

fn gateway_port(port: u16, endpoint: Option<(&str, &str)>) -> GatewayPort {
    GatewayPort {
        protocol: Protocol::Tcp,
        port,
        endpoint: endpoint.map(|(cluster, address)| (id(cluster), address.parse().unwrap())),
    }
}

#[test]
fn a_large_http_service_fails_back_through_a_gateway_that_reaches_its_pods() {
    let pods = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"];

    for (port, earlier, is_gradual, has_detour) in [
        ("http", 4, true, true),
        ("http", 3, true, false),
        ("postgres", 4, false, false),
    ] {
        let mut fixture = platform(AssignedAddresses::default());
        fixture.admit(1, export("far", VIP, &[(port, 80)], &pods));

        for (ready, expected) in [(earlier, false), (0, has_detour), (1, has_detour)] {
            let own = export("here", VIP, &[(port, 80)], &pods[..ready]);
            fixture.admit(2, own.clone());
            fixture.offer(own);
            fixture.refresh();
            assert_eq!(
                fixture.state().detour == Detour::On,
                expected,
                "{port}: {ready} of {earlier}"
            );
        }
        assert_eq!(
            fixture.state().import.history.returning.contains_key(&id("here")),
            is_gradual
        );

        fixture.moves.insert(Move {
            service: key(),
            from: id("here"),
            to: id("far"),
            cause: Cause::Unreachable,
        });
        fixture.refresh();
        assert_ne!(fixture.state().detour, Detour::On);
    }
}

#[test]
fn a_new_agent_continues_a_failback_from_the_platform_or_its_cache() {
    let pods = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"];
    let scale = |fixture: &mut Fixture, ready: usize| {
        let own = export("here", VIP, &[("http", 80)], &pods[..ready]);
        fixture.admit(1, export("far", VIP, &[("http", 80)], &pods));
        fixture.admit(2, own.clone());
        fixture.offer(own);
        fixture.refresh();
        fixture.state().import.history.returning.contains_key(&id("here"))
    };

    // The agent restarts during the outage, or after it.
    for steps in [&[4, 0][..], &[4, 0, 1]] {
        let mut first = platform(AssignedAddresses::default());
        for ready in steps {
            scale(&mut first, *ready);
        }
        let outages = first.state().required.outages.clone();

        let mut from_cache = Fixture::new();
        from_cache.view = ImportView::after([(key(), outages.clone())].into());
        let from_platform = platform(AssignedAddresses {
            outages,
            ..AssignedAddresses::default()
        });

        for (mut next, is_gradual) in [(Fixture::new(), false), (from_cache, true), (from_platform, true)] {
            assert_eq!(scale(&mut next, 1), is_gradual, "{steps:?}");
            assert!(!scale(&mut next, 4));
            assert!(next.state().required.outages.is_empty());
        }
    }
}

#[test]
fn import_waits_until_the_platform_assigns_its_address() {
    let mut fixture = platform(AssignedAddresses::default());
    let mut offered = export("far", VIP, &[("http", 80)], &["10.0.0.1"]);
    offered.spec.ip_families = vec![IpFamily::V4, IpFamily::V6];
    fixture.admit(1, offered);
    assert_eq!(
        fixture.refresh(),
        None,
        "clients do not see a service without an address"
    );
    let state = fixture.state();
    assert_eq!(state.required.families, [IpFamily::V4, IpFamily::V6]);
    assert_eq!(
        state.required.gateway_ports,
        BTreeSet::from([gateway_port(80, None)])
    );
    assert_eq!(
        fixture.ready(),
        (ConditionStatus::False, "waiting for its clusterset IP")
    );

    let assigned = AssignedAddresses {
        ips: vec!["fd00::7".parse().unwrap()],
        gateway_ports: BTreeMap::from([(gateway_port(80, None), 10_007)]),
        ..AssignedAddresses::default()
    };
    fixture
        .addresses
        .update(BTreeMap::from([(key(), assigned.clone())]));
    let import = fixture.refresh().unwrap();
    assert_eq!(import.ips, assigned.ips);
    assert_eq!(
        import.spec.ip_families,
        [IpFamily::V6],
        "only the families with an address"
    );
    assert_eq!(import.gateway_ports, assigned.gateway_ports);
    assert_eq!(fixture.ready().0, ConditionStatus::True);

    let with_problem = |problem| AssignedAddresses {
        problem: Some(problem),
        ..AssignedAddresses::default()
    };
    let exhausted = with_problem(AssignmentProblem::Pending(
        "the Service range is exhausted".to_owned(),
    ));
    fixture.addresses.update(BTreeMap::from([(key(), exhausted)]));
    assert_eq!(fixture.refresh(), None);
    assert_eq!(
        fixture.ready(),
        (ConditionStatus::False, "the Service range is exhausted")
    );
    fixture.addresses.update(BTreeMap::from([(
        key(),
        with_problem(AssignmentProblem::FamilyNotSupported),
    )]));
    assert_eq!(fixture.refresh(), None);
    assert_eq!(fixture.state().conditions[0].reason, "IPFamilyNotSupported");
}

#[test]
fn endpoints_on_the_same_network_are_used_after_the_first_tunnel() {
    let assigned = AssignedAddresses {
        ips: vec!["10.96.0.7".parse().unwrap()],
        ..AssignedAddresses::default()
    };
    let mut fixture = platform(assigned);
    fixture.admit(1, export("near", VIP, &[("http", 80)], &["10.0.0.2"]));
    fixture.offer(export("here", VIP, &[("http", 80)], &["10.0.0.3"]));
    let import = fixture.refresh().unwrap();
    assert_eq!(
        summary(&import),
        ["here: http=80>8080 at 10.0.0.3", "near: http=80>- at "],
        "its export is merged, but its endpoints are not used"
    );
    assert!(
        fixture.state().required.gateway_ports.is_empty(),
        "flows on the same network need no gateway"
    );
    fixture.proven = Some(BTreeSet::from([id("near")]));
    assert_eq!(
        summary(&fixture.refresh().unwrap())[1],
        "near: http=80>8080 at 10.0.0.2"
    );
}

#[test]
fn remote_headless_endpoint_is_imported_once_it_has_a_stand_in() {
    let mut fixture = platform(AssignedAddresses::default());
    fixture.admit(
        1,
        export(
            "far",
            ServiceType::Headless,
            &[("sql", 5432)],
            &["10.0.0.1", "10.0.0.2"],
        ),
    );
    let no_namespace = AssignedAddresses {
        problem: Some(AssignmentProblem::NoNamespace),
        ..AssignedAddresses::default()
    };
    fixture.addresses.update(BTreeMap::from([(key(), no_namespace)]));
    assert_eq!(
        fixture.refresh(),
        None,
        "a service without its namespace is not imported"
    );
    assert_eq!(fixture.ready().0, ConditionStatus::False);
    fixture
        .addresses
        .update(BTreeMap::from([(key(), AssignedAddresses::default())]));
    let import = fixture.refresh().unwrap();
    assert_eq!(summary(&import), ["far: sql=5432>13432 at "]);
    let wanted = &fixture.state().required;
    assert!(wanted.families.is_empty());
    let remote = |address: &str| (id("far"), address.parse::<IpAddr>().unwrap());
    let sql = || {
        BTreeSet::from([SlicePort {
            name: "sql".into(),
            protocol: Protocol::Tcp,
            port: 13_432,
        }])
    };
    assert_eq!(
        wanted.stand_ins,
        BTreeMap::from([(remote("10.0.0.1"), sql()), (remote("10.0.0.2"), sql())]),
        "each stand-in has the ports of its endpoint"
    );
    let ports = ["10.0.0.1", "10.0.0.2"].map(|address| gateway_port(5432, Some(("far", address))));
    assert_eq!(wanted.gateway_ports, BTreeSet::from(ports));
    let assigned = AssignedAddresses {
        stand_ins: BTreeMap::from([(remote("10.0.0.2"), "10.96.1.2".parse().unwrap())]),
        ..AssignedAddresses::default()
    };
    fixture.addresses.update(BTreeMap::from([(key(), assigned)]));
    let import = fixture.refresh().unwrap();
    assert_eq!(summary(&import), ["far: sql=5432>13432 at 10.0.0.2"]);
    assert_eq!(import.clusters[&id("far")].stand_ins.len(), 1);
}

#[test]
fn unready_remote_endpoint_keeps_its_stand_in() {
    let remote = |address: &str| (id("far"), address.parse::<IpAddr>().unwrap());
    let stand_in: IpAddr = "10.96.1.2".parse().unwrap();
    let mut fixture = platform(AssignedAddresses {
        stand_ins: BTreeMap::from([(remote("10.0.0.2"), stand_in)]),
        ..AssignedAddresses::default()
    });
    let mut export = export(
        "far",
        ServiceType::Headless,
        &[("sql", 5432)],
        &["10.0.0.1", "10.0.0.2"],
    );
    for endpoint in &mut export.slices[0].endpoints {
        endpoint.readiness = Readiness::NotReady;
    }
    fixture.admit(1, export);
    let import = fixture.refresh().unwrap();
    assert_eq!(
        summary(&import),
        ["far: sql=5432>13432 at "],
        "unready endpoints get no traffic"
    );
    let far = &import.clusters[&id("far")];
    assert_eq!(far.stand_ins, BTreeMap::from([(remote("10.0.0.2").1, stand_in)]));
    let wanted = &fixture.state().required;
    let kept: Vec<&(ClusterId, IpAddr)> = wanted.stand_ins.keys().collect();
    assert_eq!(
        kept,
        [&remote("10.0.0.2")],
        "an unready endpoint gets no new stand-in"
    );
    let port = gateway_port(5432, Some(("far", "10.0.0.2")));
    assert_eq!(wanted.gateway_ports, BTreeSet::from([port]));
}

#[test]
fn headless_service_without_ports_is_not_ready_where_only_gateways_reach_it() {
    let mut fixture = platform(AssignedAddresses::default());
    fixture.admit(1, export("far", ServiceType::Headless, &[], &["10.0.0.1"]));
    fixture.refresh();
    let (status, message) = fixture.ready();
    assert_eq!(status, ConditionStatus::False);
    assert!(
        message.starts_with("the Service of far declares no port"),
        "{message}"
    );

    fixture.proven = Some(BTreeSet::from([id("near")]));
    fixture.admit(2, export("near", ServiceType::Headless, &[], &["10.0.0.2"]));
    fixture.refresh();
    let (status, message) = fixture.ready();
    assert_eq!(status, ConditionStatus::True, "near is reached directly");
    assert!(message.contains("of far declares no port"), "{message}");
}

#[test]
fn local_traffic_policy_excludes_endpoints_of_other_clusters() {
    let assigned = AssignedAddresses {
        ips: vec!["10.96.0.7".parse().unwrap()],
        ..AssignedAddresses::default()
    };
    let local = |cluster: &str| {
        let mut export = export(cluster, VIP, &[("http", 80)], &["10.0.0.1"]);
        export.spec.internal_traffic_policy = "Local".to_owned();
        export
    };
    let table = [
        ("near", ConditionStatus::False, "and none is in this cluster"),
        ("far", ConditionStatus::True, "a node with a gateway"),
        ("here", ConditionStatus::True, "can be used in this cluster"),
    ];
    for (cluster, status, text) in table {
        let mut fixture = platform(assigned.clone());
        match cluster {
            "here" => fixture.offer(local(cluster)),
            _ => fixture.admit(1, local(cluster)),
        }
        fixture.refresh();
        let (found, message) = fixture.ready();
        assert!(found == status && message.contains(text), "{cluster}: {message}");
    }
}

#[test]
fn import_whose_objects_are_refused_is_not_ready_but_stays_usable() {
    let mut fixture = platform(AssignedAddresses {
        ips: vec!["10.96.0.7".parse().unwrap()],
        problem: Some(AssignmentProblem::Refused("needs the label team".to_owned())),
        ..AssignedAddresses::default()
    });
    fixture.admit(1, export("far", VIP, &[("http", 80)], &["10.0.0.1"]));
    assert!(fixture.refresh().is_some());
    assert_eq!(fixture.ready(), (ConditionStatus::False, "needs the label team"));
}

#[test]
fn different_priorities_need_a_detour_unless_the_local_pods_come_first() {
    // The own export with its number and ready pods, the numbers of two others, and the locality.
    for (here, others, locality, expected) in [
        (Some(("1", 1)), ["0", "2"], None, true),
        (Some(("0", 1)), ["1", "2"], None, false),
        (Some(("1", 1)), ["1", "2"], None, false),
        (Some(("0", 0)), ["1", "2"], None, true),
        (Some(("1", 0)), ["1", "1"], None, false),
        (None, ["0", "1"], None, true),
        (None, ["1", "1"], None, false),
        (Some(("0", 1)), ["1", "2"], Some("spread"), true),
        (Some(("1", 1)), ["0", "2"], Some("local-first"), false),
        (Some(("1", 0)), ["0", "2"], Some("local-first"), true),
    ] {
        let exported = |cluster, number: &str, pods: usize| {
            let mut export = export(cluster, VIP, &[("http", 80)], &["10.0.0.1"][..pods]);
            export.priority = number.parse().unwrap();
            let annotation = locality.map(|value| ("tombolo.io/locality".to_owned(), value.to_owned()));
            export.spec.annotations.extend(annotation);
            export
        };
        let mut fixture = platform(AssignedAddresses::default());
        fixture.admit(1, exported("near", others[0], 1));
        fixture.admit(2, exported("far", others[1], 1));
        if let Some((number, pods)) = here {
            fixture.admit(3, exported("here", number, pods));
            fixture.offer(exported("here", number, pods));
        }

        fixture.refresh();

        assert_eq!(
            fixture.state().import.has_detour,
            expected,
            "{here:?} {others:?} {locality:?}"
        );
    }
}
