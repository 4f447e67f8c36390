//! References between objects, and the grants that they need across namespaces.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;
use tombolo_clusterset::Namespace;

use crate::document::{Document, GATEWAY_API, Name};
use crate::review::{Fault, Review};

/// Kubernetes gives every namespace this label with its name.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// A reference to a Gateway or a ListenerSet.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Parent {
    group: Option<String>,
    kind: Option<String>,
    namespace: Option<String>,
    name: String,
    pub(crate) section_name: Option<String>,
    pub(crate) port: Option<u16>,
}

/// A reference to a Secret or a ConfigMap.
#[derive(Debug, Deserialize)]
pub(crate) struct Reference {
    #[serde(default)]
    group: String,
    kind: Option<String>,
    namespace: Option<String>,
    name: String,
}

/// Group, kind, namespace and name.
pub(crate) type Key<'k> = [&'k str; 4];

/// All objects that references can mean.
pub(crate) struct Index<'d> {
    /// The oldest comes first.
    by_kind: BTreeMap<(&'static str, &'static str), Vec<&'d Document>>,
    /// Routes are left out, because nothing names them.
    by_name: BTreeMap<Key<'d>, &'d Document>,
}

/// Resolves the references of one Gateway, and notes which objects it has used.
pub(crate) struct References<'d> {
    pub(crate) index: &'d Index<'d>,
    used: RefCell<Vec<&'d Document>>,
    wanted: RefCell<BTreeSet<Name>>,
}

pub(crate) fn key(name: &Name) -> Key<'_> {
    [name.group, name.kind, name.namespace.as_str(), &name.name]
}

impl Parent {
    /// The object that this reference in `child` means.
    pub(crate) fn key<'k>(&'k self, child: &'k Name) -> Key<'k> {
        [
            self.group.as_deref().unwrap_or(GATEWAY_API),
            self.kind.as_deref().unwrap_or("Gateway"),
            self.namespace.as_deref().unwrap_or(child.namespace.as_str()),
            &self.name,
        ]
    }
}

impl Reference {
    /// Whether it names an object of `kind`. Without a kind, it names a Secret.
    pub(crate) fn is_of(&self, kind: &str) -> bool {
        matches!(self.group.as_str(), "" | "core") && self.kind.as_deref().unwrap_or("Secret") == kind
    }
}

impl<'d> Index<'d> {
    /// `documents` begin with the oldest.
    pub(crate) fn new(documents: &[&'d Document]) -> Self {
        let mut by_kind = BTreeMap::<_, Vec<_>>::new();
        let mut by_name = BTreeMap::new();
        for document in documents.iter().copied() {
            by_kind
                .entry((document.group, document.kind))
                .or_default()
                .push(document);
            if !document.is_route() {
                by_name.entry(key(document)).or_insert(document);
            }
        }
        Self { by_kind, by_name }
    }

    pub(crate) fn all(&self, group: &'static str, kind: &'static str) -> impl Iterator<Item = &'d Document> {
        self.by_kind.get(&(group, kind)).into_iter().flatten().copied()
    }

    pub(crate) fn get(&self, key: Key<'_>) -> Option<&'d Document> {
        let by_name: &BTreeMap<Key<'_>, &'d Document> = &self.by_name;
        by_name.get(&key).copied()
    }
}

impl<'d> References<'d> {
    pub(crate) fn new(index: &'d Index<'d>) -> Self {
        Self {
            index,
            used: RefCell::default(),
            wanted: RefCell::default(),
        }
    }

    /// Notes that the Gateway depends on `document`.
    pub(crate) fn uses(&self, document: &'d Document) -> &'d Document {
        self.used.borrow_mut().push(document);
        document
    }

    /// The documents that were used.
    pub(crate) fn used(&self) -> impl Iterator<Item = Document> {
        self.used.take().into_iter().cloned()
    }

    /// Adds the notes to `review`.
    pub(crate) fn finish(self, review: &mut Review) {
        review.documents.extend(self.used());
        review.documents.sort_by(|a, b| Name::cmp(a, b));
        review.documents.dedup();
        review.wanted = self.wanted.into_inner();
    }

    pub(crate) fn labels(&self, namespace: &Namespace) -> BTreeMap<String, String> {
        let found = self.index.get(["", "Namespace", "default", namespace.as_str()]);
        let labels = found.map(|one| &self.uses(one).value()["metadata"]["labels"]);
        let labels = labels.and_then(|labels| BTreeMap::deserialize(labels).ok());
        let mut labels = labels.unwrap_or_default();
        labels.insert(NAME_LABEL.to_owned(), namespace.to_string());
        labels
    }

    /// Checks that `from` may use the object `to`.
    pub(crate) fn check(&self, from: &Name, to: Key<'_>) -> Result<(), Fault> {
        let [group, kind, namespace, name] = to;
        let allows = |grant: &&Document| {
            let spec = || &grant.value()["spec"];
            let is_target = |one: &Value| {
                one["group"].as_str().unwrap_or_default() == group
                    && one["kind"] == kind
                    && (one["name"].is_null() || one["name"] == name)
            };
            grant.namespace.as_str() == namespace
                && items(&spec()["from"]).any(|one| {
                    one["group"] == from.group
                        && one["kind"] == from.kind
                        && one["namespace"] == from.namespace.as_str()
                })
                && items(&spec()["to"]).any(is_target)
        };
        if from.namespace.as_str() == namespace {
            return Ok(());
        }
        let grant = self.index.all(GATEWAY_API, "ReferenceGrant").find(allows);
        grant.map(|grant| self.uses(grant)).map(|_| ()).ok_or_else(|| {
            let text = format!(
                "the {kind} {namespace}/{name} is in another namespace; allow it there with a ReferenceGrant"
            );
            Fault::new("RefNotPermitted", text)
        })
    }

    /// The Secret or ConfigMap that `from` names. `invalid` is the reason if it is missing.
    pub(crate) fn resolve(
        &self,
        from: &Name,
        kind: &str,
        reference: &Reference,
        invalid: &'static str,
    ) -> Result<&'d Document, Fault> {
        let namespace = reference.namespace.as_deref().unwrap_or(from.namespace.as_str());
        self.check(from, ["", kind, namespace, &reference.name])?;
        let found = self.want(kind, namespace, &reference.name);
        found.map_err(|text| Fault::new(invalid, text))
    }

    /// A Secret or ConfigMap that the Gateway may use.
    pub(crate) fn want(&self, kind: &str, namespace: &str, name: &str) -> Result<&'d Document, String> {
        self.wanted
            .borrow_mut()
            .extend(Name::new("", kind, namespace, name));
        let found = self.index.get(["", kind, namespace, name]);
        let found = found.ok_or_else(|| format!("the {kind} {namespace}/{name} does not exist"))?;
        Ok(self.uses(found))
    }
}

pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
