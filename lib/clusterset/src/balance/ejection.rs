//! Outlier detection: leaves out the endpoints that fail. Only the results of an endpoint itself count, not failures of its gateway.
//!
//! By default, an endpoint is ejected if it cannot be connected, or if it does clearly worse than its *neighbours*: the other
//! endpoints of its cluster. For example, it fails four calls in a row while they serve 40. So a service that sheds load or has a
//! broken route keeps all its pods. At most half of a cluster's endpoints are out at once, and never its last one. So these
//! ejections move no call to another cluster.
//!
//! An [explicit](OutlierPolicy::is_explicit) policy ejects by counts alone, and its limit applies to all clusters together.
//!
//! Each further ejection lasts twice as long. An endpoint comes back on probation: the next failure that counts by itself ejects it
//! again, and a success clears it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::model::call_result::CallEnd;
use crate::model::name::ClusterId;

/// An endpoint: its cluster, address and port.
pub type Member = (ClusterId, IpAddr, u16);

/// An endpoint does clearly worse than its neighbours if its run of failures would be so unlikely among equals.
const CHANCE_MAX: f64 = 1e-4;

/// Most endpoints of one service port that are judged. Further ones are never ejected. The largest clusterset has 25 on average.
pub const MEMBERS_MAX: usize = 5_000;

/// Parts of the sliding window: it forgets in steps of a tenth.
const BUCKETS: usize = 10;

/// When an endpoint is an outlier. Each default stands beside its reason in [`OutlierPolicy::default`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutlierPolicy {
    /// Failures in a row that eject.
    pub consecutive_failures: u32,
    /// Length of the sliding window.
    pub window: Duration,
    /// Outcomes in the window before its success rate counts.
    pub window_outcomes_min: u32,
    /// An endpoint below this success rate is ejected, percent.
    pub success_percent_min: u8,
    /// Length of the first ejection; each further one doubles it.
    pub ejection: Duration,
    /// No ejection is longer.
    pub ejection_max: Duration,
    /// At most this part of the group is out at once, percent, rounded down but at least one; never the last endpoint.
    pub ejected_percent_max: u8,
    /// Whether the failures of calls eject without a comparison, and ejections can move calls to other clusters.
    pub is_explicit: bool,
}

impl Default for OutlierPolicy {
    fn default() -> Self {
        Self {
            // Refused three times in a row is no accident, and waiting for Envoy's five costs two more failed dials.
            consecutive_failures: 3,
            // Long enough for slow services to show a rate, short enough to forget a deployment.
            window: Duration::from_secs(10),
            // Below 20 outcomes one failure moves the rate by more than 5 %.
            window_outcomes_min: 20,
            // Half of the flows fail: worse than any retry can hide.
            success_percent_min: 50,
            // A pod restarts in about this time.
            ejection: Duration::from_secs(5),
            // A repaired endpoint has its share again within half a minute.
            ejection_max: Duration::from_secs(20),
            // When more than half fail, the cause is elsewhere.
            ejected_percent_max: 50,
            is_explicit: false,
        }
    }
}

/// An ejection that has just begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewEjection {
    /// When the endpoint comes back.
    pub until: Instant,
    /// Which rule has ejected it.
    pub cause: Cause,
}

/// The rule that ejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// That many failures in a row.
    Consecutive(u32),
    /// That success rate over the window, percent.
    SuccessRate(u8),
    /// That many failures in a row, while its neighbours did clearly better.
    WorseThanNeighbours(u32),
}

/// The endpoints of one service port, and what they have failed.
///
/// Call `set_members` when the endpoints change, `on_connect` and `on_call` for every result, and `poll` at `deadline`.
#[derive(Debug, Clone, Default)]
pub struct Outliers {
    policy: OutlierPolicy,
    /// Under an explicit policy, so many failures of any kind in a row eject.
    consecutive_5xx: Option<u32>,
    members: BTreeMap<Member, Health>,
    /// The calls to each cluster.
    totals: BTreeMap<ClusterId, Totals>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Totals {
    calls: u64,
    failures: u64,
}

impl Outliers {
    /// These rules hold from now on. `consecutive_5xx` counts gateway errors and other server errors together.
    pub fn set_policy(&mut self, policy: OutlierPolicy, consecutive_5xx: Option<u32>) {
        self.policy = policy;
        self.consecutive_5xx = consecutive_5xx;
    }

    /// See [`OutlierPolicy::is_explicit`].
    #[must_use]
    pub fn is_explicit(&self) -> bool {
        self.policy.is_explicit
    }

    /// The endpoints are `members` from now on. Those that stay keep their history.
    pub fn set_members(&mut self, members: impl IntoIterator<Item = Member>) {
        let members: BTreeSet<Member> = members.into_iter().collect();
        let clusters: BTreeSet<&ClusterId> = members.iter().map(|(cluster, ..)| cluster).collect();
        self.totals.retain(|cluster, _| clusters.contains(cluster));
        self.members.retain(|member, _| members.contains(member));

        for member in members {
            if self.members.len() >= MEMBERS_MAX {
                break;
            }
            self.totals.entry(member.0.clone()).or_default();
            self.members.entry(member).or_default();
        }
    }

    /// `member` has accepted a connection, or has not. The results of strangers and of ejected endpoints do not count.
    pub fn on_connect(&mut self, member: &Member, is_success: bool, now: Instant) -> Option<NewEjection> {
        let end = if is_success {
            CallEnd::SUCCESS
        } else {
            CallEnd::Broken
        };
        let cause = self.count(member, end, now)?;
        self.eject(member, cause, now)
    }

    /// A request to `member` has ended. One that its client has abandoned does not count.
    pub fn on_call(&mut self, member: &Member, end: CallEnd, now: Instant) -> Option<NewEjection> {
        let cause = match end {
            CallEnd::Abandoned => return None,
            _ if self.policy.is_explicit => self.count(member, end, now)?,
            _ => self.compare(member, end.is_failure())?,
        };
        self.eject(member, cause, now)
    }

    /// Readmits the endpoints whose time is over, and returns them.
    pub fn poll(&mut self, now: Instant) -> Vec<Member> {
        let mut readmitted = Vec::new();

        for (member, health) in &mut self.members {
            if health.ejected_until.is_some_and(|until| until <= now) {
                health.readmit(now);
                readmitted.push(member.clone());
            }
        }
        readmitted
    }

    /// When the next ejection ends.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.members
            .values()
            .filter_map(|health| health.ejected_until)
            .min()
    }

    /// The endpoints that are out.
    pub fn ejected(&self) -> impl Iterator<Item = &Member> {
        let ejected = self
            .members
            .iter()
            .filter(|(_, health)| health.ejected_until.is_some());
        ejected.map(|(member, _)| member)
    }

    /// Judges `member` by its own results. As in Envoy, another server error ends a row of gateway errors.
    fn count(&mut self, member: &Member, end: CallEnd, now: Instant) -> Option<Cause> {
        let health = self
            .members
            .get_mut(member)
            .filter(|health| health.ejected_until.is_none())?;
        let is_gateway_error = end.is_gateway_error();
        health.window.count(!is_gateway_error, self.policy.window, now);
        health.failures_in_a_row = if is_gateway_error {
            health.failures_in_a_row.saturating_add(1)
        } else {
            0
        };

        let is_error = is_gateway_error || (end.is_failure() && self.consecutive_5xx.is_some());
        if !is_error {
            health.errors_in_a_row = 0;
            health.on_probation = false;
            return None;
        }

        health.errors_in_a_row = health.errors_in_a_row.saturating_add(1);
        if self
            .consecutive_5xx
            .is_some_and(|limit| health.errors_in_a_row >= limit)
        {
            return Some(Cause::Consecutive(health.errors_in_a_row));
        }
        health.cause(&self.policy)
    }

    /// Compares a run of failures of `member` with the results of its whole cluster in the same time.
    fn compare(&mut self, member: &Member, is_failure: bool) -> Option<Cause> {
        let health = self
            .members
            .get_mut(member)
            .filter(|health| health.ejected_until.is_none())?;
        let totals = self.totals.get_mut(&member.0)?;
        let before = *totals;
        totals.calls += 1;
        totals.failures += u64::from(is_failure);

        if !is_failure {
            health.failed_calls = None;
            return None;
        }

        let (run, at_start) = health.failed_calls.get_or_insert((0, before));
        *run = run.saturating_add(1);
        let failure_rate =
            (totals.failures - at_start.failures) as f64 / (totals.calls - at_start.calls) as f64;
        let chance = failure_rate.powf((*run).into());

        (*run >= self.policy.consecutive_failures && chance <= CHANCE_MAX)
            .then_some(Cause::WorseThanNeighbours(*run))
    }

    fn eject(&mut self, member: &Member, cause: Cause, now: Instant) -> Option<NewEjection> {
        if !self.has_room(&member.0) {
            return None;
        }

        let until = self.members.get_mut(member)?.eject(&self.policy, now);
        Some(NewEjection { until, cause })
    }

    /// Whether one more endpoint of `cluster` may be ejected.
    fn has_room(&self, cluster: &ClusterId) -> bool {
        let is_in_group = |member: &&Member| self.policy.is_explicit || member.0 == *cluster;
        let size = self.members.keys().filter(is_in_group).count();
        let out = self.ejected().filter(is_in_group).count();

        let allowed = (size * usize::from(self.policy.ejected_percent_max) / 100).max(1);
        out < allowed && out + 1 < size
    }
}

/// What is known of one endpoint: fixed size.
#[derive(Debug, Clone, Default)]
struct Health {
    failures_in_a_row: u32,
    /// Failures and server errors.
    errors_in_a_row: u32,
    window: Window,
    /// The calls that it has failed in a row, and the totals of its cluster before the first of them.
    failed_calls: Option<(u32, Totals)>,
    ejected_until: Option<Instant>,
    readmitted_at: Option<Instant>,
    /// Ejections that follow closely on each other.
    ejections: u32,
    on_probation: bool,
}

impl Health {
    fn cause(&self, policy: &OutlierPolicy) -> Option<Cause> {
        if self.on_probation || self.failures_in_a_row >= policy.consecutive_failures {
            return Some(Cause::Consecutive(self.failures_in_a_row));
        }
        let (good, all) = self.window.sums();
        let percent = good * 100 / all.max(1);
        let outlier =
            all >= u64::from(policy.window_outcomes_min) && percent < u64::from(policy.success_percent_min);
        outlier.then(|| Cause::SuccessRate(u8::try_from(percent).unwrap_or(100)))
    }

    fn eject(&mut self, policy: &OutlierPolicy, now: Instant) -> Instant {
        // An endpoint that has stayed in for as long as the longest ejection begins with the shortest one again.
        let forgiven = self
            .readmitted_at
            .is_none_or(|at| now.saturating_duration_since(at) >= policy.ejection_max);
        self.ejections = if forgiven {
            1
        } else {
            self.ejections.saturating_add(1)
        };
        let factor = 1u32.checked_shl(self.ejections - 1).unwrap_or(u32::MAX);
        let length = policy.ejection.saturating_mul(factor).min(policy.ejection_max);
        let until = now + length;
        self.ejected_until = Some(until);
        until
    }

    fn readmit(&mut self, now: Instant) {
        self.failures_in_a_row = 0;
        self.errors_in_a_row = 0;
        self.window = Window::default();
        self.failed_calls = None;
        self.ejected_until = None;
        self.readmitted_at = Some(now);
        self.on_probation = true;
    }
}

/// Outcomes of the last seconds, in [`BUCKETS`] parts.
#[derive(Debug, Clone, Default)]
struct Window {
    /// (good, all) per part; the newest at `newest`.
    counts: [(u32, u32); BUCKETS],
    newest: usize,
    /// When the newest part began.
    began: Option<Instant>,
}

impl Window {
    fn count(&mut self, good: bool, length: Duration, now: Instant) {
        self.turn(length, now);
        if let Some((ok, all)) = self.counts.get_mut(self.newest) {
            *ok = ok.saturating_add(u32::from(good));
            *all = all.saturating_add(1);
        }
    }

    /// Drops the parts that `now` has left behind.
    fn turn(&mut self, length: Duration, now: Instant) {
        let part = (length / BUCKETS as u32).max(Duration::from_millis(1));
        let began = *self.began.get_or_insert(now);
        let passed = now.saturating_duration_since(began).as_nanos() / part.as_nanos();
        let passed = u32::try_from(passed).unwrap_or(u32::MAX);
        for _ in 0..passed.min(BUCKETS as u32) {
            self.newest = (self.newest + 1) % BUCKETS;
            self.counts[self.newest] = (0, 0);
        }
        if passed > 0 {
            self.began = Some(began.checked_add(part.saturating_mul(passed)).unwrap_or(now));
        }
    }

    fn sums(&self) -> (u64, u64) {
        self.counts.iter().fold((0, 0), |(good, all), (ok, n)| {
            (good + u64::from(*ok), all + u64::from(*n))
        })
    }
}

#[cfg(test)]
mod tests;
