//! References between objects, and the grants that they need across namespaces.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use tombolo_clusterset::{Namespace, ServiceKey};

use crate::edge::document::{Document, GATEWAY_API};

/// Kubernetes gives every namespace this label with its name.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// A reference to a Gateway or a ListenerSet.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Parent {
    group: Option<String>,
    kind: Option<String>,
    namespace: Option<String>,
    name: String,
    pub(super) section_name: Option<String>,
    pub(super) port: Option<u16>,
}

impl Parent {
    /// Whether this reference in `child` means `parent`.
    pub(super) fn names(&self, child: &Document, parent: &Document) -> bool {
        parent.is(
            self.group.as_deref().unwrap_or(GATEWAY_API),
            self.kind.as_deref().unwrap_or("Gateway"),
        ) && self.namespace.as_deref().unwrap_or(child.namespace.as_str()) == parent.namespace.as_str()
            && self.name == parent.name
    }
}

/// All objects that references can mean.
pub(super) struct References<'d> {
    /// The oldest comes first.
    pub(super) documents: &'d [&'d Document],
    by_kind: BTreeMap<(&'static str, &'static str), Vec<&'d Document>>,
}

impl<'d> References<'d> {
    pub(super) fn new(documents: &'d [&'d Document]) -> Self {
        let mut by_kind: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for document in documents {
            by_kind
                .entry((document.group, document.kind))
                .or_default()
                .push(*document);
        }
        Self { documents, by_kind }
    }

    pub(super) fn all(&self, group: &'static str, kind: &'static str) -> impl Iterator<Item = &'d Document> {
        self.by_kind.get(&(group, kind)).into_iter().flatten().copied()
    }

    pub(super) fn labels(&self, namespace: &Namespace) -> BTreeMap<String, String> {
        let found = self
            .all("", "Namespace")
            .find(|one| one.name == namespace.as_str());
        let labels = found.and_then(|one| BTreeMap::deserialize(&one.value["metadata"]["labels"]).ok());
        let mut labels = labels.unwrap_or_default();
        labels.insert(NAME_LABEL.to_owned(), namespace.to_string());
        labels
    }

    /// Checks that `from` may use an object of `kind`.
    pub(super) fn check(
        &self,
        from: &Document,
        kind: &str,
        namespace: &str,
        name: &str,
    ) -> Result<(), String> {
        let allows = |grant: &Document| {
            let spec = &grant.value["spec"];
            grant.namespace.as_str() == namespace
                && items(&spec["from"]).any(|one| {
                    one["group"] == from.group
                        && one["kind"] == from.kind
                        && one["namespace"] == from.namespace.as_str()
                })
                && items(&spec["to"])
                    .any(|one| one["kind"] == kind && (one["name"].is_null() || one["name"] == name))
        };
        match from.namespace.as_str() == namespace || self.all(GATEWAY_API, "ReferenceGrant").any(allows) {
            true => Ok(()),
            false => Err(format!(
                "the {kind} {namespace}/{name} is in another namespace; allow it there with a ReferenceGrant"
            )),
        }
    }

    /// The BackendTLSPolicy that wants TLS to a service.
    pub(super) fn backend_tls(&self, service: &ServiceKey) -> Option<&'d Document> {
        self.all(GATEWAY_API, "BackendTLSPolicy").find(|policy| {
            policy.namespace == service.namespace
                && items(&policy.value["spec"]["targetRefs"]).any(|one| one["name"] == service.name.as_str())
        })
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
