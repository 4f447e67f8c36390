//! Limits the open calls that a cluster takes from other clusters. Only the receiver sees all of them.
//!
//! A call is *open* until its response begins. Its *load* is the number of open calls at its arrival, with itself.
//!
//! An export can state a *cap*, which protects the cluster's own callers. Without one, an adaptive limit only ends a collapse:
//!
//! 1. There is no limit at first.
//! 2. In a *collapse*, calls are answered less than a quarter as often as at some lower load. A timeout then cuts the limit to a
//!    third of its load.
//! 3. While a limit exists and answers are slower than at the lowest loads, other timeouts trim it.
//! 4. Each answer raises the limit: slowly in that state, and otherwise quickly. Far above the open calls, the limit ends.
//! 5. The limit also ends after a quiet time without refusals. Otherwise a standby would keep it until the next failover.
//!
//! For example, all calls were answered while up to 7 were open. Now 60 are open, and nearly all time out in a queue. The limit
//! falls to 20, and further timeouts lower it until the queue is shorter than the callers' deadline.
//!
//! Errors never lower the limit, because they show no queue. Idle streams can fill it for ever. So a *probe* passes when no call has
//! been admitted for three times the answers' wait, and its answer raises the limit to its load.

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use crate::model::call_result::{CallClass, CallResult};

/// Shares are moving averages over so many calls.
const MEMORY: f64 = 32.0;

/// A mean wait needs so many answers.
const ANSWERS_MIN: f64 = 8.0;

/// Two shares differ clearly if they are further apart than this gap plus so many standard errors.
const CLEAR_GAP: f64 = 0.05;
const CLEAR_STANDARD_ERRORS: f64 = 2.5;

/// A queue delays all calls. So a timeout shows one only after these multiples of the answers' wait. An earlier call was cancelled,
/// and a later one has hung by itself.
const QUEUED: std::ops::Range<f64> = 1.0..3.0;

/// Calls have collapsed below this part of the answers that they got at a lower load.
const COLLAPSE: f64 = 0.25;

/// The parts of a call's load that a cut and a trim leave.
const CUT: f64 = 1.0 / 3.0;
const TRIM: f64 = 0.75;

/// Answers are slow from so many times their wait at the lowest loads.
const SLOW: f64 = 1.25;

/// What an answer adds to the limit.
const QUICK_GROWTH: f64 = 0.25;
const SLOW_GROWTH: f64 = 0.01;

/// The limit ends at so many times the open calls.
const HEADROOM: f64 = 8.0;

/// The quiet time is so many times the wait of the last timeout that lowered the limit.
const QUIET_WAITS: u32 = 10;

/// The longest rest of a cap's fraction. Otherwise one long poll would close a small cap for hours.
const REST_MAX: Duration = Duration::from_secs(60);

/// The levels of load are 1, 2 to 3, 4 to 7, and so on. The last one begins at 32,768 open calls.
const LEVELS: usize = 16;

/// The calls of other clusters to one port, as one sidecar or gateway sees them.
///
/// Call [`Self::configure`] when the export changes, and [`Self::admit`] for each call. Call [`Self::finish`] once for each
/// admitted call.
#[derive(Debug, Clone)]
pub struct Receiver {
    open: u32,
    /// The number of ready pods whose calls this process limits.
    pods: f64,
    cap_per_pod: Option<f64>,
    /// The fraction of a cap is a place that is in use for that part of the time. This is its use beyond that part, in seconds. At
    /// 0.25, the place rests three times as long as a call was open in it.
    overuse: f64,
    /// When `overuse` was computed.
    settled_at: Option<Instant>,
    /// Infinite if there is none.
    adaptive_limit: f64,
    /// When that limit was last lowered or has refused a call, and the quiet time that ends it.
    needed: Option<(Instant, Duration)>,
    last_admission: Option<Instant>,
    recent: Results,
    by_level: [Results; LEVELS],
}

/// An open call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    load: u32,
    is_probe: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Results {
    /// The share of the calls that did not time out.
    in_time: Mean,
    /// The wait of the answers, in seconds.
    wait: Mean,
}

#[derive(Debug, Clone, Copy, Default)]
struct Mean {
    count: f64,
    value: f64,
}

impl Default for Receiver {
    fn default() -> Self {
        Self {
            open: 0,
            pods: 1.0,
            cap_per_pod: None,
            overuse: 0.0,
            settled_at: None,
            adaptive_limit: f64::INFINITY,
            needed: None,
            last_admission: None,
            recent: Results::default(),
            by_level: Default::default(),
        }
    }
}

impl Receiver {
    /// Sets the stated cap and the number of `pods`. A sidecar has one pod, and a gateway has its share of the ready pods.
    /// Both limits grow with that number.
    pub fn configure(&mut self, cap_per_pod: Option<f64>, pods: f64) {
        self.adaptive_limit = (self.adaptive_limit * pods / self.pods).max(1.0);
        self.cap_per_pod = cap_per_pod;
        self.pods = pods;
    }

    /// The calls that may be open. None if there is no limit now.
    #[must_use]
    pub fn limit(&self) -> Option<f64> {
        self.cap()
            .or(self.adaptive_limit.is_finite().then_some(self.adaptive_limit))
    }

    /// Opens a call. None: it must be refused.
    pub fn admit(&mut self, now: Instant) -> Option<Ticket> {
        self.settle(now);
        if self
            .needed
            .take_if(|(at, quiet)| now.saturating_duration_since(*at) > *quiet)
            .is_some()
        {
            self.adaptive_limit = f64::INFINITY;
        }

        let places = match self.cap() {
            Some(cap) if self.overuse > 0.0 => cap,
            Some(cap) => cap.ceil(),
            None => self.adaptive_limit,
        };
        let load = self.open + 1;
        let is_probe = f64::from(load) > places;
        if is_probe && !self.needs_probe(now) {
            self.needed = self.needed.map(|(_, quiet)| (now, quiet));
            return None;
        }

        self.open = load;
        self.last_admission = Some(now);
        Some(Ticket { load, is_probe })
    }

    /// The response to `call` has begun, or the call has ended without one.
    pub fn finish(&mut self, call: Ticket, result: CallResult, now: Instant) {
        self.settle(now);
        self.open -= 1;

        if self.cap_per_pod.is_none() {
            self.learn(call, result, now);
        }
    }

    fn settle(&mut self, now: Instant) {
        let Some((cap, last)) = self.cap().zip(self.settled_at.replace(now)) else {
            return;
        };

        let excess = f64::from(f64::from(self.open) > cap) - cap.fract();
        let overuse = self.overuse + excess * now.saturating_duration_since(last).as_secs_f64();
        self.overuse = overuse.clamp(0.0, cap.fract() * REST_MAX.as_secs_f64());
    }

    fn needs_probe(&self, now: Instant) -> bool {
        let is_overdue =
            |last| now.saturating_duration_since(last).as_secs_f64() > QUEUED.end * self.recent.wait.value;
        self.cap_per_pod.is_none() && self.last_admission.is_some_and(is_overdue)
    }

    fn cap(&self) -> Option<f64> {
        Some(self.cap_per_pod? * self.pods)
    }

    fn learn(&mut self, call: Ticket, result: CallResult, now: Instant) {
        let Ticket { load, is_probe } = call;
        let is_answer = !result.end.is_timeout();
        if is_answer && matches!(result.end.class(), CallClass::Failure | CallClass::RateLimit) {
            return;
        }

        let level = (load.ilog2() as usize).min(LEVELS - 1);
        let wait = result.wait.as_secs_f64();
        self.recent.in_time.add(f64::from(is_answer), MEMORY);
        self.by_level[level].in_time.add(f64::from(is_answer), MEMORY);

        if is_answer {
            self.recent.wait.add(wait, ANSWERS_MIN);
            self.by_level[level].wait.add(wait, MEMORY);
            if is_probe {
                self.adaptive_limit = self.adaptive_limit.max(load.into());
            }
            self.grow();
        } else if QUEUED.contains(&(wait / self.recent.wait.value)) {
            self.shrink(load, level, (now, result.wait * QUIET_WAITS));
        }
    }

    fn grow(&mut self) {
        self.adaptive_limit += if self.is_limited_and_slow() {
            SLOW_GROWTH
        } else {
            QUICK_GROWTH
        };

        if self.adaptive_limit > HEADROOM * f64::from(self.open + 1) {
            self.adaptive_limit = f64::INFINITY;
        }
    }

    fn shrink(&mut self, load: u32, level: usize, needed: (Instant, Duration)) {
        let part = if self.has_collapsed(level) {
            CUT
        } else if self.is_limited_and_slow() {
            TRIM
        } else {
            return;
        };

        self.adaptive_limit = self.adaptive_limit.min(part * f64::from(load)).max(1.0);
        self.needed = Some(needed);
    }

    fn is_limited_and_slow(&self) -> bool {
        if self.adaptive_limit.is_infinite() {
            return false;
        }

        let mut at_lowest_loads = Mean::default();
        for level in &self.by_level {
            if at_lowest_loads.count < ANSWERS_MIN {
                at_lowest_loads = at_lowest_loads.with(level.wait);
            }
        }
        self.recent.wait.value >= SLOW * at_lowest_loads.value
    }

    /// Compares the recent calls with all those up to each level below `level`.
    fn has_collapsed(&self, level: usize) -> bool {
        let recent = self.recent.in_time;
        let mut lower = Mean::default();

        self.by_level[..level].iter().any(|one| {
            lower = lower.with(one.in_time);
            recent.value < COLLAPSE * lower.value && lower.is_clearly_above(recent)
        })
    }
}

impl Mean {
    fn add(&mut self, value: f64, memory: f64) {
        self.count = (self.count + 1.0).min(memory);
        self.value += (value - self.value) / self.count;
    }

    fn with(self, other: Self) -> Self {
        let count = self.count + other.count;
        let value = (self.count * self.value + other.count * other.value) / count.max(1.0);

        Self { count, value }
    }

    /// For shares. One added success and one added failure keep a few equal results from looking certain.
    fn is_clearly_above(self, other: Self) -> bool {
        let doubt = Self {
            count: 2.0,
            value: 0.5,
        };
        let pooled = self.with(other).with(doubt).value;
        let variance = pooled * (1.0 - pooled) * (1.0 / self.count + 1.0 / other.count);

        self.value - other.value > CLEAR_GAP + CLEAR_STANDARD_ERRORS * variance.sqrt()
    }
}
