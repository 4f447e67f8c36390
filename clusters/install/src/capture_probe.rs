//! The capture probe: short-lived pods that redirect their connections as the pod of an application would.
//!
//! They need `NET_ADMIN`, which Tombolo's own namespace forbids. So they run in a temporary one.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use serde_json::json;
use tombolo_injection::parts::{RULES, rules_security};

use crate::objects::{Object, meta};
use crate::options::InstallOptions;
use crate::probe_pod::{PodSettings, one_shot_pod};

/// Value of the label `app.kubernetes.io/component` of the namespace and the pods.
pub(crate) const COMPONENT: &str = "capture-probe";
/// Start of the name of the namespace.
pub(crate) const NAMESPACE_PREFIX: &str = "tombolo-capture-probe-";
/// Most nodes that are probed. Few clusters have more kinds of nodes.
const NODES_MAX: usize = 8;

/// The nodes of a cluster, as far as they matter for the capture.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Nodes {
    /// One node for each operating system and kernel, the most common first.
    pub samples: Vec<Sample>,
    /// Whether pods run on EKS Fargate, which has a node for each pod.
    pub has_fargate: bool,
}

/// One node of each operating system and kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// Its name.
    pub node: String,
    /// Operating system and kernel.
    pub system: String,
}

impl Nodes {
    /// Chooses among the Linux nodes that are ready and not cordoned.
    #[must_use]
    pub fn of(nodes: &[Node]) -> Self {
        let (fargate, others): (Vec<&Node>, Vec<&Node>) = nodes.iter().partition(|node| is_fargate(node));
        let mut by_system: BTreeMap<String, (usize, Sample)> = BTreeMap::new();
        for sample in others.into_iter().filter_map(sample) {
            by_system.entry(sample.system.clone()).or_insert((0, sample)).0 += 1;
        }
        let mut samples: Vec<(usize, Sample)> = by_system.into_values().collect();
        samples.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
        Self {
            samples: samples
                .into_iter()
                .take(NODES_MAX)
                .map(|(_, sample)| sample)
                .collect(),
            has_fargate: !fargate.is_empty(),
        }
    }
}

fn is_fargate(node: &Node) -> bool {
    let mut labels = node.metadata.labels.iter().flatten();
    labels.any(|(name, value)| name == "eks.amazonaws.com/compute-type" && value == "fargate")
}

fn sample(node: &Node) -> Option<Sample> {
    let status = node.status.as_ref()?;
    let info = status.node_info.as_ref()?;
    let mut conditions = status.conditions.iter().flatten();
    let is_ready = conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True");
    let is_cordoned = node
        .spec
        .as_ref()
        .is_some_and(|spec| spec.unschedulable == Some(true));
    let sample = Sample {
        node: node.metadata.name.clone()?,
        system: format!("{}, Linux {}", info.os_image, info.kernel_version),
    };
    (is_ready && !is_cordoned && info.operating_system == "linux").then_some(sample)
}

/// The temporary namespace. It has the pod security level that namespaces with sidecars need.
pub(crate) fn namespace(name: &str) -> Object {
    let mut metadata = meta(None, name, Some(COMPONENT));
    let labels = metadata.labels.get_or_insert_default();
    labels.insert(
        "pod-security.kubernetes.io/enforce".to_owned(),
        "privileged".to_owned(),
    );
    Object::new(&Namespace {
        metadata,
        ..Namespace::default()
    })
}

/// The pod for `node`. Its container has the name, the command and the privileges of the one in application pods, so that admission
/// policies treat both alike.
///
/// # Errors
/// Never: the settings are constants.
pub(crate) fn pod(
    options: &InstallOptions,
    namespace: &str,
    name: &str,
    node: &str,
) -> serde_json::Result<Pod> {
    let settings = PodSettings {
        image: options.image.clone(),
        pull_policy: options.image_pull_policy.clone(),
        tolerations: serde_json::from_value(json!([{ "operator": "Exists" }]))?,
        metadata: options.pod_metadata.clone(),
        resources: options.resources.agent.clone(),
        // Secrets of Tombolo's namespace do not exist in this one.
        ..PodSettings::default()
    };
    let mut pod = one_shot_pod(&settings, namespace, name, COMPONENT, vec!["capture".to_owned()]);
    let spec = pod.spec.get_or_insert_default();
    spec.node_name = Some(node.to_owned());
    spec.security_context = None;
    for container in &mut spec.containers {
        RULES.clone_into(&mut container.name);
        container.security_context = Some(serde_json::from_value(rules_security())?);
    }
    Ok(pod)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn one_usable_node_stands_for_each_kernel() {
        let node = |name: &str, kernel: &str, (path, value): (&str, Value)| {
            let mut node = json!({
                "metadata": { "name": name, "labels": {} },
                "spec": { "unschedulable": false },
                "status": {
                    "conditions": [{ "type": "Ready", "status": "True" }],
                    "nodeInfo": { "operatingSystem": "linux", "osImage": "Debian", "kernelVersion": kernel },
                },
            });
            *node.pointer_mut(path).unwrap() = value;
            serde_json::from_value::<Node>(node).unwrap()
        };
        let usual = || ("/spec", json!({}));
        let nodes = Nodes::of(&[
            node("cordoned", "1", ("/spec/unschedulable", true.into())),
            node("down", "2", ("/status/conditions/0/status", "Unknown".into())),
            node(
                "windows",
                "3",
                ("/status/nodeInfo/operatingSystem", "windows".into()),
            ),
            node(
                "fargate",
                "4",
                (
                    "/metadata/labels",
                    json!({ "eks.amazonaws.com/compute-type": "fargate" }),
                ),
            ),
            node("old", "5", usual()),
            node("new-1", "6", usual()),
            node("new-2", "6", usual()),
        ]);
        let names: Vec<&str> = nodes.samples.iter().map(|sample| sample.node.as_str()).collect();
        assert_eq!((names, nodes.has_fargate), (vec!["new-1", "old"], true));
    }
}
