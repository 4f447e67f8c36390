//! The last step of a drain lasts until public calls have moved, and were judged.
//!
//! At 0 %, the health path of each Gateway fails. A load balancer and DNS need minutes to follow. So the step goes on while the drained
//! cluster gets more than a tenth of its usual public calls, and then for its usual duration.
//!
//! For example, a step takes 60 s, and DNS moves the clients after 150 s. The last step then ends after 210 s.
//!
//! If the calls have left for a whole step and no other cluster has got them, they are lost. The drain then rolls back.

use std::fmt;
use std::time::Duration;

use super::{Drain, Rules, millis};
use crate::model::name::{ClusterId, ServiceKey};
use crate::operations::evidence::{CALLS_MIN, StepTally};
use crate::operations::gateway_health::judged_as;

/// The most by which the last step grows. Three probes of Route 53 and a TTL of 300 s take 390 s.
pub const PUBLIC_WAIT_MAX: Duration = Duration::from_secs(600);

/// Calls have moved when they have fallen by this factor. Some clients ignore the TTL, and scanners ignore DNS.
const FALL_MIN: u64 = 10;

/// Calls count as lost only if a step usually has so many. Chance then leaves fewer than [`CALLS_MIN`] once in 50,000 steps.
const LOST_MIN: u64 = 20;

/// The public calls to one Gateway that another cluster has too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicCalls {
    /// The Gateway.
    pub gateway: ServiceKey,
    /// Those that the drained cluster got in the baseline.
    pub baseline: u64,
    /// When it still got them in the last step, milliseconds since the Unix epoch. 0: never.
    pub arrived_ms: u64,
    /// Those that it has got since then.
    pub strays: u64,
    /// Those that other clusters have got in the last step since then.
    pub elsewhere: u64,
}

impl PublicCalls {
    /// No call has been counted.
    #[must_use]
    pub fn new(gateway: ServiceKey) -> Self {
        Self {
            gateway,
            baseline: 0,
            arrived_ms: 0,
            strays: 0,
            elsewhere: 0,
        }
    }

    fn are_judged(&self, step_duration: Duration, now_ms: u64) -> bool {
        let has_no_calls = self.baseline == 0 && self.arrived_ms == 0;
        let have_left = now_ms >= self.arrived_ms.saturating_add(millis(step_duration));
        has_no_calls || (have_left && self.elsewhere >= CALLS_MIN)
    }
}

/// Why a drain waits for the public calls to a Gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublicWait<'a> {
    drained: &'a ClusterId,
    gateway: &'a ServiceKey,
    still_arrive: bool,
}

impl fmt::Display for PublicWait<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { drained, gateway, .. } = self;
        if self.still_arrive {
            write!(
                f,
                "public calls to the Gateway {gateway} have reached {drained} until lately"
            )
        } else {
            write!(
                f,
                "public calls to the Gateway {gateway} have left {drained}, but reach no other cluster"
            )
        }
    }
}

impl Drain {
    /// The Gateways whose calls the last step has not judged yet. After the end: those that it never judged.
    #[must_use]
    pub fn public_waits(&self, now_ms: u64) -> Vec<PublicWait<'_>> {
        if self.step_number() < self.schedule.steps.len() {
            return Vec::new();
        }

        let duration = self.schedule.step_duration;
        let now_ms = now_ms.min(self.public_wait_ends_ms());
        let unjudged = self
            .public
            .iter()
            .filter(|calls| !calls.are_judged(duration, now_ms));
        let waits = unjudged.map(|calls| PublicWait {
            drained: &self.cluster,
            gateway: &calls.gateway,
            still_arrive: now_ms < calls.arrived_ms.saturating_add(millis(duration)),
        });
        waits.collect()
    }

    /// Whether the step must go on for public calls.
    #[must_use]
    pub fn awaits_public_calls(&self, now_ms: u64) -> bool {
        now_ms < self.public_wait_ends_ms()
            && !self.public_waits(now_ms).is_empty()
            && self.lost_public_calls(now_ms).is_none()
    }

    /// A busy Gateway whose calls have left the drained cluster, and reach no other one.
    pub(super) fn lost_public_calls(&self, now_ms: u64) -> Option<PublicWait<'_>> {
        if self.schedule.rules < Rules::LostPublicCalls {
            return None;
        }

        let step_ms = millis(self.schedule.step_duration);
        let baseline_ms = self.tallies.first()?.elapsed_ms.max(step_ms);
        let is_busy = |gateway: &ServiceKey| {
            let calls = self.public.iter().find(|calls| calls.gateway == *gateway);
            calls.is_some_and(|calls| calls.baseline.saturating_mul(step_ms) / baseline_ms >= LOST_MIN)
        };

        let mut waits = self.public_waits(now_ms).into_iter();
        waits.find(|wait| !wait.still_arrive && is_busy(wait.gateway))
    }

    /// When it stops waiting for them, milliseconds since the Unix epoch.
    #[must_use]
    pub fn public_wait_ends_ms(&self) -> u64 {
        self.step_ends_ms().saturating_add(millis(PUBLIC_WAIT_MAX))
    }

    /// Counts the public calls in a `report` of the cluster `by` about the current step.
    pub(super) fn count_public_calls(&mut self, by: &ClusterId, report: &StepTally, now_ms: u64) {
        let step = self.step_number();
        let is_last = step == self.schedule.steps.len();
        let baseline_ms = self.tallies.first().map_or(0, |tally| tally.elapsed_ms);

        for public in &mut self.public {
            let count = judged_as(&public.gateway).and_then(|key| report.tally.services.get(&key));
            let calls = count.map_or(0, |count| count.calls);

            match *by == self.cluster {
                true if step == 0 => public.baseline = public.baseline.saturating_add(calls),
                true if is_last => public.strays = public.strays.saturating_add(calls),
                false if is_last => public.elsewhere = public.elsewhere.saturating_add(calls),
                true | false => {}
            }

            // The rate counts over at least one step. Otherwise one call to a quiet Gateway would look like much.
            let since_ms = public.arrived_ms.max(self.step_began_ms);
            let period_ms = now_ms
                .saturating_sub(since_ms)
                .max(millis(self.schedule.step_duration));
            let usual = public.baseline.saturating_mul(period_ms) / baseline_ms.max(1);
            if public.strays.saturating_mul(FALL_MIN) > usual {
                public.arrived_ms = now_ms;
                public.strays = 0;
                public.elsewhere = 0;
            }
        }
    }
}
