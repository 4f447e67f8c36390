//! What Tombolo has added to a workload, so that it takes back only that.

use serde::{Deserialize, Serialize};

use super::workload::{Workload, Write};

/// The changes to one workload. They are stored before each write, and confirmed after it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claims {
    /// Of [`Workload::minimum`].
    minimum: Option<Claim>,
    /// Of whether an autoscaled workload runs at all, as 0 or 1. An autoscaler ignores its minimum at zero pods.
    running: Option<Claim>,
}

/// The change of one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Claim {
    /// The user's value.
    own: u32,
    written: u32,
    /// The value before a write that may have failed.
    unconfirmed: Option<u32>,
}

impl Claims {
    pub(super) fn has_woken(&self) -> bool {
        self.running.is_some()
    }

    /// The user's own minimum.
    pub(super) fn own_minimum(&self, workload: &Workload) -> u32 {
        self.minimum.map_or(workload.minimum(), |claim| claim.own)
    }

    /// Gives up each value that someone else has changed. It is the user's own value from now on.
    pub(super) fn observe(&mut self, workload: &Workload) {
        // A user who raises the minimum wants the workload to run.
        let highest = self
            .minimum
            .map(|claim| claim.written.max(claim.unconfirmed.unwrap_or(0)));
        if highest.is_some_and(|highest| workload.minimum() > highest) {
            self.running = None;
        }

        observe(&mut self.minimum, workload.minimum());
        observe(&mut self.running, workload.replicas.min(1));
    }

    /// The last write has succeeded.
    pub(super) fn confirm(&mut self) {
        for claim in [&mut self.minimum, &mut self.running] {
            if let Some(Claim { written, .. }) = *claim {
                observe(claim, written);
            }
        }
    }

    /// The next write that lifts the workload to `floor`.
    pub(super) fn raise(&mut self, workload: &Workload, floor: u32) -> Option<Write> {
        if workload.minimum() < floor {
            return Some(self.set_minimum(workload, floor));
        }

        (workload.replicas == 0 && floor > 0).then(|| {
            change(&mut self.running, 0, 1);
            Write::Replicas(floor)
        })
    }

    /// The next write that takes back everything above `kept`. None: nothing is left.
    pub(super) fn release(&mut self, workload: &Workload, floor: u32, kept: u32) -> Option<Write> {
        self.observe(workload);

        // The workload keeps running if its user or its calls have asked for more than Tombolo did.
        let write = self.lower(workload, kept, workload.replicas <= floor);
        if write.is_none() {
            *self = Self::default();
        }
        write
    }

    /// The next write that takes back what is above `floor`. `may_stop` allows the return to zero pods under an autoscaler.
    pub(super) fn lower(&mut self, workload: &Workload, floor: u32, may_stop: bool) -> Option<Write> {
        let wanted = floor.max(self.own_minimum(workload));
        if wanted < workload.minimum() {
            return Some(self.set_minimum(workload, wanted));
        }

        (self.has_woken() && floor == 0 && may_stop).then(|| {
            change(&mut self.running, 1, 0);
            Write::Replicas(0)
        })
    }

    fn set_minimum(&mut self, workload: &Workload, value: u32) -> Write {
        change(&mut self.minimum, workload.minimum(), value);
        match workload.autoscaler {
            Some(_) => Write::Minimum(value),
            None => Write::Replicas(value),
        }
    }
}

fn change(claim: &mut Option<Claim>, from: u32, to: u32) {
    *claim = Some(Claim {
        own: claim.map_or(from, |claim| claim.own),
        written: to,
        unconfirmed: Some(from),
    });
}

fn observe(claim: &mut Option<Claim>, value: u32) {
    claim.take_if(|claim| value == claim.own || (value != claim.written && Some(value) != claim.unconfirmed));
    if let Some(claim) = claim {
        claim.written = value;
        claim.unconfirmed = None;
    }
}
