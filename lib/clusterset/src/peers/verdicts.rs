//! The verdicts on all members, from the leases in the snapshot and the links that the gateway reports.
//!
//! The agent (for EndpointSlices) and the DNS server (for answers) both use this code, so that the same signals lead to the same
//! result.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::model::lease::Lease;
use crate::model::loss_policy::LossPolicy;
use crate::model::name::ClusterId;
use crate::model::snapshot::Snapshot;
use crate::peers::reachability::{BothLost, Link, LinkState, Verdict, verdict};

const POLICIES: [LossPolicy; 3] = [LossPolicy::Keep, LossPolicy::Degrade, LossPolicy::Withdraw];

/// Keeps the time since when both signals of each cluster have been lost. Each process has one tracker.
#[derive(Debug, Default)]
pub struct VerdictTracker {
    both_lost: BTreeMap<ClusterId, BothLost>,
}

/// The verdicts on all members at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdicts {
    own: Option<ClusterId>,
    /// By loss policy, in the order of [`POLICIES`].
    members: BTreeMap<ClusterId, [Verdict; POLICIES.len()]>,
    /// Time until a verdict can change without a change of the signals.
    pub next_change_after: Option<Duration>,
}

impl VerdictTracker {
    /// Computes the verdicts at `now`. The link of a cluster without an entry in `links` is unknown.
    pub fn observe(
        &mut self,
        now: Instant,
        snapshot: &Snapshot,
        links: &BTreeMap<ClusterId, LinkState>,
    ) -> Verdicts {
        self.both_lost
            .retain(|cluster, _| snapshot.clusters.contains_key(cluster));
        let mut verdicts = Verdicts {
            own: Some(snapshot.cluster.clone()),
            ..Verdicts::default()
        };
        for (cluster, view) in &snapshot.clusters {
            // A lease counts only if a quorum has confirmed the snapshot.
            let lease = if snapshot.fresh {
                view.lease
            } else {
                Lease::Unknown
            };
            let state = links.get(cluster).copied().unwrap_or_default();
            let both_lost = self.both_lost.entry(cluster.clone()).or_default();
            let both_lost_for = both_lost.update(lease, state, now);
            let deadline = both_lost.deadline().filter(|_| both_lost_for.is_some());
            let remaining = deadline
                .and_then(|end| end.checked_duration_since(now))
                .filter(|left| !left.is_zero());
            verdicts.next_change_after = [verdicts.next_change_after, remaining]
                .into_iter()
                .flatten()
                .min();
            let link = Link {
                state,
                rtt: None,
                both_lost_for,
                reset_after: None,
            };
            verdicts.members.insert(
                cluster.clone(),
                POLICIES.map(|policy| verdict(lease, link, policy)),
            );
        }
        verdicts
    }
}

impl Verdicts {
    /// The verdict on `cluster` for a service with `policy`. This cluster itself is always used. A cluster that is not a member
    /// (evicted, left) is withdrawn.
    #[must_use]
    pub fn of(&self, cluster: &ClusterId, policy: LossPolicy) -> Verdict {
        if self.own.as_ref() == Some(cluster) {
            return Verdict::Use;
        }
        let at = POLICIES.iter().position(|known| *known == policy).unwrap_or(0);
        self.members
            .get(cluster)
            .map_or(Verdict::Withdraw, |verdicts| verdicts[at])
    }

    /// Whether all verdicts are equal, regardless of [`Verdicts::next_change_after`].
    #[must_use]
    pub fn has_same_verdicts(&self, other: &Verdicts) -> bool {
        self.own == other.own && self.members == other.members
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::locality::Locality;
    use crate::model::name::Label;
    use crate::model::snapshot::ClusterView;
    use crate::peers::reachability::WITHDRAW_GRACE;

    fn snapshot(fresh: bool, lease: Lease) -> Snapshot {
        let mut snapshot = Snapshot::empty(ClusterId::parse("here").unwrap());
        snapshot.fresh = fresh;
        let id = ClusterId::parse("there").unwrap();
        let view = ClusterView {
            id: id.clone(),
            locality: Locality::default(),
            network: Label::parse("there").unwrap(),
            gateways: vec![],
            network_gateways: Vec::new(),
            ingresses: Vec::new(),
            lease,
            labels: Default::default(),
            steering: Default::default(),
            platform: None,
        };
        snapshot.clusters.insert(id, view);
        snapshot
    }

    #[test]
    fn cluster_is_withdrawn_after_both_signals_were_lost_for_the_grace_period() {
        let there = ClusterId::parse("there").unwrap();
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let down = BTreeMap::from([(there.clone(), LinkState::Down)]);
        let up = BTreeMap::from([(there.clone(), LinkState::Up)]);
        let lost = snapshot(true, Lease::Lost);
        let mut tracker = VerdictTracker::default();
        let steps = [
            (0, &down, Verdict::LastResort, Some(WITHDRAW_GRACE)),
            (9, &down, Verdict::LastResort, Some(second)),
            (10, &down, Verdict::Withdraw, None),
            (11, &up, Verdict::Use, None),
            (12, &down, Verdict::LastResort, Some(WITHDRAW_GRACE)),
        ];
        for (at, links, expected, next_change_after) in steps {
            let verdicts = tracker.observe(start + second * at, &lost, links);
            assert_eq!(verdicts.of(&there, LossPolicy::Degrade), expected, "after {at} s");
            assert_eq!(verdicts.next_change_after, next_change_after, "after {at} s");
        }
    }

    #[test]
    fn stale_lease_is_ignored_and_non_members_are_withdrawn() {
        let there = ClusterId::parse("there").unwrap();
        let down = BTreeMap::from([(there.clone(), LinkState::Down)]);
        let verdicts =
            VerdictTracker::default().observe(Instant::now(), &snapshot(false, Lease::Lost), &down);
        assert_eq!(verdicts.of(&there, LossPolicy::Degrade), Verdict::LastResort);
        assert_eq!(verdicts.next_change_after, None);
        assert_eq!(
            verdicts.of(&ClusterId::parse("evicted").unwrap(), LossPolicy::Keep),
            Verdict::Withdraw
        );
        assert_eq!(
            verdicts.of(&ClusterId::parse("here").unwrap(), LossPolicy::Withdraw),
            Verdict::Use
        );
    }
}
