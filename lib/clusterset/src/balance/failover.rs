//! Moves calls from a cluster to another one that serves clearly more of them, and back. It needs no clock.
//!
//! A cluster's *success rate* is the share of its last calls that got a status below 400. Its *window* is a limit of open calls, as in
//! TCP. A *planned* cluster gets calls from the [plan](crate::balance::select), and a *standby* gets none.
//!
//! 1. A call goes to its planned cluster if it fits into the window there, else to another one where it fits, else it stays.
//! 2. A planned cluster has no window until its success rate is clearly below another's. Then failures shrink its window, and
//!    answers open it again.
//! 3. A standby's window starts at its proportion of pods, and grows with each answer. Only timeouts during a run of late calls
//!    shrink it, because they show a queue.
//! 4. While a planned cluster fails calls or has a window, up to 3 % of its calls probe a random pod of any cluster.
//!
//! For example, `east` is planned and hangs while 20 calls are open. Its success rate falls to 80 % after seven timeouts, and
//! `west` has 100 %. So `east` gets a window of its open calls, and each further timeout shrinks it. New calls go to `west`,
//! whose window doubles with each round of answers. Probes show when `east` has recovered.
//!
//! A *rejection* is a response with a status of 4xx. It is not a success, so calls do not move to a cluster that answers only 403.
//! Rejections also move no calls away from a planned cluster. Otherwise a client that gets 429 could bypass the rate limit through
//! another cluster. For example, `east` rejects 30 % of its calls, and `west` 10 %. The comparison then adds the difference of 20
//! points to the success rate of `east`.
//!
//! The fraction of a window is a probability. At 0.1, a cluster without open calls gets one call in ten. So hundreds of callers
//! can share one pod.

#[cfg(test)]
mod tests;

use rand::Rng;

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

/// A call is late after so many times the usual latency.
const LATE_FACTOR: f64 = 1.5;

/// So many late calls in a row show a queue. A queue delays every call, and a slow route only some.
const QUEUE_RUN: u32 = 5;

/// A failure takes so much from a window. An answer adds 1, unless the cluster queues calls or is clearly worse than another.
const CUT: f64 = 0.5;

/// The window of such a cluster still grows slowly, while it fails at most about this share of the calls more than the best other one.
const TOLERATED_FAILURES: f64 = 0.1;

/// A planned cluster loses its window when that is so many times the open calls of the caller.
const HEADROOM: f64 = 3.0;

/// The usual latency is a moving average over so many answers for each open call.
const LATENCY_MEMORY: f64 = 1000.0;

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
    /// The mean latency of answers while no planned cluster has a window, in seconds.
    usual_latency: f64,
    /// The answers behind that mean.
    answers: f64,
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
    /// The late calls since the last prompt answer.
    late_run: u32,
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
    pub fn choose(&self, planned: &ClusterId, rng: &mut impl Rng) -> Option<&ClusterId> {
        let planned = &self.clusters[self.position(planned)?];
        let doubt = if planned.has_window() {
            1.0
        } else {
            planned.failure_rate()
        };

        let chosen = if doubt > 0.0 && rng.random::<f64>() < PROBE_SHARE * doubt {
            self.of_random_pod(planned, rng)
        } else if planned.has_room(rng) {
            None
        } else {
            best_of(self.alternatives(planned).filter(|other| other.has_room(rng)))
        };
        chosen.map(|other| &other.place.cluster)
    }

    /// The cluster for the last retry of a call that has `failed` in its present one. None if all others are clearly worse.
    #[must_use]
    pub fn choose_for_retry(&self, failed: &ClusterId) -> Option<&ClusterId> {
        let failed = &self.clusters[self.position(failed)?];
        best_of(self.alternatives(failed)).map(|other| &other.place.cluster)
    }

    /// A call to `cluster` is open from now on.
    pub fn begin(&mut self, cluster: &ClusterId) {
        if let Some(at) = self.position(cluster) {
            self.clusters[at].open += 1;
        } else if let Some((_, open)) = self.open_elsewhere.iter_mut().find(|(id, _)| id == cluster) {
            *open += 1;
        } else {
            self.open_elsewhere.push((cluster.clone(), 1));
        }
    }

    /// Records the end of a call to `cluster`. Without a `result`, only the number of open calls changes.
    pub fn finish(&mut self, cluster: &ClusterId, result: Option<CallResult>) {
        let Some(at) = self.position(cluster) else {
            return self.open_elsewhere.retain_mut(|(id, open)| {
                *open -= u32::from(id == cluster);
                *open > 0
            });
        };

        if let Some(result) = result {
            self.learn(at, result);
        }
        self.clusters[at].open = self.clusters[at].open.saturating_sub(1);
    }

    fn learn(&mut self, at: usize, result: CallResult) {
        let place = &self.clusters[at].place;
        let latency = result.wait.saturating_sub(place.round_trip).as_secs_f64();
        let is_served = result.end.is_success() || (place.is_planned && result.end.is_rejection());
        let all_open = f64::from(self.clusters.iter().map(|one| one.open).sum::<u32>().max(1));

        // The usual latency stays fixed during a failover. Otherwise a lasting queue would raise it, and no call would look late.
        // A new caller has no usual latency yet, so it learns from its first answers anyway.
        if is_served && (self.answers < MEMORY || !self.is_failing_over()) {
            self.answers += 1.0;
            self.usual_latency +=
                (latency - self.usual_latency) / self.answers.min(LATENCY_MEMORY * all_open);
        }

        let cluster = &mut self.clusters[at];
        cluster.count(result.end, latency > LATE_FACTOR * self.usual_latency);
        let has_queued = cluster.late_run >= QUEUE_RUN && latency > LATE_FACTOR * self.usual_latency;

        if !cluster.place.is_planned {
            cluster.adjust_as_standby(result.end, has_queued);
        } else if cluster.has_window() || !is_served {
            self.adjust_planned(at, is_served, has_queued, all_open);
        } else {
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
                other.success_rate += (success_rate - other.success_rate) / (2.0 * MEMORY);
                other.rejection_rate += (rejection_rate - other.rejection_rate) / (2.0 * MEMORY);
            }
        }
    }

    fn adjust_planned(&mut self, at: usize, is_served: bool, has_queued: bool, all_open: f64) {
        let own = &self.clusters[at];
        let best = self
            .others(own)
            .max_by(|one, other| one.success_rate.total_cmp(&other.success_rate));
        let is_worse = best.is_some_and(|best| own.fails_clearly_more_than(best));
        let best = best.map_or(0.0, |best| 1.0 - best.failure_rate());
        let cluster = &mut self.clusters[at];

        // Failures that happen everywhere must not close the window. If the best other cluster serves 70 %, a failure counts
        // 0.7 and an answer 0.3. So the window stays as it is while this cluster serves 70 % too.
        match (is_served, is_worse) {
            (false, false) => {}
            (false, true) => cluster.shrink(CUT * best),
            // Idle streams may have filled the window. The call that has ended is still counted as open.
            (true, false) if !has_queued => cluster.window = (cluster.window + 1.0).max(cluster.open.into()),
            (true, _) => cluster.window += CUT * (1.0 - best + TOLERATED_FAILURES),
        }

        if is_served && cluster.window > HEADROOM * (all_open + 1.0) {
            cluster.window = f64::INFINITY;
            if !self.is_failing_over() {
                self.clusters.iter_mut().for_each(Cluster::reset_window);
            }
        }
    }

    fn is_failing_over(&self) -> bool {
        self.clusters
            .iter()
            .any(|one| one.place.is_planned && one.has_window())
    }

    /// None if the pod is in the cluster `planned`.
    fn of_random_pod<'f>(&'f self, planned: &'f Cluster, rng: &mut impl Rng) -> Option<&'f Cluster> {
        let other_pods: usize = self.others(planned).map(|other| other.place.pods).sum();
        let pod = rng.random_range(0..other_pods + planned.place.pods);

        let mut passed = 0;
        self.others(planned).find(|other| {
            passed += other.place.pods;
            pod < passed
        })
    }

    /// The clusters that may take calls of `cluster`, and are not clearly worse. A cluster that serves almost no call is left out,
    /// because a move gains nothing, and a client may take its 404 for the truth.
    fn alternatives<'f>(&'f self, cluster: &'f Cluster) -> impl Iterator<Item = &'f Cluster> {
        self.others(cluster)
            .filter(|other| other.success_rate > CLEAR_GAP && !other.is_clearly_below(cluster.success_rate))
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
        let mut cluster = Self {
            place,
            size,
            window: 0.0,
            open: 0,
            success_rate: 1.0,
            rejection_rate: 0.0,
            samples: ASSUMED_SUCCESSES,
            late_run: 0,
        };
        cluster.reset_window();
        cluster
    }

    /// Takes over what was known about the same cluster under an earlier plan.
    fn continue_from(&mut self, old: &Self) {
        self.open = old.open;
        self.success_rate = old.success_rate;
        self.rejection_rate = old.rejection_rate;
        self.samples = old.samples;
        self.late_run = old.late_run;

        if self.place.is_planned == old.place.is_planned {
            self.window = old.window;
        }
    }

    fn failure_rate(&self) -> f64 {
        1.0 - self.success_rate - self.rejection_rate
    }

    fn is_clearly_below(&self, success_rate: f64) -> bool {
        is_clear_gap(self.success_rate, success_rate, self.samples)
    }

    fn fails_clearly_more_than(&self, other: &Self) -> bool {
        let own_rejections = (self.rejection_rate - other.rejection_rate).max(0.0);
        is_clear_gap(
            self.success_rate + own_rejections,
            other.success_rate,
            self.samples,
        )
    }

    fn has_window(&self) -> bool {
        self.window.is_finite()
    }

    fn has_room(&self, rng: &mut impl Rng) -> bool {
        !self.has_window() || f64::from(self.open) + rng.random::<f64>() < self.window
    }

    fn reset_window(&mut self) {
        self.window = if self.place.is_planned {
            f64::INFINITY
        } else {
            self.size
        };
    }

    fn count(&mut self, end: CallEnd, is_late: bool) {
        self.samples = (self.samples + 1.0).min(MEMORY);
        self.success_rate += (f64::from(end.is_success()) - self.success_rate) / self.samples;
        self.rejection_rate += (f64::from(end.is_rejection()) - self.rejection_rate) / self.samples;

        // A call that fails quickly leaves the run unchanged, because it may have failed before it reached the queue.
        if is_late {
            self.late_run = self.late_run.saturating_add(1);
        } else if end.is_success() || end.is_rejection() {
            self.late_run = 0;
        }
    }

    /// Only a timeout in a queue shrinks the window of a standby. Other errors do not: its distance can make every quick call look
    /// late, so errors would close the window although nothing queues.
    fn adjust_as_standby(&mut self, end: CallEnd, has_queued: bool) {
        // Below one call, each step is a part of the window.
        let step = self.window.min(1.0);

        if end.is_success() {
            self.window += if has_queued {
                step * CUT * TOLERATED_FAILURES
            } else {
                step
            };
        } else if end.is_timeout() && has_queued {
            self.shrink(step * CUT);
        }
    }

    /// The window first falls to the open calls. Otherwise a large window would need many failures before it limits anything.
    fn shrink(&mut self, by: f64) {
        self.window = (self.window.min(self.open.into()) - by).max(PROBE_SHARE * self.size);
    }
}

/// Few `samples` need a larger difference. Otherwise one failed call would move the next calls of a new caller.
fn is_clear_gap(lower: f64, higher: f64, samples: f64) -> bool {
    let mean = f64::midpoint(lower, higher);
    let standard_error = (mean * (1.0 - mean) / samples).sqrt();
    higher - lower > CLEAR_GAP + CLEAR_STANDARD_ERRORS * standard_error
}

/// The first of `clusters`, unless a later one is clearly better.
fn best_of<'c>(clusters: impl Iterator<Item = &'c Cluster>) -> Option<&'c Cluster> {
    clusters.reduce(|best, next| {
        if best.is_clearly_below(next.success_rate) {
            next
        } else {
            best
        }
    })
}
