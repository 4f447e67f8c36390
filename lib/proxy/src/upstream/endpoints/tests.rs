use std::collections::BTreeMap;

use rand::SeedableRng;
use rand::rngs::StdRng;
use tombolo_clusterset::balance::choice::Purpose;
use tombolo_clusterset::balance::select::{Plan, SHARE_ALL};
use tombolo_clusterset::model::call_result::{CallEnd, CallResult};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{Endpoint as Address, Readiness};
use tombolo_test_support::fixtures::cluster;

use super::*;
use crate::upstream::Peer;

fn candidate(id: &str, address: &str, version: &str) -> Candidate {
    Candidate {
        cluster: cluster(id),
        endpoint: Address {
            address: address.parse().unwrap(),
            readiness: Readiness::Ready,
            hostname: None,
            zone: String::new(),
            node: String::new(),
            labels: BTreeMap::from([("version".to_owned(), version.to_owned())]).into(),
        },
        port: 80,
    }
}

/// Two endpoints here, one in another cluster.
fn backends() -> Backends {
    let tier = |rank, share, candidates| Tier {
        rank,
        candidates,
        share,
        group: None,
    };
    let tiers = vec![
        tier(
            Rank::Zone,
            SHARE_ALL,
            vec![
                candidate("home", "10.0.0.1", "v1"),
                candidate("home", "10.0.0.2", "v2"),
            ],
        ),
        tier(Rank::Remote(0), 0, vec![candidate("far", "10.1.0.1", "v2")]),
    ];
    Backends {
        cluster: cluster("home"),
        plan: Plan {
            tiers,
            left_out: Vec::new(),
        },
        protocol: Protocol::Tcp,
        mtls: Some(false),
        has_sidecars: false,
        plain: Default::default(),
        sticky: false,
        peer: Peer::Anyone,
        map: None,
        platform: None,
    }
}

fn address(endpoint: &Endpoint) -> String {
    endpoint.address.ip().to_string()
}

/// The endpoints that a thousand requests get.
fn chosen(
    endpoints: &Endpoints,
    how: &Balancing,
    client: Option<IpAddr>,
    tried: &[Arc<Endpoint>],
) -> Vec<String> {
    let mut rng = StdRng::seed_from_u64(1);
    let now = Instant::now();
    let call = Call {
        purpose: if tried.is_empty() {
            Purpose::First
        } else {
            Purpose::Retry
        },
        tried,
        key: client,
        ..Call::default()
    };
    let choice = Choice {
        running: None,
        how,
        now,
    };

    let mut all: Vec<String> = (0..1_000)
        .map(|_| address(&endpoints.choose(&call, choice, &mut rng).unwrap().0))
        .collect();
    all.sort();
    all.dedup();
    all
}

#[test]
fn requests_go_to_the_faster_endpoint_and_to_others_only_when_it_was_tried() {
    let now = Instant::now();
    let endpoints = Endpoints::new(&backends(), None, &mut EndpointTable::new());
    let all: Vec<_> = endpoints.iter().cloned().collect();
    for (endpoint, ms) in all.iter().zip([500, 1]) {
        let wait = std::time::Duration::from_millis(ms);
        let end = CallEnd::SUCCESS;
        endpoint.load.observe(CallResult { end, wait }, now);
    }
    let least = Balancing::LeastLatency;
    assert_eq!(chosen(&endpoints, &least, None, &[]), ["10.0.0.2"]);
    assert_eq!(chosen(&endpoints, &least, None, &all[1..2]), ["10.0.0.1"]);
    assert_eq!(chosen(&endpoints, &least, None, &all[..2]), ["10.1.0.1"]);
    assert_eq!(
        chosen(&endpoints, &Balancing::RoundRobin, None, &[]),
        ["10.0.0.1", "10.0.0.2"]
    );
}

#[test]
fn a_client_keeps_its_endpoint() {
    let endpoints = Endpoints::new(&backends(), None, &mut EndpointTable::new());
    for last in 0..20 {
        let client = Some(IpAddr::from([192, 0, 2, last]));
        assert_eq!(chosen(&endpoints, &Balancing::default(), client, &[]).len(), 1);
    }
}

#[test]
fn a_subset_has_the_endpoints_with_its_labels_in_its_clusters() {
    let subset = |clusters: &[&str]| Subset {
        labels: BTreeMap::from([("version".to_owned(), "v2".to_owned())]),
        clusters: clusters.iter().map(|id| cluster(id)).collect(),
    };
    let of = |subset: &Subset| {
        let endpoints = Endpoints::new(&backends(), Some(subset), &mut EndpointTable::new());
        endpoints.iter().map(|one| address(one)).collect::<Vec<_>>()
    };
    assert_eq!(of(&subset(&[])), ["10.0.0.2", "10.1.0.1"]);
    assert_eq!(of(&subset(&["far"])), ["10.1.0.1"]);
}

#[test]
fn endpoints_keep_their_connections_when_others_change() {
    let mut known = EndpointTable::new();
    let before = Endpoints::new(&backends(), None, &mut known);
    let mut changed = backends();
    changed.plan.tiers[0].candidates.remove(0);
    let after = Endpoints::new(&changed, None, &mut known);
    let kept = before
        .iter()
        .filter(|old| after.iter().any(|new| Arc::ptr_eq(old, new)));
    assert_eq!(kept.count(), 2);
    let mut rng = StdRng::seed_from_u64(1);
    let first = after.iter().next().unwrap();
    assert_eq!(
        after.beginning_with(first, None, &mut rng).len(),
        2,
        "another cluster follows"
    );
}

#[test]
fn workloads_with_the_same_loopback_address_differ_in_affinity() {
    let of = |address: &str, identity: &str| affinity_key(address.parse().unwrap(), || identity.to_owned());
    assert_eq!(of("10.0.0.1", "a"), of("10.0.0.1", "b"));
    assert_eq!(of("127.0.0.1", "a"), of("127.0.0.1", "a"));
    assert_ne!(of("127.0.0.1", "a"), of("127.0.0.1", "b"));
    assert_ne!(of("::ffff:127.0.0.1", "a"), of("::ffff:127.0.0.1", "b"));
}

#[test]
fn a_connection_tries_five_endpoints_of_a_cluster_and_then_the_next_cluster() {
    let mut large = backends();
    for (tier, id) in large.plan.tiers.iter_mut().zip(["home", "far"]) {
        tier.candidates = (1..50)
            .map(|host| candidate(id, &format!("10.0.0.{host}"), "v1"))
            .collect();
    }
    let endpoints = Endpoints::of(&large);
    let mut rng = StdRng::seed_from_u64(1);
    let choice = Choice {
        running: None,
        how: &Balancing::default(),
        now: Instant::now(),
    };
    let is_remote = |attempt: &Attempt| attempt.cluster().is_some();
    let of_flow: Vec<bool> = endpoints
        .attempts(None, choice, &mut rng)
        .iter()
        .map(is_remote)
        .collect();
    assert_eq!(of_flow, [false, false, false, false, false, true]);
    let (first, _) = endpoints.choose(&Call::default(), choice, &mut rng).unwrap();
    let of_request = endpoints.beginning_with(&first, None, &mut rng);
    let of_request: Vec<bool> = of_request.iter().map(|one| is_remote(&one.attempt)).collect();
    assert_eq!(of_request, [[false; 5], [true; 5]].concat());
}

#[test]
fn a_sidecar_calls_only_as_many_endpoints_of_another_cluster_as_its_requests_need() {
    let mut far = backends();
    far.plan.tiers.remove(0);
    far.plan.tiers[0].candidates = (0..1_000)
        .map(|host| candidate("far", &format!("10.1.{}.{}", host / 250, host % 250), "v1"))
        .collect();
    let called = |seed, how: &Balancing, running| {
        let endpoints = Endpoints::of(&far);
        let mut rng = StdRng::seed_from_u64(seed);
        let choice = Choice {
            how,
            running,
            now: Instant::now(),
        };
        let chosen = (0..20_000).map(|_| {
            endpoints
                .choose(&Call::default(), choice, &mut rng)
                .unwrap()
                .0
                .address
        });
        chosen.collect::<std::collections::BTreeSet<_>>()
    };
    let usual = Balancing::default();

    assert_eq!(called(1, &usual, Some(1)).len(), APERTURE_MIN);
    assert_eq!(called(1, &usual, Some(100)).len(), 200);
    assert_eq!(called(1, &usual, None).len(), 1_000);
    assert_eq!(called(1, &Balancing::RoundRobin, Some(1)).len(), 1_000);
    assert_ne!(called(1, &usual, Some(1)), called(2, &usual, Some(1)));
}

#[test]
fn an_endpoint_that_gets_unready_is_kept_but_not_chosen() {
    let mut known = EndpointTable::new();
    let before = Endpoints::new(&backends(), None, &mut known);

    let mut changed = backends();
    for (at, why) in [(1, LeftOut::Withdrawn), (0, LeftOut::NotReady)] {
        let gone = changed.plan.tiers[at].candidates.remove(0);
        changed
            .plan
            .left_out
            .push((gone.cluster, Some(gone.endpoint), why));
    }
    let after = Endpoints::new(&changed, None, &mut known);

    assert_eq!(after.unready.len(), 1);
    assert!(Arc::ptr_eq(&after.unready[0], before.iter().next().unwrap()));
    assert_eq!(chosen(&after, &Balancing::Random, None, &[]), ["10.0.0.2"]);
}
