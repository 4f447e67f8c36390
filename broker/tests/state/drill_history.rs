//! The records of drills.

use tombolo_clusterset::operations::drill::history::{DrillRecord, Outcome, RecordedResult, Starter};

use super::*;

pub(crate) fn starter(is_scheduled: bool) -> Starter {
    Starter {
        operator: "kim".to_owned(),
        is_scheduled,
    }
}

fn start_by(is_scheduled: bool) -> Command {
    Command::StartDrill {
        drill: Box::new(drill("north", "east", "shop/cart")),
        force: false,
        starter: Some(starter(is_scheduled)),
    }
}

fn judge(id: u64, outcome: Outcome) -> Command {
    Command::JudgeDrill {
        id: DrillId(id),
        result: RecordedResult::new(outcome, String::new()),
    }
}

fn skip() -> DrillRecord {
    DrillRecord {
        drill: drill("north", "east", "shop/cart"),
        unix_ms: 7,
        starter: starter(true),
        result: Some(RecordedResult::new(
            Outcome::Skipped,
            "west is drained".to_owned(),
        )),
        is_repaired: false,
    }
}

fn verdicts(log: &Log) -> Vec<&'static str> {
    log.state
        .drills
        .history
        .iter()
        .map(DrillRecord::verdict)
        .collect()
}

#[test]
fn a_drill_is_recorded_when_it_begins_and_gets_one_verdict() {
    let mut log = Log::busy();
    log.done(start_by(true));
    let id = log.index;
    assert_eq!(verdicts(&log), ["unjudged"]);
    assert_eq!(
        log.refused(judge(id + 1, Outcome::Passed)),
        Refusal::DrillUnrecorded(id + 1)
    );

    log.done(judge(id, Outcome::Failed));
    log.done(judge(id, Outcome::Failed));
    assert_eq!(log.refused(judge(id, Outcome::Passed)), Refusal::DrillJudged(id));

    log.done(Command::SkipDrill(Box::new(skip())));
    assert_eq!(verdicts(&log), ["failed", "skipped"]);
    assert!(
        log.state
            .drills
            .history
            .iter()
            .all(|record| record.unix_ms == log.now)
    );

    let stored = decode_state(encode_state(&log.state).into()).unwrap();
    assert_eq!(stored.drills, log.state.drills);
}

#[test]
fn skips_push_out_neither_the_last_proof_nor_a_failure() {
    let mut log = Log::busy();
    for outcome in [Outcome::Passed, Outcome::Passed, Outcome::Failed] {
        log.done(start_by(true));
        let id = log.index;
        log.done(Command::StopDrill { id: DrillId(id) });
        log.done(judge(id, outcome));
    }

    log.state
        .drills
        .history
        .resize(limits::DRILL_RECORDS_KEPT, skip());
    for _ in 0..3 {
        log.done(Command::SkipDrill(Box::new(skip())));
    }

    assert_eq!(verdicts(&log).len(), limits::DRILL_RECORDS_KEPT);
    assert_eq!(verdicts(&log)[..3], ["passed", "failed", "skipped"]);
}
