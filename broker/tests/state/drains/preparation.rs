//! Drains that wait for pods.

use tombolo_clusterset::model::capacity::{Capacity, Constraint};

use super::*;

fn sized(name: &str, ready: u8, usual: u32, limit: u32, constraint: Constraint) -> Command {
    let mut export = export(name, "shop/web", ready.into());
    for (endpoint, at) in export.slices[0].endpoints.iter_mut().zip(0..ready) {
        endpoint.address = [10, 0, 0, at].into();
    }
    export.capacity = Some(Capacity {
        deployer: None,
        usual,
        limit,
        constraint,
        is_failing: false,
    });
    Command::Upsert {
        epoch: 1,
        export: Box::new(export),
    }
}

/// West has six pods.
fn draining(standby: u8, limit: u32, force: bool) -> Log {
    let mut log = Log::busy();
    log.done(sized("west", 6, 6, 30, Constraint::Range));
    log.done(sized("east", standby, standby.into(), limit, Constraint::Range));
    log.done(drain("west", &[0], force));
    log
}

#[test]
fn a_drain_and_an_undrain_wait_for_their_pods() {
    for standby in [0, 1] {
        let mut log = draining(standby, 30, false);
        log.done(sized("east", standby + 5, standby.into(), 30, Constraint::Range));
        assert_eq!(log.after(2 * STEP_MS), 100);
        assert_eq!(
            log.state.next_expiry_ms().map(|at| at <= log.now + 8 * STEP_MS),
            Some(true)
        );
        log.done(sized("east", standby + 6, standby.into(), 30, Constraint::Range));
        assert_eq!([0, STEP_MS].map(|ms| log.after(ms)), [0, 0]);

        log.done(sized("west", 1, 6, 30, Constraint::Range));
        log.done(drain("west", &[100], false));
        assert_eq!(log.after(2 * STEP_MS), 0);
        log.done(sized("west", 6, 6, 30, Constraint::Range));
        assert_eq!(log.accepted(), 100);
    }
}

#[test]
fn a_shortage_ends_a_drain_before_a_call_moves() {
    for (limit, constraint, waits, reason) in [
        (
            3,
            Constraint::Quota,
            false,
            "lacks room for 4 of its pods: east can run 3 (a ResourceQuota",
        ),
        (3, Constraint::Nodes, true, "no node has room"),
        (
            30,
            Constraint::Range,
            true,
            "shop/web in east has 3 of 7 pods ready",
        ),
    ] {
        let mut log = draining(1, 30, true);
        log.done(sized("east", 3, 1, limit, constraint));
        assert_eq!(log.after(10 * STEP_MS - 1), 100);
        assert_eq!(log.state.running_drain().is_some(), waits);

        assert_eq!(log.after(1), 100);
        assert!(log.reason().contains(reason), "{}", log.reason());
    }
}

#[test]
fn force_accepts_a_known_shortage_but_waits_for_the_pods_that_fit() {
    assert!(draining(1, 3, false).reason().contains("tombolo.io/replicas"));

    let mut log = draining(1, 3, true);
    assert_eq!(log.after(2 * STEP_MS), 100);
    log.done(sized("east", 3, 1, 3, Constraint::Range));
    assert_eq!(log.accepted(), 0);
}
