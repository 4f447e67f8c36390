//! An identity belongs to one Kubernetes cluster.

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use serde_json::{Value, json};
use tombolo_bed::Options;

use super::Stage;
use super::member::SYSTEM;

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn an_identity_is_bound_at_the_first_start_and_refused_in_another_cluster() {
    let mut stage = Stage::set(Options::default());
    let Stage { east, replica, .. } = &mut stage;
    let bind = |uid: Value| {
        let patch = json!({"metadata": {"annotations": {"tombolo.io/cluster-uid": uid}}});
        east.edit("v1", "Secret", SYSTEM, "tombolo-identity", &patch);
    };

    // A stored Secret may lack the annotation.
    replica.kill_agent();
    bind(Value::Null);
    replica.start_agent();

    let secret: Secret = east.get(SYSTEM, "tombolo-identity").unwrap();
    let uid = east
        .plane
        .get(&["namespace", "kube-system", "-o=jsonpath={.metadata.uid}"]);
    assert_eq!(secret.annotations()["tombolo.io/cluster-uid"], uid.unwrap());

    replica.kill_agent();
    bind(json!("another"));
    replica.launch_agent();
    east.until("the agent waits", &true, |_| {
        replica.readiness().contains("this cluster is a copy")
    });
}
