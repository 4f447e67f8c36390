//! Problems of the whole cluster, for operators.

use tombolo_clusterset::model::policy::{FAILOVER_ANNOTATION, FAILOVER_CLUSTERSET, FAILOVER_LOCAL};
use tombolo_clusterset::{ServiceKey, shortened_list};
use tombolo_discovery::platform::ClusterProblem;

use super::Reconciler;
use crate::api::well_known::{CLUSTER_PROPERTY, CLUSTERSET_PROPERTY};
use crate::desired::failover::{UNMATCHED_ADVICE, lacks_ports};

/// Most pods or Services that a problem names.
const PODS_NAMED: usize = 5;

impl Reconciler {
    /// The problems that follow from the observed objects.
    #[must_use]
    pub fn cluster_problems(&self) -> &[ClusterProblem] {
        &self.cluster_problems
    }

    /// Call it after a change of nodes, pods, Services or imports with failover, ClusterProperties or confirmations.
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
            advice: format!(
                "its values are {FAILOVER_CLUSTERSET} and {FAILOVER_LOCAL}, and the Service needs a ClusterIP"
            ),
            is_warning: true,
        });
        let silent = self.cache.silent_pods().map(|(pod, node)| ClusterProblem {
            message: format!("the pod {pod} does not answer the other pods of Tombolo, so it gets no calls"),
            advice: format!("check its node {node}"),
            is_warning: false,
        });
        self.cluster_problems = on_one_node
            .into_iter()
            .chain(silent)
            .chain(self.unmatched_failover_problem())
            .chain(properties)
            .chain(lagging)
            .chain(failover)
            .collect();
    }

    fn unmatched_failover_problem(&self) -> Option<ClusterProblem> {
        let imports = self.view.as_ref()?.imports.keys();
        let unmatched: Vec<_> = imports.filter(|key| self.has_unmatched_failover(key)).collect();

        (!unmatched.is_empty()).then(|| ClusterProblem {
            message: format!(
                "{} cannot fail over, because no other cluster exports one of its ports",
                shortened_list(&unmatched, PODS_NAMED)
            ),
            advice: UNMATCHED_ADVICE.to_owned(),
            is_warning: false,
        })
    }

    /// Whether the Service `key` asks for failover, and the other clusters serve only other ports.
    pub(super) fn has_unmatched_failover(&self, key: &ServiceKey) -> bool {
        let is_unmatched = || {
            let service = self.cache.failover_service(key)?;
            let view = self.view.as_ref()?;
            Some(lacks_ports(
                service,
                &view.imports.get(key)?.import,
                &view.snapshot.cluster,
            ))
        };
        is_unmatched().unwrap_or(false)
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
