//! Answers the API server, which asks about each new pod (`admission.k8s.io/v1`).

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tombolo_clusterset::mesh::TCP_PROBE_PATH;

use crate::Sidecar;
use crate::parts::{Addition, PodValues, node_mode_parts, parents, parts, tcp_probe};
use crate::pod::{has_current_sidecar, probes, resources, sidecar_elements, tcp_probes};

/// Path at which the API server calls the webhook.
pub const PATH: &str = "/pods";

/// The same for pods in node mode.
pub const NODE_MODE_PATH: &str = "/node-mode";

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
#[serde(tag = "op", rename_all = "lowercase")]
enum Operation {
    Add(Addition),
    Remove { path: String },
}

/// The answer to `review`: the patch that adds `sidecar` to the pod. `settings` are those of the cluster, for
/// [`SETTINGS_VARIABLE`](tombolo_clusterset::mesh::SETTINGS_VARIABLE). Without them the pod stays as it is, and the validating
/// policy refuses it with the reason.
///
/// # Errors
/// If `review` is no `AdmissionReview` of a new object.
pub fn answer(review: &[u8], sidecar: &Sidecar<'_>, settings: Option<&str>) -> serde_json::Result<Value> {
    respond(review, |pod| Some(patch(pod, sidecar, settings?)))
}

/// The answer that adds the init container of node mode. The API server asks only about pods without it.
///
/// # Errors
/// If `review` is no `AdmissionReview` of a new object.
pub fn answer_for_node_mode(review: &[u8], sidecar: &Sidecar<'_>) -> serde_json::Result<Value> {
    respond(review, |pod| {
        Some(additions(pod, node_mode_parts(sidecar, resources(pod, sidecar))).collect())
    })
}

fn respond(review: &[u8], patch: impl FnOnce(&Value) -> Option<Vec<Operation>>) -> serde_json::Result<Value> {
    let Review { request } = serde_json::from_slice(review)?;
    let mut response = json!({ "uid": request.uid, "allowed": true });
    if let Some(patch) = patch(&request.object.into()) {
        let patch = serde_json::to_vec(&patch)?;
        response["patchType"] = "JSONPatch".into();
        response["patch"] = BASE64.encode(&patch).into();
    }
    Ok(json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response }))
}

/// A pod from a backup may have the sidecar of another cluster or version, which is replaced. A current one stays, with the changes of
/// other webhooks.
fn patch(pod: &Value, sidecar: &Sidecar<'_>, settings: &str) -> Vec<Operation> {
    if has_current_sidecar(pod, sidecar.version, settings) {
        return Vec::new();
    }
    // Probes come first, because the other operations change the indexes of containers.
    let probes_through_sidecar = tcp_probes(pod).into_iter().flat_map(|(probe, port)| {
        let request = Addition {
            path: format!("{probe}/httpGet"),
            value: tcp_probe(format!("{TCP_PROBE_PATH}{port}").into()),
        };
        let path = format!("{probe}/tcpSocket");
        [Operation::Remove { path }, Operation::Add(request)]
    });
    let removals = sidecar_elements(pod)
        .into_iter()
        .map(|path| Operation::Remove { path });
    let parts = parts(
        sidecar,
        PodValues {
            settings: settings.into(),
            probes: probes(pod).into(),
            resources: resources(pod, sidecar),
        },
    );
    probes_through_sidecar
        .chain(removals)
        .chain(additions(pod, parts))
        .collect()
}

/// Adds `parts`, after the parents that the pod lacks.
fn additions(pod: &Value, parts: Vec<Addition>) -> impl Iterator<Item = Operation> {
    let is_missing = |parent: &Addition| pod.pointer(&parent.path).is_none_or(Value::is_null);
    parents()
        .into_iter()
        .filter(is_missing)
        .chain(parts)
        .map(Operation::Add)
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
        node_agent: false,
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
    fn only_a_sidecar_of_another_cluster_or_version_is_replaced() {
        let removed = |version: &str, settings: &str| {
            let sidecar = json!({ "name": "tombolo-sidecar", "env": [{ "name": "TOMBOLO_SIDECAR_SETTINGS", "value": settings }] });
            let operations = operations(json!({
                "metadata": { "labels": { "tombolo.io/sidecar": version } },
                "spec": {
                    "initContainers": [{ "name": "tombolo-rules" }, sidecar, { "name": "migrate" }],
                    "volumes": [{ "name": "data" }, { "name": "tombolo-token" }, { "name": "tombolo-state" }],
                },
            }));
            let removals = operations
                .iter()
                .take_while(|operation| operation["op"] == "remove");
            let paths: Vec<Value> = removals.map(|operation| operation["path"].clone()).collect();
            (operations.len(), paths)
        };
        assert_eq!(removed("1.2.3", "settings"), (0, Vec::new()));
        let all = [
            "/spec/volumes/2",
            "/spec/volumes/1",
            "/spec/initContainers/1",
            "/spec/initContainers/0",
        ];
        let replaced = (9, all.map(Value::from).to_vec());
        assert_eq!(removed("1.2.3", "those of another cluster"), replaced);
        assert_eq!(removed("1.2.2", "settings"), replaced);
    }

    #[test]
    fn tcp_probes_of_the_pod_itself_ask_the_sidecar() {
        let operations = operations(json!({ "spec": { "containers": [{}, {
            "ports": [{ "name": "sql", "containerPort": 5432 }],
            "startupProbe": { "tcpSocket": { "port": "unknown" } },
            "livenessProbe": { "tcpSocket": { "port": 25, "host": "192.0.2.1" } },
            "readinessProbe": { "tcpSocket": { "port": "sql" } },
        }] } }));
        let request = json!({ "path": "/tcp/5432", "port": 7448, "scheme": "HTTP" });
        let expected = [
            json!({ "op": "remove", "path": "/spec/containers/1/readinessProbe/tcpSocket" }),
            json!({ "op": "add", "path": "/spec/containers/1/readinessProbe/httpGet", "value": request }),
            json!({ "op": "add", "path": "/metadata/labels", "value": {} }),
        ];
        assert_eq!(operations[..3], expected);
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
