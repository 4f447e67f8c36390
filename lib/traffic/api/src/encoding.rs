//! How an object travels to proxies: as one JSON document, with [annotations](crate::annotations) for the fields beside `spec`.
//!
//! A proxy ignores fields that it does not know, because the agent may be newer. So a new restriction that the last release would
//! misread needs a suffix of the `apiVersion`. A proxy cannot read an unknown version, and then denies the calls of an access policy.

use serde_json::{Value, json};
use tombolo_clusterset::model::snapshot::PolicyObject;
use tombolo_traffic::token::fetched::KeySets;

use crate::annotations::{self, KEYS_PREFIX};
use crate::object::{OBJECT_BYTES_MAX, Object};
use crate::{kinds, stored};

/// Marks a TrafficPolicy that is reduced to its rate limits. The last release would give it precedence over valid objects.
const REDUCED_SUFFIX: &str = "+0.8";

impl Object {
    /// The object as an entry of a snapshot.
    #[must_use]
    pub fn to_snapshot(&self) -> PolicyObject {
        PolicyObject {
            created_ms: self.created_ms,
            document: self.encode(),
        }
    }

    /// Reads an entry of a snapshot. None if the kind is unknown or the object unreadable.
    #[must_use]
    pub fn from_snapshot(entry: &PolicyObject) -> Option<Self> {
        Self::decode(&entry.document, entry.created_ms)
    }

    /// The object as a JSON document.
    #[must_use]
    pub fn encode(&self) -> String {
        let kind = self.name.kind;
        let mut annotations = annotations::with_fields(self);
        stored::remove_lookalikes(&mut annotations);

        let suffix = if self.is_reduced_to_rate_limits() {
            REDUCED_SUFFIX
        } else {
            ""
        };

        let document = json!({
            "apiVersion": format!("{}/{}{suffix}", kind.group(), kind.versions()[0]),
            "kind": kind.as_str(),
            "metadata": {
                "name": &*self.name.name,
                "namespace": self.name.namespace.as_str(),
                "annotations": annotations,
            },
            "spec": self.spec,
        });
        document.to_string()
    }

    /// Reads a document of [`Object::encode`]. None if the kind is unknown or the object unreadable.
    #[must_use]
    pub fn decode(document: &str, created_ms: u64) -> Option<Self> {
        let document: Value = stored::restore(serde_json::from_str(document).ok()?)?;
        let version = document["apiVersion"].as_str()?.trim_end_matches(REDUCED_SUFFIX);
        let kind = kinds::recognize(version, document["kind"].as_str()?).ok()??;
        let (object, _) = Self::read(kind, document).ok()?;

        Some(Self { created_ms, ..object })
    }

    /// Adds the keys that the object needs and does not have, as far as they fit into it.
    pub fn add_keys(&mut self, known: &KeySets) {
        let sources = self.key_sources();
        if sources.is_empty() {
            return;
        }
        let mut room = OBJECT_BYTES_MAX.saturating_sub(self.encode().len());
        for source in sources {
            let Some(keys) = known
                .get(&source.id())
                .filter(|_| !self.keys.contains_key(&source.url))
            else {
                continue;
            };
            // Quotes take two bytes in the encoded object.
            if let Some(rest) = room.checked_sub(2 * (KEYS_PREFIX.len() + source.url.len() + keys.len())) {
                room = rest;
                self.keys.insert(source.url, keys.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tombolo_traffic::Kind;

    use super::*;

    #[test]
    fn an_object_survives_its_way_to_a_sidecar() {
        let document = json!({
            "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute",
            "metadata": { "name": "a", "namespace": "shop", "labels": null },
            "spec": { "parentRefs": [{ "kind": "Service", "group": "", "name": "checkout", "port": null }], "hostnames": null },
        });
        let (object, findings) = Object::read(Kind::HttpRoute, document).unwrap();
        assert!(!findings.has_problems(), "{findings:?}");
        assert_eq!(object.name.to_string(), "HTTPRoute/shop/a");
        let same = Object::decode(&object.encode(), 0).unwrap();
        assert_eq!(same, object);
    }
}
