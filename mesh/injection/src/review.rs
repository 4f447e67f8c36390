//! Answers the API server, which asks about each new pod (`admission.k8s.io/v1`).

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::Sidecar;
use crate::parts::{Addition, PodValues, parents, parts};
use crate::pod::{probes, resources};

/// Path at which the API server calls the webhook.
pub const PATH: &str = "/pods";

/// The fields of an `AdmissionReview` that matter here.
#[derive(Deserialize)]
struct Review {
    request: Request,
}

#[derive(Deserialize)]
struct Request {
    uid: String,
    /// The new pod.
    object: Map<String, Value>,
}

/// An operation of a JSON Patch.
#[derive(Serialize)]
struct Operation {
    op: &'static str,
    #[serde(flatten)]
    addition: Addition,
}

/// The answer to `review`: the patch that adds `sidecar` to the pod. `settings` are those of the cluster, for
/// [`SETTINGS_VARIABLE`](tombolo_clusterset::mesh::SETTINGS_VARIABLE). Without them the pod stays as it is, and the validating
/// policy refuses it with the reason.
///
/// # Errors
/// If `review` is no `AdmissionReview` of a new object.
pub fn answer(review: &[u8], sidecar: &Sidecar<'_>, settings: Option<&str>) -> serde_json::Result<Value> {
    let Review { request } = serde_json::from_slice(review)?;
    let mut response = json!({ "uid": request.uid, "allowed": true });
    if let Some(settings) = settings {
        let patch = serde_json::to_vec(&patch(&request.object.into(), sidecar, settings))?;
        response["patchType"] = "JSONPatch".into();
        response["patch"] = BASE64.encode(&patch).into();
    }
    Ok(json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response }))
}

fn patch(pod: &Value, sidecar: &Sidecar<'_>, settings: &str) -> Vec<Operation> {
    let parts = parts(
        sidecar,
        PodValues {
            settings: settings.into(),
            probes: probes(pod).into(),
            resources: resources(pod, sidecar),
        },
    );
    let is_missing = |parent: &Addition| pod.pointer(&parent.path).is_none_or(Value::is_null);
    let additions = parents().into_iter().filter(is_missing).chain(parts);
    additions
        .map(|addition| Operation { op: "add", addition })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIDECAR: Sidecar<'static> = Sidecar {
        version: "1.2.3",
        image: "tombolo:1.2.3",
        image_pull_policy: "Always",
        cpu: "10m",
        memory: "32Mi",
        cpu_limit: "",
        memory_limit: "256Mi",
    };

    fn operations(pod: Value) -> Vec<Value> {
        let review = json!({ "request": { "uid": "7", "object": pod } }).to_string();
        let answer = answer(review.as_bytes(), &SIDECAR, Some("settings")).unwrap();
        assert_eq!(answer["response"]["uid"], "7");
        let patch = answer["response"]["patch"].as_str().unwrap();
        serde_json::from_slice(&BASE64.decode(patch.as_bytes()).unwrap()).unwrap()
    }

    #[test]
    fn the_patch_only_adds_and_creates_missing_lists_first() {
        let paths = |pod: Value| {
            let operations = operations(pod);
            assert!(operations.iter().all(|operation| operation["op"] == "add"));
            let paths = operations
                .iter()
                .map(|operation| operation["path"].as_str().unwrap().to_owned());
            paths.collect::<Vec<String>>()
        };
        let all = [
            "/metadata/labels",
            "/spec/initContainers",
            "/spec/volumes",
            "/metadata/labels/tombolo.io~1sidecar",
            "/spec/initContainers/0",
            "/spec/initContainers/0",
            "/spec/volumes/-",
            "/spec/volumes/-",
        ];
        assert_eq!(paths(json!({ "spec": { "containers": [] } })), all);
        let full = json!({ "metadata": { "labels": {} }, "spec": { "initContainers": [], "volumes": [] } });
        assert_eq!(paths(full), all[3..]);
    }

    #[test]
    fn annotations_precede_the_default_limits() {
        for (annotations, expected) in [
            (json!({}), json!({ "memory": "256Mi" })),
            (
                json!({ "tombolo.io/sidecar-cpu-limit": "1", "tombolo.io/sidecar-memory-limit": "1Gi" }),
                json!({ "cpu": "1", "memory": "1Gi" }),
            ),
        ] {
            let pod = json!({ "metadata": { "annotations": annotations } });
            assert_eq!(resources(&pod, &SIDECAR)["limits"], expected);
        }
    }

    #[test]
    fn without_settings_the_pod_is_unchanged() {
        let review = br#"{"request": {"uid": "7", "object": {}}}"#;
        let answer = answer(review, &SIDECAR, None).unwrap();
        assert_eq!(answer["response"], json!({ "uid": "7", "allowed": true }));
    }

    #[test]
    fn other_requests_are_errors() {
        for review in [
            "",
            "[]",
            "{}",
            r#"{"request": {"uid": "7"}}"#,
            r#"{"request": {"uid": "7", "object": null}}"#,
        ] {
            assert!(answer(review.as_bytes(), &SIDECAR, None).is_err(), "{review}");
        }
    }
}
