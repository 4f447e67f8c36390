//! The floor of one workload: the fewest replicas that it should have.
//!
//! **Problem.** An autoscaler adds pods only after the calls have come. A small standby fails these calls meanwhile.
//!
//! **Rule.** The *usual size* is the number of pods that the workload's own calls need. While another cluster is drained or has
//! failed, this one *covers* it: the floor is the usual size plus a part of that cluster's pods. Otherwise it is the start of the
//! range. The floor rises at once, and falls after five minutes, so clusters that disagree only waste pods. Like an autoscaler,
//! Tombolo writes a needed floor again if someone lowers it. It takes back only what it has added.
//!
//! **Example.** `east` runs six pods, and `west` one. `east` fails, so `west` sets its floor to seven. A sync of the manifests resets
//! `west` to one pod, and Tombolo writes seven again. Five minutes after `east` has returned, it writes one.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::claims::Claims;
use super::need::{PodDemand, ScaledService, Situation};
use super::others::Others;
use super::request::Range;
use super::size::{Growth, Peak};
use super::workload::{START_MAX, Workload, Write};
use crate::model::capacity::{Capacity, Constraint, REPLICAS_MAX};
use crate::model::policy::prefers_cheapest;
use crate::model::steering::ALL_PERCENT;

/// A floor falls after the brokers have confirmed a lower need for so long.
pub const RELEASE_AFTER: Duration = Duration::from_secs(300);

/// The usual size stays for so long after a drain or failure. Otherwise the pods of a cover would count as usual, and the
/// next failure would make other clusters replace those too.
const THAW_AFTER: Duration = Duration::from_secs(900);

/// A standby with at most so many pods loses all of them in ordinary rollouts and evictions.
const SMALL_MAX: u32 = 2;

/// What the next leading agent must know. It stores no times, so that agent begins each wait anew.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// What the export publishes.
    pub capacity: Option<Capacity>,
    /// The least pods that the workload should have.
    pub floor: u32,
    /// The floor because of a drain or failure.
    pub cover: u32,
    usual: Option<u32>,
    /// Whether `usual` stays as it is, because the replicas may include a cover.
    is_frozen: bool,
    /// The pods that its own calls must need, although `usual` is frozen.
    grown: u32,
    /// The ready pods of the Service that belong to other workloads, such as a canary.
    unscaled: u32,
    /// The pods that a release leaves: the start of the range, or a cover without which the service cannot run.
    kept: u32,
    /// How many of the desired pods have been ready together.
    proven: u32,
    claims: Claims,
}

/// One workload.
///
/// Call [`Self::step`] regularly. If it returns a write: store the memory, write, [`Self::confirm`], and read the workload again.
#[derive(Debug)]
pub struct Floor {
    /// What must be stored.
    pub memory: Memory,
    /// The pods that are needed now. The floor is higher while it waits for its release.
    pub needed: u32,
    peak: Peak,
    growth: Growth,
    others: Others,
    disturbed_at: Instant,
    needed_at: Instant,
    unready_since: Instant,
}

impl Floor {
    /// Continues from `memory`.
    #[must_use]
    pub fn new(memory: Memory, now: Instant) -> Self {
        let mut peak = Peak::default();
        peak.observe(memory.usual.unwrap_or(0), now);

        Self {
            memory,
            needed: 0,
            peak,
            growth: Growth::default(),
            others: Others::default(),
            disturbed_at: now,
            needed_at: now,
            unready_since: now,
        }
    }

    /// Whether the workload may have something that Tombolo has added.
    #[must_use]
    pub fn has_added(&self) -> bool {
        self.memory.claims != Claims::default()
    }

    /// Updates the floor and the capacity, and returns the next write.
    pub fn step(
        &mut self,
        range: Range,
        workload: &Workload,
        service: &ScaledService,
        situation: &Situation<'_>,
    ) -> Option<Write> {
        let max = workload
            .autoscaler
            .map_or(range.max, |one| one.max.min(range.max));
        let min = range.min.min(max);
        let ready = service.own.ready_replicas();
        let now = situation.now;
        self.memory.claims.observe(workload);
        self.memory.kept = min;

        let size = self.own_size(workload).clamp(min, REPLICAS_MAX);
        let others = self.others.observe(&service.others, now);
        let mut need = service.need(&others, self.memory.usual.unwrap_or(size), max, situation);
        let is_failing = self.observe_failure(ready, workload, &need, now);
        need.is_disturbed |= is_failing;

        self.measure_usual(size, workload, &need, now);
        self.measure_growth(size, &need);
        let unscaled = ready.saturating_sub(workload.created);
        if !self.memory.is_frozen || (need.leaving_percent == 0 && unscaled < self.memory.unscaled) {
            self.memory.unscaled = unscaled;
        }

        // Without an autoscaler, nothing would remove the pods of the dearer clusters.
        let base = min.max(workload.autoscaler.map_or(0, |_| need.for_price));
        self.hold_cover(&need, self.size_without_cover(workload, base), situation);
        self.memory.cover = self.memory.cover.min(max);
        self.memory.floor = base.max(self.memory.cover);

        // A user may stop the workload of a drained cluster.
        let is_idle = need.leaving_percent == ALL_PERCENT && need.cover == 0;
        self.needed = if is_idle { 0 } else { base.max(need.cover) };

        let (limit, constraint) = self
            .growth
            .observe(workload, now)
            .unwrap_or((max, Constraint::Range));
        self.publish(
            ready,
            limit.min(max) + self.memory.unscaled,
            constraint,
            is_failing,
        );
        if workload.is_of_keda() {
            return None;
        }

        // A cluster that was the cheapest has calls until its autoscaler has removed their pods.
        let may_stop = !prefers_cheapest(&service.own.spec)
            || (workload.replicas <= workload.minimum() && need.usual_elsewhere > 0);
        let claims = &mut self.memory.claims;
        claims
            .raise(workload, self.needed)
            .or_else(|| claims.lower(workload, self.memory.floor, may_stop))
    }

    /// The next write that takes back what Tombolo has added. None: nothing is left.
    pub fn release(&mut self, workload: &Workload) -> Option<Write> {
        let memory = &mut self.memory;
        memory.claims.release(workload, memory.floor, memory.kept)
    }

    /// The last write has succeeded.
    pub fn confirm(&mut self) {
        self.memory.claims.confirm();
    }

    /// The workload cannot be scaled, so others must not count on more than its `ready` pods.
    pub fn halt(&mut self, ready: u32) {
        self.publish(ready, ready, Constraint::Setup, false);
    }

    fn publish(&mut self, ready: u32, limit: u32, constraint: Constraint, is_failing: bool) {
        self.memory.capacity = Some(Capacity {
            usual: self.memory.usual.unwrap_or(ready).max(self.memory.grown) + self.memory.unscaled,
            limit,
            constraint,
            is_failing,
            deployer: None,
        });
    }

    /// Whether more than half of the pods have failed. Calls spill over at the same share.
    ///
    /// A small standby and a workload that has never been ready get [`START_MAX`] for new pods. That time does not run while pods
    /// wait for a node, or start for a cover.
    fn observe_failure(&mut self, ready: u32, workload: &Workload, need: &PodDemand, now: Instant) -> bool {
        let proven = self.memory.proven.max(ready).min(workload.replicas);
        self.memory.proven = proven;

        let must_run = workload.replicas > 0 && workload.unscheduled == 0 && self.memory.cover == 0;
        if 2 * ready >= proven.max(must_run.into()) {
            self.unready_since = now;
            return false;
        }
        proven > SMALL_MAX.min(need.usual_elsewhere) || now >= self.unready_since + START_MAX
    }

    fn own_size(&self, workload: &Workload) -> u32 {
        match workload.autoscaler {
            Some(_) => workload.replicas,
            None => self.memory.claims.own_minimum(workload),
        }
    }

    fn measure_usual(&mut self, size: u32, workload: &Workload, need: &PodDemand, now: Instant) {
        let memory = &mut self.memory;
        let usual = memory.usual.get_or_insert(size);
        if need.is_disturbed || memory.cover > 0 {
            memory.is_frozen = true;
            self.disturbed_at = now;
            return;
        }
        memory.is_frozen &= now < self.disturbed_at + THAW_AFTER;

        // Only a user stops a workload, or changes one without an autoscaler. So no cover is part of these sizes.
        let is_stopped = size == 0 && !workload.is_of_keda();
        if is_stopped {
            self.peak = Peak::default();
        }
        if is_stopped || workload.autoscaler.is_none() || !(memory.is_frozen || need.is_uncertain) {
            *usual = self.peak.observe(size, now);
        }
    }

    /// A primary still publishes its growth while it covers a standby. Otherwise the standby would later add too few pods. The
    /// primary's own floor ignores that growth, so that its autoscaler can remove these pods again.
    fn measure_growth(&mut self, size: u32, need: &PodDemand) {
        let memory = &mut self.memory;
        if need.leaving_percent > 0 {
            memory.usual = memory.usual.max(Some(memory.grown));
            return;
        }

        let is_primary = memory.usual.is_some_and(|usual| usual >= need.usual_elsewhere);
        let has_grown = memory.is_frozen && is_primary && size > memory.floor;
        memory.grown = if has_grown {
            size.saturating_sub(need.usual_elsewhere)
        } else {
            0
        };
    }

    fn size_without_cover(&self, workload: &Workload, base: u32) -> u32 {
        match workload.autoscaler {
            None => self.own_size(workload).max(base),
            Some(_) if base == 0 && self.memory.claims.has_woken() => 0,
            Some(_) => self.memory.usual.unwrap_or(0).max(base),
        }
    }

    fn hold_cover(&mut self, need: &PodDemand, size_without: u32, situation: &Situation<'_>) {
        let memory = &mut self.memory;

        let cover = memory.cover;
        let is_indispensable = |elsewhere: u32| 2 * (size_without + elsewhere) <= cover;

        // The covered cluster has left for good, or an undrain has returned the calls to a workload that the user had stopped.
        if is_indispensable(need.usual_elsewhere) {
            memory.kept = memory.kept.max(cover);
        }

        if need.cover >= cover || is_indispensable(need.ready_elsewhere) || !situation.snapshot.fresh {
            self.needed_at = situation.now;
        } else if situation.now >= self.needed_at + RELEASE_AFTER && !need.is_uncertain {
            memory.cover = need.cover;
        }
        memory.cover = memory.cover.max(need.cover);
    }
}
