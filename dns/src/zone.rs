//! The zone: an immutable index from names to records, swapped whole.
//!
//! ```text
//! clusterset.local                                       SOA NS
//! ├── dns-version                                        TXT "1.0.0"
//! ├── dns
//! │   └── ns                                             A AAAA of this server
//! └── svc
//!     └── <namespace>
//!         └── <service>                                  A AAAA SRV
//!             ├── _<proto>
//!             │   └── _<port>                            SRV
//!             └── <cluster>            (headless)        no records, only names below it
//!                 └── <hostname>                         A AAAA
//! ```

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use tombolo_clusterset::model::snapshot::{Change, SharedMap, changed_entries};
use tombolo_clusterset::peers::reachability::Verdict;
use tombolo_clusterset::{Import, ServiceKey, ServiceType, Snapshot};

use crate::index::Index;
use crate::name::{self, Builder, Labels};
use crate::reverse::{self, Pointer, Pointers};
use crate::service::{Addresses, Records, Service, TTL_VIRTUAL};
use tombolo_clusterset::peers::verdicts::Verdicts;

/// An immutable version of the zone.
#[derive(Debug, Clone, Default)]
pub struct Zone {
    /// Services that have a name, by `<service>.<namespace>` in wire form.
    services: Index<Arc<Service>>,
    /// Number of services with a name, by `<namespace>` in wire form.
    namespaces: Index<usize>,
    /// PTR targets, by address ([`reverse::key`]).
    reverse: Index<Arc<[u8]>>,
    /// Addresses of `ns.dns.clusterset.local`.
    server: Records,
    serial: u32,
    coverage: Coverage,
    records: usize,
}

/// Which services the zone covers. It may deny a name (NXDOMAIN) only if it would know the service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Coverage {
    /// No snapshot has arrived.
    #[default]
    Nothing,
    /// Only the exports of this cluster: no snapshot of the clusterset has come from a broker or from the cache.
    OwnCluster,
    /// All services of the clusterset.
    Clusterset,
}

/// The result of looking up a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookup<'z> {
    /// The name is outside this zone.
    Outside,
    /// The name is in this zone, but the data to decide whether it exists has not arrived.
    Unknown,
    /// The name does not exist.
    Absent,
    /// `clusterset.local` itself.
    Apex,
    /// `dns-version.clusterset.local`.
    Version,
    /// The records of the name. There are none at an empty non-terminal.
    Records(&'z Records),
    /// The reverse name of an address in this zone, with its PTR target.
    Pointer(&'z Arc<[u8]>),
}

static EMPTY: std::sync::LazyLock<Records> = std::sync::LazyLock::new(Records::default);

impl Zone {
    /// Looks up `name`, which must be in wire form and lower case.
    #[must_use]
    pub fn lookup(&self, name: &[u8]) -> Lookup<'_> {
        let Some(labels) = Labels::of(name) else {
            return Lookup::Outside;
        };
        if labels.tail(2) != name::APEX {
            let pointer = name::reverse(&labels).and_then(|address| self.reverse.get(&reverse::key(address)));
            return pointer.map_or(Lookup::Outside, Lookup::Pointer);
        }
        if self.coverage == Coverage::Nothing {
            return Lookup::Unknown;
        }
        match (labels.count(), labels.text(3)) {
            (2, _) => Lookup::Apex,
            (3, b"dns-version") => Lookup::Version,
            (3, b"dns" | b"svc") => Lookup::Records(&EMPTY),
            (4, b"dns") if labels.text(4) == b"ns" => Lookup::Records(&self.server),
            (4, b"svc") if self.namespaces.get(labels.middle(4, 3)).is_some() => Lookup::Records(&EMPTY),
            (5.., b"svc") => {
                let service = self.services.get(labels.middle(5, 3));
                let records = service.and_then(|service| service.at(labels.head(5)));
                records.map_or(self.missing(), Lookup::Records)
            }
            (4, b"svc") => self.missing(),
            _ => Lookup::Absent,
        }
    }

    /// The result for a missing service, or a missing name below one. Without the whole clusterset it is `Unknown`, because
    /// another cluster may export the service and clients cache denials.
    fn missing(&self) -> Lookup<'_> {
        match self.coverage {
            Coverage::Clusterset => Lookup::Absent,
            Coverage::OwnCluster | Coverage::Nothing => Lookup::Unknown,
        }
    }

    /// Serial of the SOA record. Consecutive zones have different serials.
    #[must_use]
    pub fn serial(&self) -> u32 {
        self.serial
    }

    /// The addresses of this server, for the additional section of NS answers.
    #[must_use]
    pub fn server(&self) -> &Addresses {
        &self.server.addresses
    }

    /// Whether the zone was built from a snapshot.
    #[must_use]
    pub fn is_loaded(&self) -> bool {
        self.coverage != Coverage::Nothing
    }

    /// Number of A, AAAA and SRV records of all services.
    #[must_use]
    pub fn records(&self) -> usize {
        self.records
    }

    fn add(&mut self, built: &BuiltService) {
        self.records += built.records;
        if built.service.own.is_some() {
            self.services.insert(built.key.clone(), built.service.clone());
            let others = self.namespaces.get(&built.namespace).copied().unwrap_or_default();
            self.namespaces.insert(built.namespace.clone(), others + 1);
        }
    }

    fn remove(&mut self, built: &BuiltService) {
        self.records -= built.records;
        if self.services.remove(&built.key).is_some() {
            match self.namespaces.remove(&built.namespace) {
                None | Some(0 | 1) => {}
                Some(count) => self.namespaces.insert(built.namespace.clone(), count - 1),
            }
        }
    }
}

/// Builds zones incrementally: the cost of a build depends on what changed since the previous one.
#[derive(Debug)]
pub struct ZoneBuilder {
    zone: Zone,
    built: BTreeMap<ServiceKey, BuiltService>,
    pointers: Pointers,
    /// The imports of the previous build.
    imports: SharedMap<ServiceKey, Import>,
    /// The verdicts of the previous build.
    verdicts: Verdicts,
}

/// The differences between the previous build and a new snapshot.
#[derive(Debug, Default)]
struct Changes {
    removed: Vec<ServiceKey>,
    updated: Vec<Arc<Import>>,
}

#[derive(Debug)]
struct BuiltService {
    import: Arc<Import>,
    /// The verdicts that the names depend on; empty if they depend on none.
    verdicts: Vec<Verdict>,
    key: Arc<[u8]>,
    namespace: Arc<[u8]>,
    service: Arc<Service>,
    records: usize,
}

impl ZoneBuilder {
    /// `server` holds the addresses of `ns.dns.clusterset.local`. `serial` is the first SOA serial; wall-clock seconds make it
    /// grow across restarts.
    #[must_use]
    pub fn new(server: &[IpAddr], serial: u32) -> ZoneBuilder {
        let mut addresses = Addresses::default();
        for address in server.iter().filter(|address| !address.is_unspecified()) {
            match address {
                IpAddr::V4(address) => addresses.v4.push(*address),
                IpAddr::V6(address) => addresses.v6.push(*address),
            }
        }
        let server = Records {
            addresses: Arc::new(addresses),
            srv: vec![],
            ttl: TTL_VIRTUAL,
        };
        ZoneBuilder {
            zone: Zone {
                server,
                serial,
                ..Zone::default()
            },
            built: BTreeMap::new(),
            pointers: Pointers::default(),
            imports: SharedMap::new(),
            verdicts: Verdicts::default(),
        }
    }

    /// The zone before any snapshot.
    #[must_use]
    pub fn unloaded(&self) -> Zone {
        self.zone.clone()
    }

    /// Builds the zone for `snapshot`, with endpoints filtered by `verdicts`.
    pub fn build(&mut self, snapshot: &Snapshot, verdicts: &Verdicts) -> Zone {
        let Changes { removed, updated } = self.changes(snapshot, verdicts);
        for key in removed {
            self.replace(&key, None);
        }
        for import in updated {
            self.replace(&import.key, BuiltService::of(&import, verdicts));
        }
        self.imports = snapshot.imports.clone();
        self.verdicts = verdicts.clone();
        self.zone.serial = self.zone.serial.wrapping_add(1);
        self.zone.coverage = if snapshot.has_clusterset_data() {
            Coverage::Clusterset
        } else {
            Coverage::OwnCluster
        };
        self.zone.clone()
    }

    /// The services to remove and to rebuild.
    fn changes(&self, snapshot: &Snapshot, verdicts: &Verdicts) -> Changes {
        let mut changes = Changes::default();
        for change in changed_entries(&self.imports, &snapshot.imports) {
            match change {
                Change::Remove(key) => changes.removed.push(key),
                Change::Upsert(_, import) => changes.updated.push(import),
            }
        }
        if !self.verdicts.has_same_verdicts(verdicts) {
            let is_changed =
                |built: &&BuiltService| built.verdicts != relevant_verdicts(&built.import, verdicts);
            let changed = self.built.values().filter(is_changed);
            let imports = changed.filter_map(|built| snapshot.imports.get(&built.import.key));
            changes.updated.extend(imports.cloned());
        }
        changes
    }

    /// Replaces the service at `key`. None removes it.
    fn replace(&mut self, key: &ServiceKey, built: Option<BuiltService>) {
        let before = self.built.remove(key);
        if let Some(BuiltService { key: service, .. }) = before.as_ref().or(built.as_ref()) {
            let old = pointers(before.as_ref());
            let new = pointers(built.as_ref());
            self.pointers.replace(service, old, new, &mut self.zone.reverse);
        }
        if let Some(before) = before {
            self.zone.remove(&before);
        }
        if let Some(built) = built {
            self.zone.add(&built);
            self.built.insert(key.clone(), built);
        }
    }
}

fn pointers(built: Option<&BuiltService>) -> &[Pointer] {
    built.map_or(&[], |built| &built.service.reverse)
}

impl BuiltService {
    fn of(import: &Arc<Import>, verdicts: &Verdicts) -> Option<BuiltService> {
        let service = Service::of(import, verdicts);
        let namespace = Builder::new().label(import.key.namespace.as_str())?.finish();
        let key = Builder::new()
            .label(import.key.name.as_str())?
            .suffix(&namespace)?
            .finish();
        let count =
            |records: &Records| records.addresses.v4.len() + records.addresses.v6.len() + records.srv.len();
        Some(BuiltService {
            import: import.clone(),
            verdicts: relevant_verdicts(import, verdicts),
            key: key.into(),
            namespace: namespace.into(),
            records: service.records().map(count).sum(),
            service: Arc::new(service),
        })
    }
}

/// The verdicts that the names of `import` depend on. Clusterset IPs are independent of verdicts; only headless services list the
/// endpoints of each cluster.
fn relevant_verdicts(import: &Import, verdicts: &Verdicts) -> Vec<Verdict> {
    match import.spec.service_type {
        ServiceType::ClusterSetIp => vec![],
        ServiceType::Headless => import
            .clusters
            .iter()
            .map(|(cluster, imported)| verdicts.of(cluster, imported.loss_policy))
            .collect(),
    }
}
