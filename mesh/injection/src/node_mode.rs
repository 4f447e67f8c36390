//! Reads what a node agent must know about a pod.

use serde_json::Value;
use tombolo_clusterset::mesh::node_mode::{NodePod, STATUS_ANNOTATION};
use tombolo_clusterset::mesh::{
    EXCLUDE_INBOUND_PORTS, EXCLUDE_OUTBOUND_PORTS, EXCLUDE_OUTBOUND_RANGES, INBOUND_PORT, MESH_LABEL,
    OUTBOUND_PORT, SIDECAR_ADMIN_PORT, SIDECAR_LABEL, SIDECAR_UID,
};

use crate::parts::{RULES, SIDECAR};
use crate::pod::{containers, elements, probes};

/// Parts of the usual names of runtime classes whose pods have their own kernel.
const SANDBOXED_RUNTIMES: [&str; 3] = ["gvisor", "kata", "runsc"];

/// Largest description of a pod, bytes. Those of 250 pods fit into one message.
const DESCRIPTION_MAX: usize = 12 << 10;

/// The pod, without the fields that depend on other objects. None if it has a sidecar container.
#[must_use]
pub fn read(pod: &Value) -> Option<NodePod> {
    let spec = &pod["spec"];
    let metadata = &pod["metadata"];
    let has_init_container =
        |name: &str| elements(spec.get("initContainers")).any(|container| container["name"] == name);
    if has_init_container(SIDECAR) {
        return None;
    }

    let annotation = |name: &str| metadata["annotations"][name].as_str();
    let exclusions = [
        EXCLUDE_INBOUND_PORTS,
        EXCLUDE_OUTBOUND_PORTS,
        EXCLUDE_OUTBOUND_RANGES,
    ]
    .map(|setting| setting.annotation);
    let labels = metadata["labels"].as_object().into_iter().flatten();

    Some(limited(NodePod {
        uid: text(&metadata["uid"]),
        version: text(&metadata["resourceVersion"]).parse().unwrap_or(0),
        namespace: text(&metadata["namespace"]),
        name: text(&metadata["name"]),
        account: text(&spec["serviceAccountName"]),
        ips: elements(pod["status"].get("podIPs"))
            .filter_map(|entry| entry["ip"].as_str()?.parse().ok())
            .collect(),
        labels: labels.map(|(name, value)| (name.clone(), text(value))).collect(),
        exclusions: exclusions
            .into_iter()
            .filter_map(|name| Some((name.to_owned(), annotation(name)?.to_owned())))
            .collect(),
        probes: probes(pod),
        host_aliases: elements(spec.get("hostAliases")).map(host_line).collect(),
        has_init_container: has_init_container(RULES),
        refusal: refusal(pod),
        status: annotation(STATUS_ANNOTATION)
            .filter(|status| status.len() < DESCRIPTION_MAX / 4)
            .and_then(|status| serde_json::from_str(status).ok()),
        ..NodePod::default()
    }))
}

/// One pod must not make the list of its node too large for a message.
fn limited(mut pod: NodePod) -> NodePod {
    if serde_json::to_vec(&pod).is_ok_and(|json| json.len() <= DESCRIPTION_MAX) {
        return pod;
    }

    pod.labels
        .retain(|name, _| [MESH_LABEL, SIDECAR_LABEL].contains(&name.as_str()));
    NodePod {
        refusal: Some(format!(
            "its labels, probes, exclusions and host aliases have more than {DESCRIPTION_MAX} bytes"
        )),
        exclusions: Default::default(),
        probes: String::new(),
        host_aliases: String::new(),
        ..pod
    }
}

fn refusal(pod: &Value) -> Option<String> {
    let spec = &pod["spec"];
    let own = || containers(pod).filter(|container| container["name"] != RULES);
    let has_reserved_user = |part: &Value| part["securityContext"]["runAsUser"] == SIDECAR_UID;
    let is_reserved = |port: &Value| {
        [OUTBOUND_PORT, INBOUND_PORT, SIDECAR_ADMIN_PORT]
            .iter()
            .any(|number| port["containerPort"] == *number)
    };
    let runtime = text(&spec["runtimeClassName"]);

    Some(if spec["hostNetwork"] == true {
        "it uses the network of its node".to_owned()
    } else if spec["hostUsers"] == false {
        "it has its own user namespace; give it a sidecar".to_owned()
    } else if SANDBOXED_RUNTIMES.iter().any(|name| runtime.contains(name)) {
        format!("its runtime class {runtime} does not use the kernel of the node")
    } else if own()
        .any(|container| container["name"] == "istio-proxy" || container["name"] == "linkerd-proxy")
    {
        "it has the sidecar of another mesh".to_owned()
    } else if has_reserved_user(spec) || own().any(has_reserved_user) {
        format!("a container runs as user {SIDECAR_UID}, which the proxy needs; choose another runAsUser")
    } else if own()
        .flat_map(|container| elements(container.get("ports")))
        .any(is_reserved)
    {
        format!(
            "a container uses a port from {OUTBOUND_PORT} to {SIDECAR_ADMIN_PORT}, which the proxy needs; choose another port"
        )
    } else {
        return None;
    })
}

fn host_line(alias: &Value) -> String {
    let names: Vec<String> = elements(alias.get("hostnames")).map(text).collect();
    format!("{} {}\n", text(&alias["ip"]), names.join(" "))
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_that_cannot_have_a_proxy_get_the_reason() {
        let reserved = json!({ "runAsUser": 7474 });
        for (spec, expected) in [
            (json!({ "hostNetwork": true }), "network of its node"),
            (json!({ "hostUsers": false }), "user namespace"),
            (json!({ "runtimeClassName": "kata-qemu" }), "kata-qemu"),
            (
                json!({ "initContainers": [{ "name": "istio-proxy" }] }),
                "another mesh",
            ),
            (json!({ "securityContext": reserved }), "user 7474"),
            (
                json!({ "containers": [{ "ports": [{ "containerPort": 7447 }] }] }),
                "another port",
            ),
            (
                json!({ "hostAliases": [{ "hostnames": vec!["name"; DESCRIPTION_MAX] }] }),
                "more than",
            ),
        ] {
            let refusal = read(&json!({ "spec": spec })).unwrap().refusal.unwrap();
            assert!(refusal.contains(expected), "{refusal}");
        }

        let with = |name| {
            read(&json!({ "spec": { "initContainers": [{ "name": name, "securityContext": reserved }] } }))
        };
        assert!(with(RULES).is_some_and(|pod| pod.has_init_container && pod.refusal.is_none()));
        assert_eq!(with(SIDECAR), None);
    }
}
