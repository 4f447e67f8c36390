//! Which endpoints of the own cluster a client prefers: `internalTrafficPolicy` and `trafficDistribution`.
//!
//! Both fields mean what they mean to kube-proxy (`pkg/proxy/topology.go`).

use super::Rank;
use crate::model::endpoint::Endpoint;
use crate::model::export::ServiceSpec;
use crate::model::locality::Locality;
use crate::model::snapshot::{Scope, Snapshot};

/// How the ready endpoints of the own cluster are ranked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preference {
    /// All are equal. This is the default of a Service.
    Equal,
    /// Those in the client's zone come first, but each takes at most 1.4 times an even share. It is unknown how many clients the
    /// zone has, and this limit holds even if it has all of them. This is the default of an import.
    Near,
    /// Those in the client's zone take all flows.
    SameZone,
    /// Those on the client's node take all flows, or else those in its zone.
    SameNode,
}

impl Preference {
    pub(crate) fn of(scope: Scope, spec: &ServiceSpec) -> Self {
        match (spec.traffic_distribution.as_str(), scope) {
            ("PreferClose" | "PreferSameZone", _) => Self::SameZone,
            ("PreferSameNode", _) => Self::SameNode,
            (_, Scope::Clusterset) => Self::Near,
            (_, Scope::Cluster) => Self::Equal,
        }
    }

    /// The rank of a ready endpoint for a client at `from`. Slices have a zone for each endpoint, but no region: it is that of the
    /// cluster.
    pub(crate) fn rank(self, snapshot: &Snapshot, endpoint: &Endpoint, from: &Locality) -> Rank {
        let is_same = |own: &str, other: &str| !own.is_empty() && own == other;
        let cluster = snapshot.clusters.get(&snapshot.cluster);
        match self {
            Self::Equal => Rank::Cluster,
            Self::SameNode if is_same(&from.node, &endpoint.node) => Rank::Node,
            _ if is_same(&from.zone, &endpoint.zone) => Rank::Zone,
            _ if cluster.is_some_and(|cluster| cluster.locality.same_region(from)) => Rank::Region,
            _ => Rank::Cluster,
        }
    }
}

/// The only node whose endpoints a client at `from` may use. None: any. Only sidecars in pods know their node.
pub(super) fn only_node<'a>(spec: &ServiceSpec, from: &'a Locality) -> Option<&'a str> {
    (spec.internal_traffic_policy == "Local" && !from.node.is_empty()).then_some(&from.node)
}
