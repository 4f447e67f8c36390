//! The substitute of a TrafficPolicy.
//!
//! The substitute omits an invalid rate limit. A part of such a limit could refuse calls that the user did not want to limit.

use serde_json::{Value, json};

use super::Invalid;
use crate::finding::is_of;
use crate::kinds::lenient::{field, items, text};
use crate::kinds::traffic_policy::{TARGET_KINDS, is_valid_rate_limit};
use crate::schema::nearest;

impl Invalid<'_> {
    pub(super) fn traffic_policy(&self) -> Option<Value> {
        let spec = &self.object.spec;
        let targets: Vec<Value> = items(field(spec, "targetRefs"))
            .iter()
            .filter_map(target)
            .collect();

        // The API server can have dropped a misspelt field, so the noted problems count too.
        let has_problem = |at: usize| {
            let path = format!("spec.rateLimits[{at}]");
            self.problems.iter().any(|problem| is_of(problem, &path))
        };
        let limits: Vec<&Value> = items(&spec["rateLimits"])
            .iter()
            .enumerate()
            .filter(|(at, limit)| !has_problem(*at) && is_valid_rate_limit(limit))
            .map(|(_, limit)| limit)
            .collect();

        (!targets.is_empty() && !limits.is_empty())
            .then(|| json!({ "targetRefs": targets, "rateLimits": limits }))
    }
}

/// None if its name or its kind cannot be read.
fn target(written: &Value) -> Option<Value> {
    let kind = nearest(text(written, "kind").unwrap_or("Service"), TARGET_KINDS)?;
    Some(json!({ "kind": kind, "name": text(written, "name")? }))
}
