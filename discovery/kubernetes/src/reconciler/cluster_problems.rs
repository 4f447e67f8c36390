//! Problems of the whole cluster, for operators.

use tombolo_clusterset::policy::{FAILOVER_ANNOTATION, FAILOVER_CLUSTERSET};
use tombolo_clusterset::shortened_list;
use tombolo_discovery::platform::ClusterProblem;

use super::Reconciler;
use crate::api::well_known::{CLUSTER_PROPERTY, CLUSTERSET_PROPERTY};

/// Most pods or Services that a problem names.
const PODS_NAMED: usize = 5;

impl Reconciler {
    /// The problems that follow from the observed objects.
    #[must_use]
    pub fn cluster_problems(&self) -> &[ClusterProblem] {
        &self.cluster_problems
    }

    /// Call it after a change of nodes, pods, annotations for failover, ClusterProperties or confirmations.
    pub(super) fn refresh_cluster_problems(&mut self) {
        let system = &self.config.system;
        let on_one_node = self.cache.node_of_all_gateways().map(|node| ClusterProblem {
            message: format!(
                "all pods of Tombolo run on the node {node}; without it, this cluster has no clusterset.local"
            ),
            advice: format!(
                "run `kubectl -n {system} rollout restart deployment tombolo`, which spreads them"
            ),
            is_warning: true,
        });
        let foreign = |name: &str| {
            let found = self.cache.cached_property(name).filter(|found| !found.is_ours)?;
            let own = self.own_property(name)?;
            (found.value != own).then(|| ClusterProblem {
                message: format!(
                    "its ClusterProperty {name} is not Tombolo's and says {}, not {own}",
                    found.value
                ),
                advice:
                    "delete the ClusterProperty if nothing else needs it; the agent then creates it again"
                        .to_owned(),
                is_warning: true,
            })
        };
        let properties = [CLUSTER_PROPERTY, CLUSTERSET_PROPERTY]
            .into_iter()
            .filter_map(foreign);
        let lagging = self.lagging_sidecars();
        let lagging = (!lagging.is_empty()).then(|| ClusterProblem {
            message: format!(
                "sidecars have lost `mesh` and do not learn of new policies: {}",
                shortened_list(&lagging, PODS_NAMED)
            ),
            advice: "`tombolo explain pod` shows what a sidecar knows, and which NetworkPolicies block it"
                .to_owned(),
            is_warning: false,
        });
        let invalid = self.cache.services_with_invalid_failover();
        let failover = (!invalid.is_empty()).then(|| ClusterProblem {
            message: format!(
                "the annotation {FAILOVER_ANNOTATION} has no effect on {}",
                shortened_list(&invalid, PODS_NAMED)
            ),
            advice: format!("its only value is {FAILOVER_CLUSTERSET}, and the Service needs a ClusterIP"),
            is_warning: true,
        });
        self.cluster_problems = on_one_node
            .into_iter()
            .chain(properties)
            .chain(lagging)
            .chain(failover)
            .collect();
    }

    /// The value that the ClusterProperty `name` should have. None if it is not known yet.
    pub(super) fn own_property(&self, name: &str) -> Option<String> {
        let snapshot = &self.view.as_ref()?.snapshot;
        let value = match name {
            CLUSTER_PROPERTY => snapshot.cluster.to_string(),
            _ => snapshot.trust_domain.clone(),
        };
        Some(value).filter(|value| !value.is_empty())
    }
}
