//! Finds the mistakes that the agent has written into the status of a policy.

use std::collections::BTreeSet;

use serde_json::Value;
use tombolo_kubernetes::desired::policy_status::{ACCEPTED, CONTROLLER, RESOLVED_REFS};
use tombolo_traffic::ObjectName;

use super::coverage::Mistake;

/// The messages of the conditions about this `generation` of a policy. A sound policy has none.
#[must_use]
pub fn review(policy: &ObjectName, generation: i64, status: &Value) -> Vec<Mistake> {
    let parents = elements(&status["parents"]).filter(|parent| parent["controllerName"] == CONTROLLER);
    let conditions = parents
        .chain([status])
        .flat_map(|owner| elements(&owner["conditions"]));

    let is_current = |condition: &&Value| condition["observedGeneration"] == generation;
    let is_about_mistakes =
        |condition: &&Value| condition["type"] == ACCEPTED || condition["type"] == RESOLVED_REFS;
    let conditions = conditions.filter(is_current).filter(is_about_mistakes);
    let messages: BTreeSet<&str> = conditions
        .filter_map(|condition| condition["message"].as_str())
        .collect();

    let mistake = |message: &str| Mistake {
        policy: policy.clone(),
        text: message.to_owned(),
        advice: "correct it".to_owned(),
    };
    messages
        .into_iter()
        .filter(|message| !message.is_empty())
        .map(mistake)
        .collect()
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tombolo_traffic::Kind;

    use super::*;

    #[test]
    fn only_current_messages_of_the_agent_are_mistakes() {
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
            let mistakes = review(&policy, 2, &status);
            let texts: Vec<&str> = mistakes.iter().map(|mistake| mistake.text.as_str()).collect();
            assert_eq!(texts, expected, "{status}");
        }
    }
}
