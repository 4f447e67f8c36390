//! A small clusterset for tests of the printed tables: west (local, lease alive) and east (lease lost, link
//! up).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::{
    ClusterId, ClusterView, Endpoint, EndpointSlice, Export, ExportRecord, Import, ImportedCluster, Label,
    Lease, LinkState, Locality, LossPolicy, Readiness, ServiceKey, ServicePort, ServiceSpec, ServiceType,
    SlicePort, Snapshot,
};
use tombolo_wire::convert::LinkReport;
use tombolo_wire::v1;

use crate::layout::ClusterAddresses;
use crate::operator::local::ObservedCluster;

pub(crate) const TYPE_CONFLICT: &str = "type is ClusterSetIP in west (oldest, wins) but Headless in east";

pub(crate) fn id(text: &str) -> ClusterId {
    ClusterId::parse(text).expect("a valid id")
}

pub(crate) fn key() -> ServiceKey {
    ServiceKey::parse("shop/checkout").expect("a valid key")
}

pub(crate) fn member(cluster: &str, region: &str, block: u8, lease: Lease) -> (ClusterId, ClusterView) {
    let view = ClusterView {
        id: id(cluster),
        locality: Locality {
            region: region.into(),
            zone: format!("{region}-1"),
            node: String::new(),
        },
        network: Label::parse(cluster).expect("a label"),
        gateways: vec![format!("127.{block}.0.2:7443").parse().expect("an address")],
        network_gateways: Vec::new(),
        ingresses: Vec::new(),
        lease,
        labels: Default::default(),
        steering: Default::default(),
        platform: None,
    };
    (id(cluster), view)
}

fn spec(service_type: ServiceType) -> ServiceSpec {
    let http = ServicePort {
        name: "http".into(),
        protocol: Protocol::Tcp,
        port: 8080,
        app_protocol: String::new(),
    };
    ServiceSpec {
        service_type,
        ports: vec![http],
        ip_families: vec![IpFamily::V4],
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_seconds: None,
        internal_traffic_policy: String::new(),
        traffic_distribution: String::new(),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
    }
}

fn slices(endpoints: &[(&str, &str, Readiness)]) -> Vec<EndpointSlice> {
    let endpoint = |(address, zone, readiness): &(&str, &str, Readiness)| Endpoint {
        address: address.parse().expect("an address"),
        readiness: *readiness,
        hostname: None,
        zone: (*zone).to_owned(),
        node: String::new(),
        labels: Default::default(),
    };
    vec![EndpointSlice {
        name: "slice".into(),
        family: IpFamily::V4,
        ports: vec![SlicePort {
            name: "http".into(),
            protocol: Protocol::Tcp,
            port: 8080,
        }],
        endpoints: endpoints.iter().map(endpoint).collect(),
    }]
}

fn west_slices() -> Vec<EndpointSlice> {
    slices(&[
        ("127.11.1.1", "eu-1", Readiness::Ready),
        ("127.11.1.2", "eu-1", Readiness::NotReady),
    ])
}

fn east_slices() -> Vec<EndpointSlice> {
    slices(&[("127.12.1.1", "", Readiness::Ready)])
}

fn record(
    cluster: &str,
    created_ms: u64,
    service_type: ServiceType,
    slices: Vec<EndpointSlice>,
) -> ExportRecord {
    let export = Export {
        key: key(),
        cluster: id(cluster),
        uid: cluster.into(),
        claimed_created_ms: created_ms,
        spec: spec(service_type),
        loss_policy: LossPolicy::Degrade,
        priority: Default::default(),
        slices,
        capacity: None,
    };
    ExportRecord {
        export,
        admitted: created_ms,
        created_ms,
    }
}

pub(crate) fn condition(name: &str, status: &str, reason: &str, message: &str) -> v1::Condition {
    v1::Condition {
        r#type: name.into(),
        status: status.into(),
        reason: reason.into(),
        message: message.into(),
    }
}

fn status(name: &str, conditions: Vec<v1::Condition>) -> v1::ExportStatus {
    let key = v1::ServiceKey {
        namespace: "shop".into(),
        name: name.into(),
    };
    v1::ExportStatus {
        key: Some(key),
        conditions,
    }
}

/// The view of west's processes.
pub(crate) fn west() -> ObservedCluster {
    let mut snapshot = Snapshot::empty(id("west"));
    snapshot.fresh = true;
    snapshot.confirmed_unix_ms = 1_000;
    snapshot.clusters = BTreeMap::from([
        member("west", "eu", 11, Lease::Alive),
        member("east", "us", 12, Lease::Lost),
    ]);
    let imported = |slices| {
        Box::new(ImportedCluster {
            ports: spec(ServiceType::ClusterSetIp).ports,
            slices,
            loss_policy: LossPolicy::Degrade,
            priority: Default::default(),
            stand_ins: BTreeMap::new(),
            steering: Default::default(),
        })
    };
    let import = Import {
        gateway_ports: BTreeMap::new(),
        key: key(),
        spec: spec(ServiceType::ClusterSetIp),
        ips: vec!["127.11.64.1".parse().expect("an address")],
        clusters: BTreeMap::from([
            (id("west"), imported(west_slices())),
            (id("east"), imported(east_slices())),
        ]),
        has_detour: false,
        history: Default::default(),
        external_ips: Vec::new(),
    };
    snapshot.imports = [(key(), Arc::new(import))].into_iter().collect();
    let link = LinkReport {
        load: Default::default(),
        reset_after: Duration::from_secs(5),
        relay: None,
        cluster: id("east"),
        state: LinkState::Up,
        rtt: Some(Duration::from_micros(1_500)),
        transport: "quic".into(),
        peer: "127.12.0.2:7443".into(),
        reversed: false,
        reason: String::new(),
    };
    let records = [
        record("west", 100, ServiceType::ClusterSetIp, west_slices()),
        record("east", 200, ServiceType::Headless, east_slices()),
    ];
    let conditions_with = |conflict| {
        vec![
            condition("Valid", "True", "Valid", "fine"),
            condition("Ready", "True", "Exported", "published"),
            conflict,
        ]
    };
    let inspect = v1::InspectReply {
        records: records.iter().map(Into::into).collect(),
        exports: vec![
            status(
                "checkout",
                conditions_with(condition("Conflict", "True", "TypeConflict", TYPE_CONFLICT)),
            ),
            status(
                "ghost",
                vec![
                    condition("Valid", "False", "NoService", "no Service of this name"),
                    condition("Ready", "False", "Failed", "see Valid"),
                    condition("Conflict", "False", "NoConflicts", "all agree"),
                ],
            ),
        ],
        imports: vec![status(
            "checkout",
            vec![condition("Ready", "False", "Pending", "the range is exhausted")],
        )],
        broker: "127.10.0.1:7400".into(),
        confirmed_unix_ms: 1_000,
        fresh: true,
        ..v1::InspectReply::default()
    };
    let addresses = ClusterAddresses {
        dns: "127.11.0.10:5353".parse().expect("an address"),
        gateway: "127.11.0.2:7443".parse().expect("an address"),
        admin: BTreeMap::new(),
        config: "/west/cluster.toml".into(),
    };
    ObservedCluster {
        cluster: id("west"),
        snapshot: Arc::new(snapshot),
        links: BTreeMap::from([(id("east"), link)]),
        inspect,
        addresses: Some(addresses),
        failed_listeners: Vec::new(),
        unknown_listeners: Vec::new(),
        refusing_ports: Default::default(),
        transport: Default::default(),
        pods: Vec::new(),
        brokers: Vec::new(),
    }
}

/// The view of east, whose gateway does not answer.
pub(crate) fn east_without_gateway() -> ObservedCluster {
    let west = west();
    let mut snapshot = (*west.snapshot).clone();
    snapshot.cluster = id("east");
    ObservedCluster {
        cluster: id("east"),
        snapshot: Arc::new(snapshot),
        links: BTreeMap::new(),
        inspect: v1::InspectReply::default(),
        addresses: None,
        failed_listeners: Vec::new(),
        unknown_listeners: Vec::new(),
        refusing_ports: Default::default(),
        transport: Default::default(),
        pods: Vec::new(),
        brokers: Vec::new(),
    }
}
