//! Writes the conditions of Kubernetes objects. A condition keeps its time while its status is unchanged. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use serde_json::{Value, json};

/// Longest message, characters. The API accepts 32,768 bytes.
const MESSAGE_CHARS: usize = 4_000;

/// A condition without its time.
#[derive(Debug, Clone, Copy)]
pub struct Statement<'s> {
    /// Its `type`.
    pub name: &'s str,
    /// `True`, `False` or `Unknown`.
    pub status: &'s str,
    /// One word for programs.
    pub reason: &'s str,
    /// A sentence for people.
    pub message: &'s str,
}

/// Writes the conditions of one object at one time.
#[derive(Debug, Clone, Copy)]
pub struct Stamp {
    /// The generation of the object.
    pub generation: i64,
    /// The time of conditions whose status changes.
    pub now: jiff::Timestamp,
}

/// The status of a condition that `holds`, or does not.
#[must_use]
pub fn status_of(holds: bool) -> &'static str {
    if holds { "True" } else { "False" }
}

impl Statement<'_> {
    /// The condition that follows those `before`.
    #[must_use]
    pub fn after(self, before: &[Condition], now: jiff::Timestamp) -> Condition {
        let unchanged = (before.iter()).find(|one| one.type_ == self.name && one.status == self.status);

        Condition {
            type_: self.name.to_owned(),
            status: self.status.to_owned(),
            reason: self.reason.to_owned(),
            message: self.message.to_owned(),
            last_transition_time: unchanged.map_or(Time(now), |one| one.last_transition_time.clone()),
            observed_generation: None,
        }
    }
}

impl Stamp {
    /// For a list that other controllers write too: their conditions in `before`, and then the `own` ones. `own_names` are all that
    /// this controller can write.
    pub fn merge<'s>(
        self,
        before: &Value,
        own_names: &[&str],
        own: impl IntoIterator<Item = Statement<'s>>,
    ) -> Vec<Value> {
        let before = before.as_array().map_or(&[][..], Vec::as_slice);
        let is_foreign = |one: &&Value| own_names.iter().all(|name| one["type"] != *name);

        let own = own.into_iter().map(|Statement { name, status, reason, message }| {
            let unchanged = before.iter().find(|one| one["type"] == name && one["status"] == status);
            json!({
                "type": name,
                "status": status,
                "reason": reason,
                "message": message.chars().take(MESSAGE_CHARS).collect::<String>(),
                "observedGeneration": self.generation,
                "lastTransitionTime": unchanged.map_or_else(|| json!(Time(self.now)), |one| one["lastTransitionTime"].clone()),
            })
        });
        before.iter().filter(is_foreign).cloned().chain(own).collect()
    }
}
