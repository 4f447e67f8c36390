//! The snapshot, prepared so that the Services of many sidecars can be selected from it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tombolo_clusterset::model::snapshot::{PolicyObject, SharedMap, diff, known_addresses};
use tombolo_clusterset::{Import, ServiceKey, Snapshot};
use tombolo_traffic_api::policies::Audience;
use tombolo_traffic_api::{Object, Policies};
use tombolo_wire::local::{common_events, events_of_service, policy_events};
use tombolo_wire::v1;

/// A snapshot and what sidecars ask about it.
#[derive(Debug)]
pub(crate) struct View {
    /// It has all known addresses, and only the policies that every sidecar needs.
    pub(crate) snapshot: Snapshot,
    /// The Services with each address, or with an endpoint there.
    services_at: HashMap<IpAddr, Vec<ServiceKey>>,
    routes: Arc<Routes>,
    /// The previous view, and what has changed since. Most sidecars have that view.
    changes: Option<(u64, Arc<Changes>)>,
    number: u64,
}

/// Where requests to each service can go.
#[derive(Debug)]
struct Routes {
    objects: SharedMap<String, PolicyObject>,
    policies: Policies,
    /// The objects that every sidecar needs.
    common: SharedMap<String, PolicyObject>,
    /// The names of the others.
    by_audience: BTreeMap<Audience, Vec<String>>,
    backends: Mutex<HashMap<ServiceKey, Arc<BTreeSet<ServiceKey>>>>,
}

/// The differences between two views.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// For every sidecar.
    pub(crate) common: Vec<v1::SnapshotEvent>,
    /// For sidecars that have the Service.
    pub(crate) services: BTreeMap<ServiceKey, Vec<v1::SnapshotEvent>>,
    /// Addresses that lead to other Services than before.
    addresses: HashSet<IpAddr>,
    has_other_routes: bool,
}

impl Changes {
    /// Whether a sidecar with these needs may need other Services than before.
    pub(crate) fn concern(&self, needed: &BTreeSet<IpAddr>) -> bool {
        self.has_other_routes || self.addresses.iter().any(|address| needed.contains(address))
    }
}

impl View {
    /// Prepares `snapshot`. `old` is the previous view.
    pub(crate) fn new(snapshot: &Snapshot, old: Option<&Self>) -> Self {
        let mut snapshot = snapshot.clone();
        let addresses = old.map(|old| old.snapshot.addresses.clone()).unwrap_or_default();
        snapshot.addresses = known_addresses(&snapshot, &addresses);
        let is_current = |routes: &&Arc<Routes>| routes.objects.ptr_eq(&snapshot.policies);
        let routes = old.map(|old| &old.routes).filter(is_current).map(Arc::clone);
        let routes = routes.unwrap_or_else(|| Arc::new(Routes::new(&snapshot)));
        snapshot.policies = routes.common.clone();
        let mut view = Self {
            services_at: services_at(&snapshot),
            routes,
            snapshot,
            changes: None,
            number: old.map_or(0, |old| old.number + 1),
        };
        view.changes = old.map(|old| (old.number, Arc::new(view.compare(old))));
        view
    }

    pub(crate) fn policies(&self) -> &Policies {
        &self.routes.policies
    }

    /// The policies that a sidecar with these `audiences` needs besides the common ones.
    pub(crate) fn policies_for(
        &self,
        audiences: impl Iterator<Item = Audience>,
    ) -> BTreeMap<String, Arc<PolicyObject>> {
        let names = audiences
            .filter_map(|audience| self.routes.by_audience.get(&audience))
            .flatten();
        names
            .filter_map(|name| Some((name.clone(), Arc::clone(self.routes.objects.get(name)?))))
            .collect()
    }

    /// What has changed since `old`, which is an earlier view or this one.
    pub(crate) fn changes_since(&self, old: &Self) -> Arc<Changes> {
        match &self.changes {
            _ if self.number == old.number => Arc::default(),
            Some((number, changes)) if *number == old.number => Arc::clone(changes),
            _ => Arc::new(self.compare(old)),
        }
    }

    fn compare(&self, old: &Self) -> Changes {
        let delta = diff(&old.snapshot, &self.snapshot);
        let mut common = common_events(&delta);
        common.extend(policy_events(&delta));
        let imports = delta.imports.iter().map(|change| change.key());
        let exports = delta.exports.iter().map(|change| change.key());
        let services = delta.services.iter().map(|change| change.key());
        let keys: BTreeSet<&ServiceKey> = imports.chain(exports).chain(services).collect();
        let events = |key: &ServiceKey| events_of_service(Some(&old.snapshot), &self.snapshot, key);
        let changed = self.services_at.iter();
        let changed = changed.filter(|(address, keys)| old.services_at.get(*address) != Some(*keys));
        let gone = old.services_at.iter();
        let gone = gone.filter(|(address, _)| !self.services_at.contains_key(*address));
        Changes {
            common,
            services: keys.into_iter().map(|key| (key.clone(), events(key))).collect(),
            addresses: changed.chain(gone).map(|(address, _)| *address).collect(),
            has_other_routes: !Arc::ptr_eq(&self.routes, &old.routes),
        }
    }

    /// The Services with one of `addresses`, those in `services`, and all to which their requests can go.
    pub(crate) fn needed(
        &self,
        addresses: &BTreeSet<IpAddr>,
        services: &BTreeSet<ServiceKey>,
    ) -> BTreeSet<ServiceKey> {
        let at = addresses
            .iter()
            .filter_map(|address| self.services_at.get(address));
        let called: BTreeSet<ServiceKey> = at.flatten().chain(services).cloned().collect();
        let mut needed = called.clone();
        for service in &called {
            needed.extend(self.routes.backends(service).iter().cloned());
        }
        needed
    }
}

impl Routes {
    fn new(snapshot: &Snapshot) -> Self {
        let decode = |(name, object): (&String, &Arc<PolicyObject>)| {
            Some((name.clone(), Object::from_snapshot(object)?))
        };
        let (names, objects): (Vec<String>, Vec<Object>) =
            snapshot.policies.iter().filter_map(decode).unzip();
        let policies = Policies::for_any_caller(&objects);
        let mut audiences = policies.audiences(&objects);
        let mut common = snapshot.policies.clone();
        let mut by_audience = BTreeMap::<_, Vec<_>>::new();
        for (name, object) in names.into_iter().zip(&objects) {
            for audience in audiences.remove(&object.name).into_iter().flatten() {
                common.remove(&name);
                by_audience.entry(audience).or_default().push(name.clone());
            }
        }
        Self {
            objects: snapshot.policies.clone(),
            policies,
            common,
            by_audience,
            backends: Mutex::default(),
        }
    }

    fn backends(&self, service: &ServiceKey) -> Arc<BTreeSet<ServiceKey>> {
        let mut known = self.backends.lock();
        if let Some(backends) = known.get(service) {
            return Arc::clone(backends);
        }
        let backends = Arc::new(self.policies.backends(service));
        known.insert(service.clone(), Arc::clone(&backends));
        backends
    }
}

fn services_at(snapshot: &Snapshot) -> HashMap<IpAddr, Vec<ServiceKey>> {
    let mut found: HashMap<IpAddr, Vec<ServiceKey>> = HashMap::new();
    let mut add = |address: IpAddr, service: &Import| {
        let services = found.entry(address).or_default();
        if !services.contains(&service.key) {
            services.push(service.key.clone());
        }
    };
    for service in snapshot.services.values().chain(snapshot.imports.values()) {
        for ip in &service.ips {
            add(*ip, service);
        }
        for cluster in service.clusters.values() {
            for stand_in in cluster.stand_ins.values() {
                add(*stand_in, service);
            }
        }
        snapshot
            .direct_endpoints(service)
            .for_each(|pod| add(pod, service));
    }
    for service in snapshot.services.values() {
        service.external_ips.iter().for_each(|&ip| add(ip, service));
    }
    found
}

#[cfg(test)]
mod tests {
    use tombolo_test_support::fixtures::{self, key};

    use super::*;

    #[test]
    fn the_address_of_a_load_balancer_leads_to_its_service() {
        let mut snapshot = fixtures::snapshot();
        let checkout = key("shop/checkout");
        let balancer = IpAddr::from([192, 0, 2, 1]);
        let service = snapshot.imports[&checkout]
            .as_ref()
            .clone()
            .with_external_ips(&[balancer]);
        snapshot.services.insert(checkout.clone(), Arc::new(service));
        let needed = View::new(&snapshot, None).needed(&[balancer].into(), &BTreeSet::new());
        assert_eq!(needed, [checkout].into());
    }
}
