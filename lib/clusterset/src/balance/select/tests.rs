use super::*;
use crate::fixtures::{World, endpoint, id, port};
use crate::model::lease::Lease;
use crate::model::policy::{CHEAPEST, LOCAL_FIRST, LOCALITY_ANNOTATION, MIN_READY_ANNOTATION};
use crate::model::steering::{Cost, Steering};
use crate::peers::reachability::LinkState;
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;

fn planned(world: &World, from: &Locality) -> Plan {
    plan(
        &world.snapshot,
        &world.import,
        &port("http", 80),
        None,
        from,
        &world.signals,
    )
}

/// All candidates of `plan` in the order that one flow tries them. Other clusters appear once.
fn drawn<'a>(plan: &'a Plan, client: Option<IpAddr>, rng: &mut StdRng) -> Vec<&'a Candidate> {
    let flow = Draw {
        cluster: &id("home"),
        own_max: usize::MAX,
        remote_max: 1,
        client,
    };
    draw(&plan.tiers, flow, rng)
}

fn zone(zone: &str) -> Locality {
    Locality {
        region: "eu".to_owned(),
        zone: zone.to_owned(),
        node: String::new(),
    }
}

/// The tiers as (rank, last part of each address, share).
fn check(world: &World, from: &Locality, expected: &[(Rank, &[&str], u32)]) {
    let plan = planned(world, from);
    let told: Vec<(Rank, Vec<String>, u32)> = plan
        .tiers
        .iter()
        .map(|tier| {
            (
                tier.rank,
                tier.candidates
                    .iter()
                    .map(|c| c.endpoint.address.to_string())
                    .collect(),
                tier.share,
            )
        })
        .collect();
    let expected: Vec<(Rank, Vec<String>, u32)> = expected
        .iter()
        .map(|(rank, addresses, share)| (*rank, addresses.iter().map(|a| (*a).to_owned()).collect(), *share))
        .collect();
    assert_eq!(told, expected);
}

fn ready(addresses: &[&str]) -> Vec<Endpoint> {
    addresses.iter().map(|address| endpoint(address, "")).collect()
}

fn with(readiness: Readiness, address: &str) -> Endpoint {
    Endpoint {
        readiness,
        ..endpoint(address, "")
    }
}

#[test]
fn own_zone_then_region_then_the_rest_of_the_cluster() {
    let world = World::new().serves(
        "home",
        vec![endpoint("10.0.0.1", "eu-1"), endpoint("10.0.0.2", "eu-2")],
    );
    check(
        &world,
        &zone("eu-1"),
        &[
            (Rank::Zone, &["10.0.0.1"], 7_000),
            (Rank::Region, &["10.0.0.2"], 3_000),
        ],
    );
    check(
        &world,
        &zone(""),
        &[(Rank::Region, &["10.0.0.1", "10.0.0.2"], 10_000)],
    );
    check(
        &world,
        &Locality::default(),
        &[(Rank::Cluster, &["10.0.0.1", "10.0.0.2"], 10_000)],
    );
}

/// A service with an endpoint on the node `n1` and one on `n2` in zone eu-1, and two in eu-2.
fn on_four_nodes() -> World {
    let on = |number: u8, zone| Endpoint {
        node: format!("n{number}"),
        ..endpoint(&format!("10.0.0.{number}"), zone)
    };
    World::new().serves(
        "home",
        vec![on(1, "eu-1"), on(2, "eu-1"), on(3, "eu-2"), on(4, "eu-2")],
    )
}

/// Rank, number of endpoints and share of each tier, for a client on `node` in zone eu-1.
fn shares(world: &World, scope: Scope, node: &str) -> Vec<(Rank, usize, u32)> {
    let from = Locality {
        node: node.to_owned(),
        ..zone("eu-1")
    };
    let plan = plan_in(
        &world.snapshot,
        scope,
        &world.import,
        &port("http", 80),
        None,
        &from,
        &world.signals,
    );
    let tiers = plan.tiers.iter();
    tiers
        .map(|tier| (tier.rank, tier.candidates.len(), tier.share))
        .collect()
}

#[test]
fn a_service_follows_its_traffic_distribution() {
    use Rank::{Cluster, Node, Region, Zone};
    let same_zone = [(Zone, 2, 10_000), (Region, 2, 0)];
    for (distribution, node, expected) in [
        ("", "n1", &[(Cluster, 4, 10_000)][..]),
        ("example.com/other", "n1", &[(Cluster, 4, 10_000)]),
        ("PreferClose", "n1", &same_zone),
        ("PreferSameZone", "n1", &same_zone),
        (
            "PreferSameNode",
            "n1",
            &[(Node, 1, 10_000), (Zone, 1, 0), (Region, 2, 0)],
        ),
        ("PreferSameNode", "n5", &same_zone),
    ] {
        let mut world = on_four_nodes();
        world.import.spec.traffic_distribution = distribution.to_owned();
        assert_eq!(
            shares(&world, Scope::Cluster, node),
            expected,
            "{distribution} {node}"
        );
    }
}

#[test]
fn the_local_traffic_policy_allows_only_the_node_of_the_client() {
    let mut world = on_four_nodes()
        .member("far", "us")
        .serves("far", ready(&["10.1.0.1"]));
    world.import.spec.internal_traffic_policy = "Local".to_owned();
    assert_eq!(shares(&world, Scope::Cluster, "n1"), [(Rank::Cluster, 1, 10_000)]);
    assert_eq!(shares(&world, Scope::Clusterset, "n1"), [(Rank::Zone, 1, 10_000)]);
    assert_eq!(shares(&world, Scope::Clusterset, "n5"), []);
    assert_eq!(
        shares(&world, Scope::Clusterset, "").len(),
        3,
        "the node is unknown"
    );

    let home = world.import.clusters.get_mut(&id("home")).expect("home");
    home.slices[0].endpoints[0].readiness = Readiness::Terminating;
    assert_eq!(
        shares(&world, Scope::Cluster, "n1"),
        [(Rank::Terminating, 1, 10_000)]
    );
}

#[test]
fn one_endpoint_in_the_zone_takes_all_flows_of_an_import_only_if_the_service_says_so() {
    use Rank::{Region, Remote, Zone};
    let zones = ["eu-1", "eu-2", "eu-2", "eu-3"].into_iter().zip(1..);
    let own = zones.map(|(zone, number)| endpoint(&format!("10.0.0.{number}"), zone));
    let world = World::new()
        .member("far", "us")
        .serves("far", ready(&["10.1.0.1"]));
    let mut world = world.serves("home", own.collect());
    let expected = [(Zone, 1, 3_500), (Region, 3, 6_500), (Remote(0), 1, 0)];
    assert_eq!(shares(&world, Scope::Clusterset, ""), expected);
    world.import.spec.traffic_distribution = "PreferSameZone".to_owned();
    assert_eq!(shares(&world, Scope::Clusterset, "")[0], (Zone, 1, 10_000));
}

/// 30 endpoints, of which the first `count` are ready.
fn of_thirty(count: u8) -> Vec<Endpoint> {
    let readiness = |number| {
        if number < count {
            Readiness::Ready
        } else {
            Readiness::NotReady
        }
    };
    (0..30)
        .map(|number| with(readiness(number), &format!("10.0.0.{number}")))
        .collect()
}

#[test]
fn a_cluster_with_few_ready_endpoints_passes_flows_on() {
    use Rank::{Region, Remote};
    let alone = World::new().serves("home", of_thirty(1));
    assert_eq!(shares(&alone, Scope::Clusterset, ""), [(Region, 1, 10_000)]);
    let world = alone.member("a", "us").serves("a", of_thirty(3));
    let world = world.member("b", "us").serves("b", of_thirty(30));
    let expected = [(Region, 1, 666), (Remote(0), 3, 849), (Remote(1), 30, 8_485)];
    assert_eq!(shares(&world, Scope::Clusterset, ""), expected);

    let mut scaling_up = world.clone();
    scaling_up.signals.usually_ready = Some(1);
    assert_eq!(shares(&scaling_up, Scope::Clusterset, "")[0], (Region, 1, 10_000));
}

#[test]
fn local_first_keeps_all_flows_while_an_endpoint_is_healthy() {
    let world = World::new().member("far", "us").serves("far", of_thirty(30));
    let mut world = world.serves("home", of_thirty(2)).eject("home", "10.0.0.0");
    let annotations = &mut world.import.spec.annotations;
    annotations.insert("tombolo.io/locality".to_owned(), "local-first".to_owned());
    assert_eq!(
        shares(&world, Scope::Clusterset, "")[0],
        (Rank::Region, 1, 10_000)
    );
    let world = world.eject("home", "10.0.0.1");
    assert_eq!(
        shares(&world, Scope::Clusterset, "")[0],
        (Rank::Remote(0), 30, 10_000)
    );
}

#[test]
fn other_clusters_stand_by_measured_rtt_then_region_then_id() {
    let world = World::new()
        .member("far", "us")
        .member("near", "us")
        .member("kin", "eu")
        .member("odd", "us")
        .serves("far", ready(&["10.1.0.1"]))
        .serves("near", ready(&["10.2.0.1"]))
        .serves("kin", ready(&["10.3.0.1"]))
        .serves("odd", ready(&["10.4.0.1"]))
        .serves("home", ready(&["10.0.0.1"]));
    let measured = world
        .clone()
        .link("far", LinkState::Up, Some(90))
        .link("near", LinkState::Up, Some(9));
    check(
        &measured,
        &zone(""),
        &[
            (Rank::Region, &["10.0.0.1"], 10_000),
            (Rank::Remote(0), &["10.2.0.1"], 0),
            (Rank::Remote(1), &["10.1.0.1"], 0),
            // Not measured: the own region first, then by id.
            (Rank::Remote(2), &["10.3.0.1"], 0),
            (Rank::Remote(3), &["10.4.0.1"], 0),
        ],
    );
    let level = ["far", "near", "kin", "odd"]
        .iter()
        .fold(world, |world, c| world.link(c, LinkState::Up, Some(20)));
    let order: Vec<String> = planned(&level, &zone(""))
        .candidates()
        .skip(1)
        .map(|candidate| candidate.cluster.to_string())
        .collect();
    assert_eq!(order, ["kin", "far", "near", "odd"]);
}

#[test]
fn a_difference_of_one_millisecond_never_reorders_the_nearest_clusters() {
    let first = |a_ms, b_ms| {
        let world = World::new()
            .member("a", "us")
            .member("b", "us")
            .serves("a", ready(&["10.1.0.1"]))
            .serves("b", ready(&["10.2.0.1"]))
            .link("a", LinkState::Up, Some(a_ms))
            .link("b", LinkState::Up, Some(b_ms));
        let plan = planned(&world, &zone(""));
        plan.candidates().next().map(|first| first.cluster.to_string())
    };
    for b_ms in 0..10 {
        assert_eq!(first(b_ms + 1, b_ms).as_deref(), Some("a"), "{b_ms} ms");
        assert_eq!(first(b_ms + 2, b_ms).as_deref(), Some("b"), "{b_ms} ms");
    }
}

#[test]
fn a_lost_cluster_is_last_resort_and_a_withdrawn_one_is_left_out() {
    let world = World::new()
        .member("cut", "eu")
        .member("well", "us")
        .serves("cut", ready(&["10.1.0.1"]))
        .serves("well", ready(&["10.2.0.1"]));
    let cut = world.clone().link("cut", LinkState::Down, Some(1));
    check(
        &cut,
        &zone(""),
        &[
            (Rank::Remote(0), &["10.2.0.1"], 10_000),
            (Rank::LastResort(0), &["10.1.0.1"], 0),
        ],
    );

    let mut gone = cut.clone().lease("cut", Lease::Lost);
    gone.signals
        .links
        .get_mut(&id("cut"))
        .expect("link")
        .both_lost_for = Some(crate::peers::reachability::WITHDRAW_GRACE);
    check(&gone, &zone(""), &[(Rank::Remote(0), &["10.2.0.1"], 10_000)]);
    assert_eq!(
        planned(&gone, &zone("")).left_out,
        [(id("cut"), None, LeftOut::Withdrawn)]
    );

    // A snapshot that is not fresh knows no lease: the lost one counts as unknown.
    gone.snapshot.fresh = false;
    check(
        &gone,
        &zone(""),
        &[
            (Rank::Remote(0), &["10.2.0.1"], 10_000),
            (Rank::LastResort(0), &["10.1.0.1"], 0),
        ],
    );

    let mut evicted = world;
    evicted.snapshot.clusters.remove(&id("cut"));
    check(&evicted, &zone(""), &[(Rank::Remote(0), &["10.2.0.1"], 10_000)]);
}

#[test]
fn ejected_endpoints_count_in_the_total_and_come_last() {
    let world = World::new()
        .member("far", "us")
        .serves("home", ready(&["10.0.0.1", "10.0.0.2"]))
        .serves("far", ready(&["10.1.0.1"]));
    let mut one = world.eject("home", "10.0.0.1");
    assert_eq!(
        planned(&one, &zone("")).tiers[0].share,
        SHARE_ALL,
        "only an explicit policy spills"
    );

    one.signals.ejections_spill = true;
    check(
        &one,
        &zone(""),
        &[
            (Rank::Region, &["10.0.0.2"], 7_000),
            (Rank::Remote(0), &["10.1.0.1"], 3_000),
            (Rank::Unhealthy, &["10.0.0.1"], 0),
        ],
    );
    let both = one.eject("home", "10.0.0.2");
    let own = ["10.0.0.1", "10.0.0.2"];
    check(
        &both,
        &zone(""),
        &[
            (Rank::Remote(0), &["10.1.0.1"], 10_000),
            (Rank::Unhealthy, &own, 0),
        ],
    );
    let mut alone = both;
    alone.import.clusters.remove(&id("far"));
    check(&alone, &zone(""), &[(Rank::Unhealthy, &own, 10_000)]);
}

#[test]
fn terminating_ones_come_last_and_unready_ones_never() {
    let world = World::new().member("far", "us").serves(
        "home",
        vec![
            with(Readiness::Terminating, "10.0.0.1"),
            with(Readiness::NotReady, "10.0.0.2"),
        ],
    );
    check(&world, &zone(""), &[(Rank::Terminating, &["10.0.0.1"], 10_000)]);
    let world = world
        .serves("far", ready(&["10.1.0.1"]))
        .link("far", LinkState::Suspect, None);
    check(
        &world,
        &zone(""),
        &[
            (Rank::LastResort(0), &["10.1.0.1"], 10_000),
            (Rank::Terminating, &["10.0.0.1"], 0),
        ],
    );
}

#[test]
fn a_cluster_that_does_not_expose_the_port_is_left_out() {
    let mut world = World::new()
        .member("far", "us")
        .serves("home", ready(&["10.0.0.1"]))
        .serves("far", ready(&["10.1.0.1"]));
    world.import.clusters.get_mut(&id("home")).expect("home").ports = vec![port("http", 81)];
    check(&world, &zone(""), &[(Rank::Remote(0), &["10.1.0.1"], 10_000)]);
    assert_eq!(
        planned(&world, &zone("")).left_out,
        [(id("home"), None, LeftOut::PortNotExposed)]
    );
}

#[test]
fn a_drill_hides_clusters_from_its_own_flows() {
    let mut world = World::new()
        .member("far", "us")
        .serves("home", ready(&["10.0.0.1"]))
        .serves("far", ready(&["10.1.0.1"]));
    world.signals.hidden.insert(id("home"));
    check(&world, &zone(""), &[(Rank::Remote(0), &["10.1.0.1"], 10_000)]);
    assert_eq!(
        planned(&world, &zone("")).left_out,
        [(id("home"), None, LeftOut::HiddenByDrill)]
    );
}

#[test]
fn an_endpoint_in_two_slices_counts_once_with_its_better_readiness() {
    let mut world = World::new().serves("home", vec![with(Readiness::NotReady, "10.0.0.1")]);
    let home = world.import.clusters.get_mut(&id("home")).expect("home");
    home.slices
        .push(crate::fixtures::slice(&[("http", 8080)], ready(&["10.0.0.1"])));
    check(&world, &zone(""), &[(Rank::Region, &["10.0.0.1"], 10_000)]);
}

#[test]
fn families_are_kept_apart_when_asked() {
    let mut world = World::new().serves("home", ready(&["10.0.0.1"]));
    let home = world.import.clusters.get_mut(&id("home")).expect("home");
    home.slices
        .push(crate::fixtures::slice(&[("http", 8080)], ready(&["fd00::1"])));
    let of = |family| {
        let plan = plan(
            &world.snapshot,
            &world.import,
            &port("http", 80),
            family,
            &zone(""),
            &world.signals,
        );
        plan.candidates()
            .map(|c| c.endpoint.address.to_string())
            .collect::<Vec<_>>()
    };
    assert_eq!(of(Some(IpFamily::V6)), ["fd00::1"]);
    assert_eq!(of(Some(IpFamily::V4)), ["10.0.0.1"]);
    assert_eq!(of(None), ["10.0.0.1", "fd00::1"]);
}

#[test]
fn a_client_draws_the_same_order_each_time() {
    let world = World::new().serves("home", ready(&["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"]));
    let plan = planned(&world, &zone(""));
    let order = |client: &str, seed: u64| -> Vec<IpAddr> {
        let client = client.parse().expect("an address");
        let mut rng = StdRng::seed_from_u64(seed);
        drawn(&plan, Some(client), &mut rng)
            .into_iter()
            .map(|c| c.endpoint.address)
            .collect()
    };
    assert_eq!(order("192.0.2.1", 1), order("192.0.2.1", 2));
    let firsts: BTreeSet<IpAddr> = (1..50).map(|n| order(&format!("192.0.2.{n}"), 1)[0]).collect();
    assert_eq!(firsts.len(), 4, "clients spread over the endpoints");
}

#[test]
fn draws_follow_the_shares() {
    let mut world = World::new()
        .member("far", "us")
        .serves("home", ready(&["10.0.0.1", "10.0.0.2"]))
        .serves("far", ready(&["10.1.0.1"]))
        .eject("home", "10.0.0.1");
    world.signals.ejections_spill = true;
    let plan = planned(&world, &zone(""));
    let mut rng = StdRng::seed_from_u64(7);
    let far = (0..10_000)
        .filter(|_| drawn(&plan, None, &mut rng)[0].cluster == id("far"))
        .count();
    assert!(
        (2_800..3_200).contains(&far),
        "{far} of 10,000 went to the tier with a share of 3,000"
    );
    assert_eq!(drawn(&Plan::default(), None, &mut rng), Vec::<&Candidate>::new());
}

/// Any service over up to five clusters in any state.
fn any_world() -> impl Strategy<Value = World> {
    let endpoint = (0..4u8, 0..3usize, 0..3usize).prop_map(|(last, zone, readiness)| Endpoint {
        readiness: [Readiness::Ready, Readiness::Terminating, Readiness::NotReady][readiness],
        ..crate::fixtures::endpoint(&format!("10.0.0.{last}"), ["", "eu-1", "eu-2"][zone])
    });
    let cluster = (
        prop::collection::vec(endpoint, 0..8),
        prop::option::of(0..50u64),
        prop::sample::select(vec![
            LinkState::Up,
            LinkState::Suspect,
            LinkState::Down,
            LinkState::Unknown,
        ]),
        prop::sample::select(vec![Lease::Alive, Lease::Lost, Lease::Unknown]),
        prop::collection::vec(0..4u8, 0..4),
        prop::sample::select(vec!["", "eu", "us"]),
    );
    let names = prop::sample::select(vec!["home", "a", "b", "c", "d"]);
    prop::collection::btree_map(names, cluster, 0..5).prop_map(|clusters| {
        let mut world = World::new();
        for (name, (endpoints, rtt, state, lease, ejected, region)) in clusters {
            world = world
                .member(name, region)
                .serves(name, endpoints)
                .link(name, state, rtt)
                .lease(name, lease);
            for last in ejected {
                world = world.eject(name, &format!("10.0.0.{last}"));
            }
        }
        world
    })
}

proptest! {
    #[test]
    fn a_flow_is_offered_each_own_endpoint_and_each_other_cluster_once(
        world in any_world(),
        seed in any::<u64>(),
        client in prop::option::of(any::<u32>()),
    ) {
        let plan = planned(&world, &zone("eu-1"));
        let mut endpoints = 0;
        let mut offers = BTreeSet::new();
        for (cluster, imported) in &world.import.clusters {
            let own = cluster == &world.snapshot.cluster;
            let lease = world.snapshot.lease(cluster).expect("a member");
            let verdict = crate::peers::reachability::verdict(lease, world.signals.link(cluster), imported.loss_policy);
            let serving = |e: &&Endpoint| e.readiness != Readiness::NotReady;
            let serving: BTreeSet<IpAddr> = imported
                .slices
                .iter()
                .flat_map(|slice| &slice.endpoints)
                .filter(serving)
                .map(|endpoint| endpoint.address)
                .collect();
            if own || verdict != Verdict::Withdraw {
                endpoints += serving.len();
                offers.extend(serving.iter().map(|address| (cluster.clone(), own.then_some(*address))));
            }
        }
        let client = client.map(|bits| IpAddr::from(bits.to_be_bytes()));
        let drawn = drawn(&plan, client, &mut StdRng::seed_from_u64(seed));
        let offered: BTreeSet<_> = drawn
            .iter()
            .map(|c| (c.cluster.clone(), (c.cluster == world.snapshot.cluster).then_some(c.endpoint.address)))
            .collect();
        prop_assert_eq!(drawn.len(), offered.len(), "none twice");
        prop_assert_eq!(&offered, &offers);
        prop_assert_eq!(plan.candidates().count(), endpoints);
    }

    #[test]
    fn a_flow_gets_no_more_own_endpoints_than_it_asks_for(world in any_world(), seed in any::<u64>(), own_max in 0..4usize) {
        let plan = planned(&world, &zone("eu-1"));
        let home = id("home");
        let all = plan.candidates().filter(|candidate| candidate.cluster == home).count();
        let flow = Draw { cluster: &home, own_max, remote_max: 1, client: None };
        let drawn = draw(&plan.tiers, flow, &mut StdRng::seed_from_u64(seed));
        let own = drawn.iter().filter(|candidate| candidate.cluster == home).count();
        prop_assert_eq!(own, own_max.min(all));
    }

    #[test]
    fn shares_add_up_and_ranks_descend(world in any_world()) {
        let plan = planned(&world, &zone("eu-1"));
        let sum: u32 = plan.tiers.iter().map(|tier| tier.share).sum();
        prop_assert_eq!(sum, if plan.is_empty() { 0 } else { SHARE_ALL });
        prop_assert!(plan.tiers.iter().all(|tier| !tier.candidates.is_empty()));
        prop_assert!(plan.tiers.is_sorted_by(|a, b| a.rank < b.rank));
    }

    #[test]
    fn a_lower_rank_is_first_only_below_the_threshold(world in any_world(), seed in any::<u64>()) {
        let plan = planned(&world, &zone("eu-1"));
        let Some(best) = plan.tiers.first() else { return Ok(()) };
        let first = drawn(&plan, None, &mut StdRng::seed_from_u64(seed))[0];
        let nothing_ejected = plan.tiers.iter().all(|tier| tier.rank != Rank::Unhealthy);
        if best.share == SHARE_ALL {
            prop_assert!(best.candidates.contains(first), "{first:?} before {best:?}");
        } else if !best.rank.is_own() {
            // Equally near clusters share the flows that fail over.
            let mut sharing = plan.tiers.iter().filter(|tier| tier.share > 0);
            prop_assert!(sharing.any(|tier| tier.candidates.contains(first)), "{first:?} has no share");
        } else if nothing_ejected {
            prop_assert!(best.rank == Rank::Zone && first.cluster == world.snapshot.cluster, "{first:?} before {best:?}");
        }
    }
}

/// Three equally near clusters with two endpoints each. `home` has `own` of them.
fn with_equal_neighbours(own: &[&str]) -> World {
    let mut world = World::new();
    for (cluster, block) in [("a", 1), ("b", 2), ("c", 3)] {
        let addresses = [1, 2].map(|host| format!("10.{block}.0.{host}"));
        world = (world.member(cluster, "us"))
            .serves(cluster, ready(&[&addresses[0], &addresses[1]]))
            .link(cluster, LinkState::Up, Some(10));
    }
    match own {
        [] => world,
        own => world.serves("home", ready(own)),
    }
}

fn steer(mut world: World, cluster: &str, change: impl Fn(&mut Steering)) -> World {
    change(&mut world.import.clusters.get_mut(&id(cluster)).unwrap().steering);
    world
}

/// The clusters that get flows, each with its share in percent.
fn percentages(world: &World) -> String {
    let tiers = planned(world, &zone("")).tiers.into_iter();
    let used = tiers.filter(|tier| tier.share > 0);
    let shares = used.map(|tier| format!("{} {}", tier.candidates[0].cluster, (tier.share + 50) / 100));
    shares.collect::<Vec<_>>().join(", ")
}

#[test]
fn equally_near_clusters_share_calls_by_their_weights() {
    let caller = with_equal_neighbours(&[]);
    assert_eq!(percentages(&caller), "a 33, b 33, c 33");
    let lost = caller.clone().link("a", LinkState::Down, None);
    assert_eq!(percentages(&lost), "b 50, c 50");
    let weighted = steer(caller, "c", |steering| steering.weight = 200);
    assert_eq!(percentages(&weighted), "a 25, b 25, c 50");
    let failing = with_equal_neighbours(&["10.0.0.1"]).eject("home", "10.0.0.1");
    assert_eq!(percentages(&failing), "a 33, b 33, c 33");
}

#[test]
fn a_drain_moves_its_share_and_leaves_a_last_resort() {
    let at = |percent| {
        let world = with_equal_neighbours(&["10.0.0.1"]);
        let mut world = steer(world, "home", |steering| steering.accepted_percent = percent);
        let annotations = &mut world.import.spec.annotations;
        annotations.insert(LOCALITY_ANNOTATION.into(), LOCAL_FIRST.into());
        world
    };
    assert_eq!(percentages(&at(70)), "home 70, a 10, b 10, c 10");
    assert_eq!(percentages(&at(0)), "a 33, b 33, c 33");
    for percent in [70, 0] {
        let cut = |world: World, cluster| world.link(cluster, LinkState::Down, None);
        let alone = ["a", "b", "c"].into_iter().fold(at(percent), cut);
        assert_eq!(percentages(&alone), "home 100");
    }
}

#[test]
fn the_cheapest_cluster_takes_what_it_can() {
    let mut world = with_equal_neighbours(&["10.0.0.1", "10.0.0.2"]);
    for (cluster, cost) in [("home", 3), ("b", 1), ("c", 2)] {
        world = steer(world, cluster, |steering| steering.cost = Some(Cost(cost)));
    }
    assert_eq!(
        percentages(&world),
        "home 100",
        "the service has not asked for it"
    );
    let mut annotate = |name: &str, value: &str| {
        world.import.spec.annotations.insert(name.into(), value.into());
        percentages(&world)
    };
    assert_eq!(annotate(LOCALITY_ANNOTATION, CHEAPEST), "b 100");
    assert_eq!(annotate(MIN_READY_ANNOTATION, "5"), "home 20, b 40, c 40");
}

/// `home` has the number 2, and `c` the number 1 although it is the farthest. `b` has 3.
fn with_primary_a() -> World {
    with_equal_neighbours(&["10.0.0.1", "10.0.0.2"])
        .link("c", LinkState::Up, Some(90))
        .priority("c", 1)
        .priority("home", 2)
        .priority("b", 3)
}

fn annotated(mut world: World, name: &str, value: &str) -> World {
    world.import.spec.annotations.insert(name.into(), value.into());
    world
}

#[test]
fn the_lowest_priority_number_takes_what_it_can() {
    let world = with_primary_a;
    let accepting = |percent| steer(world(), "a", |steering| steering.accepted_percent = percent);
    let cheap_b = |world| {
        let world = annotated(world, LOCALITY_ANNOTATION, CHEAPEST);
        steer(world, "b", |steering| steering.cost = Some(Cost(1)))
    };
    let heavy_b = |world| steer(world, "b", |steering| steering.weight = 300);
    let mut returning = world();
    std::sync::Arc::make_mut(&mut returning.import.history).returning = [(id("a"), 0)].into();

    for (world, expected) in [
        (world(), "a 100"),
        (world().link("a", LinkState::Down, None), "c 100"),
        (accepting(0), "c 100"),
        (accepting(70), "a 70, c 30"),
        (returning, "a 25, c 75"),
        (
            annotated(world(), MIN_READY_ANNOTATION, "5"),
            "a 40, c 40, home 20",
        ),
        (annotated(world(), LOCALITY_ANNOTATION, LOCAL_FIRST), "home 100"),
        (world().priority("home", 0), "home 100"),
        (cheap_b(world()), "a 100"),
        (cheap_b(world().priority("b", 0)), "b 100"),
        (heavy_b(world()), "a 100"),
        (heavy_b(world().priority("b", 0)), "a 25, b 75"),
    ] {
        assert_eq!(percentages(&world), expected);
    }
}

#[test]
fn further_tries_follow_the_priorities() {
    let plan = planned(&with_primary_a(), &zone(""));
    let tried = drawn(&plan, None, &mut StdRng::seed_from_u64(1));

    let clusters: Vec<&str> = tried.iter().map(|one| one.cluster.as_str()).collect();
    assert_eq!(clusters, ["a", "c", "home", "home", "b"]);
}

/// Any world with drains, weights, costs, failbacks and annotations, in which the exports have numbers up to `number_max`.
fn any_steered_world(number_max: u32) -> impl Strategy<Value = World> {
    let settings = (
        0..=number_max,
        prop::sample::select(vec![100, 100, 40, 0]),
        prop::sample::select(vec![100, 100, 300]),
        prop::option::of(1..3u64),
        prop::option::weighted(0.2, 0..100u8),
    );
    let locality = prop::sample::select(vec!["", LOCAL_FIRST, CHEAPEST]);
    let min_ready = prop::sample::select(vec!["", "", "3", "10"]);
    let parts = (
        any_world(),
        prop::collection::vec(settings, 5),
        locality,
        min_ready,
        any::<bool>(),
    );

    parts.prop_map(|(mut world, settings, locality, min_ready, ejections_spill)| {
        let Import {
            clusters, history, ..
        } = &mut world.import;
        for ((id, one), (number, percent, weight, cost, returned)) in clusters.iter_mut().zip(settings) {
            one.priority = number.try_into().unwrap();
            one.steering.accepted_percent = percent;
            one.steering.weight = weight;
            one.steering.cost = cost.map(Cost);
            let returning = &mut std::sync::Arc::make_mut(history).returning;
            returning.extend(returned.map(|percent| (id.clone(), percent)));
        }

        world.signals.ejections_spill = ejections_spill;
        let world = annotated(world, LOCALITY_ANNOTATION, locality);
        annotated(world, MIN_READY_ANNOTATION, min_ready)
    })
}

/// Each cluster may round its share down, and the last one gets the rest.
const ROUNDING: u32 = 10;

/// Checks every number of every exporter, while the others keep theirs.
fn check_that_no_number_attracts(world: &World) -> Result<(), TestCaseError> {
    for cluster in world.import.clusters.keys() {
        let share =
            |number| planned(&world.clone().priority(cluster.as_str(), number), &zone("")).share_of(cluster);
        let with_default = share(0);

        for number in 1..=9 {
            let share = share(number);
            prop_assert!(
                share <= with_default + ROUNDING,
                "{cluster}: {share} with {number}, {with_default} with 0"
            );
        }
    }
    Ok(())
}

proptest! {
    #[test]
    fn no_priority_raises_the_share_of_its_cluster(world in any_steered_world(0)) {
        check_that_no_number_attracts(&world)?;
    }

    /// Equally near clusters are left out. With 0, one shares the calls of its neighbour by their pods. With 1, it gets all that
    /// this neighbour cannot take, which may be more if the remaining clusters have higher numbers.
    #[test]
    fn no_priority_raises_the_share_of_its_cluster_among_other_numbers(mut world in any_steered_world(3)) {
        for (link, rtt_ms) in world.signals.links.values_mut().zip([30, 10, 50, 20, 40]) {
            link.rtt = Some(std::time::Duration::from_millis(rtt_ms));
        }
        check_that_no_number_attracts(&world)?;
    }
}
