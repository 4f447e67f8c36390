//! The DNS names of one imported service.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use tombolo_clusterset::peers::reachability::Verdict;
use tombolo_clusterset::turns::round_robin;
use tombolo_clusterset::{ClusterId, Import, Readiness, ServiceType};

use crate::name::{self, Builder};
use tombolo_clusterset::peers::verdicts::Verdicts;

/// TTL of clusterset IPs in seconds. The IPs are fixed for the life of an import, so caching only delays its removal.
pub const TTL_VIRTUAL: u32 = 5;

const _: () = assert!(TTL_VIRTUAL <= 5, "the DNS TTL is at most 5 s");

/// TTL of endpoint addresses in seconds. It is short because clients of headless services fail over only when they query again.
pub const TTL_ENDPOINT: u32 = 1;

/// Maximum number of addresses in one answer. The answer contains a random subset if there are more, which the specification
/// allows (§2.4.1). 1,000 AAAA records take 28 kB and fit into a TCP message.
pub const HEADLESS_MAX: usize = 1_000;

/// Size limit in octets for the SRV records of one answer: 64 KiB of TCP message minus the question and some addresses. Each
/// answer contains a random subset if there are more.
pub const SRV_OCTETS_MAX: usize = 48 * 1024;

/// Addresses of one name. A and AAAA records cover the same endpoints (MCS DNS specification §2.4.1).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Addresses {
    /// Addresses of the A records.
    pub v4: Vec<Ipv4Addr>,
    /// Addresses of the AAAA records.
    pub v6: Vec<Ipv6Addr>,
}

impl Addresses {
    fn of(addresses: impl IntoIterator<Item = IpAddr>) -> Arc<Addresses> {
        let mut sorted = Addresses::default();
        for address in addresses.into_iter().collect::<BTreeSet<_>>() {
            match address {
                IpAddr::V4(address) => sorted.v4.push(address),
                IpAddr::V6(address) => sorted.v6.push(address),
            }
        }
        Arc::new(sorted)
    }

    fn all(&self) -> impl Iterator<Item = IpAddr> {
        self.v4
            .iter()
            .map(|v4| IpAddr::V4(*v4))
            .chain(self.v6.iter().map(|v6| IpAddr::V6(*v6)))
    }
}

/// One SRV record (RFC 2782) and the addresses of its target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Srv {
    /// Port.
    pub port: u16,
    /// The target in wire form.
    pub target: Arc<[u8]>,
    /// Addresses of the target, for the additional section.
    pub addresses: Arc<Addresses>,
}

/// The records of one name. A name without records is an empty non-terminal: it exists, and every answer is NODATA (RFC 4592
/// §2.2.2).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records {
    /// A and AAAA.
    pub addresses: Arc<Addresses>,
    /// SRV records; the records of one target are adjacent.
    pub srv: Vec<Srv>,
    /// TTL of all records in seconds.
    pub ttl: u32,
}

/// The names of one service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Service {
    /// Records of `<service>.<namespace>.svc.clusterset.local`, the name that most queries ask for. None: the service has no
    /// names.
    pub own: Option<Records>,
    /// Records of the names below it, by the labels in front of the service's own name, in wire form.
    pub below: HashMap<Box<[u8]>, Records>,
    /// PTR records: address and target in wire form.
    pub reverse: Vec<(IpAddr, Arc<[u8]>)>,
}

impl Service {
    /// The records at `prefix` in front of the service's own name.
    #[must_use]
    pub fn at(&self, prefix: &[u8]) -> Option<&Records> {
        if prefix.is_empty() {
            self.own.as_ref()
        } else {
            self.below.get(prefix)
        }
    }

    /// The records of all names.
    pub fn records(&self) -> impl Iterator<Item = &Records> {
        self.own.iter().chain(self.below.values())
    }

    /// The names of `import`. There are none if no endpoint may be listed.
    #[must_use]
    pub fn of(import: &Import, verdicts: &Verdicts) -> Service {
        let Some(full_name) = full_name(import) else {
            return Service::default();
        };
        match import.spec.service_type {
            ServiceType::ClusterSetIp => Service::with_virtual_address(import, full_name.into()),
            ServiceType::Headless => Service::headless(import, &full_name, verdicts),
        }
    }

    fn with_virtual_address(import: &Import, full_name: Arc<[u8]>) -> Service {
        let addresses = Addresses::of(import.ips.iter().copied());
        let mut ports = Ports::default();
        for port in &import.spec.ports {
            let srv = Srv {
                port: port.port,
                target: full_name.clone(),
                addresses: addresses.clone(),
            };
            ports.add(&port.name, port.protocol.as_str(), srv);
        }
        let mut service = Service::default();
        service
            .reverse
            .extend(addresses.all().map(|address| (address, full_name.clone())));
        service.add(ports, addresses, TTL_VIRTUAL);
        service
    }

    fn headless(import: &Import, full_name: &[u8], verdicts: &Verdicts) -> Service {
        let mut service = Service::default();
        let hosts = hosts(import, full_name, verdicts);
        let Some(best_of_all) = hosts.values().flatten().filter_map(Host::best_grade).min() else {
            return service;
        };
        for (cluster, hosts) in &hosts {
            for host in hosts {
                let Some(cluster_label) = Builder::new().label(cluster.as_str()).map(Builder::finish) else {
                    continue;
                };
                let records = Records {
                    addresses: host.addresses(),
                    srv: vec![],
                    ttl: TTL_ENDPOINT,
                };
                service.reverse.extend(
                    records
                        .addresses
                        .all()
                        .map(|address| (address, host.name.clone())),
                );
                let prefix = &host.name[..host.name.len() - full_name.len()];
                if host.has_short_name {
                    let short = &prefix[..prefix.len() - cluster_label.len()];
                    service.below.insert(short.into(), records.clone());
                }
                service.below.insert(prefix.into(), records);
                // "<cluster>.<service>" must not have records (§2.4.4). It must exist, because NXDOMAIN would also deny the host
                // names below it (RFC 8020 §2).
                service.below.entry(cluster_label.into()).or_default();
            }
        }
        let mut ports = Ports::default();
        let mut named = BTreeSet::new();
        let chosen: Vec<&Host> = round_robin(by_family(hosts.values()))
            .filter(|host| host.best_grade() == Some(best_of_all))
            .collect();
        let mut budget = HostBudget::of(&chosen);
        for host in chosen {
            let addresses = host.addresses();
            if !budget.take(&addresses) {
                continue;
            }
            named.extend(addresses.all());
            for (name, protocol, port) in host.best_endpoints().into_iter().flat_map(|found| &found.ports) {
                let srv = Srv {
                    port: *port,
                    target: host.name.clone(),
                    addresses: addresses.clone(),
                };
                ports.add(name, protocol, srv);
            }
        }
        service.add(ports, Addresses::of(named), TTL_ENDPOINT);
        service
    }

    /// Adds the service's own name and its port names.
    fn add(&mut self, ports: Ports, addresses: Arc<Addresses>, ttl: u32) {
        for (prefix, srv) in ports.named {
            if let Some(labels) = name::Labels::of(&prefix) {
                self.below.entry(labels.tail(1).into()).or_default();
            }
            self.below.insert(
                prefix.into(),
                Records {
                    addresses: Arc::default(),
                    srv: srv.records,
                    ttl,
                },
            );
        }
        self.own = Some(Records {
            addresses,
            srv: ports.own_name.records,
            ttl,
        });
    }
}

/// `<service>.<namespace>.svc.clusterset.local` in wire form. It always fits, because both parts are single labels.
fn full_name(import: &Import) -> Option<Vec<u8>> {
    let service = Builder::new()
        .label(import.key.name.as_str())?
        .label(import.key.namespace.as_str())?;
    Some(service.label("svc")?.suffix(name::APEX)?.finish())
}

/// SRV records by name, without duplicates.
#[derive(Default)]
struct Ports {
    /// SRV records of the port names, by `_port._proto` in wire form.
    named: BTreeMap<Vec<u8>, SrvSet>,
    /// SRV records of the service's own name: one for each target and port number, independent of the protocol (required by the
    /// conformance tests).
    own_name: SrvSet,
}

#[derive(Default)]
struct SrvSet {
    records: Vec<Srv>,
    seen: BTreeSet<(Arc<[u8]>, u16)>,
}

impl SrvSet {
    fn add(&mut self, srv: Srv) {
        if self.seen.insert((srv.target.clone(), srv.port)) {
            self.records.push(srv);
        }
    }
}

impl Ports {
    /// Adds an SRV record. A port gets a `_port._proto` name only if its name is a valid label.
    fn add(&mut self, name: &str, protocol: &str, srv: Srv) {
        let labels = Builder::new()
            .label(&format!("_{name}"))
            .and_then(|name| name.label(&format!("_{protocol}")));
        if let Some(labels) = labels.filter(|_| !name.is_empty()) {
            self.named.entry(labels.finish()).or_default().add(srv.clone());
        }
        self.own_name.add(srv);
    }
}

/// Preference order of endpoints, best first. A headless answer contains only the endpoints of the best grade that exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Grade {
    Use,
    LastResort,
}

/// A host of a headless service: the endpoints of one `<hostname>.<cluster>`.
#[derive(Debug)]
struct Host {
    /// Full name in wire form.
    name: Arc<[u8]>,
    /// Whether it also has the name without the cluster.
    has_short_name: bool,
    endpoints: BTreeMap<Grade, HostEndpoints>,
}

#[derive(Debug, Default)]
struct HostEndpoints {
    addresses: BTreeSet<IpAddr>,
    /// (port name, protocol, port number at the endpoint).
    ports: BTreeSet<(String, &'static str, u16)>,
}

impl Host {
    fn best_grade(&self) -> Option<Grade> {
        self.endpoints.keys().next().copied()
    }

    /// The endpoints of the best grade. The others are not listed in DNS.
    fn best_endpoints(&self) -> Option<&HostEndpoints> {
        self.endpoints.values().next()
    }

    fn addresses(&self) -> Arc<Addresses> {
        Addresses::of(
            self.best_endpoints()
                .into_iter()
                .flat_map(|found| found.addresses.iter().copied()),
        )
    }
}

/// The hosts of each cluster, with the endpoints that may be listed.
fn hosts<'a>(
    import: &'a Import,
    full_name: &[u8],
    verdicts: &Verdicts,
) -> BTreeMap<&'a ClusterId, Vec<Host>> {
    let mut clusters = BTreeMap::new();
    for (cluster, imported) in &import.clusters {
        let verdict = verdicts.of(cluster, imported.loss_policy);
        if verdict == Verdict::Withdraw {
            continue;
        }
        // The service's name omits a drained cluster, but the names of its pods still resolve.
        let verdict = match imported.steering.is_drained() {
            true => Verdict::LastResort,
            false => verdict,
        };
        let mut hosts: BTreeMap<String, Host> = BTreeMap::new();
        for slice in &imported.slices {
            let ports: Vec<_> = imported
                .ports
                .iter()
                .filter_map(|port| Some((port, slice.port(&port.name, port.protocol)?)))
                .map(|(port, number)| (port.name.clone(), port.protocol.as_str(), number))
                .collect();
            for endpoint in &slice.endpoints {
                let Some(mut grade) = grade(endpoint.readiness, verdict) else {
                    continue;
                };
                let stand_in = imported.stand_ins.get(&endpoint.address);
                // A stand-in is a local address for one remote endpoint behind gateways. It only forwards declared ports, so it
                // is not listed without any. Endpoints that are reached directly are listed even without ports (§2.4.1).
                if stand_in.is_some() && ports.is_empty() && !import.spec.ports.is_empty() {
                    continue;
                }
                // A connection that begins before kube-proxy knows the stand-in can hang. Yet a rollout must not empty the service.
                if stand_in.is_some_and(|address| import.history.new_stand_ins.contains(address)) {
                    if endpoint.hostname.is_some() {
                        continue;
                    }
                    grade = Grade::LastResort;
                }
                let label = endpoint.host_label();
                let name = Builder::new()
                    .label(&label)
                    .and_then(|name| name.label(cluster.as_str()));
                // Hosts whose name exceeds 255 octets are left out, because they cannot be queried.
                let Some(name) = name.and_then(|name| name.suffix(full_name)) else {
                    continue;
                };
                let has_short_name = import.history.short_names.get(label.as_str()) == Some(cluster);
                let host = hosts.entry(label).or_insert_with(|| Host {
                    name: name.finish().into(),
                    has_short_name,
                    endpoints: BTreeMap::new(),
                });
                let found = host.endpoints.entry(grade).or_default();
                found.addresses.insert(*stand_in.unwrap_or(&endpoint.address));
                found.ports.extend(ports.iter().cloned());
            }
        }
        clusters.insert(cluster, hosts.into_values().collect());
    }
    clusters
}

/// None if the endpoint is not listed. Only ready ones are, so that clients see from NXDOMAIN that there is none (§2.4.1).
fn grade(readiness: Readiness, verdict: Verdict) -> Option<Grade> {
    match (readiness, verdict) {
        (Readiness::NotReady | Readiness::Terminating, _) | (_, Verdict::Withdraw) => None,
        (Readiness::Ready, Verdict::Use) => Some(Grade::Use),
        (Readiness::Ready, Verdict::LastResort) => Some(Grade::LastResort),
    }
}

/// How many more hosts the service's own name can list in A and in AAAA answers.
struct HostBudget {
    v4: usize,
    v6: usize,
}

impl HostBudget {
    /// Unlimited, unless `hosts` have addresses of both families. In that case A and AAAA must list the same hosts (§2.4.1), so
    /// the answers cannot use independent random subsets.
    fn of(hosts: &[&Host]) -> Self {
        let addresses = || {
            let found = hosts.iter().filter_map(|host| host.best_endpoints());
            found.flat_map(|found| &found.addresses)
        };
        let has_both = addresses().any(IpAddr::is_ipv4) && addresses().any(IpAddr::is_ipv6);
        let limit = if has_both { HEADLESS_MAX } else { usize::MAX };
        Self { v4: limit, v6: limit }
    }

    /// Takes one host with `addresses` from the budget. Returns false if it is used up.
    fn take(&mut self, addresses: &Addresses) -> bool {
        let needs = |addresses: usize| addresses.min(1);
        let left = self
            .v4
            .checked_sub(needs(addresses.v4.len()))
            .zip(self.v6.checked_sub(needs(addresses.v6.len())));
        if let Some((v4, v6)) = left {
            *self = Self { v4, v6 };
        }
        left.is_some()
    }
}

/// The hosts of each cluster, split into those with and without an IPv4 address. A dual-stack pod without a host name is two
/// hosts, one for each address.
fn by_family<'a>(clusters: impl Iterator<Item = &'a Vec<Host>>) -> impl Iterator<Item = Vec<&'a Host>> {
    clusters.flat_map(|hosts| {
        let has_v4 = |host: &&Host| !host.addresses().v4.is_empty();
        let (v4, v6): (Vec<&Host>, Vec<&Host>) = hosts.iter().partition(has_v4);
        [v4, v6]
    })
}
