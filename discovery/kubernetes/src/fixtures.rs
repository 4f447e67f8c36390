//! Test data: small clustersets and a fake API server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use kube::runtime::watcher::Event;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::model::places::{BoundPlaces, ListenAddress, ListenerState, Target};
use tombolo_clusterset::model::snapshot::GatewayPort;
use tombolo_clusterset::peers::verdicts::VerdictTracker;
use tombolo_clusterset::{
    ClusterId, ClusterView, Endpoint, EndpointSlice, Import, ImportedCluster, Label, Lease, LinkState,
    Locality, LossPolicy, Namespace, Readiness, ServiceKey, ServicePort, ServiceSpec, ServiceType, SlicePort,
    Snapshot, Verdicts,
};
use tombolo_discovery::platform::{ImportState, RequiredAddresses, View};

use crate::api::multicluster::SLICES_PRESENT;
use crate::api::well_known::FIELD_MANAGER;
use crate::cache::store::ObjectId;
use crate::cache::{Cache, Effects};
use crate::objects::Role;
use crate::plan::Action;

/// The cluster that the tests run in.
pub(crate) const HERE: &str = "here";

pub(crate) fn id(name: &str) -> ClusterId {
    ClusterId::parse(name).unwrap()
}

pub(crate) fn key(text: &str) -> ServiceKey {
    ServiceKey::parse(text).unwrap()
}

pub(crate) fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

pub(crate) fn port(name: &str, protocol: Protocol, number: u16) -> ServicePort {
    ServicePort {
        name: name.to_owned(),
        protocol,
        port: number,
        app_protocol: String::new(),
    }
}

/// An endpoint from a short text. "10.0.0.1@zone" has a zone, "10.0.0.1!" is terminating, "10.0.0.1-" is not ready, and
/// "10.0.0.1=web-0" has a hostname.
pub(crate) fn endpoint(text: &str) -> Endpoint {
    let (text, hostname) = match text.split_once('=') {
        Some((text, name)) => (text, Some(Label::parse(name).unwrap())),
        None => (text, None),
    };
    let (text, zone) = text.split_once('@').unwrap_or((text, ""));
    let (address, readiness) = match (text.strip_suffix('!'), text.strip_suffix('-')) {
        (Some(address), _) => (address, Readiness::Terminating),
        (_, Some(address)) => (address, Readiness::NotReady),
        (None, None) => (text, Readiness::Ready),
    };
    Endpoint {
        address: ip(address),
        readiness,
        hostname,
        zone: zone.to_owned(),
        node: "node-1".to_owned(),
        labels: Default::default(),
    }
}

/// A slice of IPv4 endpoints whose target ports are the service ports plus 8,000.
pub(crate) fn slice(name: &str, ports: &[ServicePort], endpoints: &[&str]) -> EndpointSlice {
    EndpointSlice {
        name: name.to_owned(),
        family: IpFamily::V4,
        ports: ports
            .iter()
            .map(|port| SlicePort {
                name: port.name.clone(),
                protocol: port.protocol,
                port: port.port + 8_000,
            })
            .collect(),
        endpoints: endpoints.iter().map(|text| endpoint(text)).collect(),
    }
}

/// An import of `shop/web` with these ports that no cluster exports yet.
pub(crate) fn import(ports: &[ServicePort]) -> Import {
    Import {
        key: key("shop/web"),
        spec: ServiceSpec {
            service_type: ServiceType::ClusterSetIp,
            ports: ports.to_vec(),
            ip_families: vec![IpFamily::V4],
            session_affinity: SessionAffinity::None,
            session_affinity_timeout_seconds: None,
            internal_traffic_policy: "Cluster".to_owned(),
            traffic_distribution: String::new(),
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
        },
        ips: Vec::new(),
        clusters: BTreeMap::new(),
        gateway_ports: BTreeMap::new(),
        has_detour: false,
        history: Default::default(),
        external_ips: Vec::new(),
    }
}

/// Exports `import` from `cluster` with these slices.
pub(crate) fn serve(import: &mut Import, cluster: &str, slices: Vec<EndpointSlice>) {
    let served = |port: &&ServicePort| {
        let serves = |slice: &EndpointSlice| slice.port(&port.name, port.protocol).is_some();
        slices.is_empty() || slices.iter().any(serves)
    };
    let imported = Box::new(ImportedCluster {
        ports: import.spec.ports.iter().filter(served).cloned().collect(),
        slices,
        loss_policy: LossPolicy::Degrade,
        priority: Default::default(),
        stand_ins: BTreeMap::new(),
        steering: Default::default(),
    });
    import.clusters.insert(id(cluster), imported);
}

/// A snapshot with these members and their networks, and the cluster [`HERE`] on the network "lan".
pub(crate) fn snapshot(others: &[(&str, &str)]) -> Snapshot {
    let mut snapshot = Snapshot::empty(id(HERE));
    snapshot.version.incarnation = 1;
    snapshot.fresh = true;
    for (name, network) in others.iter().chain(&[(HERE, "lan")]) {
        let view = ClusterView {
            id: id(name),
            locality: Locality::default(),
            network: Label::parse(network).unwrap(),
            gateways: Vec::new(),
            network_gateways: Vec::new(),
            ingresses: Vec::new(),
            lease: Lease::Alive,
            labels: Default::default(),
            steering: Default::default(),
            platform: None,
        };
        snapshot.clusters.insert(id(name), view);
    }
    snapshot
}

/// The verdicts for the members of `snapshot`. Links to clusters in `down` are down, all others are up.
pub(crate) fn verdicts(snapshot: &Snapshot, down: &[&str]) -> Verdicts {
    let links = snapshot.clusters.keys().map(|cluster| {
        let state = if down.contains(&cluster.as_str()) {
            LinkState::Down
        } else {
            LinkState::Up
        };
        (cluster.clone(), state)
    });
    VerdictTracker::default().observe(std::time::Instant::now(), snapshot, &links.collect())
}

/// The state of `import` as the agent would publish it, with everything that its clusters on other networks need.
pub(crate) fn state(import: Import, snapshot: &Snapshot) -> Arc<ImportState> {
    let mut required = RequiredAddresses::default();
    let headless = import.spec.service_type == ServiceType::Headless;
    if !headless {
        required.families.clone_from(&import.spec.ip_families);
    }
    let remote = import
        .clusters
        .iter()
        .filter(|(cluster, _)| !crate::desired::is_directly_reachable(snapshot, cluster));
    for (cluster, imported) in remote {
        for port in imported
            .ports
            .iter()
            .filter(|port| port.protocol != Protocol::Sctp)
        {
            let of = |endpoint| GatewayPort {
                protocol: port.protocol,
                port: port.port,
                endpoint,
            };
            if !headless {
                required.gateway_ports.insert(of(None));
                continue;
            }
            for (endpoint, target) in imported.endpoints(port, None) {
                let endpoint = (cluster.clone(), endpoint.address);
                let serves = SlicePort {
                    name: port.name.clone(),
                    protocol: port.protocol,
                    port: target,
                };
                let known = required.stand_ins.entry(endpoint.clone()).or_default();
                known.insert(serves);
                required.gateway_ports.insert(of(Some(endpoint)));
            }
        }
    }
    Arc::new(ImportState {
        import: Arc::new(import),
        required,
        conditions: Vec::new(),
        detour: Default::default(),
        is_short_of_endpoints: false,
    })
}

/// A view with these imports.
pub(crate) fn view(snapshot: Snapshot, imports: Vec<Import>) -> View {
    let imports = imports
        .into_iter()
        .map(|import| (import.key.clone(), state(import, &snapshot)))
        .collect();
    View {
        verdicts: Arc::new(verdicts(&snapshot, &[])),
        snapshot: Arc::new(snapshot),
        imports,
        exports: BTreeMap::new(),
        links: BTreeMap::new(),
        scaled: BTreeMap::new(),
        scaled_without_service: Default::default(),
    }
}

/// A bound port: gateway port, service, service port, and the remote endpoint of a headless import.
pub(crate) type BoundPort<'a> = (u16, &'a str, u16, Option<(&'a str, &'a str)>);

/// The report of a gateway that has bound these ports.
pub(crate) fn bound(places: &[BoundPort<'_>]) -> BoundPlaces {
    let bound = places.iter().map(|(number, service, port, endpoint)| {
        let place = ListenAddress {
            address: SocketAddr::new(ip("0.0.0.0"), *number),
            protocol: Protocol::Tcp,
        };
        let target = Target {
            service: key(service),
            port: *port,
            endpoint: endpoint.map(|(cluster, address)| (id(cluster), ip(address))),
            pod: None,
        };
        let bound = ListenerState { target, serves: true };
        (place, bound)
    });
    bound.collect()
}

/// Settings with both IP families and local endpoints preferred.
pub(crate) fn settings() -> crate::desired::ClusterSettings {
    crate::desired::ClusterSettings {
        families: BTreeSet::from([IpFamily::V4, IpFamily::V6]),
        local_first: true,
    }
}

/// A fake API server. It stores applied objects, assigns addresses, UIDs and resourceVersions, and updates its [`Cache`] at
/// once.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) cache: Cache,
    version: u64,
    next_ip: u32,
}

impl Server {
    /// A server with the namespaces `shop` and `tombolo-system` and one ServiceCIDR.
    pub(crate) fn new() -> Self {
        let mut server = Self {
            cache: Cache::new(Namespace::parse("tombolo-system").unwrap(), false, false),
            version: 0,
            next_ip: 0,
        };
        let mut effects = Effects::default();
        for name in ["shop", "tombolo-system"] {
            let namespace = server.object(json!({"metadata": {"name": name}}));
            server
                .cache
                .namespace_event(Event::Apply(namespace), &mut effects);
        }
        let cidr = server.object(json!({
            "metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/16", "fd00:96::/112"]},
        }));
        server.cache.cidr_event(Event::Apply(cidr), &mut effects);
        server
    }

    /// Marks the namespace `name` as terminating. Its objects are not deleted yet.
    pub(crate) fn terminate_namespace(&mut self, name: &str) {
        let terminating = json!({"metadata": {"name": name, "deletionTimestamp": "2026-01-01T00:00:00Z"}});
        let namespace = self.object(terminating);
        self.cache
            .namespace_event(Event::Apply(namespace), &mut Effects::default());
    }

    /// `object` as the API server would return it.
    pub(crate) fn object<K: DeserializeOwned>(&mut self, mut object: Value) -> K {
        self.version += 1;
        let meta = &mut object["metadata"];
        meta["resourceVersion"] = json!(self.version.to_string());
        if meta["uid"].is_null() {
            meta["uid"] = json!(format!("uid-{}", self.version));
        }
        serde_json::from_value(object).unwrap()
    }

    /// Executes one action.
    pub(crate) fn execute(&mut self, action: &Action) -> Effects {
        let mut effects = Effects::default();
        match action {
            Action::ApplyService(service) | Action::ReplaceService { service, .. } => {
                let mut object = service.manifest();
                let own = self.cache.owned_objects(&service.import);
                let observed = match &service.role {
                    Role::Derived => own.derived,
                    Role::StandIn(cluster, endpoint) => {
                        own.stand_ins.get(&(cluster.clone(), *endpoint)).copied()
                    }
                };
                if let Some(observed) = observed {
                    object["metadata"]["uid"] = json!(observed.identity.uid);
                }
                let mut ips = service.ips.clone();
                for family in service.families.iter().skip(ips.len()) {
                    self.next_ip += 1;
                    let n = self.next_ip;
                    ips.push(match family {
                        IpFamily::V4 => ip(&format!("10.96.{}.{}", n / 250, n % 250 + 1)),
                        IpFamily::V6 => ip(&format!("fd00:96::{n:x}")),
                    });
                }
                object["spec"]["clusterIPs"] = json!(ips);
                object["spec"]["clusterIP"] = json!(ips[0]);
                let object = self.object(object);
                self.cache.service_written(&object, &mut effects);
            }
            Action::ApplyImport(import) => {
                let mut object = import.manifest();
                if let Some(observed) = self.cache.owned_objects(&import.key).import {
                    object["metadata"]["uid"] = json!(observed.own.identity.uid);
                    object["status"] = json!({
                        "clusters": observed.status.clusters.iter().map(|id| json!({"cluster": id})).collect::<Vec<_>>(),
                        "conditions": observed.status.conditions,
                        "endpointSliceObjects": observed.status.has_slices.then_some(SLICES_PRESENT),
                    });
                }
                object["metadata"]["managedFields"] = managed_fields(&object);
                let object = self.object(object);
                self.cache.import_written(&object, &mut effects);
            }
            Action::ApplyImportStatus { key, status } => {
                let Some(observed) = self.cache.owned_objects(key).import else {
                    return effects;
                };
                let mut object = observed.own.object.manifest();
                object["metadata"]["uid"] = json!(observed.own.identity.uid);
                object["metadata"]["managedFields"] = managed_fields(&object);
                object["status"] = status.manifest(key)["status"].clone();
                let object = self.object(object);
                self.cache.import_written(&object, &mut effects);
            }
            Action::ApplySlice(slice) | Action::RewriteSlice { slice, .. } => {
                let mut object = slice.manifest();
                if let Some(observed) = self
                    .cache
                    .owned_objects(&slice.import)
                    .slices
                    .get(slice.name.as_str())
                {
                    object["metadata"]["uid"] = json!(observed.identity.uid);
                }
                let object = self.object(object);
                self.cache.slice_written(&object, &mut effects);
            }
            Action::ApplyExportStatus { .. }
            | Action::CreateExport { .. }
            | Action::DeleteExport { .. }
            | Action::ApplyProperty { .. }
            | Action::ApplyReleasedPorts { .. }
            | Action::ApplySidecarSettings(_)
            | Action::ApplyPolicyStatus { .. } => {}
            Action::DeleteService { id, uid } => self.cache.service_deleted(id, uid, &mut effects),
            Action::DeleteSlice { id, uid } => self.cache.slice_deleted(id, uid, &mut effects),
            Action::DeleteInvalidSlice { id, identity } => {
                self.cache.slice_deleted(id, &identity.uid, &mut effects)
            }
            Action::DeleteImport { key, uid } => {
                let id = ObjectId::new(key.namespace.as_str(), key.name.as_str());
                self.cache.import_deleted(&id, uid, &mut effects);
            }
        }
        effects
    }
}

/// `managedFields` of an object whose labels and annotations Tombolo applied.
pub(crate) fn managed_fields(object: &Value) -> Value {
    let fields = |part: &str| -> BTreeMap<String, Value> {
        let map = object["metadata"][part].as_object();
        let names = map.into_iter().flat_map(|map| map.keys());
        names.map(|name| (format!("f:{name}"), json!({}))).collect()
    };
    json!([{"manager": FIELD_MANAGER, "operation": "Apply", "fieldsV1": {
        "f:metadata": {"f:labels": fields("labels"), "f:annotations": fields("annotations")},
    }}])
}
