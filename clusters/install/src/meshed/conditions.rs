//! Finds the mistakes that the agent has written into the status of a policy.

use std::collections::BTreeSet;

use serde_json::Value;
use tombolo_kubernetes::desired::policy_status::{ACCEPTED, CONTROLLER, INVALID, RESOLVED_REFS, UNPROTECTED};
use tombolo_traffic::ObjectName;

use super::coverage::elements;

/// The message of a condition. A sound policy has none.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Complaint {
    /// The policy.
    pub policy: ObjectName,
    /// What is wrong.
    pub message: String,
    /// Whether the policy does not apply as written.
    pub is_invalid: bool,
    /// Whether pods do not enforce it.
    pub is_unenforced: bool,
}

/// The complaints about this `generation` of a policy.
#[must_use]
pub fn review(policy: &ObjectName, generation: i64, status: &Value) -> BTreeSet<Complaint> {
    let parents = elements(&status["parents"]).filter(|parent| parent["controllerName"] == CONTROLLER);
    let conditions = parents
        .chain([status])
        .flat_map(|owner| elements(&owner["conditions"]));

    let is_current = |condition: &&Value| condition["observedGeneration"] == generation;
    let is_about_mistakes = |condition: &&Value| {
        [ACCEPTED, RESOLVED_REFS, UNPROTECTED]
            .iter()
            .any(|name| condition["type"] == *name)
    };
    let complaint = |condition: &Value| {
        let message = condition["message"]
            .as_str()
            .filter(|message| !message.is_empty())?;
        Some(Complaint {
            policy: policy.clone(),
            message: message.to_owned(),
            is_invalid: condition["reason"] == INVALID,
            is_unenforced: condition["type"] == UNPROTECTED,
        })
    };
    conditions
        .filter(is_current)
        .filter(is_about_mistakes)
        .filter_map(complaint)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tombolo_traffic::Kind;

    use super::*;

    #[test]
    fn only_current_messages_of_the_agent_are_complaints() {
        let policy = ObjectName {
            kind: Kind::HttpRoute,
            namespace: "shop".parse().unwrap(),
            name: "canary".into(),
        };
        let conditions = |kind: &str, generation: i64, message: &str| json!([{"type": kind, "observedGeneration": generation, "message": message}]);
        let parent = |controller: &str| json!({"controllerName": controller, "conditions": conditions(RESOLVED_REFS, 2, "no subset")});

        for (status, expected) in [
            (
                json!({"conditions": conditions(ACCEPTED, 2, "a part is lost")}),
                &["a part is lost"][..],
            ),
            (
                json!({"conditions": conditions(ACCEPTED, 1, "a part is lost")}),
                &[],
            ),
            (json!({"conditions": conditions(ACCEPTED, 2, "")}), &[]),
            (
                json!({"conditions": conditions("Enforced", 2, "2 of 2 pods")}),
                &[],
            ),
            (
                json!({"parents": [parent(CONTROLLER), parent(CONTROLLER)]}),
                &["no subset"],
            ),
            (json!({"parents": [parent("example.com/other")]}), &[]),
            (Value::Null, &[]),
        ] {
            let complaints = review(&policy, 2, &status);
            let texts: Vec<&str> = complaints.iter().map(|one| one.message.as_str()).collect();
            assert_eq!(texts, expected, "{status}");
        }
    }
}
