//! Observes the links, leases and verdicts in one cluster. It uses the same sockets and rules as the cluster's roles.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tombolo_clusterset::model::lease::Lease;
use tombolo_clusterset::peers::reachability::{BothLost, Link, LinkState, Verdict, verdict};
use tombolo_clusterset::{ClusterId, LossPolicy, Snapshot};
use tombolo_daemon::Seams;
use tombolo_lab::wide_area::Node;
use tombolo_wire::convert::LinkReport;
use tombolo_wire::local::{
    AGENT_SOCKET, AgentConnection, GATEWAY_SOCKET, Interest, LinkTable, LinksFeed, SnapshotFeed,
};

use crate::clock::Epoch;

/// A new state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The link to the cluster.
    Link(LinkState),
    /// The lease of the cluster.
    Lease(Lease),
    /// The verdict for services with this policy.
    Verdict(LossPolicy, Verdict),
}

/// A change of the state of one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateChange {
    /// When it was observed.
    pub at_us: u64,
    /// The cluster.
    pub cluster: String,
    /// The new state.
    pub change: Change,
}

pub(crate) const POLICIES: [LossPolicy; 2] = [LossPolicy::Degrade, LossPolicy::Withdraw];

/// Observes until it is dropped.
#[derive(Debug)]
pub struct ClusterObserver {
    state_changes: Arc<Mutex<Vec<StateChange>>>,
    task: AbortHandle,
}

impl Drop for ClusterObserver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ClusterObserver {
    /// Observes in the cluster `node`, whose sockets are in `data_dir`.
    ///
    /// # Errors
    /// The node is not a cluster.
    pub fn start(node: Node, data_dir: &Path, epoch: Epoch) -> Result<Self> {
        let cluster = ClusterId::parse(node.name)?;
        let seams = Seams::host();
        let snapshots = SnapshotFeed::start(
            &AgentConnection::local(&data_dir.join(AGENT_SOCKET), Arc::clone(&seams.network)),
            cluster.clone(),
            Interest::default(),
            seams.clone(),
        );
        let links = LinksFeed::start(&data_dir.join(GATEWAY_SOCKET), seams);
        let state_changes = Arc::<Mutex<Vec<StateChange>>>::default();
        let seen = Arc::clone(&state_changes);
        let task = tokio::spawn(async move {
            let mut snapshot = snapshots.receiver();
            let mut table = links.receiver();
            let mut tracker = Tracker::new(cluster);
            loop {
                let due = async {
                    match tracker.next_change(Instant::now()) {
                        Some(at) => tokio::time::sleep_until(at.into()).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    changed = snapshot.changed() => if changed.is_err() { return },
                    changed = table.changed() => if changed.is_err() { return },
                    () = due => {}
                }
                let now = Instant::now();
                let at_us = epoch.now_us();
                let newest = snapshot.borrow_and_update().clone();
                let links = table.borrow_and_update().clone();
                let Some(newest) = newest else { continue };
                let changes = tracker.update(&leases(&newest), &states(&links), now);
                let new = changes.into_iter().map(|(cluster, change)| StateChange {
                    at_us,
                    cluster,
                    change,
                });
                seen.lock().extend(new);
            }
        });
        Ok(Self {
            state_changes,
            task: task.abort_handle(),
        })
    }

    /// The changes of `cluster` since `since_us`.
    pub fn changes(&self, cluster: Node, since_us: u64) -> Vec<Change> {
        let mut changes = self.so_far();
        changes.retain(|observed| observed.cluster == cluster.name && observed.at_us >= since_us);
        changes.into_iter().map(|observed| observed.change).collect()
    }

    /// All changes until now, oldest first.
    #[must_use]
    pub fn so_far(&self) -> Vec<StateChange> {
        self.state_changes.lock().clone()
    }
}

/// Combines links and leases of all other clusters.
#[derive(Debug)]
struct Tracker {
    own: ClusterId,
    both_lost: BTreeMap<ClusterId, BothLost>,
    last: BTreeMap<ClusterId, Vec<Change>>,
}

impl Tracker {
    fn new(own: ClusterId) -> Self {
        Self {
            own,
            both_lost: BTreeMap::new(),
            last: BTreeMap::new(),
        }
    }

    fn next_change(&self, now: Instant) -> Option<Instant> {
        self.both_lost
            .values()
            .filter_map(BothLost::deadline)
            .filter(|at| *at > now)
            .min()
    }

    fn update(
        &mut self,
        leases: &BTreeMap<ClusterId, Lease>,
        links: &BTreeMap<ClusterId, LinkState>,
        now: Instant,
    ) -> Vec<(String, Change)> {
        let mut changes = Vec::new();
        for (cluster, lease) in leases.iter().filter(|(id, _)| **id != self.own) {
            let state = links.get(cluster).copied().unwrap_or_default();
            let both_lost = self.both_lost.entry(cluster.clone()).or_default();
            let link = Link {
                state,
                rtt: None,
                both_lost_for: both_lost.update(*lease, state, now),
                reset_after: None,
            };
            let mut seen = vec![Change::Link(state), Change::Lease(*lease)];
            seen.extend(POLICIES.map(|policy| Change::Verdict(policy, verdict(*lease, link, policy))));
            let before = self
                .last
                .insert(cluster.clone(), seen.clone())
                .unwrap_or_default();
            let new = seen.into_iter().filter(|change| !before.contains(change));
            changes.extend(new.map(|change| (cluster.to_string(), change)));
        }
        changes
    }
}

fn leases(snapshot: &Snapshot) -> BTreeMap<ClusterId, Lease> {
    let lease = |cluster: &ClusterId| Some((cluster.clone(), snapshot.lease(cluster)?));
    snapshot.clusters.keys().filter_map(lease).collect()
}

fn states(links: &LinkTable) -> BTreeMap<ClusterId, LinkState> {
    let state = |(cluster, link): (&ClusterId, &LinkReport)| (cluster.clone(), link.state);
    links.iter().map(state).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tombolo_clusterset::peers::reachability::WITHDRAW_GRACE;

    use super::*;

    #[test]
    fn a_cluster_is_withdrawn_after_the_grace_period() {
        let there = ClusterId::parse("there").unwrap();
        let of = |lease, state| {
            (
                BTreeMap::from([(there.clone(), lease)]),
                BTreeMap::from([(there.clone(), state)]),
            )
        };
        let (alive, up) = of(Lease::Alive, LinkState::Up);
        let (lost, down) = of(Lease::Lost, LinkState::Down);
        let start = Instant::now();
        let mut tracker = Tracker::new(ClusterId::parse("here").unwrap());
        let changes =
            |seen: Vec<(String, Change)>| seen.into_iter().map(|(_, change)| change).collect::<Vec<_>>();
        assert_eq!(
            changes(tracker.update(&alive, &up, start)).len(),
            4,
            "all states are new"
        );
        assert_eq!(tracker.update(&alive, &up, start), [], "nothing has changed");
        assert_eq!(
            changes(tracker.update(&lost, &down, start)),
            [
                Change::Link(LinkState::Down),
                Change::Lease(Lease::Lost),
                Change::Verdict(LossPolicy::Degrade, Verdict::LastResort),
                Change::Verdict(LossPolicy::Withdraw, Verdict::Withdraw),
            ]
        );
        assert_eq!(tracker.next_change(start), Some(start + WITHDRAW_GRACE));
        let later = start + WITHDRAW_GRACE - Duration::from_millis(1);
        assert_eq!(tracker.update(&lost, &down, later), []);
        assert_eq!(
            changes(tracker.update(&lost, &down, start + WITHDRAW_GRACE)),
            [Change::Verdict(LossPolicy::Degrade, Verdict::Withdraw)]
        );
    }
}
