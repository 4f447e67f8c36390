//! When kube-proxy must send the flows of an import through the gateway. EndpointSlices have no weights, so only the gateway can
//! apply a share, a priority, a cost or a weight.
//!
//! A detour ends in stages, because each node learns of a change at its own time.

use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::policy::{is_local_first, kube_proxy_prefers_local, prefers_cheapest};
use tombolo_clusterset::model::steering::ALL_PERCENT;
use tombolo_clusterset::{ClusterId, ImportedCluster, Readiness, ServiceSpec, ServiceType, Steering};

/// How long slices still list the gateway beside the direct endpoints, milliseconds. Kubernetes writes the slices of local pods meanwhile.
const OVERLAP_MS: u64 = 5_000;

/// How long the gateway listens after that, milliseconds. By default kube-proxy rewrites its rules at least every 30 s.
const LISTEN_MS: u64 = 30_000;

/// The stage of the detour of one import. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Detour {
    /// kube-proxy chooses the endpoint.
    #[default]
    Off,
    /// All flows go to the gateway.
    On,
    /// Flows go to the gateway or directly to endpoints.
    Overlapping {
        /// The end of this stage.
        until_ms: u64,
    },
    /// No slice lists the gateway any more, but it still listens.
    Listening {
        /// The end of this stage.
        until_ms: u64,
    },
}

impl Detour {
    /// The stage at `now_ms`.
    #[must_use]
    pub fn next(self, is_needed: bool, now_ms: u64) -> Self {
        let after = |wait_ms: u64| now_ms.saturating_add(wait_ms);
        match self {
            _ if is_needed => Self::On,
            Self::On => Self::Overlapping {
                until_ms: after(OVERLAP_MS),
            },
            Self::Overlapping { until_ms } if until_ms <= now_ms => Self::Listening {
                until_ms: after(LISTEN_MS),
            },
            Self::Listening { until_ms } if until_ms <= now_ms => Self::Off,
            stage => stage,
        }
    }

    /// When the next stage begins by itself.
    #[must_use]
    pub fn ends_ms(self) -> Option<u64> {
        match self {
            Self::Overlapping { until_ms } | Self::Listening { until_ms } => Some(until_ms),
            Self::Off | Self::On => None,
        }
    }

    /// Whether slices list the gateway for all flows.
    #[must_use]
    pub fn is_listed(self) -> bool {
        matches!(self, Self::On | Self::Overlapping { .. })
    }
}

/// Whether the flows to a service can take a detour. A gateway carries no SCTP, and it is not on every node.
#[must_use]
pub fn is_possible(spec: &ServiceSpec) -> bool {
    spec.service_type == ServiceType::ClusterSetIp
        && spec.internal_traffic_policy != "Local"
        && spec.ports.iter().all(|port| port.protocol != Protocol::Sctp)
}

/// Whether clients of the cluster `own` need a detour to a service with these `exporters`. `local_first` is the cluster's setting.
#[must_use]
pub fn is_needed(
    spec: &ServiceSpec,
    exporters: &[(&ClusterId, &ImportedCluster)],
    own: &ClusterId,
    local_first: bool,
) -> bool {
    let ([(_, first), _, ..], true) = (exporters, is_possible(spec)) else {
        return false;
    };
    let any = |holds: &dyn Fn(&Steering) -> bool| exporters.iter().any(|(_, one)| holds(&one.steering));
    let here = exporters.iter().find(|(id, _)| *id == own).map(|(_, here)| *here);
    let is_own_drained = here.is_some_and(|here| here.steering != here.steering.undrained());
    // Slices can leave out another cluster that accepts nothing.
    let is_partial = |steering: &Steering| {
        steering.step.is_some() || (1..ALL_PERCENT).contains(&steering.accepted_percent)
    };
    let stays_here = here.is_some() && kube_proxy_prefers_local(spec, local_first);
    is_own_drained
        || (prefers_cheapest(spec) && any(&|steering| steering.cost != first.steering.cost))
        || (!stays_here && any(&is_partial))
        || (here.is_none() && any(&|steering| steering.weight != first.steering.weight))
        || needs_priorities(spec, exporters, here.filter(|_| stays_here))
}

/// Whether kube-proxy could send a flow against the priorities. `preferred` is the own cluster, if kube-proxy prefers its pods.
fn needs_priorities(
    spec: &ServiceSpec,
    exporters: &[(&ClusterId, &ImportedCluster)],
    preferred: Option<&ImportedCluster>,
) -> bool {
    let priorities = || exporters.iter().map(|(_, one)| one.priority);
    if priorities().min() == priorities().max() {
        return false;
    }
    let Some(here) = preferred else {
        return true;
    };

    let comes_first = is_local_first(spec) || priorities().min() == Some(here.priority);
    let has_ready_pods = spec.ports.iter().all(|port| {
        let mut endpoints = here.endpoints(port, None);
        endpoints.any(|(endpoint, _)| endpoint.readiness == Readiness::Ready)
    });
    !(comes_first && has_ready_pods)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detour_ends_in_stages() {
        let mut detour = Detour::Off;
        for (now_ms, is_needed, is_listed, has_ports) in [
            (0, false, false, false),
            (1_000, true, true, true),
            (2_000, false, true, true),
            (6_999, false, true, true),
            (7_000, false, false, true),
            (36_999, false, false, true),
            (37_000, false, false, false),
        ] {
            detour = detour.next(is_needed, now_ms);
            assert_eq!(
                (detour.is_listed(), detour != Detour::Off),
                (is_listed, has_ports),
                "{now_ms}"
            );
        }
    }
}
