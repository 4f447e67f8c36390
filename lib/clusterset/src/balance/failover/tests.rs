//! Single rules. The goodput test has queues, many callers and changing plans.

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::*;
use crate::fixtures::id;
use crate::model::call_result::CallEnd::{Abandoned, Broken, TimedOut};
use crate::model::priority::Priority;

const NAMES: [&str; 3] = ["east", "west", "north"];
const OK: CallEnd = CallEnd::SUCCESS;

/// One client that makes one call after the other. The plan gives them all to the first of three clusters.
struct Caller {
    failover: Failover,
    rng: StdRng,
    now: Instant,
}

fn places() -> Vec<Place> {
    let place = |name| Place {
        cluster: id(name),
        pods: 4,
        priority: Priority::FIRST,
        is_planned: name == NAMES[0],
        takes_moved_calls: true,
    };
    NAMES.map(place).into()
}

impl Caller {
    fn new(places: Vec<Place>) -> Self {
        let mut failover = Failover::default();
        failover.set_places(places);

        let rng = StdRng::seed_from_u64(1);
        let now = Instant::now();
        Self { failover, rng, now }
    }

    /// The percentage of 1,000 calls that each cluster gets while its calls end so.
    fn call(&mut self, ends: [CallEnd; 3]) -> [usize; 3] {
        self.call_with(1_000, |_| ends)
    }

    /// The same for `count` calls, whose `ends` depend on their number.
    fn call_with(&mut self, count: usize, ends: impl Fn(usize) -> [CallEnd; 3]) -> [usize; 3] {
        let planned = id(NAMES[0]);
        let mut calls = [0; 3];

        for number in 0..count {
            let cluster = self
                .failover
                .choose(&planned, self.now, &mut self.rng)
                .unwrap_or(&planned)
                .clone();
            let at = NAMES.iter().position(|name| *name == cluster.as_str()).unwrap();
            let end = ends(number)[at];
            let wait = Duration::from_millis(if matches!(end, Abandoned | TimedOut) {
                1_000
            } else {
                50
            });

            self.failover.begin(&cluster, self.now);
            self.now += wait;
            self.failover
                .finish(&cluster, Some(CallResult { end, wait }), self.now);
            calls[at] += 1;
        }
        calls.map(|calls| 100 * calls / count)
    }
}

#[test]
fn calls_go_to_the_nearest_cluster_that_serves_them_and_return() {
    let status = CallEnd::answered;
    let table = [
        ([Abandoned, OK, OK], 1),
        ([TimedOut, OK, OK], 1),
        ([Broken, OK, OK], 1),
        ([status(500), OK, OK], 1),
        ([Abandoned, Abandoned, OK], 2),
        ([status(503), status(503), OK], 2),
        ([status(503), status(403), OK], 2),
        ([status(503), status(404), status(429)], 0),
        ([Abandoned, Abandoned, Abandoned], 0),
    ];

    for (ends, expected) in table {
        let mut caller = Caller::new(places());
        caller.call([OK; 3]);
        caller.call(ends);
        let calls = caller.call(ends);
        assert!(calls[expected] >= 90, "{ends:?}: {calls:?}");

        caller.call([OK; 3]);
        assert_eq!(caller.call([OK; 3]), [100, 0, 0], "{ends:?}");
    }
}

#[test]
fn a_later_priority_gets_no_call_while_an_earlier_standby_serves() {
    let mut places = places();
    for (place, number) in places.iter_mut().zip(0..) {
        place.priority = Priority::try_from(number).unwrap();
    }
    let mut caller = Caller::new(places);

    for _ in 0..2_000 {
        assert_eq!(caller.call_with(1, |_| [Broken, OK, OK])[2], 0);
    }

    assert!(caller.call([Broken, Broken, OK])[2] >= 90);
    caller.call([Broken, OK, OK]);
    assert!(caller.call([Broken, OK, OK])[1] >= 90);
}

#[test]
fn rejections_that_all_clusters_share_cancel_out() {
    let mut caller = Caller::new(places());
    let ends = |number| {
        if number % 2 == 0 {
            [CallEnd::answered(404); 3]
        } else {
            [Broken, OK, OK]
        }
    };

    caller.call_with(1_000, ends);
    assert!(caller.call_with(1_000, ends)[0] <= 15);
}

#[test]
fn no_call_moves_to_a_planned_cluster_that_only_rejects() {
    let mut places = places();
    places.truncate(2);
    places[1].is_planned = true;
    let mut caller = Caller::new(places);
    let ends = |number| {
        [
            if number % 2 == 0 { Broken } else { OK },
            CallEnd::answered(404),
            OK,
        ]
    };

    caller.call_with(1_000, ends);
    assert!(caller.call_with(1_000, ends)[0] >= 95);
}

#[test]
fn an_earlier_outage_of_all_clusters_delays_no_failover() {
    let mut caller = Caller::new(places());
    caller.call_with(5_000, |_| [Broken; 3]);
    caller.call_with(300, |_| [OK; 3]);

    assert!(caller.call_with(100, |_| [Broken, OK, OK])[0] <= 25);
}

#[test]
fn a_small_standby_that_was_dead_is_found_soon() {
    let mut places = places();
    places.truncate(2);
    places[0].pods = 400;
    let mut caller = Caller::new(places);
    assert!(caller.call([Broken; 3])[1] <= 6, "it gets only probes");

    assert!(caller.call([Broken, OK, OK])[1] >= 85);
}

#[test]
fn idle_streams_delay_no_failback() {
    let mut caller = Caller::new(places());
    (0..100).for_each(|_| caller.failover.begin(&id("east"), caller.now));
    caller.call([Broken, OK, OK]);

    caller.call_with(6_000, |_| [OK; 3]);
    assert!(caller.call([OK; 3])[0] >= 95);
}

#[test]
fn one_failure_moves_no_call_of_a_new_caller() {
    let mut failover = Caller::new(places()).failover;
    let end = CallEnd::answered(500);
    let wait = Duration::ZERO;

    failover.begin(&id("east"), Instant::now());
    failover.finish(&id("east"), Some(CallResult { end, wait }), Instant::now());
    assert!(!failover.clusters[0].has_window());
}

#[test]
fn a_dead_cluster_gets_one_probe_in_each_pause() {
    let mut caller = Caller::new(places());
    caller.call([Broken, OK, OK]);

    // These calls last 500 s, and each pause at least 5 s.
    assert_eq!(caller.call_with(10_000, |_| [Broken, OK, OK])[0], 0);

    let east = id("east");
    let Caller { failover, rng, now } = &mut caller;
    let mut is_probed =
        |failover: &Failover, now| (0..1_000).any(|_| failover.choose(&east, now, rng).is_none());
    assert!(is_probed(failover, *now + PAUSE_MIN));

    failover.begin(&east, *now);
    assert!(!is_probed(failover, *now + PAUSE_MIN), "a probe is open");
    assert!(
        is_probed(failover, *now + PAUSE_MAX),
        "that probe has no deadline"
    );
}

#[test]
fn a_service_that_mostly_answers_404_fails_over() {
    let lookup = |number: usize| CallEnd::answered(if number.is_multiple_of(20) { 200 } else { 404 });
    let mut caller = Caller::new(places());
    caller.call_with(1_000, |number| [lookup(number); 3]);

    let calls = caller.call_with(1_000, |number| {
        [CallEnd::answered(503), lookup(number), lookup(number)]
    });
    assert!(calls[0] <= 5, "{calls:?}");
}

#[test]
fn a_refused_call_tries_each_cluster_that_serves_calls_and_its_own_last() {
    let after = |caller: &Caller, refused: &[&str]| {
        let refused: Vec<_> = refused.iter().map(|name| id(name)).collect();
        caller
            .failover
            .choose_after_refusal(&id("east"), &refused)
            .cloned()
    };

    let mut caller = Caller::new(places());
    assert_eq!(after(&caller, &["west"]), Some(id("north")));
    assert_eq!(after(&caller, &["west", "north"]), Some(id("east")));
    assert_eq!(after(&caller, &["east"]), Some(id("west")));
    assert_eq!(after(&caller, &NAMES), None);

    caller.call_with(50_000, |_| [Broken, OK, OK]);
    assert_eq!(after(&caller, &["west", "north"]), None);
}

#[test]
fn no_call_escapes_a_status_of_4xx() {
    for status in [400, 403, 404, 429] {
        let calls = Caller::new(places()).call([CallEnd::answered(status), OK, OK]);
        assert_eq!(calls, [100, 0, 0], "{status}");
    }
}

#[test]
fn no_call_moves_to_a_cluster_whose_drain_is_judged() {
    let mut places = places();
    places[1].takes_moved_calls = false;
    let mut caller = Caller::new(places);

    assert_eq!(caller.call([Broken, OK, OK])[1], 0);
    assert_eq!(caller.failover.choose_for_retry(&id("east")), Some(&id("north")));
}

#[test]
fn the_last_retry_goes_to_no_cluster_that_is_clearly_worse() {
    let mut caller = Caller::new(places());
    assert_eq!(caller.failover.choose_for_retry(&id("east")), Some(&id("west")));

    caller.call([Broken, OK, Broken]);
    assert_eq!(caller.failover.choose_for_retry(&id("west")), None);
}

#[test]
fn open_calls_are_counted_while_their_cluster_is_away() {
    let mut failover = Caller::new(places()).failover;
    failover.begin(&id("north"), Instant::now());
    failover.begin(&id("north"), Instant::now());

    failover.set_places(places()[..2].to_vec());
    failover.finish(&id("north"), None, Instant::now());
    failover.set_places(places());

    assert_eq!(failover.clusters[2].open, 1);
    assert_eq!(failover.open_elsewhere, []);
}

#[test]
fn a_dead_cluster_is_named_until_it_answers_or_the_knowledge_is_old() {
    let dead_at = |caller: &Caller, now| caller.failover.dead_clusters(now).cloned().collect::<Vec<_>>();
    let mut caller = Caller::new(places());

    caller.call([TimedOut, OK, OK]);
    assert_eq!(dead_at(&caller, caller.now + PAUSE_MAX / 2), [id("east")]);
    assert_eq!(dead_at(&caller, caller.now + 2 * PAUSE_MAX), []);

    caller.call([OK, OK, OK]);
    assert_eq!(dead_at(&caller, caller.now), []);
}
