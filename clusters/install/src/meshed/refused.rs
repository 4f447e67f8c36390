//! Pods that the API server refuses to create, because they cannot have a sidecar, or because the cluster does not accept it.
//!
//! Such pods do not exist. Controllers report them in events.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Event, Pod};
use serde_json::Value;
use tombolo_clusterset::Namespace;
use tombolo_injection::parts::RULES;

use super::pod::PodFacts;
use super::{Mesh, State};
use crate::objects::{SIDECAR, SIDECAR_POLICY, WEBHOOK_DOMAIN};
use crate::preflight::ALLOW_NET_ADMIN;

/// Where users set the resources of sidecars.
const RESOURCES: &str =
    "`resources.sidecar` in Tombolo's values, or the annotations tombolo.io/sidecar-* of the pod";

/// Reason of the events, as ReplicaSets, StatefulSets, DaemonSets and Jobs give it.
pub const EVENT_REASON: &str = "FailedCreate";

/// An object whose pods are refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// Its namespace.
    pub namespace: Namespace,
    /// Its API version.
    pub api_version: String,
    /// Its kind.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// Why its pods are refused.
    pub reason: String,
    /// Whether the refusal names Tombolo or its containers. Others also occur for pods without a sidecar.
    names_sidecar: bool,
}

impl Refused {
    /// `replicaset/web-7d9f`, as in commands of kubectl.
    #[must_use]
    pub fn owner(&self) -> String {
        format!("{}/{}", self.kind.to_lowercase(), self.name)
    }

    /// Whether the refusal still holds, and concerns pods that get a sidecar. `owner` is the object, if the caller may read it.
    #[must_use]
    pub fn applies(&self, mesh: &Mesh, owner: Option<&Value>) -> bool {
        let gets_sidecar = match owner.and_then(|owner| self.template(owner)) {
            Some(pod) => mesh.describe(&pod).state == State::Missing,
            None => mesh.namespaces.contains_key(&self.namespace),
        };
        owner.is_none_or(lacks_pods) && (self.names_sidecar || gets_sidecar)
    }

    /// The pod that `owner` tries to create.
    fn template(&self, owner: &Value) -> Option<PodFacts> {
        let mut pod: Pod = serde_json::from_value(owner.pointer("/spec/template")?.clone()).ok()?;
        pod.metadata.namespace = Some(self.namespace.to_string());
        pod.metadata.name = Some(self.name.clone());
        PodFacts::read(&pod)
    }

    fn read(event: &Event) -> Option<Self> {
        let message = event.message.as_deref()?;
        let own = own_reason(message);
        let names_sidecar = own.is_some() || message.contains(SIDECAR) || message.contains(RULES);
        let reason = own.or_else(|| reason_of_cluster(message))?;
        let owner = &event.involved_object;
        Some(Self {
            namespace: Namespace::parse(owner.namespace.as_deref()?).ok()?,
            api_version: owner.api_version.clone()?,
            kind: owner.kind.clone()?,
            name: owner.name.clone()?,
            reason,
            names_sidecar,
        })
    }
}

/// Why Tombolo's policy or webhook refused a pod. None if something else did.
fn own_reason(message: &str) -> Option<String> {
    if let Some((_, error)) = message.split_once(&format!(".{WEBHOOK_DOMAIN}\": ")) {
        return Some(format!(
            "the API server got no answer from Tombolo's webhook: {error}"
        ));
    }
    let (_, denial) = message.split_once(&format!("ValidatingAdmissionPolicy '{SIDECAR_POLICY}'"))?;
    let reason = denial
        .split_once("denied request: ")
        .map_or(denial, |(_, reason)| reason);
    Some(reason.trim().to_owned())
}

/// Why a ResourceQuota, a LimitRange or the platform refused a pod, if a sidecar can be the cause. The texts are those of
/// `pkg/quota/v1/evaluator/core/pods.go` and `plugin/pkg/admission/limitranger` in Kubernetes.
fn reason_of_cluster(message: &str) -> Option<String> {
    let refusal = message
        .split_once("is forbidden: ")
        .map_or(message, |(_, refusal)| refusal)
        .trim();
    let has = |texts: &[&str]| texts.iter().any(|text| refusal.contains(text));
    let advice = if has(&["NET_ADMIN"]) {
        ALLOW_NET_ADMIN.to_owned()
    } else if has(&["failed quota"]) && has(&[SIDECAR]) {
        format!("a ResourceQuota requires limits for the sidecar; set {RESOURCES}")
    } else if has(&["exceeded quota"]) && has(&["cpu=", "memory="]) {
        format!("the sidecar also counts against the ResourceQuota; raise the quota, or lower {RESOURCES}")
    } else if has(&[
        "usage per Container",
        "usage per Pod",
        "limit to request ratio per",
    ]) {
        format!("the LimitRange also applies to the sidecar; adjust {RESOURCES}")
    } else {
        return None;
    };
    Some(format!("{refusal}; {advice}"))
}

/// The refusals that `events` report, each object once with its last reason.
#[must_use]
pub fn refusals(events: &[Event]) -> Vec<Refused> {
    let mut events: Vec<&Event> = events.iter().collect();
    events.sort_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0));
    let refused = events.into_iter().filter_map(Refused::read);
    let latest: BTreeMap<_, Refused> = refused
        .map(|refused| ((refused.namespace.clone(), refused.owner()), refused))
        .collect();
    latest.into_values().collect()
}

/// Whether an object still has fewer pods than it should have. Events outlive their cause by an hour.
fn lacks_pods(owner: &Value) -> bool {
    let number = |path: &str| owner.pointer(path).and_then(Value::as_i64).unwrap_or(0);
    let is_ended = || {
        let conditions = owner.pointer("/status/conditions").and_then(Value::as_array);
        conditions.into_iter().flatten().any(|condition| {
            let kind = condition["type"].as_str().unwrap_or_default();
            ["Complete", "Failed", "Suspended"].contains(&kind) && condition["status"] == "True"
        })
    };
    match owner["kind"].as_str() {
        Some("DaemonSet") => {
            number("/status/currentNumberScheduled") < number("/status/desiredNumberScheduled")
        }
        Some("Job") => number("/status/active") == 0 && !is_ended(),
        _ => number("/status/replicas") < number("/spec/replicas"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn last_refusal_of_each_object_counts() {
        let event = |name: &str, seconds: u32, message: &str| -> Event {
            serde_json::from_value(json!({
                "metadata": {}, "reason": EVENT_REASON, "message": message,
                "lastTimestamp": format!("2026-01-01T00:00:{seconds:02}Z"),
                "involvedObject": {"apiVersion": "apps/v1", "kind": "ReplicaSet", "namespace": "shop", "name": name},
            }))
            .unwrap()
        };
        let denied = |reason: &str| {
            format!(
                "Error creating: pods \"web-\" is forbidden: ValidatingAdmissionPolicy 'tombolo-sidecar' with binding \
                 'tombolo-sidecar-namespaces' denied request: {reason}"
            )
        };
        let events = [
            event("web-1", 9, &denied("a container runs as user 7474")),
            event("web-1", 3, &denied("the pod got no sidecar")),
            event(
                "web-2",
                5,
                "Error creating: pods \"web-\" is forbidden: exceeded quota",
            ),
            event(
                "web-3",
                5,
                "Error creating: Internal error occurred: failed calling webhook \"pods.sidecar.tombolo.io\": failed to call webhook: timeout",
            ),
        ];
        let found = refusals(&events);
        let found: Vec<_> = found
            .iter()
            .map(|refused| (refused.owner(), refused.reason.as_str()))
            .collect();
        assert_eq!(
            found,
            [
                ("replicaset/web-1".to_owned(), "a container runs as user 7474"),
                (
                    "replicaset/web-3".to_owned(),
                    "the API server got no answer from Tombolo's webhook: failed to call webhook: timeout"
                ),
            ]
        );
    }

    #[test]
    fn quotas_limit_ranges_and_platforms_are_explained() {
        for (refusal, expected) in [
            (
                "failed quota: compute: must specify limits.cpu for: tombolo-rules,tombolo-sidecar",
                Some("requires limits"),
            ),
            ("failed quota: compute: must specify limits.cpu for: app", None),
            (
                "exceeded quota: compute, requested: limits.cpu=2, used: limits.cpu=3, limited: limits.cpu=4",
                Some("raise the quota"),
            ),
            (
                "exceeded quota: count, requested: pods=1, used: pods=3, limited: pods=3",
                None,
            ),
            (
                "minimum cpu usage per Container is 50m, but request is 10m",
                Some("LimitRange"),
            ),
            (
                "linux capability 'NET_ADMIN' on container 'tombolo-rules' not allowed",
                Some("allow-net-admin"),
            ),
        ] {
            let reason = reason_of_cluster(&format!("Error creating: pods \"web-\" is forbidden: {refusal}"));
            assert_eq!(reason.is_some(), expected.is_some(), "{refusal}");
            let explains =
                |(reason, advice): (String, &str)| reason.starts_with(refusal) && reason.contains(advice);
            assert!(reason.zip(expected).is_none_or(explains), "{refusal}");
        }
    }

    #[test]
    fn objects_with_all_their_pods_are_no_longer_refused() {
        let set = |kind: &str, wanted: i64, has: i64| json!({"kind": kind, "spec": {"replicas": wanted}, "status": {"replicas": has}});
        let daemon = |wanted: i64, has: i64| json!({"kind": "DaemonSet", "status": {"desiredNumberScheduled": wanted, "currentNumberScheduled": has}});
        let job = |status: Value| json!({"kind": "Job", "status": status});
        for (owner, expected) in [
            (set("ReplicaSet", 2, 1), true),
            (set("ReplicaSet", 0, 0), false),
            (set("StatefulSet", 1, 1), false),
            (daemon(3, 0), true),
            (daemon(3, 3), false),
            (job(json!({})), true),
            (job(json!({"active": 1})), false),
            (
                job(json!({"conditions": [{"type": "Complete", "status": "True"}]})),
                false,
            ),
        ] {
            assert_eq!(lacks_pods(&owner), expected, "{owner}");
        }
    }
}
