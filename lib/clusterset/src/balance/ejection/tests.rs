use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::fixtures::id;

/// The endpoints from 100 on are in another cluster.
fn member(key: u8) -> Member {
    (
        id(if key < 100 { "east" } else { "west" }),
        [10, 0, 0, key].into(),
        80,
    )
}

/// One group under the default policy, driven by a script of (milliseconds, endpoint, outcome).
struct Script {
    outliers: Outliers,
    start: Instant,
}

impl Script {
    fn new(members: u8) -> Self {
        let mut outliers = Outliers::default();
        outliers.set_members((0..members).map(member));
        Self {
            outliers,
            start: Instant::now(),
        }
    }

    fn at(&self, ms: u64) -> Instant {
        self.start + Duration::from_millis(ms)
    }

    /// `key` refuses `times` connections at `ms`. Returns whether it is out then.
    fn fail(&mut self, ms: u64, key: u8, times: u32) -> bool {
        let now = self.at(ms);
        for _ in 0..times {
            self.outliers.on_connect(&member(key), false, now);
        }
        self.outliers.ejected().any(|out| *out == member(key))
    }

    fn succeed(&mut self, ms: u64, key: u8) {
        let now = self.at(ms);
        self.outliers.on_connect(&member(key), true, now);
    }

    /// Returns whether this answer ejects `key`.
    fn answer(&mut self, key: u8, status: u16) -> bool {
        self.outliers
            .on_call(&member(key), CallEnd::answered(status), self.start)
            .is_some()
    }

    fn make_explicit(&mut self, consecutive_5xx: Option<u32>) {
        let policy = OutlierPolicy {
            is_explicit: true,
            ..OutlierPolicy::default()
        };
        self.outliers.set_policy(policy, consecutive_5xx);
    }

    fn poll(&mut self, ms: u64) -> usize {
        let now = self.at(ms);
        self.outliers.poll(now).len()
    }
}

#[test]
fn failures_in_a_row_eject_and_a_success_between_does_not() {
    let mut script = Script::new(4);
    assert!(!script.fail(0, 0, 2));
    script.succeed(1, 0);
    assert!(!script.fail(2, 0, 2));
    assert!(script.fail(3, 0, 1));
    assert_eq!(script.outliers.deadline(), Some(script.at(5_003)));
    assert_eq!(script.poll(5_002), 0);
    assert_eq!(script.poll(5_003), 1);
    assert_eq!(script.outliers.deadline(), None);
}

#[test]
fn server_errors_have_their_own_limit_and_end_a_row_of_failures() {
    let mut script = Script::new(4);
    script.make_explicit(Some(6));
    assert!(!script.fail(0, 0, 2));
    assert!(!script.answer(0, 500));
    assert!(!script.fail(2, 0, 2));
    assert!(script.answer(0, 500));
}

#[test]
fn ejection_doubles_on_probation_and_is_forgiven_in_time() {
    let mut script = Script::new(4);
    let mut now = 0;
    script.fail(now, 0, 3);
    for expected in [5_000, 10_000, 20_000, 20_000] {
        let until = script.outliers.deadline();
        assert_eq!(until, Some(script.at(now + expected)), "after {now} ms");
        now += expected;
        assert_eq!(script.poll(now), 1);
        assert!(script.fail(now, 0, 1), "one failure on probation ejects");
    }
    now += 20_000;
    script.poll(now);
    script.succeed(now, 0);
    now += 20_000;
    assert!(!script.fail(now, 0, 2), "a success ends probation");
    assert!(script.fail(now, 0, 1));
    assert_eq!(
        script.outliers.deadline(),
        Some(script.at(now + 5_000)),
        "the past is forgiven"
    );
}

#[test]
fn a_low_success_rate_ejects_once_there_are_enough_outcomes() {
    let mut script = Script::new(4);
    // Fail, fail, succeed: never three in a row, 33 % good.
    for n in 0..6u64 {
        assert!(!script.fail(n * 100, 0, 2), "after {n} rounds");
        script.succeed(n * 100, 0);
    }
    assert!(script.fail(700, 0, 2), "20 outcomes, 6 good");
    // The same spread over more than the window never fills it.
    let mut script = Script::new(4);
    for n in 0..40u64 {
        assert!(!script.fail(n * 2_000, 0, 2), "after {n} rounds");
        script.succeed(n * 2_000, 0);
    }
}

#[test]
fn never_more_than_the_part_allowed_and_never_the_last() {
    for (members, allowed) in [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2), (10, 5)] {
        let mut script = Script::new(members);
        for key in 0..members {
            script.fail(0, key, 10);
        }
        assert_eq!(script.outliers.ejected().count(), allowed, "of {members}");
    }
}

#[test]
fn a_member_that_leaves_is_forgotten_and_strangers_do_not_count() {
    let mut script = Script::new(4);
    assert!(script.fail(0, 0, 3));
    script.outliers.set_members((1..4).map(member));
    assert_eq!(script.outliers.ejected().count(), 0);
    assert!(!script.fail(1, 0, 10), "no member");
    script.outliers.set_members((0..4).map(member));
    assert!(!script.fail(2, 0, 2), "its history is gone");
}

#[test]
fn memory_is_bounded() {
    let mut outliers = Outliers::default();
    outliers.set_members((0..2 * MEMBERS_MAX as u16).map(|port| (id("east"), [10, 0, 0, 1].into(), port)));
    assert_eq!(outliers.members.len(), MEMBERS_MAX);
}

#[test]
fn a_status_ejects_only_an_endpoint_whose_neighbours_do_better() {
    // (the status of the others, their calls between two failures, the failures that eject)
    for (others, between, expected) in [
        (200, 40, Some(3)),
        (200, 3, Some(8)),
        (404, 3, Some(8)),
        (503, 3, None),
        (200, 0, None),
    ] {
        let mut script = Script::new(4);
        let ejects = |_: &u32| {
            for call in 0..between {
                assert!(!script.answer(1 + call % 3, others));
            }
            script.answer(0, 500)
        };

        assert_eq!((1..100).find(ejects), expected, "{others} {between}");
    }
}

#[test]
fn errors_of_all_endpoints_rarely_eject_one() {
    let mut rng = StdRng::seed_from_u64(1);

    for failure_rate in [0.02, 0.25, 0.6, 0.95] {
        let mut script = Script::new(6);
        let mut call = || {
            script.answer(
                rng.random_range(0..6),
                if rng.random_bool(failure_rate) { 503 } else { 200 },
            )
        };

        let ejections = (0..5_000).filter(|_| call()).count();
        assert_eq!(ejections, 0, "{failure_rate}");
    }
}

#[test]
fn only_an_explicit_policy_ejects_a_whole_cluster() {
    for (is_explicit, expected) in [(false, 1), (true, 2)] {
        let mut script = Script::new(0);
        script.outliers.set_members([0, 1, 100, 101].map(member));
        if is_explicit {
            script.make_explicit(None);
        }

        script.fail(0, 0, 3);
        script.fail(0, 1, 3);
        assert_eq!(script.outliers.ejected().count(), expected);
    }
}

#[test]
fn an_explicit_policy_ejects_without_a_comparison() {
    let mut script = Script::new(4);
    script.make_explicit(None);

    assert_eq!(
        [500, 500, 500, 503, 503, 503].map(|status| script.answer(0, status)),
        [false, false, false, false, false, true]
    );
}
