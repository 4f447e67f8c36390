//! Keeps an address out of the zone if a server of this machine would get its calls. Pure.
//!
//! Outside Kubernetes, the gateway listens at the address and port of each import. It cannot do so beside a server that listens at that
//! port on all addresses. That server would answer in the place of the import.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::places::{ListenAddress, places_of};
use tombolo_clusterset::model::snapshot::{Change, SharedMap, changed_entries};
use tombolo_clusterset::{Import, ServiceKey, Snapshot};

/// A port on all addresses of one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MachinePort {
    /// Its family.
    pub is_ipv6: bool,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// Its number.
    pub number: u16,
}

impl MachinePort {
    fn of(place: &ListenAddress) -> Self {
        Self {
            is_ipv6: place.address.is_ipv6(),
            protocol: place.protocol,
            number: place.address.port(),
        }
    }
}

/// The ports of all imports, and which of them a server of this machine has taken.
#[derive(Debug, Default)]
pub struct TakenPorts {
    imports: SharedMap<ServiceKey, Import>,
    users: BTreeMap<MachinePort, BTreeSet<ServiceKey>>,
    taken: BTreeSet<MachinePort>,
}

impl TakenPorts {
    /// Follows the imports of `snapshot`, and asks `is_taken` about their new ports. Returns `snapshot` without the addresses that have a
    /// taken port.
    pub fn filter(&mut self, snapshot: &Snapshot, is_taken: impl Fn(MachinePort) -> bool) -> Snapshot {
        for change in changed_entries(&self.imports, &snapshot.imports) {
            let (Change::Remove(key) | Change::Upsert(key, _)) = &change;
            self.forget(key);
            if let Change::Upsert(_, import) = &change {
                self.add(import, &is_taken);
            }
        }
        self.imports = snapshot.imports.clone();

        let mut filtered = snapshot.clone();
        for key in self
            .taken
            .iter()
            .filter_map(|port| self.users.get(port))
            .flatten()
        {
            if let Some(import) = filtered.imports.get_mut(key) {
                self.remove_taken_addresses(Arc::make_mut(import));
            }
        }
        filtered
    }

    /// Asks `is_taken` about all ports again. Returns whether an answer has changed.
    pub fn review(&mut self, is_taken: impl Fn(MachinePort) -> bool) -> bool {
        let taken: BTreeSet<_> = self
            .users
            .keys()
            .copied()
            .filter(|port| is_taken(*port))
            .collect();
        std::mem::replace(&mut self.taken, taken) != self.taken
    }

    fn add(&mut self, import: &Import, is_taken: impl Fn(MachinePort) -> bool) {
        for (place, _) in places_of(import) {
            let port = MachinePort::of(&place);
            if !self.users.contains_key(&port) && is_taken(port) {
                self.taken.insert(port);
            }
            self.users.entry(port).or_default().insert(import.key.clone());
        }
    }

    fn forget(&mut self, key: &ServiceKey) {
        for (place, _) in self
            .imports
            .get(key)
            .into_iter()
            .flat_map(|import| places_of(import))
        {
            let port = MachinePort::of(&place);
            let Some(users) = self.users.get_mut(&port) else {
                continue;
            };

            users.remove(key);
            if users.is_empty() {
                self.users.remove(&port);
                self.taken.remove(&port);
            }
        }
    }

    fn remove_taken_addresses(&self, import: &mut Import) {
        let places = places_of(import).into_iter().map(|(place, _)| place);
        let taken = places.filter(|place| self.taken.contains(&MachinePort::of(place)));
        let taken: BTreeSet<IpAddr> = taken.map(|place| place.address.ip()).collect();

        import.ips.retain(|address| !taken.contains(address));
        for cluster in import.clusters.values_mut() {
            cluster.stand_ins.retain(|_, stand_in| !taken.contains(stand_in));
        }
    }
}
