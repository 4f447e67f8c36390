//! What the controller knows of the objects in its cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde_json::{Value, json};
use tombolo_clusterset::ServicePort;
use tombolo_edge_rules::review::Fault;
use tombolo_edge_rules::{Document, Name};
use tombolo_kubernetes::api::well_known::EDGE_MANAGER;
use tombolo_kubernetes::observe;

use crate::kinds::{ACCOUNT, CLASS, CONFIG_MAP, IMPORT, Kind, SECRET};

/// The label that marks the objects of the controller.
pub(crate) const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

/// Marks the Service of a gateway for Istio's Gateways if its type follows only from its parameters.
pub(crate) const TYPE_FROM_PARAMETERS: &str = "tombolo.io/type-from-parameters";

/// Names an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    pub(crate) kind: &'static Kind,
    /// Empty for an object of the whole cluster.
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// The parts of an object that matter.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Object {
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    pub(crate) generation: i64,
    /// RFC 3339 in UTC, so that an older one is smaller.
    pub(crate) created: String,
    pub(crate) is_deleted: bool,
    /// Whether the controller has created it.
    pub(crate) is_own: bool,
    /// Whether it has the annotation [`TYPE_FROM_PARAMETERS`].
    pub(crate) has_type_from_parameters: bool,
    /// Name and UID of its first owner.
    pub(crate) owner: Option<(String, String)>,
    /// None for kinds that the edge does not read, or that are fetched.
    pub(crate) document: Option<Document>,
    /// `parentRefs` of a route; `type` and `clusterIPs` of a Service.
    pub(crate) spec: Value,
    /// The ports of a Service or a ServiceImport.
    pub(crate) ports: Vec<ServicePort>,
    /// Null for a ServiceImport, whose status can list hundreds of clusters.
    pub(crate) status: Value,
    /// What the status of a route was found to say. Comparing this costs far less than writing the status again.
    pub(crate) stated: OnceLock<Vec<ParentStatus>>,
}

/// What the status of a route says about one entry of its `parentRefs`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ParentStatus {
    /// The position of the entry.
    pub(crate) parent: usize,
    pub(crate) refusal: Option<Fault>,
    pub(crate) unresolved: Option<Fault>,
}

/// What a watch has seen.
#[derive(Debug)]
pub(crate) enum Change {
    /// All objects of a kind, with the version that the cluster has of it. None: it lacks the kind.
    Listed(&'static Kind, Option<&'static str>, Vec<(Id, Object)>),
    /// None if it was deleted.
    Changed(Id, Option<Box<Object>>),
}

/// All objects. A clone is cheap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Objects {
    listed: BTreeMap<&'static Kind, Option<&'static str>>,
    all: OrdMap<Id, Arc<Object>>,
    /// The content of Secrets and ConfigMaps, each with the version that the watch had seen before.
    fetched: OrdMap<Name, (String, Option<Document>)>,
}

impl Id {
    pub(crate) fn new(kind: &'static Kind, namespace: &str, name: &str) -> Self {
        Self {
            kind,
            namespace: if kind == CLASS { "" } else { namespace }.to_owned(),
            name: name.to_owned(),
        }
    }

    /// The object of a Secret's or ConfigMap's name.
    pub(crate) fn fetched(name: &Name) -> Self {
        let kind = if name.kind == SECRET.name {
            SECRET
        } else {
            CONFIG_MAP
        };
        Self::new(kind, name.namespace.as_str(), &name.name)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => write!(f, "{} {}", self.kind.name, self.name),
            namespace => write!(f, "{} {namespace}/{}", self.kind.name, self.name),
        }
    }
}

impl Object {
    pub(crate) fn read(kind: &'static Kind, mut value: Value) -> (Id, Self) {
        let status = value.get_mut("status").map(Value::take);
        let metadata = &value["metadata"];
        let spec = &value["spec"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let id = Id::new(kind, &text(&metadata["namespace"]), &text(&metadata["name"]));
        let is_own = metadata["labels"][MANAGED_BY] == EDGE_MANAGER;
        let kept = ["parentRefs", "type", "clusterIPs"].into_iter();
        let kept = kept.filter_map(|field| Some((field.to_owned(), spec.get(field)?.clone())));
        let mut object = Self {
            uid: text(&metadata["uid"]),
            resource_version: text(&metadata["resourceVersion"]),
            generation: metadata["generation"].as_i64().unwrap_or_default(),
            created: text(&metadata["creationTimestamp"]),
            is_deleted: metadata["deletionTimestamp"].is_string(),
            is_own,
            has_type_from_parameters: metadata["annotations"][TYPE_FROM_PARAMETERS].is_string(),
            owner: (metadata["ownerReferences"].get(0))
                .map(|owner| (text(&owner["name"]), text(&owner["uid"]))),
            document: None,
            spec: json!(kept.collect::<BTreeMap<_, _>>()),
            ports: observe::ports(spec),
            status: status.filter(|_| kind != IMPORT).unwrap_or_default(),
            stated: OnceLock::new(),
        };
        if let Some(policy) = kind.policy() {
            let read = serde_json::from_value(value).ok();
            let read = read.and_then(|value| observe::policy(policy, &value).ok());
            object.document = read.and_then(|read| Document::of_policy(&read.object));
        } else if !kind.is_fetched() {
            object.document = Document::read(&kind.api_version("v1"), kind.name, || Some(value));
        }
        (id, object)
    }

    /// Changes whenever somebody edits it. Kinds with a generation keep that one when only their status changes.
    pub(crate) fn revision(&self) -> String {
        match self.generation {
            0 => self.resource_version.clone(),
            generation => format!("{}/{generation}", self.uid),
        }
    }
}

impl Objects {
    /// Applies a change. Returns whether the Gateways must be built again. `wanted` are the Secrets and ConfigMaps that they name.
    pub(crate) fn apply(&mut self, change: Change, wanted: &BTreeSet<Name>) -> bool {
        match change {
            Change::Listed(kind, version, objects) => {
                self.listed.insert(kind, version);
                let listed: BTreeSet<&Id> = objects.iter().map(|(id, _)| id).collect();
                let gone = self.of(kind).map(|(id, _)| id).filter(|id| !listed.contains(id));
                for id in gone.cloned().collect::<Vec<_>>() {
                    self.all.remove(&id);
                }
                for (id, object) in objects {
                    self.put(id, Some(object));
                }
                true
            }
            Change::Changed(id, object) => {
                let name = Name::new("", id.kind.name, &id.namespace, &id.name);
                let matters = id.kind == ACCOUNT || name.is_some_and(|name| wanted.contains(&name));
                self.put(id, object.map(|object| *object)) || matters
            }
        }
    }

    /// Returns whether the document has changed.
    fn put(&mut self, id: Id, object: Option<Object>) -> bool {
        let old = self.all.remove(&id).and_then(|old| old.document.clone());
        let Some(mut object) = object else {
            return old.is_some();
        };
        let has_changed = old != object.document;
        if !has_changed {
            // It has what was computed from it.
            object.document = old;
        }
        self.all.insert(id, Arc::new(object));
        has_changed
    }

    /// Whether the objects of all `kinds` have been listed.
    pub(crate) fn knows(&self, kinds: &[&'static Kind]) -> bool {
        kinds.iter().all(|kind| self.listed.contains_key(kind))
    }

    /// The version that the cluster has of `kind`. None if it lacks the kind.
    pub(crate) fn version(&self, kind: &'static Kind) -> Option<&'static str> {
        *self.listed.get(kind)?
    }

    pub(crate) fn get(&self, kind: &'static Kind, namespace: &str, name: &str) -> Option<&Object> {
        self.all.get(&Id::new(kind, namespace, name)).map(AsRef::as_ref)
    }

    pub(crate) fn of(&self, kind: &'static Kind) -> impl Iterator<Item = (&Id, &Object)> {
        let from = self.all.range(Id::new(kind, "", "")..);
        from.take_while(move |(id, _)| id.kind == kind)
            .map(|(id, object)| (id, &**object))
    }

    /// The documents of all objects, with those that were fetched.
    pub(crate) fn documents(&self) -> impl Iterator<Item = &Document> {
        let watched = self.all.values().filter_map(|object| object.document.as_ref());
        watched.chain(
            self.fetched
                .values()
                .filter_map(|(_, document)| document.as_ref()),
        )
    }

    /// The namespaces with an object that is new or changed since `before`, and that can make the edge serve further calls.
    pub(crate) fn namespaces_with_new_routes(&self, before: &Self) -> BTreeSet<String> {
        let changed = before.all.diff(&self.all).filter_map(|change| match change {
            DiffItem::Add(id, new) => new.document.is_some().then_some(id),
            DiffItem::Update {
                old: (_, old),
                new: (id, new),
            } => (old.document != new.document).then_some(id),
            DiffItem::Remove(..) => None,
        });

        changed
            .filter(|id| id.kind.routes_calls())
            .map(|id| id.namespace.clone())
            .collect()
    }

    /// A Secret or ConfigMap that was fetched.
    pub(crate) fn content(&self, name: &Name) -> Option<&Document> {
        self.fetched.get(name)?.1.as_ref()
    }

    /// Those of `wanted` that have changed since they were fetched, each with its version. That of a missing one is empty.
    pub(crate) fn outdated(&self, wanted: &BTreeSet<Name>) -> Vec<(Name, String)> {
        let outdated = wanted.iter().filter_map(|name| {
            let version = self
                .all
                .get(&Id::fetched(name))
                .map_or("", |object| &object.resource_version);
            let known = self.fetched.get(name).map_or("", |(version, _)| version);
            (version != known).then(|| (name.clone(), version.to_owned()))
        });
        outdated.collect()
    }

    pub(crate) fn set_content(&mut self, name: Name, version: String, document: Option<Document>) {
        self.fetched.insert(name, (version, document));
    }

    /// Forgets the keys that no Gateway names any more.
    pub(crate) fn keep_content(&mut self, wanted: &BTreeSet<Name>) {
        let unwanted = self.fetched.keys().filter(|name| !wanted.contains(name));
        for name in unwanted.cloned().collect::<Vec<_>>() {
            self.fetched.remove(&name);
        }
    }
}
