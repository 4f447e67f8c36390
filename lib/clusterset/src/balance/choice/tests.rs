use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::*;
use crate::balance::places::Place;
use crate::fixtures::id;
use crate::model::call_result::{CallEnd, CallResult};
use crate::model::priority::Priority;

#[derive(Debug)]
struct Pod {
    cluster: ClusterId,
    number: u8,
    load: Load,
}

impl Located for Pod {
    fn location(&self) -> (&ClusterId, IpAddr, u16) {
        (&self.cluster, [10, 0, 0, self.number].into(), 80)
    }
}

impl AsRef<Load> for Pod {
    fn as_ref(&self) -> &Load {
        &self.load
    }
}

type Tiers = Vec<Tier<Arc<Pod>>>;

/// A tier with two pods.
fn tier(cluster: &str, rank: Rank, share: u32, group: Option<u16>) -> Tier<Arc<Pod>> {
    let pod = |number| {
        Arc::new(Pod {
            cluster: id(cluster),
            number,
            load: Load::default(),
        })
    };

    Tier {
        rank,
        candidates: vec![pod(1), pod(2)],
        share,
        group,
    }
}

/// `east` is the own cluster, and `west` its standby.
fn with_standby() -> Tiers {
    vec![
        tier("east", Rank::Cluster, 10_000, None),
        tier("west", Rank::Remote(0), 0, Some(1)),
    ]
}

fn equal(group: Option<u16>) -> Tiers {
    vec![
        tier("west", Rank::Remote(0), 5_000, group),
        tier("north", Rank::Remote(1), 5_000, group),
    ]
}

/// The pods that a hundred such calls get.
fn chosen(tiers: &Tiers, call: &Call<'_, Pod>) -> Vec<String> {
    let place = |tier: &Tier<Arc<Pod>>| Place {
        priority: Priority::FIRST,
        cluster: tier.candidates[0].cluster.clone(),
        pods: tier.candidates.len(),
        is_planned: tier.share > 0,
        takes_moved_calls: true,
    };
    let mut failover = Failover::default();
    failover.set_places(healthy(tiers).map(|(_, tier)| place(tier)).collect());

    let pick = |_, some: &[Arc<Pod>], rng: &mut StdRng| {
        if call.key.is_some() {
            some.first().cloned()
        } else {
            some.choose(rng).cloned()
        }
    };
    let mut rng = StdRng::seed_from_u64(1);
    let pods =
        (0..100).filter_map(|_| choose(tiers, Some((&failover, Instant::now())), call, pick, &mut rng));

    let names: BTreeSet<String> = pods
        .map(|(pod, _)| format!("{}{}", pod.cluster, pod.number))
        .collect();
    names.into_iter().collect()
}

#[test]
fn the_purpose_of_a_try_decides_about_its_cluster() {
    let tiers = with_standby();
    let key = Some(IpAddr::from([192, 0, 2, 1]));

    for (purpose, tries, key, expected) in [
        (Purpose::First, 0, None, &["east1", "east2"][..]),
        (Purpose::Resend, 1, None, &["east2"]),
        (Purpose::Resend, 2, None, &["west1", "west2"]),
        (Purpose::Repeat, 1, None, &["east2"]),
        (Purpose::Repeat, 2, None, &["east2"]),
        (Purpose::Retry, 1, None, &["east2"]),
        (Purpose::LastRetry, 1, None, &["west1", "west2"]),
        (Purpose::Resend, 1, key, &["east1"]),
        (Purpose::Repeat, 1, key, &["east1"]),
        (Purpose::LastRetry, 1, key, &["east2"]),
    ] {
        let call = Call {
            purpose,
            tried: &tiers[0].candidates[..tries],
            key,
            ..Call::default()
        };
        assert_eq!(
            chosen(&tiers, &call),
            expected,
            "{purpose:?} after {tries}, {key:?}"
        );
    }
}

#[test]
fn a_repeat_leaves_only_a_cluster_that_is_out_of_use() {
    for (rank, expected) in [
        (Rank::Remote(0), &["west2"][..]),
        (Rank::Drained(0), &["east1", "east2"]),
        (Rank::LastResort(0), &["east1", "east2"]),
    ] {
        let mut tiers = with_standby();
        tiers[1].rank = rank;

        let call = Call {
            purpose: Purpose::Repeat,
            tried: &tiers[1].candidates[..1],
            ..Call::default()
        };
        assert_eq!(chosen(&tiers, &call), expected, "{rank:?}");
    }
}

#[test]
fn a_client_keeps_one_of_equal_clusters_but_follows_other_shares() {
    for (group, expected) in [(Some(1), &["north2"][..]), (None, &["north2", "west1", "west2"])] {
        let tiers = equal(group);
        let call = Call {
            kept: &[(Arc::clone(&tiers[1].candidates[1]), 0)],
            ..Call::default()
        };
        assert_eq!(chosen(&tiers, &call), expected);
    }
}

#[test]
#[allow(clippy::disallowed_methods, reason = "a test starts at any instant")]
fn a_client_leaves_a_pod_that_fails_or_terminates() {
    let tiers = with_standby();
    let terminating = tier("east", Rank::Terminating, 0, None);
    let of_client = |pod: &Arc<Pod>| {
        let call = Call {
            kept: &[(Arc::clone(pod), 0)],
            ..Call::default()
        };
        chosen(&[&tiers[..], std::slice::from_ref(&terminating)].concat(), &call)
    };
    let pod = &tiers[0].candidates[0];

    assert_eq!(of_client(pod), ["east1"]);
    assert_eq!(of_client(&terminating.candidates[0]), ["east1", "east2"]);

    let failure = CallResult {
        end: CallEnd::Broken,
        wait: Duration::ZERO,
    };
    (0..3).for_each(|_| pod.load.observe(failure, Instant::now()));
    assert_eq!(of_client(pod), ["east1", "east2"]);
}

#[test]
fn a_connection_to_an_unready_pod_is_used_while_no_other_pod_is_ready() {
    let unready = tier("east", Rank::Cluster, 0, None).candidates.remove(0);
    let call = Call {
        unready: Some(&unready),
        ..Call::default()
    };

    assert_eq!(chosen(&Vec::new(), &call), ["east1"]);
    assert!(chosen(&Vec::new(), &Call::default()).is_empty());
    for (rank, expected) in [
        (Rank::Remote(0), &["west1", "west2"][..]),
        (Rank::Drained(0), &["west1", "west2"]),
        (Rank::LastResort(0), &["east1"]),
    ] {
        assert_eq!(
            chosen(&vec![tier("west", rank, 10_000, None)], &call),
            expected,
            "{rank:?}"
        );
    }
}

#[test]
fn a_call_from_kube_proxy_leaves_the_cluster() {
    let call = Call {
        leaves_cluster: true,
        ..Call::default()
    };
    assert_eq!(chosen(&with_standby(), &call), ["west1", "west2"]);
}
