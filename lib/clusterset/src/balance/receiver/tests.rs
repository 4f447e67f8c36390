//! Single rules. The goodput test has queues, many callers and own callers.

use std::time::Duration;

use super::*;
use crate::model::call_result::CallEnd;

/// Opens up to `count` calls at once, and ends each so after `wait_ms`. Returns how many were admitted.
fn burst(receiver: &mut Receiver, count: usize, end: CallEnd, wait_ms: u64) -> usize {
    let now = Instant::now();
    let wait = Duration::from_millis(wait_ms);
    let admitted: Vec<_> = (0..count).filter_map(|_| receiver.admit(now)).collect();

    for call in admitted.iter().rev() {
        receiver.finish(*call, CallResult { end, wait }, now);
    }
    admitted.len()
}

/// It has answered few calls promptly, and then more calls slowly.
fn with_a_queue() -> Receiver {
    let mut receiver = Receiver::default();
    for _ in 0..20 {
        burst(&mut receiver, 4, CallEnd::SUCCESS, 100);
    }

    burst(&mut receiver, 20, CallEnd::SUCCESS, 900);
    receiver
}

#[test]
fn only_timeouts_in_a_queue_set_a_limit() {
    let table = [
        (CallEnd::Abandoned, 1_000, true),
        (CallEnd::answered(504), 1_000, true),
        (CallEnd::Abandoned, 200, false),
        (CallEnd::Abandoned, 30_000, false),
        (CallEnd::answered(503), 1_000, false),
        (CallEnd::answered(429), 1_000, false),
        (CallEnd::Broken, 1_000, false),
        (CallEnd::SUCCESS, 5_000, false),
    ];

    for (end, wait_ms, is_limited) in table {
        let mut receiver = with_a_queue();
        assert_eq!(burst(&mut receiver, 200, end, wait_ms), 200);
        assert_eq!(
            receiver.limit().is_some(),
            is_limited,
            "{end:?} after {wait_ms} ms"
        );
    }
}

#[test]
fn prompt_answers_end_the_limit() {
    let mut receiver = with_a_queue();
    burst(&mut receiver, 200, CallEnd::Abandoned, 1_000);
    assert!(burst(&mut receiver, 200, CallEnd::SUCCESS, 900) < 10);

    for _ in 0..100 {
        burst(&mut receiver, 1, CallEnd::SUCCESS, 100);
    }
    assert_eq!(burst(&mut receiver, 200, CallEnd::SUCCESS, 100), 200);
}

#[test]
fn the_limit_lasts_while_it_refuses_calls_and_ends_after_a_quiet_time() {
    let mut receiver = with_a_queue();
    burst(&mut receiver, 200, CallEnd::Abandoned, 1_000);
    let start = Instant::now();
    let mut admitted_after = |seconds| {
        let now = start + Duration::from_secs(seconds);
        (0..100).filter_map(|_| receiver.admit(now)).count()
    };

    for seconds in [5, 10, 15, 20] {
        assert!(admitted_after(seconds) < 10, "after {seconds} s");
    }
    assert_eq!(admitted_after(31), 100);
}

#[test]
fn idle_streams_do_not_fill_the_limit_for_ever() {
    let mut receiver = with_a_queue();
    let start = Instant::now();
    let streams = (0..100).filter_map(|_| receiver.admit(start)).count();
    burst(&mut receiver, 100, CallEnd::Abandoned, 1_000);
    assert_eq!((streams, receiver.admit(start)), (100, None));

    let later = start + Duration::from_secs(5);
    let result = CallResult {
        end: CallEnd::SUCCESS,
        wait: Duration::from_millis(100),
    };
    for _ in 0..10 {
        let call = receiver.admit(later).unwrap();
        receiver.finish(call, result, later);
    }
}

#[test]
fn both_limits_follow_the_pods() {
    let mut receiver = with_a_queue();
    burst(&mut receiver, 200, CallEnd::Abandoned, 1_000);
    let limit = receiver.limit().unwrap();

    receiver.configure(None, 4.0);
    assert_eq!(receiver.limit(), Some(4.0 * limit));

    receiver.configure(Some(2.0), 4.0);
    assert_eq!(burst(&mut receiver, 200, CallEnd::Abandoned, 1_000), 8);
    assert_eq!(burst(&mut receiver, 200, CallEnd::SUCCESS, 100), 8);
}

#[test]
fn a_cap_is_the_mean_of_the_open_calls_under_any_load() {
    for cap in [0.0, 0.25, 1.0, 1.5] {
        let mut receiver = Receiver::default();
        receiver.configure(Some(cap), 1.0);

        // A call arrives each millisecond for 100 s, and is open for 100 ms.
        let start = Instant::now();
        let result = CallResult {
            end: CallEnd::SUCCESS,
            wait: Duration::from_millis(100),
        };
        let mut open: Vec<(Instant, Ticket)> = Vec::new();
        let mut sum = 0;

        for now in (0..100_000).map(|ms| start + Duration::from_millis(ms)) {
            for (_, call) in open.extract_if(.., |(ends, _)| *ends <= now) {
                receiver.finish(call, result, now);
            }
            open.extend(receiver.admit(now).map(|call| (now + result.wait, call)));
            sum += open.len();
        }

        let mean = sum as f64 / 100_000.0;
        assert!((mean - cap).abs() < 0.02, "{mean} instead of {cap}");
    }
}
