//! The leader's lease table. It uses the leader's monotonic clock.
//!
//! Only the leader has this table. It finds members that were silent for a full term. A lease ends only when the
//! leader commits a log entry for it. A new leader does not know which messages its predecessor received, so it gives
//! every lease one full term.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tombolo_clusterset::ClusterId;

/// Deadlines of the alive leases. Call [`LeaseTable::begin`] when leadership starts, then [`LeaseTable::renew`] and
/// [`LeaseTable::expired`] in any order.
#[derive(Debug, Clone)]
pub struct LeaseTable {
    term: Duration,
    deadlines: BTreeMap<ClusterId, Instant>,
}

impl LeaseTable {
    /// Starts a leadership at `now`. `alive` holds the members whose leases are alive in the log.
    #[must_use]
    pub fn begin(term: Duration, now: Instant, alive: impl IntoIterator<Item = ClusterId>) -> Self {
        Self {
            term,
            deadlines: alive.into_iter().map(|cluster| (cluster, now + term)).collect(),
        }
    }

    /// Records a message from `cluster`. Its lease may be alive or lost in the log.
    pub fn renew(&mut self, cluster: &ClusterId, now: Instant) {
        self.deadlines.insert(cluster.clone(), now + self.term);
    }

    /// Gives every lease a full term, because renewals cannot arrive.
    pub fn extend_all(&mut self, now: Instant) {
        self.deadlines
            .values_mut()
            .for_each(|deadline| *deadline = now + self.term);
    }

    /// Makes the table match the log: a member has a deadline if and only if its lease is alive there.
    pub fn align<'a>(&mut self, now: Instant, alive: impl IntoIterator<Item = &'a ClusterId>) {
        let mut known = std::mem::take(&mut self.deadlines);
        for cluster in alive {
            let deadline = known.remove(cluster).unwrap_or(now + self.term);
            self.deadlines.insert(cluster.clone(), deadline);
        }
    }

    /// Members that were silent for a full term. They stay in the table until the log marks their leases as lost.
    #[must_use]
    pub fn expired(&self, now: Instant) -> Vec<ClusterId> {
        self.deadlines
            .iter()
            .filter(|(_, deadline)| **deadline <= now)
            .map(|(cluster, _)| cluster.clone())
            .collect()
    }

    /// Leases that are alive.
    #[must_use]
    pub fn len(&self) -> usize {
        self.deadlines.len()
    }

    /// Whether no lease is alive.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.deadlines.is_empty()
    }
}

/// Whether a leader that was idle for `idle` may have missed renewals, because its host slept or its process was
/// stopped. Every lease then gets a full term again.
#[must_use]
pub fn was_paused(term: Duration, idle: Duration) -> bool {
    idle > term / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Duration = Duration::from_secs(3);

    fn id(text: &str) -> ClusterId {
        ClusterId::parse(text).unwrap()
    }

    #[test]
    fn a_new_leader_gives_one_full_term() {
        let start = Instant::now();
        let table = LeaseTable::begin(TERM, start, [id("a"), id("b")]);
        assert_eq!(table.expired(start + TERM - Duration::from_millis(1)), []);
        assert_eq!(table.expired(start + TERM), [id("a"), id("b")]);
    }

    #[test]
    fn a_renewal_moves_only_its_own_deadline() {
        let start = Instant::now();
        let mut table = LeaseTable::begin(TERM, start, [id("a"), id("b")]);
        table.renew(&id("a"), start + Duration::from_secs(2));
        assert_eq!(table.expired(start + TERM), [id("b")]);
        assert_eq!(table.expired(start + Duration::from_secs(5)), [id("a"), id("b")]);
    }

    #[test]
    fn a_short_delay_is_not_a_pause() {
        let heartbeat = Duration::from_millis(250);
        assert!(!was_paused(TERM, heartbeat));
        assert!(!was_paused(TERM, TERM / 2));
        assert!(was_paused(TERM, TERM));
    }

    #[test]
    fn aligning_follows_the_leases_in_the_log() {
        let start = Instant::now();
        let mut table = LeaseTable::begin(TERM, start, [id("a"), id("b")]);
        let later = start + Duration::from_secs(1);
        table.align(later, [&id("b"), &id("c")]);
        assert_eq!(
            table.expired(start + TERM),
            [id("b")],
            "a left, c has a full term from its appearance"
        );
        assert_eq!(table.expired(later + TERM), [id("b"), id("c")]);
        assert_eq!(table.len(), 2);
    }
}
