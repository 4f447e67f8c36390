//! Drains.

mod preparation;

use tombolo_clusterset::operations::drain::{End, Rules, Schedule};
use tombolo_clusterset::operations::evidence::{Count, StepTally};

use super::*;

const STEP_MS: u64 = 60_000;

fn drain(name: &str, steps: &[u8], force: bool) -> Command {
    Command::StartDrain {
        cluster: cluster(name),
        schedule: Schedule {
            steps: steps.to_vec(),
            step_duration: Duration::from_millis(STEP_MS),
            error_budget: Share::of_steps(100).unwrap(),
            latency_budget: None,
            rules: Rules::LostPublicCalls,
        },
        force,
    }
}

impl Log {
    fn accepted(&self) -> u8 {
        self.state.members[&cluster("west")]
            .view
            .steering
            .accepted_percent
    }

    fn after(&mut self, ms: u64) -> u8 {
        self.now += ms;
        self.done(Command::Tick);
        // A restarted broker continues from the stored state.
        assert_eq!(
            decode_state(encode_state(&self.state).into()).unwrap(),
            self.state
        );
        self.accepted()
    }

    fn report(&mut self, by: &str, calls: u64, failures: u64) {
        let mut report = StepTally::new(self.state.running_drain().unwrap().step().unwrap());
        report.tally.total = Count {
            calls,
            failures,
            ..Count::default()
        };
        report
            .tally
            .services
            .insert(service("shop/cart"), report.tally.total);
        let batch = Batch {
            unix_ms: 0,
            commands: vec![Command::ReportDrain {
                cluster: cluster(by),
                report: Box::new(report),
            }],
        };
        let mut stored = decode_batch(encode_batch(&batch)).unwrap();
        self.done(stored.commands.remove(0));
    }

    fn reason(&self) -> &str {
        match &self.state.drains[&cluster("west")].end {
            Some(End::RolledBack(reason)) => reason,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_step_keeps_its_remaining_time_when_the_clock_is_corrected() {
    let mut log = Log::busy();
    log.done(drain("west", &[50, 0], false));

    for to_ms in [log.now + 600_000, log.now - 600_000] {
        log.now += 100;
        log.done(Command::CorrectClock { to_ms });
        log.now = to_ms;
        log.done(Command::CorrectClock { to_ms });
    }
    assert_eq!(log.state.next_expiry_ms(), Some(log.now + STEP_MS - 200));
}

#[test]
fn a_drain_passes_its_steps_and_stays() {
    let mut log = Log::busy();
    log.done(drain("west", &[50, 0], false));
    assert_eq!(log.state.next_expiry_ms(), Some(log.now + STEP_MS));
    assert_eq!(
        [STEP_MS - 1, 1, STEP_MS, STEP_MS].map(|ms| log.after(ms)),
        [100, 50, 0, 0]
    );
    assert_eq!(log.state.drains[&cluster("west")].end, Some(End::Completed));

    log.done(Command::LoseLease {
        cluster: cluster("west"),
    });
    log.done(create(9, "west"));
    let Command::Join(mut again) = replace(join(9, "west")) else {
        panic!("not a join")
    };
    again.description.unix_ms = log.now;
    log.done(Command::Join(again));
    assert_eq!(log.accepted(), 0, "a rebuilt cluster is still drained");
    log.done(Command::CancelDrain {
        cluster: cluster("west"),
    });
    assert_eq!(log.accepted(), 100);
}

#[test]
fn missing_reports_pause_and_failures_roll_back() {
    let mut log = Log::busy();
    log.done(drain("west", &[50, 0], false));
    log.report("east", 100, 0);
    assert_eq!(log.after(10 * STEP_MS), 100);
    assert!(
        log.state.next_expiry_ms().is_none_or(|at| at > log.now),
        "the leader does not spin"
    );
    log.report("east", 100, 0);
    assert_eq!(log.accepted(), 50);
    log.report("north", 100, 12);
    assert_eq!(log.accepted(), 100);
    assert!(
        log.reason().starts_with("12 of 100 calls to shop/cart failed"),
        "{}",
        log.reason()
    );
}

#[test]
fn a_lost_receiver_rolls_back_unless_it_returns_at_once() {
    let mut log = Log::busy();
    let east = cluster("east");
    log.done(drain("west", &[50, 0], false));
    log.done(Command::LoseLease {
        cluster: east.clone(),
    });
    assert_eq!(log.after(STEP_MS), 100);
    log.done(Command::RegainLease {
        cluster: east.clone(),
    });
    assert_eq!(log.accepted(), 50);
    log.done(Command::LoseLease { cluster: east });
    assert_eq!(log.after(STEP_MS + 3_000), 100);
    assert_eq!(log.reason(), "the receiving cluster east is lost");
}

#[test]
fn a_service_that_loses_its_other_exporters_rolls_back() {
    let mut log = Log::busy();
    log.done(drain("west", &[50, 0], false));
    assert_eq!(log.after(STEP_MS), 50);
    for name in ["east", "north"] {
        log.done(upsert_of(name, "shop/cart", 1, 0));
    }
    assert_eq!(log.after(STEP_MS), 100);
    assert!(
        log.reason().starts_with("shop/cart has no other place any more"),
        "{}",
        log.reason()
    );
}

#[test]
fn drains_are_refused_with_a_reason() {
    let mut log = Log::busy();
    log.done(upsert("west", "shop/alone", 1));
    let check = |log: &mut Log, command, reason: &str| {
        let refusal = log.refused(command).to_string();
        assert!(refusal.contains(reason), "{refusal}");
    };
    check(
        &mut log,
        drain("west", &[0], false),
        "calls to shop/alone cannot leave west",
    );
    check(&mut log, drain("nobody", &[0], false), "not a member");
    check(&mut log, drain("east", &[0, 50], false), "the steps must fall");
    log.done(drain("west", &[0], true));
    check(&mut log, drain("east", &[0], false), "a drain of west is running");
    check(
        &mut log,
        start(drill("north", "east", "shop/cart")),
        "a drain of west is running",
    );
    assert_eq!(log.after(STEP_MS), 0);
    log.state.begin_incarnation(NOW, 9, addresses(9));
    assert_eq!(
        (log.accepted(), log.reason()),
        (100, "the brokers were restored from a backup")
    );
}

#[test]
fn a_receiver_that_is_evicted_rolls_back_at_once() {
    let mut log = Log::busy();
    log.done(drain("west", &[0], false));
    assert_eq!(log.after(STEP_MS), 0);

    log.done(Command::Evict {
        cluster: cluster("east"),
    });
    assert_eq!(log.accepted(), 100);
    assert_eq!(log.reason(), "the receiving cluster east has left the clusterset");
}

#[test]
fn a_stored_drain_keeps_its_rules() {
    for rules in [
        Rules::Failures,
        Rules::AllAnswers,
        Rules::MovedCalls,
        Rules::PublicCalls,
        Rules::LostPublicCalls,
    ] {
        let mut start = drain("west", &[0], false);
        if let Command::StartDrain { schedule, .. } = &mut start {
            schedule.rules = rules;
        }

        let mut log = Log::busy();
        log.done(start);
        log.after(1);

        let stored = decode_state(encode_state(&log.state).into()).unwrap();
        assert_eq!(stored.running_drain().unwrap().schedule.rules, rules);
    }
}

#[test]
fn connections_are_closed_only_while_the_cluster_is_drained() {
    let close = || Command::CloseConnections {
        cluster: cluster("west"),
        after: Duration::from_secs(60),
    };
    let closing = |log: &Log| log.state.members[&cluster("west")].view.steering.closing;
    let mut log = Log::busy();

    log.done(drain("west", &[0], false));
    log.after(STEP_MS);
    assert!(log.refused(close()).to_string().contains("west is not drained"));

    log.after(STEP_MS);
    log.done(close());
    let id = log.index;
    log.after(1);
    assert_eq!(closing(&log).map(|closing| closing.id), Some(id));

    log.done(drain("west", &[100], false));
    assert_eq!(closing(&log), None);
}
