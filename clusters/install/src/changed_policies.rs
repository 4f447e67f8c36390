//! Finds the policies that mean something else after an upgrade from the previous release. Pure.

use serde_json::Value;
use tombolo_traffic::ObjectName;

use crate::preflight::Finding;

/// The name of the check in a report.
pub(crate) const CHECK: &str = "changed-policies";

/// The words of `retries.on` that can match a reset or a timeout.
const WORDS: [&str; 4] = ["Reset", "Timeout", "Unavailable", "DeadlineExceeded"];

/// The statuses with which a sidecar answers a reset or a timeout.
const CODES: [u16; 3] = [502, 503, 504];

/// A warning if the TrafficPolicy with `spec` has repeated writes after a reset or a timeout, and stops that.
pub(crate) fn change(name: &ObjectName, spec: &Value) -> Option<Finding> {
    let items = |field: &str| spec["retries"][field].as_array().into_iter().flatten();
    let has_word = items("on").any(|word| WORDS.iter().any(|known| word == known));
    let has_code = items("codes").any(|code| CODES.iter().any(|known| code == known));
    let is_off = spec["retries"]["attempts"] == 0;
    if is_off || !(has_word || has_code) || items("methods").next().is_some() {
        return None;
    }

    Some(Finding::warn(
        CHECK,
        format!("in restarted sidecars, {name} repeats only reads after a reset or a timeout"),
        "if the server detects duplicates, list further methods in `retries.methods` before you restart its callers. Each gRPC call is a POST",
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tombolo_traffic::Kind;
    use tombolo_traffic_api::Object;

    use super::*;

    #[test]
    fn a_policy_changes_if_it_retries_resets_or_timeouts_and_lists_no_method() {
        for (retries, changes) in [
            (json!({"on": ["Reset"]}), true),
            (json!({"on": ["Unavailable"]}), true),
            (json!({"codes": [500, 504]}), true),
            (json!({"on": ["Reset"], "methods": ["POST"]}), false),
            (json!({"codes": [500], "on": ["ResourceExhausted"]}), false),
            (json!({"attempts": 2}), false),
            (json!({"attempts": 0, "on": ["Reset"]}), false),
            (Value::Null, false),
        ] {
            let document = json!({
                "metadata": {"name": "orders", "namespace": "shop"},
                "spec": {"targetRefs": [{"kind": "Service", "name": "orders"}], "retries": retries},
            });
            let (object, _) = Object::read(Kind::TrafficPolicy, document).unwrap();
            assert_eq!(change(&object.name, &object.spec).is_some(), changes, "{retries}");
        }
    }
}
