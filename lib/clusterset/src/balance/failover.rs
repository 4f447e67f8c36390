//! Moves calls from a cluster to another one that serves clearly more of them, and back.
//!
//! A *planned* cluster gets calls from the [plan](crate::balance::select), and a *standby* gets none. A cluster's *success rate* is
//! the share of its last calls that got a status below 400. Its *window* is a limit of open calls, as in TCP.
//!
//! 1. A call goes to its planned cluster if it fits into the window there, else to the best other one, else it stays.
//! 2. A planned cluster has no window until its success rate is clearly below another's. Then failures shrink its window, and
//!    answers open it again. A standby has no window, because [it can cap its calls itself](super::receiver).
//! 3. While a planned cluster fails calls or has a window, up to 3 % of its calls probe a random pod of any cluster. Probes
//!    reach no later priority than moved calls would.
//! 4. A cluster is *dead* from ten failures in a row until its next answer. Only probes move to it. If it is planned and worse, it
//!    gets one probe at a time, and each failure pauses the probes.
//!
//! For example, `east` is planned and hangs while 20 calls are open. Its success rate falls to 80 % after seven timeouts, and
//! `west` has 100 %. So `east` gets a window of its open calls, and each further timeout shrinks it. New calls go to `west`.
//! Probes show when `east` has recovered.
//!
//! A *rejection* is a response with a status of 4xx. It moves no calls away from a planned cluster. Otherwise a client that gets 429
//! could bypass the rate limit through another cluster. Another cluster may reject as many calls as the planned one did, and further
//! rejections count against it. For example, `east` has answered 90 % of its lookups with 404. Calls then move to a standby that
//! does the same, but not to one that answers only 403 for a service without such lookups.
//!
//! The fraction of a window is a probability. At 0.1, a cluster without open calls gets one call in ten. So hundreds of callers
//! can share one pod.

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use rand::{Rng, RngExt};

use super::places::Place;
use crate::model::call_result::{CallEnd, CallResult};
use crate::model::name::ClusterId;

/// A success rate is a moving average over so many calls.
const MEMORY: f64 = 32.0;

/// A cluster that was never tried counts as having served so many calls. Otherwise a new caller would never try a standby.
const ASSUMED_SUCCESSES: f64 = 3.0;

/// Two success rates differ clearly if they are further apart than this gap plus so many standard errors.
const CLEAR_GAP: f64 = 0.05;
const CLEAR_STANDARD_ERRORS: f64 = 2.5;

/// The largest share of probes. It is also the smallest window of a cluster that is as large as the planned ones.
const PROBE_SHARE: f64 = 0.03;

/// A failure takes so much from a window. An answer adds 1, unless the cluster is clearly worse than another.
const CUT: f64 = 0.5;

/// The window of such a cluster still grows slowly, while it fails at most about this share of the calls more than the best other one.
const TOLERATED_FAILURES: f64 = 0.1;

/// A planned cluster loses its window when that is so many times the open calls of the caller.
const HEADROOM: f64 = 3.0;

/// A cluster is dead after so many failures in a row.
const DEAD_AFTER: u32 = 10;

/// When a dead cluster answers, its past counts as so many calls. Otherwise a quiet caller would need minutes to see a recovery.
const SAMPLES_AFTER_DEATH: f64 = 8.0;

/// A failure in a dead cluster pauses the probes for so many times its wait. So a worker loses a tenth of its time to them.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_secs(5);

/// The longest pause. It is also the longest wait for the result of a probe, which may have no deadline.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// What one caller knows about the clusters of one service port.
///
/// Call [`Self::set_places`] when the plan changes, and [`Self::choose`] for each call. Call [`Self::begin`] when the call is
/// sent, and then [`Self::finish`] once.
#[derive(Debug, Default)]
pub struct Failover {
    /// In the order of preference.
    clusters: Vec<Cluster>,
    /// The open calls to clusters that have left the plan. They count again if their cluster returns.
    open_elsewhere: Vec<(ClusterId, u32)>,
}

#[derive(Debug)]
struct Cluster {
    place: Place,
    /// Its pods, divided by those of the planned clusters.
    size: f64,
    /// Infinite if it has none.
    window: f64,
    open: u32,
    success_rate: f64,
    rejection_rate: f64,
    /// The calls behind these rates, at most [`MEMORY`].
    samples: f64,
    /// The share of rejections among its answers. Failures do not change it.
    usual_rejections: f64,
    failures_in_row: u32,
    /// None unless it is dead and worse.
    paused_until: Option<Instant>,
}

impl Failover {
    /// Calls may use `places` from now on. A cluster that has been away begins anew.
    pub fn set_places(&mut self, places: Vec<Place>) {
        let planned_pods: usize = places
            .iter()
            .filter(|one| one.is_planned)
            .map(|one| one.pods)
            .sum();
        let mut before = std::mem::take(&mut self.clusters);

        for place in places {
            let size = place.pods as f64 / planned_pods.max(1) as f64;
            let mut cluster = Cluster::new(place, size);

            if let Some(at) = before
                .iter()
                .position(|old| old.place.cluster == cluster.place.cluster)
            {
                cluster.continue_from(&before.remove(at));
            }
            let returned = self
                .open_elsewhere
                .extract_if(.., |(id, _)| *id == cluster.place.cluster);
            cluster.open += returned.map(|(_, open)| open).sum::<u32>();
            self.clusters.push(cluster);
        }

        let left = before.into_iter().filter(|old| old.open > 0);
        self.open_elsewhere
            .extend(left.map(|old| (old.place.cluster, old.open)));
    }

    /// The cluster for a call that the plan has drawn for `planned`. None: the call stays there.
    pub fn choose(&self, planned: &ClusterId, now: Instant, rng: &mut impl Rng) -> Option<&ClusterId> {
        let planned = &self.clusters[self.position(planned)?];
        let doubt = if planned.has_window() {
            1.0
        } else {
            1.0 - planned.answer_rate()
        };

        let drawn = if doubt > 0.0 && rng.random::<f64>() < PROBE_SHARE * doubt {
            Some(self.of_random_pod(planned, rng).unwrap_or(planned))
        } else {
            planned.has_room(rng).then_some(planned)
        };

        let chosen = drawn.filter(|one| !one.is_paused(now)).or_else(|| {
            let open = self.alternatives(planned);
            planned.best_of(open.filter(|other| !other.is_paused(now) && other.has_room(rng)))
        })?;
        (!std::ptr::eq(chosen, planned)).then_some(&chosen.place.cluster)
    }

    /// The cluster for the last retry of a call that has `failed` in its present one. None if all others are clearly worse.
    #[must_use]
    pub fn choose_for_retry(&self, failed: &ClusterId) -> Option<&ClusterId> {
        let failed = &self.clusters[self.position(failed)?];
        let best = failed.best_of(self.alternatives(failed))?;

        Some(&best.place.cluster)
    }

    /// The cluster for a call of `planned` that the clusters in `refused` have not taken. `planned` itself comes last. None if all
    /// that remain serve almost no call.
    #[must_use]
    pub fn choose_after_refusal(&self, planned: &ClusterId, refused: &[ClusterId]) -> Option<&ClusterId> {
        let planned = &self.clusters[self.position(planned)?];
        let remains =
            |one: &&Cluster| !refused.contains(&one.place.cluster) && planned.rate_of(one) > CLEAR_GAP;
        let best = planned.best_of(self.others(planned).chain([planned]).filter(remains))?;

        Some(&best.place.cluster)
    }

    /// The planned clusters that are dead and worse. A cluster is left out when no call has probed it for a minute after its pause.
    pub fn dead_clusters(&self, now: Instant) -> impl Iterator<Item = &ClusterId> {
        self.clusters
            .iter()
            .filter(move |one| one.paused_until.is_some_and(|until| now < until + PAUSE_MAX))
            .map(|one| &one.place.cluster)
    }

    /// A call to `cluster` is open from `now` on.
    pub fn begin(&mut self, cluster: &ClusterId, now: Instant) {
        if let Some(at) = self.position(cluster) {
            let cluster = &mut self.clusters[at];
            cluster.open += 1;
            cluster.paused_until = cluster.paused_until.map(|_| now + PAUSE_MAX);
        } else if let Some((_, open)) = self.open_elsewhere.iter_mut().find(|(id, _)| id == cluster) {
            *open += 1;
        } else {
            self.open_elsewhere.push((cluster.clone(), 1));
        }
    }

    /// Records the end of a call to `cluster`. Without a `result`, only the number of open calls changes.
    pub fn finish(&mut self, cluster: &ClusterId, result: Option<CallResult>, now: Instant) {
        let Some(at) = self.position(cluster) else {
            return self.open_elsewhere.retain_mut(|(id, open)| {
                *open -= u32::from(id == cluster);
                *open > 0
            });
        };

        if let Some(result) = result {
            self.learn(at, result, now);
        }
        self.clusters[at].open = self.clusters[at].open.saturating_sub(1);
    }

    fn learn(&mut self, at: usize, result: CallResult, now: Instant) {
        self.clusters[at].count(result.end);
        let own = &self.clusters[at];
        if !own.place.is_planned {
            return;
        }

        let best = self
            .others(own)
            .map(|other| own.rate_of(other))
            .fold(0.0, f64::max);
        let is_worse = own.is_clearly_below(own.answer_rate(), best);
        let all_open = self.clusters.iter().map(|one| one.open).sum::<u32>().max(1);
        let own = &mut self.clusters[at];

        if own.failures_in_row > 0 {
            return own.on_failure(best, is_worse, result.wait, now);
        }

        own.on_answer(best, is_worse);
        if own.window > HEADROOM * f64::from(all_open + 1) {
            own.window = f64::INFINITY;
            self.forget_failures_of_standbys(at);
        }
    }

    /// A healthy cluster sends no probes. So the old failures of a standby fade, until it looks as good as the cluster `at`.
    fn forget_failures_of_standbys(&mut self, at: usize) {
        let Cluster {
            success_rate,
            rejection_rate,
            ..
        } = self.clusters[at];

        for other in &mut self.clusters {
            if !other.place.is_planned && other.success_rate < success_rate {
                other.failures_in_row = 0;
                other.success_rate += (success_rate - other.success_rate) / (2.0 * MEMORY);
                other.rejection_rate += (rejection_rate - other.rejection_rate) / (2.0 * MEMORY);
            }
        }
    }

    /// None if the pod is in the cluster `planned`. If that is dead, it gets at most half of the probes, so a small standby is found soon.
    fn of_random_pod<'f>(&'f self, planned: &'f Cluster, rng: &mut impl Rng) -> Option<&'f Cluster> {
        let last = self.alternatives(planned).map(|one| one.place.priority).min();
        let is_probed = |other: &&Cluster| last.is_none_or(|last| other.place.priority <= last);
        let probed = || self.others(planned).filter(is_probed);

        let other_pods: usize = probed().map(|other| other.place.pods).sum();
        let own_pods = if planned.is_dead() {
            planned.place.pods.min(other_pods)
        } else {
            planned.place.pods
        };
        let pod = rng.random_range(0..(other_pods + own_pods).max(1));

        let mut passed = 0;
        probed().find(|other| {
            passed += other.place.pods;
            pod < passed
        })
    }

    /// The clusters that may take calls of `cluster`, and are not clearly worse. A cluster that serves almost no call is left out,
    /// because a move gains nothing, and a client may take its 404 for the truth.
    fn alternatives<'f>(&'f self, cluster: &'f Cluster) -> impl Iterator<Item = &'f Cluster> {
        self.others(cluster).filter(|other| {
            let rate = cluster.rate_of(other);
            rate > CLEAR_GAP && !other.is_dead() && !other.is_clearly_below(rate, cluster.answer_rate())
        })
    }

    /// The clusters that may take calls of `cluster`.
    fn others<'f>(&'f self, cluster: &'f Cluster) -> impl Iterator<Item = &'f Cluster> {
        let may_take =
            move |other: &&Cluster| other.place.takes_moved_calls && !std::ptr::eq(*other, cluster);
        self.clusters.iter().filter(may_take)
    }

    fn position(&self, cluster: &ClusterId) -> Option<usize> {
        self.clusters.iter().position(|one| one.place.cluster == *cluster)
    }
}

impl Cluster {
    fn new(place: Place, size: f64) -> Self {
        Self {
            place,
            size,
            window: f64::INFINITY,
            open: 0,
            success_rate: 1.0,
            rejection_rate: 0.0,
            samples: ASSUMED_SUCCESSES,
            usual_rejections: 0.0,
            failures_in_row: 0,
            paused_until: None,
        }
    }

    /// Takes over what was known about the same cluster under an earlier plan.
    fn continue_from(&mut self, old: &Self) {
        self.open = old.open;
        self.success_rate = old.success_rate;
        self.rejection_rate = old.rejection_rate;
        self.samples = old.samples;
        self.usual_rejections = old.usual_rejections;
        self.failures_in_row = old.failures_in_row;

        if self.place.is_planned {
            self.window = old.window;
            self.paused_until = old.paused_until;
        }
    }

    fn answer_rate(&self) -> f64 {
        self.success_rate + self.rejection_rate
    }

    /// The success rate of `other` for the calls of this cluster, with the rejections that are usual here.
    fn rate_of(&self, other: &Self) -> f64 {
        if std::ptr::eq(self, other) {
            return self.answer_rate();
        }

        let accepted = self.usual_rejections * other.answer_rate();
        other.success_rate + other.rejection_rate.min(accepted)
    }

    /// The first of `clusters` for the calls of this one, unless a later one is clearly better.
    fn best_of<'c>(&self, clusters: impl Iterator<Item = &'c Self>) -> Option<&'c Self> {
        clusters.reduce(|best, next| {
            if best.is_clearly_below(self.rate_of(best), self.rate_of(next)) {
                next
            } else {
                best
            }
        })
    }

    /// Compares a rate of this cluster with another one. Few samples need a larger difference. Otherwise one failed call would move
    /// the next calls of a new caller.
    fn is_clearly_below(&self, own: f64, other: f64) -> bool {
        let mean = f64::midpoint(own, other);
        let standard_error = (mean * (1.0 - mean) / self.samples).sqrt();

        other - own > CLEAR_GAP + CLEAR_STANDARD_ERRORS * standard_error
    }

    fn has_window(&self) -> bool {
        self.window.is_finite()
    }

    fn has_room(&self, rng: &mut impl Rng) -> bool {
        !self.has_window() || f64::from(self.open) + rng.random::<f64>() < self.window
    }

    fn is_dead(&self) -> bool {
        self.failures_in_row >= DEAD_AFTER
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    fn count(&mut self, end: CallEnd) {
        let is_answer = end.is_success() || end.is_rejection();
        if is_answer && self.is_dead() {
            self.samples = self.samples.min(SAMPLES_AFTER_DEATH);
        }

        self.samples = (self.samples + 1.0).min(MEMORY);
        self.success_rate += (f64::from(end.is_success()) - self.success_rate) / self.samples;
        self.rejection_rate += (f64::from(end.is_rejection()) - self.rejection_rate) / self.samples;

        if is_answer {
            self.usual_rejections += (f64::from(end.is_rejection()) - self.usual_rejections) / MEMORY;
            self.failures_in_row = 0;
        } else {
            self.failures_in_row = self.failures_in_row.saturating_add(1);
        }
    }

    /// Failures that happen everywhere must not close the window. If the `best` other cluster serves 70 %, a failure counts 0.7 and
    /// an answer 0.3. So the window stays as it is while this cluster serves 70 % too.
    fn on_answer(&mut self, best: f64, is_worse: bool) {
        self.paused_until = None;

        if is_worse {
            self.window += CUT * (1.0 - best + TOLERATED_FAILURES);
        } else {
            // Idle streams may have filled the window. The call that has ended is still counted as open.
            self.window = (self.window + 1.0).max(self.open.into());
        }
    }

    fn on_failure(&mut self, best: f64, is_worse: bool, wait: Duration, now: Instant) {
        if !is_worse {
            // Otherwise long polls that are given up everywhere would hardly reopen the window.
            self.window += 1.0 - best;
            self.paused_until = None;
            return;
        }

        // The window first falls to the open calls. Otherwise a large window would need many failures before it limits anything.
        self.window = (self.window.min(self.open.into()) - CUT * best).max(PROBE_SHARE * self.size);
        if self.is_dead() {
            self.paused_until = Some(now + wait.saturating_mul(PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
        }
    }
}
