//! The floor under the replicas of one workload. It rises at once and falls late, so clusters that disagree only waste pods.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::claims::Claims;
use super::departures::Departures;
use super::need::{PodDemand, ScaledService, Situation};
use super::request::Range;
use super::size::{Growth, Peak};
use super::workload::{Workload, Write};
use crate::capacity::{Capacity, Constraint, REPLICAS_MAX};
use crate::policy::prefers_cheapest;
use crate::steering::ALL_PERCENT;

/// A floor falls after the brokers have confirmed a lower need for so long.
pub const RELEASE_AFTER: Duration = Duration::from_secs(300);

/// The usual size stays for so long after a drain or failure. Otherwise clusters would cover each other's cover.
const THAW_AFTER: Duration = Duration::from_secs(900);

/// Pods that have never been ready count as failed after so long.
const START_MAX: Duration = Duration::from_secs(60);

/// What the next leading agent must know. It has no times: that agent begins each wait anew.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// What the export publishes.
    pub capacity: Option<Capacity>,
    /// The least pods that the workload should have.
    pub floor: u32,
    /// The floor because of a drain or failure.
    pub cover: u32,
    /// Whether someone has undone a write. No other follows while the floor needs one.
    pub is_contested: bool,
    usual: Option<u32>,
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
    peak: Peak,
    growth: Growth,
    departures: Departures,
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
            peak,
            growth: Growth::default(),
            departures: Departures::default(),
            disturbed_at: now,
            needed_at: now,
            unready_since: now,
        }
    }

    /// Whether the workload may have something that Tombolo has added.
    #[must_use]
    pub fn has_added(&self) -> bool {
        !self.memory.claims.is_empty()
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
        self.memory.is_contested |= self.memory.claims.observe(workload);
        self.memory.kept = min;
        self.count_proven(ready, workload, situation.now);

        let size = self.own_size(workload).clamp(min, REPLICAS_MAX);
        let mut need = service.need(self.memory.usual.unwrap_or(size), max, situation);
        self.cover_departures(&mut need, service, max, situation.now);
        need.is_disturbed |= self.is_failing(ready);
        self.measure_usual(size, workload, &need, situation.now);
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

        // A cluster that was the cheapest has calls until its autoscaler has removed their pods.
        let may_stop = !prefers_cheapest(&service.own.spec)
            || (workload.replicas <= workload.minimum() && need.usual_elsewhere > 0);

        // A user may stop the workload of a drained cluster.
        let is_idle = need.leaving_percent == ALL_PERCENT && need.cover == 0;
        self.memory.is_contested &= !is_idle;
        let needed = if is_idle { 0 } else { base.max(need.cover) };
        let write = self.next_write(workload, needed, may_stop);

        match self.growth.observe(workload, situation.now) {
            _ if self.memory.is_contested => self.halt(ready),
            Some((scheduled, constraint)) => {
                self.publish(ready, scheduled.min(max) + self.memory.unscaled, constraint)
            }
            None => self.publish(ready, max + self.memory.unscaled, Constraint::Range),
        }
        write
    }

    /// The next write that takes back what Tombolo has added. None: nothing is left.
    pub fn release(&mut self, workload: &Workload) -> Option<Write> {
        let Memory {
            claims, kept, floor, ..
        } = &mut self.memory;
        claims.observe(workload);

        // Its user or its calls have asked for more than Tombolo did.
        if workload.replicas > *floor {
            claims.keep_running();
        }

        let write = claims.lower(workload, *kept, true);
        if write.is_none() {
            *claims = Claims::default();
        }
        write
    }

    /// An object of the workload was created anew. Its values do not come from a competing writer.
    pub fn adopt(&mut self, workload: &Workload) {
        self.memory.claims.observe(workload);
        self.memory.is_contested = false;
    }

    /// The last write has succeeded.
    pub fn confirm(&mut self) {
        self.memory.claims.confirm();
    }

    /// The workload cannot be scaled, so others must not count on more than its `ready` pods.
    pub fn halt(&mut self, ready: u32) {
        self.publish(ready, ready, Constraint::Setup);
    }

    fn publish(&mut self, ready: u32, limit: u32, constraint: Constraint) {
        self.memory.capacity = Some(Capacity {
            usual: self.memory.usual.unwrap_or(ready).max(self.memory.grown) + self.memory.unscaled,
            limit,
            constraint,
            is_failing: constraint != Constraint::Setup && self.is_failing(ready),
        });
    }

    /// Calls spill over at the same share.
    fn is_failing(&self, ready: u32) -> bool {
        2 * ready < self.memory.proven
    }

    /// Pods that start for a cover may wait for nodes, so they get more time.
    fn count_proven(&mut self, ready: u32, workload: &Workload, now: Instant) {
        if ready > 0 || workload.replicas == 0 || self.memory.cover > 0 {
            self.unready_since = now;
        }
        let overdue = u32::from(now >= self.unready_since + START_MAX);

        self.memory.proven = self.memory.proven.max(ready).max(overdue).min(workload.replicas);
    }

    fn cover_departures(&mut self, need: &mut PodDemand, service: &ScaledService, max: u32, now: Instant) {
        let is_covering = self.memory.cover > 0;
        let part = self
            .departures
            .observe(service.others.len(), need.usual_elsewhere, is_covering, now);

        if let Some((usual, part)) = self.memory.usual.zip(part) {
            need.cover = need.cover.max(usual + part).min(max);
        }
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

    /// The trouble of a small standby must not hide the growth of the primary. Its own floor ignores that growth, so it can shrink.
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
        if need.cover < cover && is_indispensable(need.usual_elsewhere) {
            memory.kept = memory.kept.max(cover);
        }

        if need.cover >= cover || is_indispensable(need.ready_elsewhere) || !situation.snapshot.fresh {
            self.needed_at = situation.now;
        } else if situation.now >= self.needed_at + RELEASE_AFTER && !need.is_uncertain {
            memory.cover = need.cover;
        }
        memory.cover = memory.cover.max(need.cover);
    }

    /// Only the pods that are `needed` now are added. So a user can stop a workload whose floor only waits for its release.
    fn next_write(&mut self, workload: &Workload, needed: u32, may_stop: bool) -> Option<Write> {
        let Memory {
            claims,
            floor,
            is_contested,
            ..
        } = &mut self.memory;
        *is_contested &= workload.minimum().min(workload.replicas) < *floor;
        if *is_contested || workload.is_of_keda() {
            return None;
        }

        claims
            .raise(workload, needed)
            .or_else(|| claims.lower(workload, *floor, may_stop))
    }
}
