//! When a leader hands over, and to whom.

use std::cmp::Reverse;

/// Another voter, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Voter {
    /// Its id.
    pub id: u64,
    /// Whether it has answered a moment ago.
    pub is_answering: bool,
    /// Whether it knows the transfer of leadership. Brokers before 0.4 do not.
    pub knows_transfer: bool,
    /// Whether its own calls to the leader fail.
    pub cannot_dial_leader: bool,
    /// The last entry of the log that it has.
    pub matched: u64,
}

/// Whether the leader is without a majority that can dial it, although some of `others` hear it. No election replaces such a
/// leader, and no lease can be renewed.
#[must_use]
pub fn is_unreachable(others: &[Voter]) -> bool {
    let answering = || others.iter().filter(|voter| voter.is_answering);
    let dialling = answering().filter(|voter| !voter.cannot_dial_leader).count();

    2 * (dialling + 1) <= others.len() + 1 && answering().any(|voter| voter.cannot_dial_leader)
}

/// The answering voter with the longest log. None if a voter would ignore the transfer.
#[must_use]
pub fn successor(others: &[Voter]) -> Option<u64> {
    let answering = || others.iter().filter(|voter| voter.is_answering);
    let best = answering().max_by_key(|voter| (voter.matched, Reverse(voter.id)))?;

    answering().all(|voter| voter.knows_transfer).then_some(best.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each voter: `w` works, `l` has the longest log, `b` is blocked from the leader, `d` is down, `o` is old.
    fn voters(letters: &str) -> Vec<Voter> {
        let voter = |(id, letter)| Voter {
            id,
            is_answering: letter != 'd',
            knows_transfer: !"od".contains(letter),
            cannot_dial_leader: letter == 'b',
            matched: if "ld".contains(letter) { 9 } else { 8 },
        };
        (2..).zip(letters.chars()).map(voter).collect()
    }

    #[test]
    fn a_leader_needs_a_majority_that_can_dial_it() {
        for letters in ["b", "bb", "bd", "bbbw", "bddw"] {
            assert!(is_unreachable(&voters(letters)), "{letters}");
        }
        for letters in ["", "w", "bw", "dd", "bbww", "bdww"] {
            assert!(!is_unreachable(&voters(letters)), "{letters}");
        }
    }

    #[test]
    fn the_successor_answers_and_has_the_longest_log() {
        let table = [
            ("", None),
            ("dd", None),
            ("lo", None),
            ("ww", Some(2)),
            ("wl", Some(3)),
            ("dw", Some(3)),
        ];
        for (letters, expected) in table {
            assert_eq!(successor(&voters(letters)), expected, "{letters}");
        }
    }
}
