//! The gradual failbacks of one service.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tombolo_clusterset::balance::failback::{GradualFailback, Observation};
use tombolo_clusterset::balance::moves::Cause;
use tombolo_clusterset::balance::select::ENDPOINTS_MIN;
use tombolo_clusterset::model::policy::{fails_back_gradually, kube_proxy_prefers_local};
use tombolo_clusterset::{ClusterId, ImportedCluster, Lease, Readiness, ServiceKey, ServiceSpec};

use super::Inputs;
use crate::outages::Outages;

/// Empty for a service that always fails back at once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Failbacks {
    /// Sorted. A map would reserve room for eleven.
    clusters: Vec<(ClusterId, GradualFailback)>,
    /// Whether the gateway has failed to connect to the returning pods of this cluster, as under a NetworkPolicy.
    is_unreachable: bool,
    /// kube-proxy would send all calls to the first ready pod, so the detour begins while the pods are away.
    pub(super) needs_detour: bool,
}

impl Failbacks {
    /// `stored` counts for each cluster of which this process knows no outage.
    pub(super) fn next<'c>(
        &self,
        stored: Option<&Outages>,
        inputs: Inputs<'_>,
        key: &ServiceKey,
        spec: &ServiceSpec,
        exporters: impl Iterator<Item = (&'c ClusterId, &'c ImportedCluster)>,
    ) -> Self {
        let Some(port) = spec.ports.iter().find(|port| fails_back_gradually(spec, port)) else {
            return Self::default();
        };

        let serving = |(id, imported): (&'c ClusterId, &ImportedCluster)| {
            let endpoints = imported.endpoints(port, imported.slices.first().map(|slice| slice.family));
            let ready = endpoints.filter(|(endpoint, _)| endpoint.readiness == Readiness::Ready);
            (
                id,
                if is_away(inputs, id, imported) {
                    0
                } else {
                    ready.count()
                },
            )
        };
        let ready: BTreeMap<&ClusterId, usize> = exporters.map(serving).collect();
        let mut largest: Vec<_> = ready.iter().collect();
        largest.sort_by_key(|(_, ready)| Reverse(**ready));
        let elsewhere = |id: &ClusterId| {
            largest
                .iter()
                .find(|(other, _)| **other != id)
                .map_or(0, |(_, ready)| **ready)
        };
        let leaves = |id: &ClusterId, cause| {
            (inputs.moves.iter()).any(|one| one.service == *key && one.from == *id && one.cause == cause)
        };

        let mut next = Self::default();
        next.clusters.reserve_exact(ready.len());
        for (&id, &ready) in &ready {
            let seen = Observation {
                ready,
                ready_elsewhere: elsewhere(id),
                is_overloaded: leaves(id, Cause::Overflow),
                now_ms: inputs.now_unix_ms,
            };
            let own = self.of(id).unwrap_or(GradualFailback::new(seen.now_ms));
            let before = match stored.and_then(|stored| stored.0.get(id)) {
                Some(outage) if own.outage().is_none() => GradualFailback::after(*outage, seen.now_ms),
                _ => own,
            };
            next.clusters.push((id.clone(), before.next(seen)));
        }

        let own = &inputs.site.cluster;
        let was_large = next.of(own).and_then(GradualFailback::earlier_pods) >= Some(ENDPOINTS_MIN);
        next.is_unreachable = was_large && (self.is_unreachable || leaves(own, Cause::Unreachable));
        next.needs_detour = was_large
            && !next.is_unreachable
            && elsewhere(own) > 0
            && kube_proxy_prefers_local(spec, inputs.local_first);
        next
    }

    pub(super) fn outages(&self) -> Outages {
        let outages = self
            .clusters
            .iter()
            .filter_map(|(id, one)| Some((id.clone(), one.outage()?)));
        Outages(outages.collect())
    }

    pub(super) fn returning(&self, now_ms: u64) -> BTreeMap<ClusterId, u8> {
        let progress = self
            .clusters
            .iter()
            .filter_map(|(id, one)| Some((id.clone(), one.percent(now_ms)?)));
        progress.collect()
    }

    pub(super) fn next_step_ms(&self, now_ms: u64) -> Option<u64> {
        self.clusters
            .iter()
            .filter_map(|(_, one)| one.next_step_ms(now_ms))
            .min()
    }

    fn of(&self, cluster: &ClusterId) -> Option<GradualFailback> {
        let at = self.clusters.binary_search_by_key(&cluster, |(id, _)| id).ok()?;
        Some(self.clusters[at].1)
    }
}

/// The export of a lost cluster still lists its last pods.
fn is_away(inputs: Inputs<'_>, id: &ClusterId, imported: &ImportedCluster) -> bool {
    let is_lost = inputs
        .watched
        .members
        .get(id)
        .is_some_and(|view| view.lease == Lease::Lost);
    imported.steering.is_drained() || (is_lost && *id != inputs.site.cluster)
}
