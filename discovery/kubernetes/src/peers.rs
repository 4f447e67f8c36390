//! Finds a pod of Tombolo whose node has died. Kubernetes needs most of a minute for that. Pure.
//!
//! Each agent opens connections to the other pods. A kernel answers them also if its pod is busy or restarts. An agent marks a silent
//! pod as not ready, so it leaves the slices of imports and the Services of Tombolo. An agent that finds a mark on its own pod removes
//! it. So a mark lasts only if the pod has lost both its peers and the API server.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// The time between two probes of a pod, and the time limit of each.
pub const PROBE_EVERY: Duration = Duration::from_millis(400);

/// The reason in the condition `Ready` of a marked pod.
pub const SILENT_REASON: &str = "NoAnswerToPeers";

/// A pod is marked after so many probes in a row without an answer.
const MISSES_MIN: u32 = 4;

/// Of two pods that lose each other, the one with the higher name waits for so many more. It has seen its own mark by then.
const TIE_BREAK_MISSES: u32 = 2;

/// A pod of Tombolo that is not terminating.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// Its first address.
    pub ip: IpAddr,
    /// Whether its condition `Ready` is true.
    pub is_ready: bool,
    /// Whether an agent has marked it.
    pub is_silent: bool,
}

/// The missed probes of each pod that has answered since its last mark. A pod that never answers may be behind a NetworkPolicy.
#[derive(Debug, Default)]
pub struct Probes(BTreeMap<String, u32>);

impl Probes {
    /// Records one round, and returns the pods that `own` must mark.
    pub fn record<'p>(&mut self, own: &Peer, answers: &[(&'p Peer, bool)]) -> Vec<&'p Peer> {
        let before = std::mem::take(&mut self.0);
        let mut silent = Vec::new();

        for (peer, has_answered) in answers {
            let misses = match (has_answered, before.get(&peer.name)) {
                (true, _) => 0,
                (false, Some(misses)) => misses.saturating_add(1),
                (false, None) => continue,
            };
            self.0.insert(peer.name.clone(), misses);

            let needed = MISSES_MIN + TIE_BREAK_MISSES * u32::from(own.name > peer.name);
            if misses >= needed && own.is_ready && peer.is_ready {
                silent.push(*peer);
            }
        }
        silent
    }

    /// The pod is marked. It must answer before it is marked again.
    pub fn marked(&mut self, pod: &str) {
        self.0.remove(pod);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str) -> Peer {
        Peer {
            name: name.to_owned(),
            ip: [192, 0, 2, 1].into(),
            is_ready: true,
            is_silent: false,
        }
    }

    /// The first round in which `own` marks `peer`. An `x` is a probe without an answer.
    fn first_mark(probes: &mut Probes, own: &Peer, peer: &Peer, rounds: &str) -> Option<usize> {
        let mut answers = rounds.chars().map(|round| round != 'x');
        answers.position(|has_answered| !probes.record(own, &[(peer, has_answered)]).is_empty())
    }

    #[test]
    fn a_pod_is_marked_after_several_misses_in_a_row() {
        let unready = Peer {
            is_ready: false,
            ..pod("a")
        };

        for (own, peer, rounds, expected) in [
            (pod("a"), pod("b"), ".xxxxxxxx", Some(4)),
            (pod("b"), pod("a"), ".xxxxxxxx", Some(6)),
            (pod("a"), pod("b"), ".xxx.xxx.", None),
            (pod("a"), pod("b"), "xxxxxxxxx", None),
            (unready, pod("b"), ".xxxxxxxx", None),
        ] {
            let mark = first_mark(&mut Probes::default(), &own, &peer, rounds);
            assert_eq!(mark, expected, "{own:?} {rounds}");
        }
    }

    #[test]
    fn a_pod_that_removes_its_mark_keeps_its_calls() {
        let mut probes = Probes::default();
        assert!(first_mark(&mut probes, &pod("a"), &pod("b"), ".xxxx").is_some());

        probes.marked("b");
        assert_eq!(
            first_mark(&mut probes, &pod("a"), &pod("b"), "xxxxxxxx.xxxx"),
            Some(12)
        );
    }
}
