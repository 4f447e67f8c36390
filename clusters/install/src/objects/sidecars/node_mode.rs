//! Adds the init container to new pods in node mode. A pod that cannot have a proxy is not refused, but waits.

use serde_json::{Value, json};
use tombolo_clusterset::mesh::node_mode::{NODE, OBJECT_NAME, node_agent_namespace};
use tombolo_clusterset::mesh::{DISABLED, ENABLED, MESH_LABEL};
use tombolo_injection::parts::{RULES, node_mode_parts};
use tombolo_injection::review::NODE_MODE_PATH;

use super::cel::computed;
use super::webhook::{WEBHOOK_DOMAIN, webhook};
use super::{Group, IS_SUPPORTED, Injection, additions, condition, named, new_pods, object, resources};
use crate::certificate::WebhookKey;
use crate::objects::{NODE_AGENT, Object};

const POLICY: &str = "MutatingAdmissionPolicy";
const BINDING: &str = "MutatingAdmissionPolicyBinding";
const GROUPS: [Group; 2] = [Group::Namespaces, Group::Pods];

/// The policy and its bindings.
pub(in crate::objects) fn policy(injection: &Injection<'_>) -> Vec<Object> {
    let parts = node_mode_parts(&injection.sidecar, computed(&resources(&injection.sidecar)));
    let spec = json!({
        "matchConstraints": { "resourceRules": new_pods() },
        "matchConditions": conditions(),
        "failurePolicy": "Fail",
        "reinvocationPolicy": "IfNeeded",
        "mutations": [{ "patchType": "JSONPatch", "jsonPatch": { "expression": additions(&parts) } }],
    });

    let bindings = GROUPS.map(|group| {
        let spec = json!({ "policyName": OBJECT_NAME, "matchResources": selectors(group, injection) });
        object(BINDING, &name(group), "spec", spec)
    });
    [object(POLICY, OBJECT_NAME, "spec", spec)]
        .into_iter()
        .chain(bindings)
        .collect()
}

/// The objects of [`policy`] by name, and those of the policy for the priority of node agents.
pub(super) fn names() -> impl Iterator<Item = Object> {
    [
        named(POLICY, OBJECT_NAME),
        named(POLICY, NODE_AGENT),
        named(BINDING, NODE_AGENT),
    ]
    .into_iter()
    .chain(GROUPS.map(|group| named(BINDING, &name(group))))
}

/// The webhooks that replace the policy before Kubernetes 1.36.
pub(in crate::objects) fn webhooks(injection: &Injection<'_>, key: &WebhookKey) -> [Value; 2] {
    GROUPS.map(|group| {
        let mut selectors = selectors(group, injection);
        let mut webhook = webhook(group, injection, key);

        webhook["name"] = format!("node-mode-{}.{WEBHOOK_DOMAIN}", group.name()).into();
        webhook["clientConfig"]["service"]["path"] = NODE_MODE_PATH.into();
        webhook["matchConditions"] = conditions();
        for field in ["namespaceSelector", "objectSelector"] {
            webhook[field] = selectors[field].take();
        }
        webhook
    })
}

fn name(group: Group) -> String {
    format!("{OBJECT_NAME}-{}", group.name())
}

/// The label of a pod precedes that of its namespace.
fn selectors(group: Group, injection: &Injection<'_>) -> Value {
    let label = |operator: &str, values: &[&str]| json!({ "key": MESH_LABEL, "operator": operator, "values": values });
    let (namespace, pod) = match group {
        Group::Pods => (label("NotIn", &[NODE]), label("In", &[NODE])),
        _ => (label("In", &[NODE]), label("NotIn", &[ENABLED, DISABLED])),
    };
    let exempt = [
        "kube-system",
        injection.namespace,
        &node_agent_namespace(injection.namespace),
    ];
    let is_not_exempt =
        json!({ "key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": exempt });

    json!({
        "namespaceSelector": { "matchExpressions": [namespace, is_not_exempt] },
        "objectSelector": { "matchExpressions": [pod] },
    })
}

fn conditions() -> Value {
    let is_missing = format!("!object.spec.?initContainers.orValue([]).exists(c, c.name == '{RULES}')");

    json!([
        condition("supported", IS_SUPPORTED.to_owned()),
        condition("no-init-container", is_missing),
    ])
}
