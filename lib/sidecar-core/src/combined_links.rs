//! The links to other clusters: combines the gateway's reports with the sidecar's own tunnels.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tombolo_clusterset::peers::reachability::{BothLost, best_path};
use tombolo_clusterset::{ClusterId, Link, Snapshot};
use tombolo_wire::local::LinkTable;

/// Combines both sources, and records since when both the lease and the link of a cluster have been lost.
#[derive(Debug, Default)]
pub struct CombinedLinks {
    both_lost: BTreeMap<ClusterId, BothLost>,
}

/// The links at one instant.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Links {
    /// The link to each other member.
    pub links: BTreeMap<ClusterId, Link>,
    /// When the links must be updated next, even if nothing else changes.
    pub changes_in: Option<Duration>,
}

impl CombinedLinks {
    /// The links at `now`. Each has the better state of both sources ([`best_path`]); unknown does not count if the other
    /// source has a state.
    pub fn update(
        &mut self,
        now: Instant,
        snapshot: &Snapshot,
        gateway: &LinkTable,
        own: &BTreeMap<ClusterId, Link>,
    ) -> Links {
        self.both_lost
            .retain(|cluster, _| snapshot.clusters.contains_key(cluster));
        let mut combined = Links::default();
        for cluster in snapshot
            .clusters
            .keys()
            .filter(|cluster| **cluster != snapshot.cluster)
        {
            let reported = gateway.get(cluster).map(|report| Link {
                state: report.state,
                rtt: report.rtt,
                both_lost_for: None,
                reset_after: None,
            });
            let mut link = best_path(reported.into_iter().chain(own.get(cluster).copied()));
            link.reset_after = gateway.get(cluster).map(|report| report.reset_after);

            let both_lost = self.both_lost.entry(cluster.clone()).or_default();
            let lease = snapshot.lease(cluster).unwrap_or_default();
            link.both_lost_for = both_lost.update(lease, link.state, now);
            let deadline = both_lost.deadline().filter(|_| link.both_lost_for.is_some());
            let left = deadline
                .and_then(|end| end.checked_duration_since(now))
                .filter(|left| !left.is_zero());
            combined.changes_in = [combined.changes_in, left].into_iter().flatten().min();
            combined.links.insert(cluster.clone(), link);
        }
        combined
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test starts at any instant")]
mod tests {
    use LinkState::{Down, Suspect, Unknown, Up};
    use tombolo_clusterset::peers::reachability::WITHDRAW_GRACE;
    use tombolo_clusterset::{Lease, LinkState};
    use tombolo_wire::convert::LinkReport;

    use super::*;
    use tombolo_test_support::fixtures::{self, cluster};

    fn link(state: LinkState, rtt_ms: u64) -> Link {
        Link {
            state,
            rtt: Some(Duration::from_millis(rtt_ms)),
            both_lost_for: None,
            reset_after: None,
        }
    }

    fn table(state: LinkState, rtt_ms: u64) -> LinkTable {
        let report = LinkReport {
            load: Default::default(),
            reset_after: Duration::from_secs(5),
            relay: None,
            cluster: cluster("gke"),
            state,
            rtt: Some(Duration::from_millis(rtt_ms)),
            transport: String::new(),
            peer: String::new(),
            reversed: false,
            reason: String::new(),
        };
        LinkTable::from([(cluster("gke"), report)])
    }

    #[test]
    fn the_better_state_counts() {
        let table_of = [
            (Some((Up, 9)), None, Up),
            (None, Some((Up, 9)), Up),
            (None, None, Unknown),
            (Some((Down, 9)), Some((Up, 5)), Up),
            (Some((Up, 9)), Some((Down, 5)), Up),
            (Some((Unknown, 9)), Some((Down, 5)), Down),
            (Some((Suspect, 9)), Some((Suspect, 5)), Suspect),
            (Some((Suspect, 9)), Some((Down, 5)), Suspect),
        ];
        for (gateway, own, expected) in table_of {
            let gateway = gateway.map(|(state, rtt)| table(state, rtt)).unwrap_or_default();
            let own: BTreeMap<_, _> = own
                .map(|(state, rtt)| (cluster("gke"), link(state, rtt)))
                .into_iter()
                .collect();
            let combined =
                CombinedLinks::default().update(Instant::now(), &fixtures::snapshot(), &gateway, &own);
            assert_eq!(
                combined.links[&cluster("gke")].state,
                expected,
                "{gateway:?} {own:?}"
            );
            assert!(!combined.links.contains_key(&cluster("home")));
        }
    }

    #[test]
    fn the_time_since_both_signals_were_lost_is_counted() {
        let mut snapshot = fixtures::snapshot();
        snapshot.clusters.get_mut("gke").unwrap().lease = Lease::Lost;
        let start = Instant::now();
        let own = BTreeMap::from([(cluster("gke"), link(Down, 5))]);
        let mut combined = CombinedLinks::default();
        for (seconds, left) in [(0, Some(10)), (4, Some(6)), (10, None)] {
            let now = start + Duration::from_secs(seconds);
            let links = combined.update(now, &snapshot, &LinkTable::new(), &own);
            assert_eq!(
                links.links[&cluster("gke")].both_lost_for,
                Some(Duration::from_secs(seconds))
            );
            assert_eq!(
                links.changes_in,
                left.map(Duration::from_secs),
                "after {seconds} s"
            );
        }
        assert_eq!(WITHDRAW_GRACE, Duration::from_secs(10));
    }
}
