//! The values of a sidecar that depend on its pod. The admission policy computes the same ones with the expressions in
//! `clusters/install/src/objects/sidecars.rs`.

use serde_json::{Map, Value, json};
use tombolo_clusterset::mesh::{
    CPU_ANNOTATION, CPU_LIMIT_ANNOTATION, MEMORY_ANNOTATION, MEMORY_LIMIT_ANNOTATION,
    REWRITE_TCP_PROBES_ANNOTATION, SETTINGS_VARIABLE, SIDECAR_LABEL,
};

use crate::Sidecar;
use crate::parts::{CONTAINER_LISTS, PROBE_FIELDS, RULES, SIDECAR, VOLUMES};

/// The fields of a container with requests that the kubelet sends.
const REQUESTS: [&str; 5] = [
    "/startupProbe",
    "/livenessProbe",
    "/readinessProbe",
    "/lifecycle/postStart",
    "/lifecycle/preStop",
];

/// All requests of the kubelet to the pod, as `PORT`, `PORT PATH` or `PORT/https PATH`, one per line. The
/// path of gRPC probes is that of the gRPC health checking protocol.
pub(crate) fn probes(pod: &Value) -> String {
    let mut lines = Vec::new();
    for container in containers(pod) {
        let requests = REQUESTS.iter().filter_map(|field| container.pointer(field));
        for (port, path) in requests.flat_map(destinations) {
            let ports = numbers(container, port);
            lines.extend(ports.iter().map(|port| format!("{port}{path}")));
        }
    }
    lines.join("\n")
}

pub(crate) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    let all = CONTAINER_LISTS
        .into_iter()
        .flat_map(|list| elements(pod["spec"].get(list)));
    all.filter(|container| container["name"] != SIDECAR)
}

/// The JSON Pointer and the port of each probe of type `tcpSocket` that connects to the pod itself and is to be replaced.
pub(crate) fn tcp_probes(pod: &Value) -> Vec<(String, String)> {
    if pod["metadata"]["annotations"][REWRITE_TCP_PROBES_ANNOTATION] == "false" {
        return Vec::new();
    }
    let mut found = Vec::new();
    for list in CONTAINER_LISTS {
        for (at, container) in elements(pod["spec"].get(list)).enumerate() {
            for field in PROBE_FIELDS {
                let probe = &container[field]["tcpSocket"];
                let is_own = probe["host"].as_str().is_none_or(str::is_empty);
                let ports = probe
                    .get("port")
                    .filter(|_| is_own)
                    .map(|port| numbers(container, port));
                let port = ports.and_then(|ports| ports.into_iter().next());
                found.extend(port.map(|port| (format!("/spec/{list}/{at}/{field}"), port)));
            }
        }
    }
    found
}

/// Whether the pod has a sidecar of this version with these settings.
pub(crate) fn has_current_sidecar(pod: &Value, version: &str, settings: &str) -> bool {
    let own = elements(pod["spec"].get("initContainers")).filter(|container| container["name"] == SIDECAR);
    let mut variables = own.flat_map(|container| elements(container.get("env")));
    pod["metadata"]["labels"][SIDECAR_LABEL] == version
        && variables.any(|variable| variable["name"] == SETTINGS_VARIABLE && variable["value"] == settings)
}

/// The JSON Pointers to the containers and volumes of a sidecar. Later elements come first, so that the others keep their index when
/// they are removed in this order.
pub(crate) fn sidecar_elements(pod: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for (list, names) in [("initContainers", [RULES, SIDECAR]), ("volumes", VOLUMES)] {
        let all = elements(pod["spec"].get(list)).enumerate();
        let own = all.filter(|(_, element)| names.iter().any(|name| element["name"] == *name));
        found.extend(own.map(|(at, _)| format!("/spec/{list}/{at}")));
    }
    found.reverse();
    found
}

/// The port of a request, and the rest of its line.
fn destinations(request: &Value) -> impl Iterator<Item = (&Value, String)> {
    let http = request.get("httpGet").map(|http| {
        let is_encrypted = http.get("scheme").is_some_and(|scheme| scheme == "HTTPS");
        let path = http.get("path").and_then(Value::as_str).unwrap_or("/");
        let path = if is_encrypted {
            format!("/https {path}")
        } else {
            format!(" {path}")
        };
        (http, path)
    });
    let grpc = request.get("grpc");
    let grpc = grpc.map(|grpc| (grpc, " /grpc.health.v1.Health/Check".to_owned()));
    let tcp = request.get("tcpSocket").map(|tcp| (tcp, String::new()));
    let all = [http, grpc, tcp].into_iter().flatten();
    all.filter_map(|(destination, path)| Some((destination.get("port")?, path)))
}

/// The numbers of a port, which may be the name of a port of `container`.
fn numbers(container: &Value, port: &Value) -> Vec<String> {
    let Value::String(name) = port else {
        return vec![port.to_string()];
    };
    let named = elements(container.get("ports")).filter(|port| port["name"] == name.as_str());
    named.map(|port| port["containerPort"].to_string()).collect()
}

pub(crate) fn elements(list: Option<&Value>) -> impl Iterator<Item = &Value> {
    list.and_then(Value::as_array).into_iter().flatten()
}

/// The `resources` of both containers, with the values of the pod's annotations.
pub(crate) fn resources(pod: &Value, defaults: &Sidecar<'_>) -> Value {
    let annotations = pod.pointer("/metadata/annotations");
    let annotation = |name: &str| annotations.and_then(|all| all.get(name)).cloned();
    let request = |name: &str, default: &str| annotation(name).unwrap_or_else(|| default.into());
    let limits = [
        ("cpu", CPU_LIMIT_ANNOTATION, defaults.cpu_limit),
        ("memory", MEMORY_LIMIT_ANNOTATION, defaults.memory_limit),
    ];
    let limits = limits.into_iter().filter_map(|(resource, name, default)| {
        let limit = annotation(name).or_else(|| (!default.is_empty()).then(|| default.into()))?;
        Some((resource.to_owned(), limit))
    });
    json!({
        "requests": {
            "cpu": request(CPU_ANNOTATION, defaults.cpu),
            "memory": request(MEMORY_ANNOTATION, defaults.memory),
        },
        "limits": limits.collect::<Map<String, Value>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_the_kubelet_are_listed() {
        let http = |port: Value, scheme: &str| json!({ "httpGet": { "port": port, "path": "/ok", "scheme": scheme } });
        for (container, expected) in [
            (json!({}), ""),
            (
                json!({ "livenessProbe": { "exec": { "command": ["true"] } } }),
                "",
            ),
            (json!({ "livenessProbe": http(json!(80), "HTTP") }), "80 /ok"),
            (
                json!({ "livenessProbe": http(json!(443), "HTTPS") }),
                "443/https /ok",
            ),
            (json!({ "startupProbe": { "httpGet": { "port": 80 } } }), "80 /"),
            (
                json!({ "readinessProbe": { "tcpSocket": { "port": 5432 } } }),
                "5432",
            ),
            (
                json!({
                    "readinessProbe": { "grpc": { "port": 9000 } },
                    "lifecycle": { "preStop": http(json!(81), "HTTP"), "postStart": http(json!("unknown"), "HTTP") },
                }),
                "9000 /grpc.health.v1.Health/Check\n81 /ok",
            ),
            (
                json!({
                    "ports": [{ "containerPort": 1 }, { "name": "web", "containerPort": 8080 }],
                    "livenessProbe": http(json!("web"), "HTTP"),
                }),
                "8080 /ok",
            ),
        ] {
            let pod = json!({ "spec": { "containers": [{}], "initContainers": [container] } });
            assert_eq!(probes(&pod), expected, "{pod}");
        }
    }
}
