//! A broker's disk. A crash loses data that was not synced.

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::environment::Environment;
use crate::mutant::Mutant;

/// Log entries kept before a snapshot. A broker that was disconnected briefly then needs no snapshot.
const LOG_KEPT: u64 = 8;

/// One log entry. The first entry of a new leader has no batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Term of the leader that appended it.
    pub term: u64,
    /// Encoded commands.
    pub batch: Option<Bytes>,
}

/// The content of the disk.
#[derive(Debug, Clone, Default)]
pub struct Content {
    /// Current Raft term.
    pub term: u64,
    /// The vote in this term.
    pub voted: Option<u64>,
    /// (index, term) of the snapshot.
    pub snapshot_at: (u64, u64),
    /// The snapshot.
    pub snapshot: Option<Bytes>,
    /// (index, term) of the entry before the first one.
    before_first: (u64, u64),
    entries: Vec<Entry>,
}

/// Written and synced data.
#[derive(Debug, Default)]
pub struct Disk {
    /// The data as the process sees it.
    pub written: Content,
    synced: Content,
    /// Index of the last entry that is reported as synced.
    synced_last: u64,
    sync_at: Option<Duration>,
}

impl Content {
    /// (index, term) of the last entry.
    #[must_use]
    pub fn last(&self) -> (u64, u64) {
        self.entries.last().map_or(self.before_first, |entry| {
            (self.before_first.0 + self.entries.len() as u64, entry.term)
        })
    }

    /// The term of the entry at `index`. None if the log does not contain it.
    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.before_first.0 {
            return Some(self.before_first.1);
        }
        if index == self.snapshot_at.0 {
            return Some(self.snapshot_at.1);
        }
        self.entry(index).map(|entry| entry.term)
    }

    /// The entry at `index`.
    #[must_use]
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        let at = index.checked_sub(self.before_first.0 + 1)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// At most `most` entries, starting at `index`.
    #[must_use]
    pub fn from(&self, index: u64, most: usize) -> Vec<Entry> {
        (index..)
            .map_while(|at| self.entry(at).cloned())
            .take(most)
            .collect()
    }

    /// Whether the log contains this entry, or the snapshot includes it.
    #[must_use]
    pub fn contains(&self, index: u64, term: u64) -> bool {
        index <= self.snapshot_at.0 || self.term_at(index) == Some(term)
    }
}

impl Disk {
    /// Appends an entry and returns its index.
    pub fn append(&mut self, entry: Entry) -> u64 {
        self.written.entries.push(entry);
        self.written.last().0
    }

    /// Appends a leader's entries after `previous`, and removes entries that conflict with them.
    pub fn replace_after(&mut self, previous: u64, entries: Vec<Entry>) {
        for (index, entry) in (previous + 1..).zip(entries) {
            if index <= self.written.before_first.0.max(self.written.snapshot_at.0) {
                continue;
            }
            match self.written.entry(index) {
                Some(known) if known.term == entry.term => {}
                _ => {
                    let keep = usize::try_from(index - self.written.before_first.0 - 1).unwrap_or(usize::MAX);
                    self.written.entries.truncate(keep);
                    self.written.entries.push(entry);
                }
            }
        }
    }

    /// Stores a snapshot of the state at `index`, which must be applied.
    pub fn compact(&mut self, index: u64, snapshot: Bytes) {
        let Some(term) = self.written.term_at(index) else {
            return;
        };
        self.written.snapshot_at = (index, term);
        self.written.snapshot = Some(snapshot);
        let before_first = index.saturating_sub(LOG_KEPT);
        if before_first > self.written.before_first.0
            && let Some(term) = self.written.term_at(before_first)
        {
            let drop = usize::try_from(before_first - self.written.before_first.0).unwrap_or(usize::MAX);
            self.written.entries.drain(..drop);
            self.written.before_first = (before_first, term);
        }
    }

    /// Installs another broker's snapshot. Later entries are kept if the log matches the snapshot (Raft §7), because this
    /// broker may have acknowledged them.
    pub fn install(&mut self, index: u64, term: u64, snapshot: Bytes) {
        let kept = match self.written.term_at(index) {
            Some(known) if known == term => self.written.from(index + 1, usize::MAX),
            _ => Vec::new(),
        };
        self.written.snapshot_at = (index, term);
        self.written.before_first = (index, term);
        self.written.snapshot = Some(snapshot);
        self.written.entries = kept;
    }

    /// Starts a sync. Returns false if one is running.
    pub fn begin_sync(&mut self, env: &mut Environment) -> bool {
        if self.sync_at.is_some() {
            return false;
        }
        self.sync_at = Some(env.now + Duration::from_micros(env.rng.random_range(500..8_000)));
        true
    }

    /// When the current sync ends.
    #[must_use]
    pub fn sync_at(&self) -> Duration {
        self.sync_at.unwrap_or_default()
    }

    /// Ends the current sync if it is due. Returns false if none is.
    pub fn end_sync(&mut self, env: &mut Environment) -> bool {
        if self.sync_at.is_none_or(|at| at > env.now) {
            return false;
        }
        self.sync_at = None;
        self.synced_last = self.written.last().0;
        if !env.has(Mutant::SkippedSync) {
            self.synced = self.written.clone();
        }
        true
    }

    /// Index of the last entry that this broker may acknowledge.
    #[must_use]
    pub fn last_synced(&self) -> u64 {
        self.synced_last
    }

    /// Simulates a crash. Synced data is kept. Of the later entries, any number from the first on may be kept.
    pub fn crash(&mut self, rng: &mut StdRng) {
        let written = std::mem::replace(&mut self.written, self.synced.clone());
        self.sync_at = None;
        let last = self.written.last();
        let same_history = written.term == self.written.term && written.term_at(last.0) == Some(last.1);
        if same_history && written.last().0 > last.0 {
            let most = usize::try_from(written.last().0 - last.0).unwrap_or(usize::MAX);
            let kept = rng.random_range(0..=most);
            self.written.entries.extend(written.from(last.0 + 1, kept));
        }
        self.synced = self.written.clone();
        self.synced_last = self.written.last().0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(terms: &[u64]) -> Disk {
        let mut disk = Disk::default();
        for &term in terms {
            disk.append(Entry { term, batch: None });
        }
        disk
    }

    #[test]
    fn an_old_snapshot_keeps_later_entries() {
        let mut disk = disk(&[1, 1, 2, 2]);
        disk.install(3, 2, Bytes::new());
        assert_eq!(disk.written.last(), (4, 2));
        assert!(disk.written.contains(4, 2));
    }

    #[test]
    fn a_snapshot_replaces_a_conflicting_log() {
        let mut disk = disk(&[1, 1, 1, 1]);
        disk.install(3, 2, Bytes::new());
        assert_eq!(disk.written.last(), (3, 2));
    }
}
