//! How busy and how fast an endpoint is, as the requests of this process see it, and the choice between two
//! endpoints.
//!
//! Only a request can show that an endpoint has recovered. So the choice is random, with odds by cost, and a
//! difference in latency fades when nothing confirms it.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rand::{Rng, RngExt};

use crate::model::call_result::{CallEnd, CallResult};

/// An estimate loses two thirds of its weight in this time. The largest difference is gone after three times
/// as long.
const DECAY: Duration = Duration::from_secs(5);

/// Least weight of a new sample. One slow response changes little, and several in a row change much.
const SAMPLE_WEIGHT_MIN: f32 = 0.125;

/// Added to each latency. Differences below it come from the scheduler.
const NOISE: Duration = Duration::from_millis(1);

/// Latencies that differ by less than this factor count as equal.
const TOLERANCE: f32 = 1.5;

/// A request that fails or gets a 4xx status counts at least like such a slow one. Otherwise an endpoint that
/// does so quickly would get most requests.
const FAILURE: Duration = Duration::from_secs(10);

/// The odds are the ratio of the costs to this power: at twice the cost, an endpoint gets one of nine
/// requests.
const SHARPNESS: i32 = 3;

/// A client leaves its endpoint after so many failures in a row, of any client. Single errors happen everywhere.
const KEPT_FAILURES_MAX: u32 = 3;

/// An abandoned request counts as such a failure once the endpoint has served nothing for so long. Clients also cancel requests
/// that they no longer need.
const KEPT_SILENCE_MAX: Duration = Duration::from_secs(2);

/// It leaves if other clients run so many times more requests there than the other endpoint would have.
const KEPT_REQUESTS_FACTOR: u32 = 3;

/// It leaves if the share of 4xx is so much higher than that of another endpoint that has answered. The pod may have lost its files.
const KEPT_REJECTIONS_GAP: f32 = 0.5;

/// That share is a moving average over so many requests.
const REJECTIONS_MEMORY: f32 = 16.0;

/// The load of one endpoint.
#[derive(Debug, Default)]
pub struct Load {
    pending: AtomicU32,
    results: Mutex<Results>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Results {
    /// None before the first response.
    latency: Option<Estimate>,
    /// The last requests that have all failed.
    failures: u32,
    /// When the first request began that was abandoned after the last served one.
    silent_since: Option<Instant>,
    /// The share of the recent requests that got a 4xx status.
    rejections: f32,
}

impl Results {
    /// How long the endpoint has served nothing, when a request is abandoned after `wait`.
    fn silence(&mut self, wait: Duration, now: Instant) -> Duration {
        let began = now.checked_sub(wait).unwrap_or(now);
        now.saturating_duration_since(*self.silent_since.get_or_insert(began))
    }
}

#[derive(Debug, Clone, Copy)]
struct Estimate {
    /// The moving average of the logarithm of the seconds. Unlike a plain average, it does not follow a few
    /// long polls.
    log: f32,
    updated: Instant,
}

impl Estimate {
    /// From 1 for a new estimate down to 0.
    fn weight(self, now: Instant) -> f32 {
        let age = now.saturating_duration_since(self.updated);
        (-age.div_duration_f32(DECAY)).exp()
    }
}

impl Load {
    /// The requests that run.
    pub fn pending(&self) -> u32 {
        self.pending.load(Ordering::Relaxed)
    }

    /// The share of the requests that this endpoint should get if the choice is between it and `other`.
    fn share_against(&self, other: &Self, now: Instant) -> f32 {
        let own = self.results().latency;
        let slower = match (own, other.results().latency) {
            (Some(own), Some(other)) => {
                let difference = (own.log - other.log) * own.weight(now).min(other.weight(now));
                (difference.abs() - TOLERANCE.ln()).max(0.0).copysign(difference)
            }
            _ => 0.0,
        };
        let busier = (self.pending() as f32 + 1.0) / (other.pending() as f32 + 1.0);
        1.0 / (1.0 + (slower.exp() * busier).powi(SHARPNESS))
    }

    /// Whether a client with a connection to this endpoint should use it, rather than open one to `other`. Its `own_requests`
    /// do not count, because they would move with it.
    pub(super) fn keeps_client(&self, own_requests: u32, other: &Self) -> bool {
        let own = *self.results();
        let others = *other.results();

        own.failures < KEPT_FAILURES_MAX
            && (others.latency.is_none() || own.rejections <= others.rejections + KEPT_REJECTIONS_GAP)
            && self.pending().saturating_sub(own_requests) <= KEPT_REQUESTS_FACTOR * (other.pending() + 1)
    }

    /// A request begins.
    pub fn begin(&self) {
        self.pending.fetch_add(1, Ordering::Relaxed);
    }

    /// A request has ended.
    pub fn end(&self) {
        self.pending.fetch_sub(1, Ordering::Relaxed);
    }

    /// Learns from a request. Its wait is the time to the head of its response.
    pub fn observe(&self, result: CallResult, now: Instant) {
        let CallResult { end, wait } = result;
        let mut results = self.results();

        if end.is_success() || end.is_rejection() {
            (results.failures, results.silent_since) = (0, None);
        } else if end != CallEnd::Abandoned || results.silence(wait, now) >= KEPT_SILENCE_MAX {
            results.failures = results.failures.saturating_add(1);
        }
        results.rejections += (f32::from(end.is_rejection()) - results.rejections) / REJECTIONS_MEMORY;

        let is_error = end.is_failure() || end.is_rejection();
        let latency = if is_error { wait.max(FAILURE) } else { wait };
        let seen = (latency + NOISE).as_secs_f32().ln();
        let log = match results.latency {
            // The response would have taken longer.
            Some(old) if seen < old.log && end == CallEnd::Abandoned => return,
            Some(old) => old.log + (seen - old.log) * (1.0 - old.weight(now)).max(SAMPLE_WEIGHT_MIN),
            None => seen,
        };
        results.latency = Some(Estimate { log, updated: now });
    }

    fn results(&self) -> MutexGuard<'_, Results> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Two different items at random. None if there are fewer.
pub fn two_random<'i, T>(items: &'i [T], rng: &mut impl Rng) -> Option<[&'i T; 2]> {
    if items.len() < 2 {
        return None;
    }

    let first = rng.random_range(0..items.len());
    let second = (first + rng.random_range(1..items.len())) % items.len();
    Some([&items[first], &items[second]])
}

/// Of two random `endpoints`, probably the one with the lower product of latency and pending requests.
pub fn least_latency<'e, E>(
    endpoints: &'e [E],
    load_of: impl Fn(&'e E) -> &'e Load,
    now: Instant,
    rng: &mut impl Rng,
) -> Option<&'e E> {
    let Some([first, second]) = two_random(endpoints, rng) else {
        return endpoints.first();
    };

    let is_better = rng.random::<f32>() < load_of(second).share_against(load_of(first), now);
    Some(if is_better { second } else { first })
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    fn success(wait: Duration) -> CallResult {
        let end = CallEnd::SUCCESS;
        CallResult { end, wait }
    }

    fn failure(wait: Duration) -> CallResult {
        let end = CallEnd::answered(503);
        CallResult { end, wait }
    }

    fn cancellation(wait: Duration) -> CallResult {
        let end = CallEnd::Abandoned;
        CallResult { end, wait }
    }

    fn not_found(wait: Duration) -> CallResult {
        let end = CallEnd::answered(404);
        CallResult { end, wait }
    }

    fn after(results: impl IntoIterator<Item = CallResult>) -> Load {
        let load = Load::default();
        let now = Instant::now();
        results.into_iter().for_each(|result| load.observe(result, now));
        load
    }

    #[test]
    fn a_client_leaves_only_an_endpoint_that_fails_again_and_again() {
        let healthy = after([success(MS)]);

        for (results, is_kept) in [
            (vec![failure(MS); 2], true),
            (vec![failure(MS); 3], false),
            (vec![cancellation(100 * MS); 10], true),
            (vec![cancellation(2 * SECOND); 3], false),
            ([failure(MS), failure(MS), success(MS)].repeat(10), true),
            (vec![success(60 * SECOND); 10], true),
            (vec![not_found(MS); 10], true),
            (vec![not_found(MS); 11], false),
        ] {
            assert_eq!(
                after(results.clone()).keeps_client(0, &healthy),
                is_kept,
                "{results:?}"
            );
        }

        let lookup = || after(vec![not_found(MS); 100]);
        assert!(lookup().keeps_client(0, &lookup()), "all pods answer 404");
        assert!(
            lookup().keeps_client(0, &Load::default()),
            "no other pod was asked"
        );
    }

    #[test]
    fn only_the_requests_of_other_clients_drive_a_client_away() {
        let own = Load::default();
        let idle = Load::default();
        (0..24).for_each(|_| own.begin());

        let is_kept = [24, 21, 20].map(|own_requests| own.keeps_client(own_requests, &idle));
        assert_eq!(is_kept, [true, true, false]);
    }

    /// Two endpoints that get one request after the other. The second one always answers after `usual`.
    struct Pair {
        loads: [Load; 2],
        usual: Duration,
        every: Duration,
        now: Instant,
        rng: StdRng,
    }

    impl Pair {
        fn new(usual: Duration, every: Duration) -> Self {
            Self {
                loads: Default::default(),
                usual,
                every,
                now: Instant::now(),
                rng: StdRng::seed_from_u64(1),
            }
        }

        /// Sends requests for `time`. Returns the share of the first endpoint, whose requests end as `first`
        /// says.
        fn run(&mut self, time: Duration, mut first: impl FnMut() -> CallResult) -> f32 {
            let end = self.now + time;
            let mut counts = [0.0; 2];
            while self.now < end {
                let share = self.loads[0].share_against(&self.loads[1], self.now);
                let (chosen, sample) = if self.rng.random::<f32>() < share {
                    (0, first())
                } else {
                    (1, success(self.usual))
                };
                self.loads[chosen].observe(sample, self.now);
                counts[chosen] += 1.0;
                self.now += self.every;
            }
            counts[0] / (counts[0] + counts[1])
        }
    }

    #[test]
    fn an_equal_endpoint_has_half_of_its_share_again_within_30_seconds() {
        let troubles = [
            success(SECOND),
            success(600 * SECOND),
            failure(MS),
            cancellation(30 * SECOND),
        ];
        for usual in [MS / 10, 20 * MS, SECOND] {
            for every in [MS, 100 * MS] {
                for (trouble, lasts) in troubles.into_iter().flat_map(|one| [(one, 1), (one, 120)]) {
                    let mut pair = Pair::new(usual, every);
                    pair.run(10 * SECOND, || success(usual));
                    pair.loads[0].observe(trouble, pair.now);
                    pair.run(lasts * SECOND, || trouble);
                    pair.run(20 * SECOND, || success(usual));
                    let share = pair.run(10 * SECOND, || success(usual));
                    assert!(share > 0.25, "{share}: {usual:?} {every:?} {trouble:?} {lasts}");
                }
            }
        }
    }

    #[test]
    fn a_slow_failing_or_silent_endpoint_gets_few_requests() {
        for trouble in [
            success(500 * MS),
            failure(MS),
            not_found(MS),
            cancellation(SECOND),
        ] {
            let share = Pair::new(20 * MS, 10 * MS).run(60 * SECOND, || trouble);
            assert!(share < 0.02, "{share}: {trouble:?}");
        }
    }

    #[test]
    fn rare_errors_do_not_take_an_endpoint_out_of_use() {
        let mut count = 0;
        let share = Pair::new(MS, MS).run(60 * SECOND, || {
            count += 1;
            match count % 100 {
                0 => failure(MS),
                _ => success(MS),
            }
        });
        assert!(share > 0.35, "{share}");
    }

    #[test]
    fn pending_requests_raise_the_cost() {
        let now = Instant::now();
        let busy = Load::default();
        let idle = Load::default();
        assert_eq!(busy.share_against(&idle, now), 0.5);
        busy.begin();
        assert_eq!(busy.share_against(&idle, now), 1.0 / 9.0);
        busy.end();
        assert_eq!(busy.share_against(&idle, now), 0.5);
    }
}
