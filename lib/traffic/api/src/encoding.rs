//! How an object travels to sidecars.
//!
//! A snapshot always has the document of [`compat`], which every release reads and relays. If that needs a
//! disguise, a typed document accompanies it. Both mean the same, so nothing is lost when an earlier `mesh`
//! drops the typed one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tombolo_clusterset::model::snapshot::PolicyObject;
use tombolo_traffic::egress::GatewayName;
use tombolo_traffic::token::fetched::KeySets;

use crate::compat::annotations::KEYS_PREFIX;
use crate::object::{OBJECT_BYTES_MAX, Object};
use crate::{compat, kinds};

/// An object without disguises.
///
/// An unknown field may be a restriction of a later release. The reader then uses the compatible document.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct TypedDocument {
    /// The object with its `spec` as the user wrote it.
    object: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    problems: Option<Vec<String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    keys: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    egress_gateway: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_waypoint: bool,
}

impl Object {
    /// The object as an entry of a snapshot.
    #[must_use]
    pub fn to_snapshot(&self) -> PolicyObject {
        let plain = self.to_document();
        let compatible = compat::disguise(self, plain.clone());
        let document = compatible.to_string();

        // With a reserved annotation, the two documents could mean different things.
        let needs_typed = compatible != plain && !compat::has_reserved_annotation(self);
        let typed = needs_typed.then(|| self.encode_typed(plain)).flatten();

        PolicyObject {
            created_ms: self.created_ms,
            typed_document: typed.filter(|typed| typed.len() + document.len() <= OBJECT_BYTES_MAX),
            document,
        }
    }

    /// Reads an entry of a snapshot of any release. None if the kind is unknown or the object unreadable.
    #[must_use]
    pub fn from_snapshot(entry: &PolicyObject) -> Option<Self> {
        let typed = entry.typed_document.as_deref();
        typed
            .and_then(|typed| Self::decode_typed(typed, entry.created_ms))
            .or_else(|| Self::decode(&entry.document, entry.created_ms))
    }

    /// The object as a JSON document that every release reads.
    #[must_use]
    pub fn encode(&self) -> String {
        compat::disguise(self, self.to_document()).to_string()
    }

    /// Reads a document of [`Object::encode`]. Unknown fields are ignored, because the agent may be newer.
    /// None if the kind is unknown or the object unreadable.
    #[must_use]
    pub fn decode(document: &str, created_ms: u64) -> Option<Self> {
        let document = compat::restore(serde_json::from_str(document).ok()?)?;
        Self::from_document(document, created_ms)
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

    fn encode_typed(&self, object: Value) -> Option<String> {
        let typed = TypedDocument {
            object,
            problems: self.problems.clone(),
            keys: self.keys.clone(),
            egress_gateway: self.egress_gateway.as_ref().map(|name| name.as_str().to_owned()),
            has_waypoint: self.has_waypoint,
        };
        serde_json::to_string(&typed).ok()
    }

    fn decode_typed(document: &str, created_ms: u64) -> Option<Self> {
        let typed: TypedDocument = serde_json::from_str(document).ok()?;

        Some(Self {
            problems: typed.problems,
            keys: typed.keys,
            egress_gateway: typed.egress_gateway.as_deref().map(GatewayName::new),
            has_waypoint: typed.has_waypoint,
            ..Self::from_document(typed.object, created_ms)?
        })
    }

    fn to_document(&self) -> Value {
        let kind = self.name.kind;

        json!({
            "apiVersion": format!("{}/{}", kind.group(), kind.versions()[0]),
            "kind": kind.as_str(),
            "metadata": {
                "name": &*self.name.name,
                "namespace": self.name.namespace.as_str(),
                "annotations": self.annotations,
            },
            "spec": self.spec,
        })
    }

    fn from_document(document: Value, created_ms: u64) -> Option<Self> {
        let kind = kinds::recognize(document["apiVersion"].as_str()?, document["kind"].as_str()?).ok()??;
        let (object, _) = Self::read(kind, document).ok()?;

        Some(Self { created_ms, ..object })
    }
}

#[cfg(test)]
mod tests {
    use tombolo_traffic::Kind;

    use super::*;

    #[test]
    fn an_earlier_sidecar_skips_an_object_that_it_would_misread() {
        for (condition, is_read) in [
            (json!({ "port": 80 }), true),
            (json!({ "sourceLabels": { "a": "b" } }), false),
        ] {
            let spec = json!({ "hosts": ["a"], "http": [{ "match": [condition], "directResponse": { "status": 200 } }] });
            let document = json!({ "metadata": { "name": "a" }, "spec": spec });
            let (object, _) = Object::read(Kind::VirtualService, document).unwrap();
            let encoded = object.encode();
            assert_eq!(
                encoded.contains(r#""networking.istio.io/v1""#),
                is_read,
                "{encoded}"
            );
            assert_eq!(Object::decode(&encoded, 0), Some(object));
        }
    }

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
