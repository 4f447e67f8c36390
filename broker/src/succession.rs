//! When a leader hands over, and to whom.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A leader repeats a failed transfer within this time. A later one belongs to another leadership.
const RETRIED_WITHIN: Duration = Duration::from_secs(1);

/// Another voter, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Voter {
    /// Its id.
    pub id: u64,
    /// Whether it has answered a moment ago.
    pub is_answering: bool,
    /// Whether its own calls to the leader fail.
    pub cannot_dial_leader: bool,
    /// Whether the transfers of entries to it fail.
    pub gets_no_entries: bool,
    /// The last entry of the log that it has.
    pub matched: u64,
}

/// The brokers to which the last transfers have failed, each with the start of the first and the end of the last one.
#[derive(Debug, Default)]
pub struct FailingTransfers(BTreeMap<u64, (Instant, Instant)>);

impl FailingTransfers {
    /// Records a transfer that has failed.
    pub fn record(&mut self, id: u64, began: Instant, now: Instant) {
        let earlier = self
            .0
            .get(&id)
            .filter(|(_, last)| began <= *last + RETRIED_WITHIN);
        self.0
            .insert(id, (earlier.map_or(began, |(first, _)| *first), now));
    }

    /// Forgets the failures of a broker.
    pub fn forget(&mut self, id: u64) {
        self.0.remove(&id);
    }

    /// Whether they have failed for a third of `lease_term`. Failures of an earlier leadership do not count.
    #[must_use]
    pub fn is_failing(&self, id: u64, now: Instant, lease_term: Duration) -> bool {
        let failing = self.0.get(&id);
        failing.is_some_and(|(first, last)| *last >= *first + lease_term / 3 && now <= *last + lease_term)
    }
}

/// What a leader does at a heartbeat. Leases expire only with `Lead`, because otherwise a member may have no way to renew.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// The group works.
    Lead,
    /// The others cannot reach this leader, and cannot elect another.
    LeadAndExtendLeases,
    /// Another broker may be the leader by now.
    WaitForQuorum,
    /// The others cannot reach this leader, but can elect another.
    HandOver,
}

impl Duty {
    /// The duty of the leader of `others`.
    #[must_use]
    pub fn of(others: &[Voter], has_recent_quorum: bool) -> Self {
        match (is_unreachable(others), has_recent_quorum) {
            (true, _) if have_own_majority(others) => Self::HandOver,
            (_, false) => Self::WaitForQuorum,
            (true, true) => Self::LeadAndExtendLeases,
            (false, true) => Self::Lead,
        }
    }
}

/// Whether the leader is without a majority that can dial it and gets its entries, although some of `others` hear it. No election
/// replaces such a leader, and a member may have no way to renew its lease.
#[must_use]
pub fn is_unreachable(others: &[Voter]) -> bool {
    let answering = others.iter().filter(|voter| voter.is_answering);
    let (impaired, working): (Vec<&Voter>, Vec<_>) =
        answering.partition(|voter| voter.cannot_dial_leader || voter.gets_no_entries);

    2 * (working.len() + 1) <= others.len() + 1 && !impaired.is_empty()
}

/// Whether `others` can elect a leader without the vote of this one.
#[must_use]
pub fn have_own_majority(others: &[Voter]) -> bool {
    2 * others.iter().filter(|voter| voter.is_answering).count() > others.len() + 1
}

/// The answering voter with the longest log.
#[must_use]
pub fn successor(others: &[Voter]) -> Option<u64> {
    let answering = others.iter().filter(|voter| voter.is_answering);
    let best = answering.max_by_key(|voter| (voter.matched, Reverse(voter.id)))?;

    Some(best.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each voter: `w` works, `l` has the longest log, `b` is blocked from the leader, `e` gets no
    /// entries, `d` is down.
    fn voters(letters: &str) -> Vec<Voter> {
        let voter = |(id, letter)| Voter {
            id,
            is_answering: letter != 'd',
            cannot_dial_leader: letter == 'b',
            gets_no_entries: letter == 'e',
            matched: if "ld".contains(letter) { 9 } else { 8 },
        };
        (2..).zip(letters.chars()).map(voter).collect()
    }

    #[test]
    fn a_leader_needs_a_majority_that_can_dial_it() {
        for letters in ["b", "bb", "ee", "be", "bd", "bbbw", "bddw"] {
            assert!(is_unreachable(&voters(letters)), "{letters}");
        }
        for letters in ["", "w", "bw", "ew", "dd", "bbww", "bdww"] {
            assert!(!is_unreachable(&voters(letters)), "{letters}");
        }
    }

    #[test]
    fn an_unreachable_leader_is_only_replaced_by_a_majority_of_the_others() {
        for (letters, expected) in [
            ("b", false),
            ("bd", false),
            ("bb", true),
            ("bbdd", false),
            ("bbbd", true),
        ] {
            assert_eq!(have_own_majority(&voters(letters)), expected, "{letters}");
        }
    }

    #[test]
    fn leases_expire_only_at_a_reachable_leader_with_a_quorum() {
        for (letters, has_recent_quorum, expected) in [
            ("bw", true, Duty::Lead),
            ("dd", false, Duty::WaitForQuorum),
            ("bd", true, Duty::LeadAndExtendLeases),
            ("bd", false, Duty::WaitForQuorum),
            ("bb", true, Duty::HandOver),
            ("ee", false, Duty::HandOver),
        ] {
            assert_eq!(
                Duty::of(&voters(letters), has_recent_quorum),
                expected,
                "{letters}"
            );
        }
    }

    #[test]
    fn only_lasting_and_recent_failures_of_transfers_count() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let is_failing =
            |transfers: &FailingTransfers, ms| transfers.is_failing(2, at(ms), Duration::from_secs(3));
        let mut transfers = FailingTransfers::default();

        transfers.record(2, at(0), at(10));
        assert!(!is_failing(&transfers, 2_000));

        transfers.record(2, at(200), at(2_200));
        assert!(is_failing(&transfers, 2_200));
        assert!(!is_failing(&transfers, 6_000));

        transfers.forget(2);
        assert!(!is_failing(&transfers, 2_200));
    }

    #[test]
    fn the_successor_answers_and_has_the_longest_log() {
        let table = [
            ("", None),
            ("dd", None),
            ("ww", Some(2)),
            ("wl", Some(3)),
            ("dw", Some(3)),
        ];
        for (letters, expected) in table {
            assert_eq!(successor(&voters(letters)), expected, "{letters}");
        }
    }
}
