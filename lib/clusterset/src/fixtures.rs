//! Builders for the test data of this crate.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::balance::select::Signals;
use crate::model::capacity::Capacity;
use crate::model::endpoint::{Endpoint, EndpointSlice, IpFamily, Protocol, Readiness, SlicePort};
use crate::model::export::{Export, ExportRecord, ServicePort, ServiceSpec, ServiceType, SessionAffinity};
use crate::model::lease::Lease;
use crate::model::locality::Locality;
use crate::model::loss_policy::LossPolicy;
use crate::model::name::{ClusterId, Label, ServiceKey};
use crate::model::snapshot::{ClusterView, Import, ImportedCluster, Snapshot};
use crate::operations::drill::{Drill, DrillId, DrillKind};
use crate::peers::reachability::{Link, LinkState};

pub(crate) fn id(text: &str) -> ClusterId {
    ClusterId::parse(text).expect("a valid cluster id")
}

pub(crate) fn key(text: &str) -> ServiceKey {
    ServiceKey::parse(text).expect("a valid key")
}

pub(crate) fn port(name: &str, number: u16) -> ServicePort {
    ServicePort {
        name: name.to_owned(),
        protocol: Protocol::Tcp,
        port: number,
        app_protocol: String::new(),
    }
}

pub(crate) fn spec(ports: &[(&str, u16)]) -> ServiceSpec {
    ServiceSpec {
        service_type: ServiceType::ClusterSetIp,
        ports: ports.iter().map(|(name, number)| port(name, *number)).collect(),
        ip_families: vec![IpFamily::V4],
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_seconds: None,
        internal_traffic_policy: "Cluster".to_owned(),
        traffic_distribution: String::new(),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
    }
}

/// The calling cluster is `north`.
pub(crate) fn drill(kind: DrillKind, service: &str, target: &str) -> Drill {
    Drill {
        id: DrillId(1),
        kind,
        target: id(target),
        from: id("north"),
        service: key(service),
        port: None,
        http_get: None,
        rate_per_second: 10,
        baseline: Duration::from_secs(1),
        duration: Duration::from_secs(1),
        recovery: Duration::ZERO,
        real: false,
    }
}

/// An export of shop/checkout, created and admitted at `created`.
pub(crate) fn record(cluster: &str, created: u64, spec: ServiceSpec) -> ExportRecord {
    let slice_ports: Vec<(&str, u16)> = spec
        .ports
        .iter()
        .map(|own| (own.name.as_str(), own.port))
        .collect();
    let slices = vec![slice(&slice_ports, vec![endpoint("10.0.0.1", "")])];
    let export = Export {
        key: key("shop/checkout"),
        cluster: id(cluster),
        uid: format!("{cluster}-{created}"),
        claimed_created_ms: created,
        spec,
        loss_policy: LossPolicy::default(),
        priority: Default::default(),
        slices,
        capacity: None,
    };
    ExportRecord {
        export,
        admitted: created,
        created_ms: created,
    }
}

/// An export with its usual number of ready `pods`. With a `limit`, Tombolo scales it.
pub(crate) fn sized(cluster: &str, pods: u32, limit: Option<u32>) -> ExportRecord {
    let mut record = record(cluster, 1, spec(&[("http", 80)]));
    record.export.slices[0].endpoints = (0..pods)
        .map(|at| endpoint(&format!("10.0.0.{at}"), ""))
        .collect();
    record.export.capacity = limit.map(|limit| Capacity {
        usual: pods,
        limit,
        ..Capacity::default()
    });
    record
}

pub(crate) fn endpoint(address: &str, zone: &str) -> Endpoint {
    Endpoint {
        address: address.parse().expect("an address"),
        readiness: Readiness::Ready,
        hostname: None,
        zone: zone.to_owned(),
        node: String::new(),
        labels: Default::default(),
    }
}

pub(crate) fn slice(ports: &[(&str, u16)], endpoints: Vec<Endpoint>) -> EndpointSlice {
    let slice_port = |(name, port): &(&str, u16)| SlicePort {
        name: (*name).to_owned(),
        protocol: Protocol::Tcp,
        port: *port,
    };
    EndpointSlice {
        name: "slice".to_owned(),
        family: endpoints
            .first()
            .map_or(IpFamily::V4, |endpoint| IpFamily::of(endpoint.address)),
        ports: ports.iter().map(slice_port).collect(),
        endpoints,
    }
}

/// The view of cluster `home` in region eu, with a service shop/checkout that has port http/80.
#[derive(Debug, Clone)]
pub(crate) struct World {
    pub(crate) snapshot: Snapshot,
    pub(crate) import: Import,
    pub(crate) signals: Signals,
}

impl World {
    pub(crate) fn new() -> Self {
        let import = Import {
            gateway_ports: BTreeMap::new(),
            key: key("shop/checkout"),
            spec: spec(&[("http", 80)]),
            ips: Vec::new(),
            clusters: BTreeMap::new(),
            has_detour: false,
            history: Default::default(),
            external_ips: Vec::new(),
        };
        let mut snapshot = Snapshot::empty(id("home"));
        snapshot.fresh = true;
        Self {
            snapshot,
            import,
            signals: Signals::default(),
        }
        .member("home", "eu")
    }

    pub(crate) fn member(mut self, cluster: &str, region: &str) -> Self {
        let view = ClusterView {
            id: id(cluster),
            locality: Locality {
                region: region.to_owned(),
                ..Locality::default()
            },
            network: Label::parse("flat").expect("a label"),
            gateways: Vec::new(),
            network_gateways: Vec::new(),
            ingresses: Vec::new(),
            lease: Lease::Alive,
            labels: Default::default(),
            steering: Default::default(),
            platform: None,
        };
        self.snapshot.clusters.insert(id(cluster), view);
        self
    }

    /// Adds endpoints of a cluster that serve http/80 on port 8080.
    pub(crate) fn serves(mut self, cluster: &str, endpoints: Vec<Endpoint>) -> Self {
        let imported = Box::new(ImportedCluster {
            ports: vec![port("http", 80)],
            slices: vec![slice(&[("http", 8080)], endpoints)],
            loss_policy: LossPolicy::default(),
            priority: Default::default(),
            stand_ins: BTreeMap::new(),
            steering: Default::default(),
        });
        self.import.clusters.insert(id(cluster), imported);
        self
    }

    pub(crate) fn priority(mut self, cluster: &str, number: u32) -> Self {
        let imported = self.import.clusters.get_mut(&id(cluster)).expect("an exporter");
        imported.priority = number.try_into().expect("a priority");
        self
    }

    pub(crate) fn lease(mut self, cluster: &str, lease: Lease) -> Self {
        self.snapshot
            .clusters
            .get_mut(&id(cluster))
            .expect("a member")
            .lease = lease;
        self
    }

    pub(crate) fn link(mut self, cluster: &str, state: LinkState, rtt_ms: Option<u64>) -> Self {
        let link = Link {
            state,
            rtt: rtt_ms.map(Duration::from_millis),
            both_lost_for: None,
            reset_after: None,
        };
        self.signals.links.insert(id(cluster), link);
        self
    }

    pub(crate) fn eject(mut self, cluster: &str, address: &str) -> Self {
        let address: IpAddr = address.parse().expect("an address");
        self.signals.ejected.insert((id(cluster), address, 8080));
        self
    }

    /// The snapshot including the import.
    pub(crate) fn whole(&self) -> Snapshot {
        let mut snapshot = self.snapshot.clone();
        snapshot
            .imports
            .insert(self.import.key.clone(), Arc::new(self.import.clone()));
        snapshot
    }
}
