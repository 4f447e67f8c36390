//! A store for all objects of one kind, filled by a watch and by the writes of this process. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use kube::runtime::watcher::Event;

use crate::objects::ObjectIdentity;

/// Namespace and name. The namespace is empty for cluster-scoped kinds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectId {
    pub namespace: String,
    pub name: String,
}

impl ObjectId {
    /// The id of the object with this metadata.
    #[must_use]
    pub fn of(meta: &ObjectMeta) -> Self {
        Self::new(
            meta.namespace.clone().unwrap_or_default(),
            meta.name.clone().unwrap_or_default(),
        )
    }

    /// The id with this namespace and name.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }
}

/// Objects of one kind, each parsed into a `T`.
///
/// A relist (Init, InitApply …, InitDone) replaces all objects when it completes. Writes of this process are stored before
/// the watch delivers them. An older event that arrives later does not overwrite them. The response to a write can also
/// arrive after the watch has reported the deletion of the object; such a response is ignored.
#[derive(Debug)]
pub struct Store<T> {
    objects: BTreeMap<ObjectId, (ObjectIdentity, T)>,
    relist: Option<Relist>,
    synced: bool,
    /// The highest resourceVersion that the watch has delivered (KEP-5504).
    delivered_version: u64,
}

/// State of a relist in progress.
#[derive(Debug, Default)]
struct Relist {
    listed: BTreeSet<ObjectId>,
    /// Objects that this process wrote during the relist. The list may not contain them.
    written: BTreeSet<ObjectId>,
    /// The highest resourceVersion in the list.
    delivered_version: u64,
}

/// An object that was added, changed or removed.
#[derive(Debug, PartialEq, Eq)]
pub struct ObjectChange<T> {
    pub id: ObjectId,
    /// The previous value; None for a new object.
    pub before: Option<T>,
}

impl<T> Default for Store<T> {
    fn default() -> Self {
        Self {
            objects: BTreeMap::new(),
            relist: None,
            synced: false,
            delivered_version: 0,
        }
    }
}

impl<T: PartialEq> Store<T> {
    /// Whether an initial list has completed.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.synced
    }

    #[cfg(test)]
    pub(crate) fn set_synced(&mut self) {
        self.synced = true;
    }

    #[must_use]
    pub fn get(&self, id: &ObjectId) -> Option<&T> {
        self.objects.get(id).map(|(_, object)| object)
    }

    #[must_use]
    pub fn get_with_id(&self, id: &ObjectId) -> Option<(&ObjectId, &T)> {
        self.objects
            .get_key_value(id)
            .map(|(id, (_, object))| (id, object))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&ObjectId, &T)> {
        self.objects.iter().map(|(id, (_, object))| (id, object))
    }

    /// The objects of one namespace.
    pub fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = (&'a ObjectId, &'a T)> {
        let from = ObjectId::new(namespace, "");
        let objects = self.objects.range(from..);
        objects
            .take_while(move |(id, _)| id.namespace == namespace)
            .map(|(id, (_, object))| (id, object))
    }

    /// Applies a watch event. `parse` converts the object; None means that the object is not stored.
    pub fn apply_event<K: Resource>(
        &mut self,
        event: Event<K>,
        read: impl FnOnce(&K) -> Option<T>,
    ) -> Vec<ObjectChange<T>> {
        match event {
            Event::Init => {
                self.delivered_version = 0;
                self.relist = Some(Relist::default());
                Vec::new()
            }
            Event::InitApply(object) => {
                let id = ObjectId::of(object.meta());
                let written = match &mut self.relist {
                    Some(relist) => {
                        relist.listed.insert(id.clone());
                        relist.delivered_version = relist
                            .delivered_version
                            .max(ObjectIdentity::of(object.meta()).version_number().unwrap_or(0));
                        relist.written.contains(&id)
                    }
                    None => false,
                };
                self.insert_newer(id, &object, read, !written)
                    .into_iter()
                    .collect()
            }
            Event::InitDone => {
                self.synced = true;
                let relist = self.relist.take().unwrap_or_default();
                self.delivered_version = self.delivered_version.max(relist.delivered_version);
                let missing: Vec<ObjectId> = self
                    .objects
                    .keys()
                    .filter(|id| !relist.listed.contains(*id) && !relist.written.contains(*id))
                    .cloned()
                    .collect();
                missing.into_iter().filter_map(|id| self.remove(id)).collect()
            }
            Event::Apply(object) => {
                let id = ObjectId::of(object.meta());
                self.delivered_version = self
                    .delivered_version
                    .max(ObjectIdentity::of(object.meta()).version_number().unwrap_or(0));
                self.insert_newer(id, &object, read, false).into_iter().collect()
            }
            Event::Delete(object) => {
                let id = ObjectId::of(object.meta());
                self.delivered_version = self
                    .delivered_version
                    .max(ObjectIdentity::of(object.meta()).version_number().unwrap_or(0));
                let is_stale = self
                    .objects
                    .get(&id)
                    .is_some_and(|(known, _)| known.is_newer_than(&ObjectIdentity::of(object.meta())));
                if is_stale {
                    return Vec::new();
                }
                self.remove(id).into_iter().collect()
            }
        }
    }

    /// Stores `object`, which this process wrote.
    pub fn insert_written<K: Resource>(
        &mut self,
        object: &K,
        read: impl FnOnce(&K) -> Option<T>,
    ) -> Option<ObjectChange<T>> {
        let id = ObjectId::of(object.meta());
        let version = ObjectIdentity::of(object.meta()).version_number();
        if !self.objects.contains_key(&id) && version.is_some_and(|version| version <= self.delivered_version)
        {
            return None;
        }
        if let Some(relist) = &mut self.relist {
            relist.written.insert(id.clone());
        }
        self.insert_newer(id, object, read, false)
    }

    /// Removes the object `id` if it has this UID. This process deleted it.
    pub fn remove_deleted(&mut self, id: &ObjectId, uid: &str) -> Option<ObjectChange<T>> {
        let (known, _) = self.objects.get(id)?;
        if known.uid == uid {
            self.remove(id.clone())
        } else {
            None
        }
    }

    fn insert_newer<K: Resource>(
        &mut self,
        id: ObjectId,
        object: &K,
        read: impl FnOnce(&K) -> Option<T>,
        force: bool,
    ) -> Option<ObjectChange<T>> {
        let identity = ObjectIdentity::of(object.meta());
        if let Some((known, _)) = self.objects.get(&id)
            && !force
            && !identity.is_newer_than(known)
        {
            return None;
        }
        let Some(object) = read(object) else {
            return self.remove(id);
        };
        if let Some((known, before)) = self.objects.get_mut(&id) {
            *known = identity;
            let changed = *before != object;
            let before = std::mem::replace(before, object);
            return changed.then_some(ObjectChange {
                id,
                before: Some(before),
            });
        }
        self.objects.insert(id.clone(), (identity, object));
        Some(ObjectChange { id, before: None })
    }

    fn remove(&mut self, id: ObjectId) -> Option<ObjectChange<T>> {
        let (_, before) = self.objects.remove(&id)?;
        Some(ObjectChange {
            id,
            before: Some(before),
        })
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;

    fn object(name: &str, version: u32, value: &str) -> ConfigMap {
        let object = serde_json::json!({
            "metadata": {"name": name, "namespace": "a", "uid": name, "resourceVersion": version.to_string()},
            "data": {"value": value},
        });
        serde_json::from_value(object).unwrap()
    }

    fn value(object: &ConfigMap) -> Option<String> {
        object.data.as_ref()?.get("value").cloned()
    }

    fn id(name: &str) -> ObjectId {
        ObjectId::new("a", name)
    }

    struct Test(Store<String>);

    impl Test {
        fn apply_event(&mut self, event: Event<ConfigMap>) -> Vec<(String, Option<String>)> {
            let changed = self.0.apply_event(event, value);
            changed
                .into_iter()
                .map(|changed| (changed.id.name, changed.before))
                .collect()
        }

        fn all(&self) -> String {
            self.0
                .iter()
                .map(|(id, value)| format!("{}={value} ", id.name))
                .collect()
        }
    }

    #[test]
    fn relist_replaces_all_objects_when_it_completes() {
        let mut test = Test(Store::default());
        test.apply_event(Event::Init);
        test.apply_event(Event::InitApply(object("x", 1, "1")));
        test.apply_event(Event::InitApply(object("y", 2, "1")));
        assert!(!test.0.is_synced());
        test.apply_event(Event::InitDone);
        assert!(test.0.is_synced());
        assert_eq!(test.all(), "x=1 y=1 ");
        test.apply_event(Event::Init);
        assert_eq!(
            test.apply_event(Event::InitApply(object("x", 9, "2"))),
            [("x".into(), Some("1".into()))]
        );
        assert_eq!(
            test.all(),
            "x=2 y=1 ",
            "nothing is removed before the relist completes"
        );
        assert_eq!(
            test.apply_event(Event::InitDone),
            [("y".into(), Some("1".into()))]
        );
        assert_eq!(test.all(), "x=2 ");
    }

    #[test]
    fn relist_after_restore_accepts_lower_versions() {
        let mut test = Test(Store::default());
        test.apply_event(Event::Apply(object("x", 90, "new")));
        test.apply_event(Event::Init);
        test.apply_event(Event::InitApply(object("x", 10, "old")));
        test.apply_event(Event::InitDone);
        assert_eq!(test.all(), "x=old ");
    }

    #[test]
    fn older_watch_events_do_not_overwrite_own_writes() {
        let mut test = Test(Store::default());
        test.apply_event(Event::Apply(object("x", 1, "1")));
        test.0.insert_written(&object("x", 5, "mine"), value);
        assert_eq!(test.apply_event(Event::Apply(object("x", 3, "theirs"))), []);
        assert_eq!(
            test.apply_event(Event::Delete(object("x", 4, ""))),
            [],
            "the deletion is older than the write"
        );
        assert_eq!(test.apply_event(Event::Apply(object("x", 5, "mine"))), []);
        assert_eq!(test.all(), "x=mine ");

        test.apply_event(Event::Init);
        test.0.insert_written(&object("z", 8, "mine"), value);
        test.apply_event(Event::InitApply(object("x", 5, "mine")));
        test.apply_event(Event::InitDone);
        assert_eq!(
            test.all(),
            "x=mine z=mine ",
            "z was written after the list was created"
        );
    }

    #[test]
    fn late_write_response_does_not_restore_deleted_object() {
        let mut test = Test(Store::default());
        test.apply_event(Event::Apply(object("x", 5, "mine")));
        test.apply_event(Event::Delete(object("x", 6, "")));
        assert_eq!(test.0.insert_written(&object("x", 5, "mine"), value), None);
        assert_eq!(test.all(), "");
        assert!(test.0.insert_written(&object("x", 7, "again"), value).is_some());
        assert_eq!(test.all(), "x=again ");
        // A restored etcd starts with lower versions.
        test.apply_event(Event::Init);
        test.apply_event(Event::InitDone);
        assert!(test.0.insert_written(&object("y", 2, "mine"), value).is_some());
    }

    #[test]
    fn own_deletion_removes_only_the_object_with_the_same_uid() {
        let mut test = Test(Store::default());
        test.apply_event(Event::Apply(object("x", 1, "1")));
        assert_eq!(test.0.remove_deleted(&id("x"), "other"), None);
        assert!(test.0.remove_deleted(&id("x"), "x").is_some());
        assert_eq!(test.all(), "");
        assert_eq!(test.apply_event(Event::Delete(object("x", 2, ""))), []);
    }
}
