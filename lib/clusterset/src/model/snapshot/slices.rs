//! Changes of single endpoints. A Service can have thousands of them, so its callers must not get all of them again when one changes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{Import, LocalExport};
use crate::fnv;
use crate::model::endpoint::{Endpoint, EndpointSlice, share_labels};
use crate::model::export::Export;
use crate::model::name::ClusterId;

/// The changed endpoints of one cluster in an import, an export or a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointChanges {
    /// The cluster of the endpoints.
    pub cluster: ClusterId,
    /// The changed slices.
    pub slices: Vec<SliceChange>,
}

/// How a slice has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SliceChange {
    /// It is new, or not only its endpoints are different.
    Whole(EndpointSlice),
    /// There is no slice with this name any more.
    Removed(String),
    /// Only these endpoints are different.
    Endpoints {
        /// Name of the slice.
        slice: String,
        /// New and changed endpoints.
        changed: Vec<Endpoint>,
        /// Addresses of removed endpoints.
        removed: Vec<IpAddr>,
    },
}

/// A change is for a slice that does not exist.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no slice {0}")]
pub struct UnknownSlice(pub String);

impl EndpointChanges {
    /// The changes from `old` to `new`. None if anything else is different, too.
    #[must_use]
    pub fn of_import(old: &Import, new: &Import) -> Option<Self> {
        let has_same_clusters = old.clusters.keys().eq(new.clusters.keys());
        let is_same = old.key == new.key
            && old.spec == new.spec
            && old.ips == new.ips
            && old.external_ips == new.external_ips
            && old.gateway_ports == new.gateway_ports
            && old.history == new.history
            && old.has_detour == new.has_detour;
        if !is_same || !has_same_clusters {
            return None;
        }
        let pairs = old.clusters.iter().zip(new.clusters.values());
        let mut different = pairs.filter(|((_, old), new)| old != new);
        let ((cluster, old), new) = different.next()?;
        let is_same = old.ports == new.ports
            && old.loss_policy == new.loss_policy
            && old.priority == new.priority
            && old.stand_ins == new.stand_ins
            && old.steering == new.steering;
        if !is_same || different.next().is_some() {
            return None;
        }
        Some(Self {
            cluster: cluster.clone(),
            slices: changed_slices(&old.slices, &new.slices)?,
        })
    }

    /// Like [`Self::of_import`], for an export of `cluster`.
    #[must_use]
    pub fn of_export(cluster: &ClusterId, old: &LocalExport, new: &LocalExport) -> Option<Self> {
        let is_same = old.key == new.key
            && old.spec == new.spec
            && old.granted == new.granted
            && old.remote_calls == new.remote_calls;
        Some(Self {
            cluster: cluster.clone(),
            slices: changed_slices(&old.slices, &new.slices).filter(|_| is_same)?,
        })
    }

    /// Like [`Self::of_import`], for an export as its cluster publishes it.
    #[must_use]
    pub fn of_published(old: &Export, new: &Export) -> Option<Self> {
        let Export {
            key,
            cluster,
            uid,
            claimed_created_ms,
            spec,
            loss_policy,
            priority,
            capacity,
            slices,
        } = new;
        let is_same = old.key == *key
            && old.cluster == *cluster
            && old.uid == *uid
            && old.claimed_created_ms == *claimed_created_ms
            && old.spec == *spec
            && old.loss_policy == *loss_policy
            && old.priority == *priority
            && old.capacity == *capacity;

        Some(Self {
            cluster: cluster.clone(),
            slices: changed_slices(&old.slices, slices).filter(|_| is_same)?,
        })
    }

    /// The slices after the changes.
    ///
    /// # Errors
    /// [`UnknownSlice`] if the changes were made for other slices.
    pub fn apply(&self, old: &[EndpointSlice]) -> Result<Vec<EndpointSlice>, UnknownSlice> {
        let by_name = |slice: &EndpointSlice| (slice.name.clone(), slice.clone());
        let mut slices: BTreeMap<String, EndpointSlice> = old.iter().map(by_name).collect();
        for change in &self.slices {
            match change {
                SliceChange::Whole(slice) => drop(slices.insert(slice.name.clone(), slice.clone())),
                SliceChange::Removed(name) => drop(slices.remove(name)),
                SliceChange::Endpoints {
                    slice,
                    changed,
                    removed,
                } => {
                    let slice = slices.get_mut(slice).ok_or_else(|| UnknownSlice(slice.clone()))?;
                    let kept = std::mem::take(&mut slice.endpoints).into_iter();
                    let by_address = |endpoint: Endpoint| (endpoint.address, endpoint);
                    let mut endpoints: BTreeMap<IpAddr, Endpoint> = kept.map(by_address).collect();
                    endpoints.retain(|address, _| !removed.contains(address));
                    endpoints.extend(changed.iter().cloned().map(by_address));
                    slice.endpoints = endpoints.into_values().collect();
                    share_labels(&mut slice.endpoints);
                }
            }
        }
        Ok(slices.into_values().collect())
    }
}

/// Shows whether two processes have the same pods in their slices. Brokers send it, so it must be the same in all releases.
#[must_use]
pub fn endpoints_digest(slices: &[EndpointSlice]) -> u64 {
    let mut digest = fnv::EMPTY;
    let mut add = |bytes: &[u8]| digest = fnv::fold(digest, bytes);

    for slice in slices {
        add(slice.name.as_bytes());
        for endpoint in &slice.endpoints {
            match endpoint.address {
                IpAddr::V4(address) => add(&address.octets()),
                IpAddr::V6(address) => add(&address.octets()),
            }
            add(endpoint
                .hostname
                .as_ref()
                .map_or("", |name| name.as_str())
                .as_bytes());
            add(&[endpoint.readiness as u8]);
        }
    }
    digest
}

/// None if the slices are not in the order of their names.
fn changed_slices(old: &[EndpointSlice], new: &[EndpointSlice]) -> Option<Vec<SliceChange>> {
    let is_ordered = |slices: &[EndpointSlice]| slices.is_sorted_by(|a, b| a.name < b.name);
    if !is_ordered(old) || !is_ordered(new) {
        return None;
    }
    let find = |slices: &'_ [EndpointSlice], name: &str| {
        slices
            .binary_search_by(|slice| slice.name.as_str().cmp(name))
            .ok()
    };
    let gone = old.iter().filter(|slice| find(new, &slice.name).is_none());
    let gone = gone.map(|slice| SliceChange::Removed(slice.name.clone()));
    let changed = new.iter().filter_map(|slice| {
        let old = find(old, &slice.name).and_then(|at| old.get(at));
        match old {
            Some(old) if old == slice => None,
            old => Some(changed_endpoints(old, slice)),
        }
    });
    Some(gone.chain(changed).collect())
}

fn changed_endpoints(old: Option<&EndpointSlice>, new: &EndpointSlice) -> SliceChange {
    let is_ordered = |slice: &EndpointSlice| slice.endpoints.is_sorted_by(|a, b| a.address < b.address);
    let same_ports = |old: &&EndpointSlice| old.family == new.family && old.ports == new.ports;
    let Some(old) = old.filter(|old| same_ports(old) && is_ordered(old) && is_ordered(new)) else {
        return SliceChange::Whole(new.clone());
    };
    let find = |slice: &EndpointSlice, address: IpAddr| {
        let found = slice
            .endpoints
            .binary_search_by_key(&address, |endpoint| endpoint.address);
        found.ok().and_then(|at| slice.endpoints.get(at).cloned())
    };
    let changed = new.endpoints.iter();
    let changed = changed.filter(|endpoint| find(old, endpoint.address).as_ref() != Some(*endpoint));
    let removed = old.endpoints.iter().map(|endpoint| endpoint.address);
    SliceChange::Endpoints {
        slice: new.name.clone(),
        changed: changed.cloned().collect(),
        removed: removed.filter(|address| find(new, *address).is_none()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixtures::{World, endpoint, id};

    /// Slices in the order of their names, each with some endpoints.
    fn any_slices() -> impl Strategy<Value = Vec<EndpointSlice>> {
        let endpoints = prop::collection::btree_map(0..6u8, 0..2u8, 0..6);
        let slices = prop::collection::btree_map(0..4u8, (0..2u16, endpoints, any::<bool>()), 0..4);
        slices.prop_map(|slices| {
            let slice = |(name, (port, endpoints, reversed)): (u8, (u16, BTreeMap<u8, u8>, bool))| {
                let mut slice = crate::fixtures::slice(&[("http", 8080 + port)], Vec::new());
                slice.name = format!("web-{name}");
                let endpoints = endpoints.into_iter();
                slice.endpoints = endpoints
                    .map(|(n, zone)| endpoint(&format!("10.0.0.{n}"), &zone.to_string()))
                    .collect();
                if reversed {
                    slice.endpoints.reverse();
                }
                slice
            };
            slices.into_iter().map(slice).collect()
        })
    }

    fn import(slices: Vec<EndpointSlice>) -> Import {
        let mut import = World::new().serves("home", Vec::new()).import;
        import.clusters.get_mut("home").unwrap().slices = slices;
        import
    }

    proptest! {
        #[test]
        fn changes_then_apply_is_identity(old in any_slices(), new in any_slices()) {
            let changes = EndpointChanges::of_import(&import(old.clone()), &import(new.clone()));
            match changes {
                None => prop_assert_eq!(old, new),
                Some(changes) => {
                    prop_assert_eq!(&changes.cluster, &id("home"));
                    prop_assert_eq!(changes.apply(&old), Ok(new));
                }
            }
        }
    }

    #[test]
    fn one_changed_pod_of_many_is_sent_alone() {
        let slice = |zone: &str| {
            let pods = (0..100).map(|n| endpoint(&format!("10.0.0.{n}"), if n == 7 { zone } else { "a" }));
            let mut slice = crate::fixtures::slice(&[("http", 8080)], Vec::new());
            slice.endpoints = pods.collect();
            slice.endpoints.sort_by_key(|pod| pod.address);
            slice
        };
        let changes = EndpointChanges::of_import(&import(vec![slice("a")]), &import(vec![slice("b")]));
        let SliceChange::Endpoints { changed, removed, .. } = &changes.unwrap().slices[0] else {
            panic!("the slice is the same apart from one endpoint");
        };
        assert_eq!((changed.len(), removed.len()), (1, 0));
    }

    #[test]
    fn new_pods_share_equal_labels_with_old_ones() {
        let pod = |address, version: &str| Endpoint {
            labels: BTreeMap::from([("version".to_owned(), version.to_owned())]).into(),
            ..endpoint(address, "a")
        };
        let old = crate::fixtures::slice(&[("http", 8080)], vec![pod("10.0.0.1", "1")]);
        let changed = vec![pod("10.0.0.2", "2"), pod("10.0.0.3", "1")];
        let changes = EndpointChanges {
            cluster: id("home"),
            slices: vec![SliceChange::Endpoints {
                slice: old.name.clone(),
                changed: changed.clone(),
                removed: Vec::new(),
            }],
        };
        let pods = &changes.apply(&[old]).unwrap()[0].endpoints;
        assert_eq!(pods[1..], changed);
        assert!(std::sync::Arc::ptr_eq(&pods[0].labels, &pods[2].labels));
    }

    #[test]
    fn other_differences_need_the_whole_service() {
        let old = import(Vec::new());
        let mut new = old.clone();
        new.ips = vec!["10.96.0.9".parse().unwrap()];
        assert_eq!(EndpointChanges::of_import(&old, &new), None);
        let changes = EndpointChanges {
            cluster: id("home"),
            slices: vec![SliceChange::Endpoints {
                slice: "web-1".to_owned(),
                changed: Vec::new(),
                removed: Vec::new(),
            }],
        };
        assert_eq!(changes.apply(&[]), Err(UnknownSlice("web-1".to_owned())));
    }

    #[test]
    fn a_new_limit_of_an_export_is_no_change_of_endpoints() {
        let export = |address, limit: &str| LocalExport {
            key: crate::fixtures::key("shop/checkout"),
            spec: crate::fixtures::spec(&[("http", 80)]),
            slices: vec![crate::fixtures::slice(
                &[("http", 8080)],
                vec![endpoint(address, "")],
            )],
            granted: None,
            remote_calls: limit.parse().unwrap(),
        };
        let changes = |new| EndpointChanges::of_export(&id("home"), &export("10.0.0.1", "1"), &new);

        assert!(changes(export("10.0.0.2", "1")).is_some());
        assert_eq!(changes(export("10.0.0.2", "2")), None);
    }

    #[test]
    fn a_new_priority_is_no_change_of_endpoints() {
        let import = |address, number| {
            let world = World::new().serves("home", vec![endpoint(address, "")]);
            world.priority("home", number).import
        };
        let changes = |new| EndpointChanges::of_import(&import("10.0.0.1", 1), &new);
        assert!(changes(import("10.0.0.2", 1)).is_some());
        assert_eq!(changes(import("10.0.0.2", 2)), None);

        let old = crate::fixtures::sized("home", 1, None).export;
        let mut new = crate::fixtures::sized("home", 2, None).export;
        assert!(EndpointChanges::of_published(&old, &new).is_some());
        new.priority = "1".parse().unwrap();
        assert_eq!(EndpointChanges::of_published(&old, &new), None);
    }
}
