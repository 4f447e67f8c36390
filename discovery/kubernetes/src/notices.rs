//! Recognises nodes that their cloud is about to take away. Pure.
//!
//! Cordons and recommendations to rebalance are no notices: such nodes can run for days.

use k8s_openapi::api::core::v1::{Node, NodeCondition};

use crate::observe::label;

/// Karpenter also sets this taint when it consolidates nodes, which can take long.
const KARPENTER_TAINT: &str = "karpenter.sh/disrupted";
const KARPENTER_CAPACITY: &str = "karpenter.sh/capacity-type";

/// AKS also sets this condition for a short freeze.
const AKS_CONDITION: &str = "VMEventScheduled";

/// Whether `node` has a taint or a true condition with one of the `names`.
#[must_use]
pub fn has_notice(node: &Node, names: &[String]) -> bool {
    let is_spot = label(&node.metadata, KARPENTER_CAPACITY) == Some("spot");
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let taints = taints
        .map(|taint| &taint.key)
        .filter(|key| is_spot || *key != KARPENTER_TAINT);
    let holds = |condition: &&NodeCondition| {
        let is_preemption = condition
            .message
            .as_ref()
            .is_some_and(|text| text.contains("Preempt"));
        condition.status == "True" && (is_preemption || condition.type_ != AKS_CONDITION)
    };
    let conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let conditions = conditions.filter(holds).map(|condition| &condition.type_);
    taints.chain(conditions).any(|name| names.contains(name))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tombolo_discovery::config::KubernetesSection;

    use super::*;

    #[test]
    fn only_the_end_of_a_node_is_a_notice() {
        let tainted = |key: &str, capacity: &str| json!({"metadata": {"labels": {KARPENTER_CAPACITY: capacity}}, "spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}});
        let with = |kind: &str, status: &str, message: &str| json!({"status": {"conditions": [{"type": kind, "status": status, "message": message}]}});
        let table: [(Value, bool); 11] = [
            (tainted("aws-node-termination-handler/spot-itn", ""), true),
            (
                tainted("aws-node-termination-handler/asg-lifecycle-termination", ""),
                true,
            ),
            (
                tainted("aws-node-termination-handler/rebalance-recommendation", ""),
                false,
            ),
            (tainted("cloud.google.com/impending-node-termination", ""), true),
            (tainted("node.kubernetes.io/unschedulable", "spot"), false),
            (tainted(KARPENTER_TAINT, "spot"), true),
            (tainted(KARPENTER_TAINT, "on-demand"), false),
            (with("PreemptionScheduled", "True", ""), true),
            (with("PreemptionScheduled", "False", ""), false),
            (with(AKS_CONDITION, "True", "Preempt Scheduled"), true),
            (with(AKS_CONDITION, "True", "Freeze Scheduled"), false),
        ];
        for (node, expected) in table {
            let parsed: Node = serde_json::from_value(node.clone()).unwrap();
            assert_eq!(
                has_notice(&parsed, &KubernetesSection::default().node_notices),
                expected,
                "{node}"
            );
        }
    }
}
