//! What members must know about the last restore.
//!
//! A restore loses the restrictions that are newer than its back-up. Members keep them until an operator sets or clears them. The
//! brokers may have nothing to delete, so they record each such decision: the restriction is *settled*.

use std::collections::BTreeSet;

use tombolo_clusterset::model::policy::Restriction;
use tombolo_clusterset::model::snapshot::Version;

use super::{Entry, EntryKey, State, Verdict};
use crate::command::Reply;
use crate::limits::SETTLED_MAX;

/// The last restore, and what operators have decided since.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LastRestore {
    /// The version of the state in the back-up. None without a restore, and after one by an earlier release.
    pub backup: Option<Version>,
    /// The restrictions that operators have set or cleared, the oldest first.
    pub settled: Vec<Restriction>,
}

impl LastRestore {
    /// The restore of `backup`. Earlier decisions do not count, because a lost restriction may be newer.
    pub(super) fn from_backup(backup: &State) -> Self {
        Self {
            backup: Some(Version {
                incarnation: backup.incarnation,
                revision: backup.applied,
                local: 0,
            }),
            settled: Vec::new(),
        }
    }
}

impl State {
    /// Those of `restrictions` that a member may still keep from before a restore.
    #[must_use]
    pub fn unsettled(&self, mut restrictions: BTreeSet<Restriction>) -> BTreeSet<Restriction> {
        let is_restored = self.incarnation > 1;
        if !is_restored {
            return BTreeSet::new();
        }

        for settled in &self.last_restore.settled {
            restrictions.remove(settled);
        }
        restrictions
    }
}

impl Entry<'_> {
    /// The oldest decisions make room. A member that has missed one keeps the restriction, and the operator can decide again.
    pub(super) fn settle(&mut self, restrictions: BTreeSet<Restriction>) -> Verdict {
        let new = self.state.unsettled(restrictions);
        if new.is_empty() {
            return Ok(Reply::Done);
        }

        let settled = &mut self.state.last_restore.settled;
        settled.extend(new);
        settled.drain(..settled.len().saturating_sub(SETTLED_MAX));

        self.changed.insert(EntryKey::Brokers);
        Ok(Reply::Done)
    }
}
