//! The drains that a restore of the brokers has undone.
//!
//! Members do not keep them. The brokers check that a drain or drill leaves each call a place, and would not know of a kept drain.
//! So two clusters could end up without calls.

use std::collections::BTreeSet;

use tombolo_clusterset::{ClusterId, shortened_list};

use crate::platform::ClusterProblem;
use crate::watched::ClustersetState;

/// The operator may want a cluster to get calls again, so the warning ends after a day. Milliseconds.
const WARNING_MS: u64 = 24 * 60 * 60 * 1_000;

/// Most clusters that the warning names. Brokers cut long messages.
const NAMED_MAX: usize = 8;

/// The clusters that were drained before a restore, and have not been drained again.
#[derive(Debug)]
pub(crate) struct UndoneDrains {
    clusters: BTreeSet<ClusterId>,
    /// When the warning ends. None before the restored state has arrived.
    until_ms: Option<u64>,
}

impl UndoneDrains {
    /// Remembers the last state before a restore.
    #[must_use]
    pub(crate) fn before(state: &ClustersetState) -> Self {
        let drained = state
            .members
            .values()
            .filter(|member| member.steering.is_drained());

        Self {
            clusters: drained.map(|member| member.id.clone()).collect(),
            until_ms: None,
        }
    }

    /// Compares with the restored `state`. None if there is nothing left to warn about.
    pub(crate) fn warning(&mut self, state: &ClustersetState, now_unix_ms: u64) -> Option<ClusterProblem> {
        let until_ms = *self
            .until_ms
            .get_or_insert(now_unix_ms.saturating_add(WARNING_MS));
        self.clusters.retain(|id| {
            state
                .members
                .get(id)
                .is_some_and(|member| !member.steering.is_drained())
        });
        if self.clusters.is_empty() || now_unix_ms >= until_ms {
            return None;
        }

        let named = shortened_list(&Vec::from_iter(&self.clusters), NAMED_MAX);
        Some(ClusterProblem {
            message: format!("the restore of the brokers has undone the drain of {named}"),
            advice: "repeat it if it should still hold; this warning ends after a day".to_owned(),
            is_warning: true,
        })
    }
}

#[cfg(test)]
mod tests {
    use tombolo_test_support::fixtures::{cluster, view};

    use super::*;

    fn west_accepting(percent: u8) -> ClustersetState {
        let mut west = view("west", &[]);
        west.steering.accepted_percent = percent;

        ClustersetState {
            members: [(cluster("west"), west)].into(),
            ..ClustersetState::default()
        }
    }

    #[test]
    fn the_warning_ends_when_the_drain_is_repeated_or_a_day_has_passed() {
        let drained = west_accepting(0);
        let restored = west_accepting(100);

        let mut undone = UndoneDrains::before(&drained);
        let message = undone.warning(&restored, 0).unwrap().message;
        assert_eq!(message, "the restore of the brokers has undone the drain of west");
        assert_eq!(undone.warning(&restored, WARNING_MS), None);

        let mut repeated = UndoneDrains::before(&drained);
        assert_eq!(repeated.warning(&drained, 0), None);
        assert_eq!(repeated.warning(&restored, 1), None);
    }
}
