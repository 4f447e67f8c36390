//! What the sidecar of a pod knows, according to its `/state`.

use serde::{Deserialize, Serialize};
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::confirmation::ROOT_NAMESPACE;
use tombolo_install::istio;
use tombolo_traffic::Kind;

use crate::output::format_duration;

/// The kinds that decide who may call a pod.
const ACCESS_KINDS: [Kind; 4] = [
    Kind::AccessPolicy,
    Kind::AuthorizationPolicy,
    Kind::PeerAuthentication,
    Kind::RequestAuthentication,
];

/// The part of `/state` that is needed here.
#[derive(Debug, Deserialize)]
pub(super) struct SidecarState {
    snapshot: Option<SnapshotState>,
    disconnected_seconds: Option<u64>,
    unchanged_seconds: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct SnapshotState {
    fresh: bool,
    service_names: Vec<String>,
    policies: Vec<String>,
}

/// What a sidecar knows.
#[derive(Debug, Serialize)]
pub(super) struct Knowledge {
    /// For how long it has had no connection to `mesh`; null if it has one.
    pub(super) disconnected_seconds: Option<u64>,
    /// Time since the last change arrived; null if it has only its stored snapshot.
    unchanged_seconds: Option<u64>,
    /// Whether a broker confirms what it knows about other clusters.
    fresh: bool,
    /// The Services whose endpoints it has: its own, and those that it has called.
    pub(super) services: Vec<String>,
    /// The access policies of its namespace and of the whole mesh, as `KIND/NAMESPACE/NAME`.
    pub(super) access_policies: Vec<String>,
    /// Its routes and other policies.
    pub(super) traffic_policies: Vec<String>,
}

impl SidecarState {
    /// What the sidecar of a pod in `namespace` knows. None before its first snapshot.
    pub(super) fn knowledge(self, namespace: &Namespace) -> Option<Knowledge> {
        let snapshot = self.snapshot?;
        let part = |policy: &str, at| policy.split('/').nth(at).unwrap_or_default().to_owned();
        let is_about_access =
            |policy: &String| ACCESS_KINDS.iter().any(|kind| kind.as_str() == part(policy, 0));
        let (mut access_policies, traffic_policies): (Vec<_>, _) =
            snapshot.policies.into_iter().partition(is_about_access);
        access_policies.retain(|policy| {
            [namespace.as_str(), ROOT_NAMESPACE, istio::ROOT_NAMESPACE].contains(&part(policy, 1).as_str())
        });
        Some(Knowledge {
            disconnected_seconds: self.disconnected_seconds,
            unchanged_seconds: self.unchanged_seconds,
            fresh: snapshot.fresh,
            services: snapshot.service_names,
            access_policies,
            traffic_policies,
        })
    }
}

impl Knowledge {
    /// Whether the sidecar gets changes, and since when.
    pub(super) fn summary(&self) -> String {
        let time = |seconds: u64| format_duration(seconds.saturating_mul(1_000));
        let connection = match self.disconnected_seconds {
            Some(seconds) => format!("has had no connection to `mesh` for {}", time(seconds)),
            None if self.fresh => "follows `mesh`".to_owned(),
            None => "follows `mesh`, whose agent reaches no broker".to_owned(),
        };
        match self.unchanged_seconds {
            Some(seconds) => format!("{connection}; the last change came {} ago", time(seconds)),
            None => format!("{connection}; it uses the snapshot from before its restart"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_policies_of_other_namespaces_are_left_out() {
        let policies = [
            "AccessPolicy/bank/all",
            "AccessPolicy/shop/web",
            "AccessPolicy/tombolo-system/all",
            "HTTPRoute/bank/canary",
        ];
        let state = serde_json::json!({
            "snapshot": { "fresh": false, "service_names": ["shop/web"], "policies": policies },
            "disconnected_seconds": 50, "unchanged_seconds": null,
        });
        let state: SidecarState = serde_json::from_value(state).unwrap();
        let knowledge = state.knowledge(&"shop".parse().unwrap()).unwrap();
        assert_eq!(knowledge.access_policies, policies[1..3]);
        assert_eq!(knowledge.traffic_policies, policies[3..]);
        assert!(
            knowledge
                .summary()
                .starts_with("has had no connection to `mesh` for 50"),
            "{}",
            knowledge.summary()
        );
    }
}
