//! Test data: a small clusterset, as cluster `home` sees it.
#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "tests fail by panicking"
)]

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::model::snapshot::LocalExport;
use tombolo_clusterset::{
    ClusterId, ClusterView, Endpoint, EndpointSlice, Import, ImportedCluster, Label, Lease, Locality,
    LossPolicy, Readiness, ServiceKey, ServicePort, ServiceSpec, ServiceType, SlicePort, Snapshot,
};

pub fn cluster(id: &str) -> ClusterId {
    ClusterId::parse(id).unwrap()
}

pub fn key(text: &str) -> ServiceKey {
    ServiceKey::parse(text).unwrap()
}

pub fn service_port(port: u16, protocol: Protocol) -> ServicePort {
    ServicePort {
        name: "main".to_owned(),
        protocol,
        port,
        app_protocol: String::new(),
    }
}

pub fn spec(service_type: ServiceType, port: ServicePort) -> ServiceSpec {
    ServiceSpec {
        service_type,
        ports: vec![port],
        ip_families: vec![IpFamily::V4],
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_seconds: None,
        internal_traffic_policy: String::new(),
        traffic_distribution: String::new(),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
    }
}

/// The endpoints of one exporter.
pub fn slice(protocol: Protocol, backends: &[SocketAddr]) -> EndpointSlice {
    let endpoint = |backend: &SocketAddr| Endpoint {
        address: backend.ip(),
        readiness: Readiness::Ready,
        hostname: None,
        zone: String::new(),
        node: String::new(),
        labels: Default::default(),
    };
    EndpointSlice {
        name: backends.first().map(ToString::to_string).unwrap_or_default(),
        family: IpFamily::V4,
        ports: vec![SlicePort {
            name: "main".to_owned(),
            protocol,
            port: backends.first().map_or(0, SocketAddr::port),
        }],
        endpoints: backends.iter().map(endpoint).collect(),
    }
}

/// One slice for each backend, since ports may differ.
pub fn imported(port: &ServicePort, backends: &[SocketAddr]) -> Box<ImportedCluster> {
    Box::new(ImportedCluster {
        ports: vec![port.clone()],
        slices: backends
            .iter()
            .map(|backend| slice(port.protocol, &[*backend]))
            .collect(),
        loss_policy: LossPolicy::default(),
        priority: Default::default(),
        stand_ins: BTreeMap::new(),
        steering: Default::default(),
    })
}

pub fn view(id: &str, gateways: &[SocketAddr]) -> ClusterView {
    ClusterView {
        id: cluster(id),
        locality: Locality::default(),
        network: Label::parse(id).unwrap(),
        gateways: gateways.to_vec(),
        network_gateways: Vec::new(),
        ingresses: Vec::new(),
        lease: Lease::Alive,
        labels: Default::default(),
        steering: Default::default(),
        platform: None,
    }
}

/// Adds an import with a VIP, and the export if this cluster is an exporter.
pub fn add_service(
    snapshot: &mut Snapshot,
    service: &str,
    vip: &str,
    port: &ServicePort,
    exporters: &[(&str, &[SocketAddr])],
) {
    let clusters = exporters
        .iter()
        .map(|(id, backends)| (cluster(id), imported(port, backends)));
    let import = Import {
        gateway_ports: BTreeMap::new(),
        key: key(service),
        spec: spec(ServiceType::ClusterSetIp, port.clone()),
        ips: vec![vip.parse().unwrap()],
        clusters: clusters.collect(),
        has_detour: false,
        history: Default::default(),
        external_ips: Vec::new(),
    };
    if let Some((_, backends)) = exporters.iter().find(|(id, _)| snapshot.cluster.as_str() == *id) {
        add_export(snapshot, &import, port.protocol, backends);
    }
    snapshot.imports.insert(key(service), Arc::new(import));
}

fn add_export(snapshot: &mut Snapshot, import: &Import, protocol: Protocol, backends: &[SocketAddr]) {
    let export = LocalExport {
        key: import.key.clone(),
        spec: import.spec.clone(),
        slices: backends
            .iter()
            .map(|backend| slice(protocol, &[*backend]))
            .collect(),
        granted: None,
        remote_calls: Default::default(),
    };
    snapshot.exports.insert(import.key.clone(), Arc::new(export));
}

/// The snapshot of `home`. Its peers gke and eks can be dialled, kind cannot. Each cluster has one endpoint of
/// `shop/checkout`. `shop/local` only has an endpoint in home, and `shop/db` is headless.
pub fn snapshot() -> Snapshot {
    let socket = |text: &str| text.parse::<SocketAddr>().unwrap();
    let mut snapshot = Snapshot::empty(cluster("home"));
    snapshot.fresh = true;
    let gateways = [
        ("home", vec![]),
        ("gke", vec![socket("127.12.0.2:7443"), socket("127.12.0.4:7443")]),
        ("eks", vec![socket("127.13.0.2:7443")]),
        ("kind", vec![]),
    ];
    for (id, gateways) in gateways {
        snapshot.clusters.insert(cluster(id), view(id, &gateways));
    }
    let http = service_port(80, Protocol::Tcp);
    let remote = [socket("10.0.0.7:8080")];
    add_service(
        &mut snapshot,
        "shop/checkout",
        "127.11.64.1",
        &http,
        &[
            ("home", &[socket("127.0.0.2:8080")]),
            ("gke", &remote),
            ("eks", &remote),
            ("kind", &remote),
        ],
    );
    add_service(
        &mut snapshot,
        "shop/local",
        "127.11.64.2",
        &http,
        &[("home", &[socket("127.0.0.3:8080")])],
    );

    let sql = service_port(5432, Protocol::Tcp);
    let mut db = Import {
        gateway_ports: BTreeMap::new(),
        key: key("shop/db"),
        spec: spec(ServiceType::Headless, sql.clone()),
        ips: vec![],
        clusters: BTreeMap::new(),
        has_detour: false,
        history: Default::default(),
        external_ips: Vec::new(),
    };
    let backends = [
        ("home", "127.0.0.4:5432", None),
        ("gke", "10.0.0.7:5432", Some("127.11.64.9")),
        ("kind", "10.0.0.7:5432", Some("127.11.64.10")),
    ];
    for (id, backend, stand_in) in backends {
        let mut imported = imported(&sql, &[socket(backend)]);
        let stand_in =
            stand_in.map(|address: &str| (socket(backend).ip(), address.parse::<IpAddr>().unwrap()));
        imported.stand_ins.extend(stand_in);
        db.clusters.insert(cluster(id), imported);
    }
    add_export(&mut snapshot, &db, Protocol::Tcp, &[socket("127.0.0.4:5432")]);
    snapshot.imports.insert(key("shop/db"), Arc::new(db));
    snapshot
}
