//! The annotations that carry the fields of an [`Object`] beside `spec`.

use std::collections::BTreeMap;

use tombolo_traffic::egress::GatewayName;

use crate::object::Object;

/// Holds [`Object::problems`], one per line.
const PROBLEMS: &str = "mesh.tombolo.io/problems";

/// Begins the name for an item of [`Object::keys`]. The URL follows.
pub(crate) const KEYS_PREFIX: &str = "keys.mesh.tombolo.io/";

/// Holds [`Object::egress_gateway`].
const EGRESS_GATEWAY: &str = "mesh.tombolo.io/egress-gateway";

/// Is present for [`Object::has_waypoint`].
const WAYPOINT: &str = "mesh.tombolo.io/waypoint";

/// The annotations of `object`, and those for its fields.
pub(crate) fn with_fields(object: &Object) -> BTreeMap<String, String> {
    let mut annotations = object.annotations.clone();

    if let Some(problems) = &object.problems {
        annotations.insert(PROBLEMS.to_owned(), problems.join("\n"));
    }
    if let Some(gateway) = &object.egress_gateway {
        annotations.insert(EGRESS_GATEWAY.to_owned(), gateway.as_str().to_owned());
    }
    if object.has_waypoint {
        annotations.insert(WAYPOINT.to_owned(), "true".to_owned());
    }
    for (url, keys) in &object.keys {
        annotations.insert(format!("{KEYS_PREFIX}{url}"), keys.clone());
    }

    annotations
}

/// Moves these annotations to their fields. That includes those of users, because a proxy cannot tell them from the agent's.
pub(crate) fn move_to_fields(object: &mut Object) {
    let annotations = &mut object.annotations;
    object.problems = annotations.remove(PROBLEMS).as_deref().map(split_problems);
    object.egress_gateway = annotations
        .remove(EGRESS_GATEWAY)
        .as_deref()
        .map(GatewayName::new);
    object.has_waypoint = annotations.remove(WAYPOINT).is_some();

    let keys = annotations.extract_if(.., |name, _| name.starts_with(KEYS_PREFIX));
    object.keys = keys
        .map(|(name, keys)| (name[KEYS_PREFIX.len()..].to_owned(), keys))
        .collect();
}

/// The paths in the value of [`PROBLEMS`].
pub(crate) fn split_problems(lines: &str) -> Vec<String> {
    match lines {
        "" => Vec::new(),
        _ => lines.split('\n').map(str::to_owned).collect(),
    }
}
