//! The parts of a pod that belong to its sidecar.

use serde::Serialize;
use serde_json::{Value, json};
use tombolo_clusterset::mesh::{
    EXCLUDE_INBOUND_PORTS, EXCLUDE_OUTBOUND_PORTS, EXCLUDE_OUTBOUND_RANGES, PROBES_VARIABLE, PodSetting,
    SETTINGS_VARIABLE, SIDECAR_ADMIN_PORT, SIDECAR_LABEL, SIDECAR_UID, TOKEN_AUDIENCE, WORKERS,
};

use crate::Sidecar;

/// Name of the container that redirects the pod's connections.
pub const RULES: &str = "tombolo-rules";
/// Name of the container with the sidecar.
pub const SIDECAR: &str = "tombolo-sidecar";

/// The fields of a pod's `spec` with containers.
pub const CONTAINER_LISTS: [&str; 2] = ["containers", "initContainers"];
/// The fields of a container with probes.
pub const PROBE_FIELDS: [&str; 3] = ["startupProbe", "livenessProbe", "readinessProbe"];

const TOKEN_VOLUME: &str = "tombolo-token";
const STATE_VOLUME: &str = "tombolo-state";
/// Names of the volumes of a sidecar.
pub const VOLUMES: [&str; 2] = [TOKEN_VOLUME, STATE_VOLUME];
/// Lifetime of the token. The kubelet renews it early.
const TOKEN_SECONDS: u32 = 3600;
/// The sidecar stores its certificate and its view of the cluster.
const STATE_SIZE: &str = "32Mi";
/// A sidecar waits for its certificate. After this time without one, the kubelet restarts it.
const STARTUP_SECONDS: u32 = 300;

/// Values that depend on the pod.
#[derive(Debug)]
pub struct PodValues {
    /// Content of [`SETTINGS_VARIABLE`].
    pub settings: Value,
    /// Content of [`PROBES_VARIABLE`].
    pub probes: Value,
    /// The `resources` of both containers.
    pub resources: Value,
}

/// The operation `add` of a JSON Patch (RFC 6902 §4.1).
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Addition {
    /// A JSON Pointer into the pod.
    pub path: String,
    /// What to add.
    pub value: Value,
}

/// The map and the lists that [`parts`] extend. Those that the pod does not have must be added first.
#[must_use]
pub fn parents() -> [Addition; 3] {
    [
        add("/metadata/labels", json!({})),
        add("/spec/initContainers", json!([])),
        add("/spec/volumes", json!([])),
    ]
}

/// The operations that add a sidecar to a pod, in their order. They change nothing else of the pod.
///
/// - `tombolo-rules` ends once it has redirected the pod's connections. It has a privilege, unless it asks the node agent.
/// - `tombolo-sidecar` is a native sidecar (`restartPolicy: Always`). The other containers start when it is ready.
#[must_use]
pub fn parts(sidecar: &Sidecar<'_>, pod: PodValues) -> Vec<Addition> {
    let exclusions = [
        EXCLUDE_OUTBOUND_PORTS,
        EXCLUDE_OUTBOUND_RANGES,
        EXCLUDE_INBOUND_PORTS,
    ]
    .map(annotation);
    let (arguments, privileges) = match sidecar.node_agent {
        true => (json!(["capture", "--node-agent"]), security(SIDECAR_UID, &[])),
        false => (json!(["capture"]), rules_security()),
    };
    let rules = json!({
        "name": RULES,
        "image": sidecar.image,
        "imagePullPolicy": sidecar.image_pull_policy,
        "args": arguments,
        "env": exclusions,
        "resources": pod.resources,
        "securityContext": privileges,
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [no_api_token()],
    });
    let mut variables = pod_variables();
    variables.push(json!({ "name": SETTINGS_VARIABLE, "value": pod.settings }));
    variables.push(json!({ "name": PROBES_VARIABLE, "value": pod.probes }));
    variables.push(annotation(WORKERS));
    let proxy = json!({
        "name": SIDECAR,
        "image": sidecar.image,
        "imagePullPolicy": sidecar.image_pull_policy,
        "args": ["sidecar", "--pod"],
        "restartPolicy": "Always",
        "env": variables,
        "resources": pod.resources,
        "startupProbe": {
            "httpGet": { "path": "/readyz", "port": SIDECAR_ADMIN_PORT },
            "periodSeconds": 1,
            "timeoutSeconds": 2,
            "failureThreshold": STARTUP_SECONDS,
        },
        // A hung sidecar fails the probes of its application too. It must be back before their third failure, 20 s after the first.
        "livenessProbe": {
            "httpGet": { "path": "/livez", "port": SIDECAR_ADMIN_PORT },
            "periodSeconds": 4,
            "timeoutSeconds": 4,
            "failureThreshold": 2,
            "terminationGracePeriodSeconds": 1,
        },
        "securityContext": security(SIDECAR_UID, &[]),
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [
            { "name": TOKEN_VOLUME, "mountPath": "/var/run/secrets/tombolo.io", "readOnly": true },
            { "name": STATE_VOLUME, "mountPath": "/var/lib/tombolo" },
            no_api_token(),
        ],
    });
    let token_volume = json!({ "name": TOKEN_VOLUME, "projected": { "sources": identity_sources() } });
    vec![
        add(&label_path(), sidecar.version.into()),
        // The rules are inserted before the sidecar, and both run before the init containers of the pod.
        add("/spec/initContainers/0", proxy),
        add("/spec/initContainers/0", rules),
        add("/spec/volumes/-", token_volume),
        add("/spec/volumes/-", state_volume()),
    ]
}

/// The operations for a new pod in node mode. Its `tombolo-rules` ends when the node agent has started its proxy.
#[must_use]
pub fn node_mode_parts(sidecar: &Sidecar<'_>, resources: Value) -> Vec<Addition> {
    let rules = json!({
        "name": RULES,
        "image": sidecar.image,
        "imagePullPolicy": sidecar.image_pull_policy,
        "args": ["capture", "--node-mode"],
        "resources": resources,
        "securityContext": security(SIDECAR_UID, &[]),
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [no_api_token()],
    });

    vec![
        add("/spec/initContainers/0", rules),
        add("/spec/volumes/-", state_volume()),
    ]
}

/// In memory, so that it does not keep the cluster autoscaler from removing the node.
fn state_volume() -> Value {
    json!({ "name": STATE_VOLUME, "emptyDir": { "medium": "Memory", "sizeLimit": STATE_SIZE } })
}

/// The environment variables by which a sidecar or an edge knows its pod.
#[must_use]
pub fn pod_variables() -> Vec<Value> {
    vec![
        field("TOMBOLO_POD_NAME", "metadata.name"),
        field("TOMBOLO_POD_NAMESPACE", "metadata.namespace"),
        field("TOMBOLO_POD_IPS", "status.podIPs"),
        field("TOMBOLO_NODE_NAME", "spec.nodeName"),
        field("TOMBOLO_SERVICE_ACCOUNT", "spec.serviceAccountName"),
    ]
}

/// The sources of the projected volume with which they get their identity.
#[must_use]
pub fn identity_sources() -> Vec<Value> {
    let token = json!({
        "path": "token",
        "audience": TOKEN_AUDIENCE,
        "expirationSeconds": TOKEN_SECONDS,
    });
    // The labels of a pod tell its workload and its zone.
    let labels = json!({ "items": [{ "path": "labels", "fieldRef": { "fieldPath": "metadata.labels" } }] });
    vec![
        json!({ "serviceAccountToken": token }),
        json!({ "downwardAPI": labels }),
    ]
}

/// The security context of the container [`RULES`] without a node agent.
#[must_use]
pub fn rules_security() -> Value {
    security(0, &["NET_ADMIN"])
}

/// The `httpGet` that replaces a `tcpSocket`. `path` is [`TCP_PROBE_PATH`](tombolo_clusterset::mesh::TCP_PROBE_PATH) with the port.
#[must_use]
pub fn tcp_probe(path: Value) -> Value {
    json!({ "path": path, "port": SIDECAR_ADMIN_PORT, "scheme": "HTTP" })
}

/// The JSON Pointer to the label of a pod with a sidecar.
#[must_use]
pub fn label_path() -> String {
    format!("/metadata/labels/{}", SIDECAR_LABEL.replace('/', "~1"))
}

fn add(path: &str, value: Value) -> Addition {
    Addition {
        path: path.to_owned(),
        value,
    }
}

/// A mount where Kubernetes would otherwise mount the pod's token for the API server: it does so in every container without
/// such a mount (`plugin/pkg/admission/serviceaccount`).
fn no_api_token() -> Value {
    json!({
        "name": STATE_VOLUME,
        "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount",
        "readOnly": true,
    })
}

/// The security context of a container. It overrides all settings of the pod.
#[must_use]
pub fn security(user: u32, capabilities: &[&str]) -> Value {
    let mut context = json!({
        "runAsUser": user,
        "runAsGroup": user,
        "runAsNonRoot": user != 0,
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "capabilities": { "drop": ["ALL"] },
        "seccompProfile": { "type": "RuntimeDefault" },
    });
    if !capabilities.is_empty() {
        context["capabilities"]["add"] = capabilities.into();
    }
    context
}

/// An environment variable with a field of the pod.
fn field(name: &str, path: &str) -> Value {
    json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } })
}

/// An environment variable with an annotation of the pod. It is empty without the annotation.
fn annotation(setting: PodSetting) -> Value {
    field(
        setting.variable,
        &format!("metadata.annotations['{}']", setting.annotation),
    )
}
