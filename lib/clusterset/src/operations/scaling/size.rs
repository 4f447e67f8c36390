//! Measures how large a workload usually is, and how large it can become.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::workload::Workload;
use crate::model::capacity::Constraint;

/// The usual size is the highest one within this time.
const PEAK_WINDOW: Duration = Duration::from_secs(600);

/// A workload that gets no further pod onto a node for so long has reached a limit.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// When each recent size was last seen.
#[derive(Debug, Default)]
pub(super) struct Peak(BTreeMap<u32, Instant>);

impl Peak {
    /// Returns the highest recent size.
    pub(super) fn observe(&mut self, replicas: u32, now: Instant) -> u32 {
        self.0
            .retain(|size, seen| *size > replicas && now < *seen + PEAK_WINDOW);
        self.0.insert(replicas, now);
        self.0.keys().copied().fold(replicas, u32::max)
    }
}

/// The progress of a workload towards its desired size.
#[derive(Debug, Default)]
pub(super) struct Growth {
    scheduled: u32,
    stalled_since: Option<Instant>,
}

impl Growth {
    /// The pods at which the workload is stuck, and why.
    pub(super) fn observe(&mut self, workload: &Workload, now: Instant) -> Option<(u32, Constraint)> {
        let scheduled = workload.created.saturating_sub(workload.unscheduled);
        let before = std::mem::replace(&mut self.scheduled, scheduled);
        if scheduled >= workload.replicas || scheduled > before {
            self.stalled_since = None;
            return None;
        }

        let constraint = match workload.unscheduled {
            0 => Constraint::Quota,
            _ => Constraint::Nodes,
        };
        (now >= *self.stalled_since.get_or_insert(now) + STUCK_AFTER).then_some((scheduled, constraint))
    }
}
