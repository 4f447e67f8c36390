//! Tells the process `mesh` that this sidecar follows it, and which access policies it has.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::mesh::confirmation::{
    CONFIRM_EVERY, LAG_AFTER, POLICIES_MAX, ROOT_NAMESPACE, fingerprint,
};
use tombolo_clusterset::mesh::node_mode::RETIRED_SUFFIX;
use tombolo_clusterset::model::snapshot::PolicyObject;
use tombolo_clusterset::{Namespace, Snapshot};
use tombolo_daemon::Shutdown;
use tombolo_proxy::inbound::Tolerance;
use tombolo_traffic_api::Object;
use tombolo_wire::local::{AgentConnection, SnapshotFeed};
use tombolo_wire::v1::ConfirmRequest;
use tonic::Status;

/// Time limit of a confirmation, and the pause after a failed one.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Confirms until the process ends. While plain callers are tolerated or bypass the proxy, no policy counts as followed.
pub(super) async fn keep(
    feed: SnapshotFeed,
    mesh: AgentConnection,
    namespace: Namespace,
    pod: String,
    tolerance: Tolerance,
    is_bypassed: watch::Sender<bool>,
    shutdown: Shutdown,
) {
    let mut snapshots = feed.receiver();
    let mut bypasses = is_bypassed.subscribe();
    loop {
        while timeout(LAG_AFTER, feed.wait_until_connected()).await.is_err() {
            let seconds = feed.disconnected_for().unwrap_or_default().as_secs();
            tracing::warn!(
                seconds,
                "no connection to the process `mesh`; this sidecar does not learn of new policies and endpoints"
            );
        }
        let policies = access_policies(feed.current().as_deref(), &namespace);
        let is_tolerant = tolerance.holds();
        let is_enforcing = !*bypasses.borrow_and_update() && !is_tolerant;
        let request = ConfirmRequest {
            pod: match shutdown.is_retiring() {
                true => format!("{pod}{RETIRED_SUFFIX}"),
                false => pod.clone(),
            },
            policies: policies
                .iter()
                .filter(|_| is_enforcing)
                .filter_map(fingerprint_of)
                .collect(),
        };
        let sent = timeout(CONFIRM_TIMEOUT, mesh.mesh_client().confirm(request)).await;
        let pause = match sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
            Ok(_) => CONFIRM_EVERY,
            Err(status) => {
                tracing::debug!(%status, "policies not confirmed");
                CONFIRM_TIMEOUT
            }
        };
        let have_changed =
            |newest: &Option<Arc<Snapshot>>| access_policies(newest.as_deref(), &namespace) != policies;
        tokio::select! {
            () = sleep(pause) => {}
            () = tolerance.clone().end(), if is_tolerant => {}
            Ok(()) = bypasses.changed() => {}
            () = shutdown.retirement(), if !shutdown.is_retiring() => {}
            () = feed.wait_until_disconnected() => {}
            true = async { snapshots.wait_for(have_changed).await.is_ok() } => {}
        }
    }
}

/// The AccessPolicies that may select a pod of `namespace`.
fn access_policies(snapshot: Option<&Snapshot>, namespace: &Namespace) -> Vec<(String, Arc<PolicyObject>)> {
    let mut found = Vec::new();
    if let Some(Snapshot { policies, .. }) = snapshot {
        for namespace in [ROOT_NAMESPACE, namespace.as_str()] {
            let prefix = format!("AccessPolicy/{namespace}/");
            let own = policies
                .range(prefix.clone()..)
                .take_while(|(name, _)| name.starts_with(&prefix));
            found.extend(own.map(|(name, policy)| (name.clone(), Arc::clone(policy))));
        }
    }
    found.truncate(POLICIES_MAX);
    found
}

/// None for a document that the sidecar cannot read, and so does not enforce.
fn fingerprint_of((name, policy): &(String, Arc<PolicyObject>)) -> Option<u64> {
    let mut document: Value = serde_json::from_str(&policy.document).ok()?;
    // An agent of 0.7 disguises these fields in the document, but takes its fingerprint of the plain policy.
    if let Some(object) = Object::from_snapshot(policy) {
        for field in ["mtls", "egress", "rules"] {
            if let Some(value) = object.spec.get(field) {
                document["spec"][field] = value.clone();
            }
        }
    }
    Some(fingerprint(name, &document["spec"]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tombolo_traffic::Kind;

    use super::*;

    #[test]
    fn the_fingerprint_is_the_one_that_the_agent_expects() {
        let rules = json!([{}, { "from": [{ "namespace": "jobs", "proof": "Address" }] }]);
        let spec = json!({ "egress": "Registered", "mtls": "EndToEnd", "rules": rules });
        let (object, _) = Object::read(
            Kind::AccessPolicy,
            json!({ "metadata": { "name": "a" }, "spec": spec }),
        )
        .unwrap();
        let name = object.name.to_string();
        let document = object.encode();
        let expected = fingerprint(&name, &object.spec);
        assert_eq!(
            fingerprint_of(&(
                name,
                Arc::new(PolicyObject {
                    created_ms: 0,
                    document
                })
            )),
            Some(expected)
        );
    }
}
