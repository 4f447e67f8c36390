//! Which entries changed after which revision. The log has a size limit.
//!
//! It holds keys, not values. A watcher that is behind reads the current value of each key once, even if an export
//! changed ten times. Old changes are dropped. A watcher that needs them gets the full state.

use std::collections::{BTreeSet, VecDeque};

use crate::state::EntryKey;

/// Changed keys, in log order.
#[derive(Debug)]
pub struct WatchLog {
    capacity: usize,
    /// Changes at or before this revision were dropped.
    compacted: u64,
    changes: VecDeque<(u64, EntryKey)>,
}

/// The changes that a watcher at some revision does not have yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CatchUp {
    /// These entries changed. The set may be empty.
    Changes(BTreeSet<EntryKey>),
    /// The log does not reach back to that revision, or the revision is unknown: send the full state.
    Compacted,
}

impl WatchLog {
    /// An empty log. It has no changes at or before `revision`.
    #[must_use]
    pub fn new(capacity: usize, revision: u64) -> Self {
        Self {
            capacity,
            compacted: revision,
            changes: VecDeque::new(),
        }
    }

    /// Adds the keys that the log entry `revision` changed. Revisions must not decrease.
    pub fn push(&mut self, revision: u64, changed: impl IntoIterator<Item = EntryKey>) {
        self.changes
            .extend(changed.into_iter().map(|key| (revision, key)));
        while self.changes.len() > self.capacity {
            let Some((forgotten, _)) = self.changes.pop_front() else {
                return;
            };
            self.compacted = forgotten;
        }
        // Drop all changes of a revision together: half of a revision is not a consistent state.
        while self
            .changes
            .front()
            .is_some_and(|(revision, _)| *revision == self.compacted)
        {
            self.changes.pop_front();
        }
    }

    /// What changed after `revision`. A revision above `applied` comes from another history and counts as compacted.
    #[must_use]
    pub fn since(&self, revision: u64, applied: u64) -> CatchUp {
        if revision < self.compacted || revision > applied {
            return CatchUp::Compacted;
        }
        let start = self.changes.partition_point(|(changed, _)| *changed <= revision);
        CatchUp::Changes(self.changes.range(start..).map(|(_, key)| key.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::DrillId;

    use super::*;

    fn key(n: u64) -> EntryKey {
        EntryKey::Drill(DrillId(n))
    }

    fn changes(keys: &[u64]) -> CatchUp {
        CatchUp::Changes(keys.iter().copied().map(key).collect())
    }

    #[test]
    fn a_watcher_gets_each_changed_key_once() {
        let mut log = WatchLog::new(10, 5);
        log.push(6, [key(1)]);
        log.push(7, []);
        log.push(8, [key(1), key(2)]);
        for (revision, expected) in [
            (4, CatchUp::Compacted),
            (5, changes(&[1, 2])),
            (6, changes(&[1, 2])),
            (8, changes(&[])),
            (9, CatchUp::Compacted),
        ] {
            assert_eq!(log.since(revision, 8), expected, "since {revision}");
        }
    }

    #[test]
    fn revisions_are_dropped_as_a_whole() {
        let mut log = WatchLog::new(3, 0);
        log.push(1, [key(1), key(2)]);
        log.push(2, [key(3), key(4)]);
        assert_eq!(log.since(0, 2), CatchUp::Compacted);
        assert_eq!(log.since(1, 2), changes(&[3, 4]));
        log.push(3, [key(5), key(6), key(7), key(8)]);
        assert_eq!(
            log.since(2, 3),
            CatchUp::Compacted,
            "one entry alone is over the limit"
        );
        assert_eq!(log.since(3, 3), changes(&[]));
    }
}
