//! Test data: a few clusters and services, as messages and as values. `variant` selects different versions of the same
//! entry.

use bytes::Bytes;
use tombolo_broker::command::{Batch, BrokerAddresses, Command, Description, Issued, Join, RootRecord};
use tombolo_broker::state::{State, apply};
use tombolo_clusterset::{ClusterId, Label, Locality, ServiceKey};
use tombolo_trust::{Fingerprint, TokenId, TrustDomain};
use tombolo_wire::v1;

/// Wall-clock time at the start, in milliseconds since the Unix epoch.
pub const START: u64 = 1_800_000_000_000;

/// All possible members.
pub const CLUSTERS: [&str; 4] = ["aks-west", "eks-east", "gke-central", "kind-lab"];

/// All possible services. The last one is headless.
pub const SERVICES: [&str; 4] = ["shop/cart", "shop/checkout", "bank/ledger", "bank/queue"];

/// Selects a cluster.
pub fn cluster(choice: u8) -> ClusterId {
    ClusterId::parse(CLUSTERS[usize::from(choice) % CLUSTERS.len()]).expect("a label")
}

/// Selects a service.
pub fn service(choice: u8) -> ServiceKey {
    ServiceKey::parse(SERVICES[usize::from(choice) % SERVICES.len()]).expect("a key")
}

pub fn spec(choice: u8, variant: u8) -> v1::ServiceSpec {
    let is_headless = usize::from(choice) % SERVICES.len() == SERVICES.len() - 1;
    let service_type = if is_headless {
        v1::ServiceType::Headless
    } else {
        v1::ServiceType::ClusterSetIp
    };
    v1::ServiceSpec {
        service_type: service_type.into(),
        ports: vec![v1::ServicePort {
            name: "http".to_owned(),
            protocol: v1::Protocol::Tcp.into(),
            port: 80 + u32::from(variant),
            ..Default::default()
        }],
        ip_families: vec![v1::IpFamily::V4.into()],
        session_affinity: v1::SessionAffinity::None.into(),
        ..Default::default()
    }
}

/// An EndpointSlice with `endpoints` endpoints at 10.`variant`.0.x.
pub fn slice(variant: u8, endpoints: u8) -> v1::EndpointSlice {
    let endpoint = |host: u8| v1::Endpoint {
        address: vec![10, variant, 0, host].into(),
        readiness: v1::Readiness::Ready.into(),
        ..Default::default()
    };
    v1::EndpointSlice {
        name: "slice".to_owned(),
        family: v1::IpFamily::V4.into(),
        ports: vec![v1::SlicePort {
            name: "http".to_owned(),
            protocol: v1::Protocol::Tcp.into(),
            port: 8080,
        }],
        endpoints: (0..endpoints).map(endpoint).collect(),
    }
}

pub fn view(choice: u8, variant: u8) -> v1::ClusterView {
    let lease = [v1::Lease::Alive, v1::Lease::Lost, v1::Lease::Unknown][usize::from(variant) % 3];
    v1::ClusterView {
        id: cluster(choice).to_string(),
        locality: Some(v1::Locality::default()),
        network: format!("network-{}", variant % 2),
        gateways: vec![format!("192.0.2.{variant}:7443")],
        lease: lease.into(),
        ..Default::default()
    }
}

pub fn import(choice: u8, variant: u8) -> v1::Import {
    v1::Import {
        key: Some((&service(choice)).into()),
        spec: Some(spec(choice, variant)),
        ips: vec![vec![127, 11, 64, choice].into()],
        clusters: vec![v1::ImportedCluster {
            cluster: cluster(variant).to_string(),
            slices: vec![slice(variant, 2)],
            loss_policy: v1::LossPolicy::Degrade.into(),
            priority: 0,
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub fn local_export(choice: u8, variant: u8) -> v1::LocalExport {
    v1::LocalExport {
        key: Some((&service(choice)).into()),
        spec: Some(spec(choice, variant)),
        slices: vec![slice(variant, 1)],
        restricted: variant.is_multiple_of(2),
        ..Default::default()
    }
}

pub fn export(of: u8, choice: u8, variant: u8) -> v1::Export {
    v1::Export {
        key: Some((&service(choice)).into()),
        cluster: cluster(of).to_string(),
        uid: format!("uid-{of}-{choice}"),
        claimed_created_ms: u64::from(variant),
        spec: Some(spec(choice, variant)),
        loss_policy: v1::LossPolicy::Degrade.into(),
        priority: 0,
        slices: vec![slice(variant, variant % 4)],
        capacity: None,
    }
}

pub fn record(of: u8, choice: u8, variant: u8) -> v1::ExportRecord {
    v1::ExportRecord {
        export: Some(export(of, choice, variant)),
        admitted: u64::from(variant),
        created_ms: u64::from(variant),
    }
}

/// A trust bundle. `root` selects the root and the denied key.
pub fn trust(root: u8, revision: u64) -> v1::TrustBundle {
    v1::TrustBundle {
        trust_domain: "demo-1a2b".to_owned(),
        roots: vec![vec![root; 8].into()],
        denied: vec![vec![root; 32].into()],
        foreign: Default::default(),
        revision,
    }
}

/// A cluster that drills itself gets faults in its HTTP requests.
pub fn drill(target: u8, from: u8, choice: u8) -> v1::Drill {
    let fault = v1::HttpFault {
        status: 503,
        delay_ms: 100,
        share: 2_000,
        error_budget: 100,
    };
    let http_fault = (cluster(target) == cluster(from)).then_some(fault);
    let kind = match http_fault {
        Some(_) => v1::DrillKind::HttpFault,
        None => v1::DrillKind::ClusterDown,
    };
    v1::Drill {
        id: u64::from(choice),
        kind: kind.into(),
        http_fault,
        target: cluster(target).to_string(),
        from: cluster(from).to_string(),
        service: Some((&service(choice)).into()),
        rate_per_second: 10,
        baseline_ms: 2_000,
        duration_ms: 3_000,
        recovery_ms: 1_000,
        ..Default::default()
    }
}

/// The description of a member whose clock shows `unix_ms`.
pub fn description(unix_ms: u64) -> Description {
    Description {
        locality: Locality::default(),
        network: Label::parse("network-0").expect("a label"),
        gateways: Vec::new(),
        network_gateways: Vec::new(),
        ingresses: Vec::new(),
        unix_ms,
    }
}

pub fn fingerprint(byte: u8) -> Fingerprint {
    Fingerprint::from_bytes([byte; 32])
}

pub fn root(byte: u8) -> RootRecord {
    RootRecord {
        certificate: Bytes::from(vec![byte; 4]),
        key: fingerprint(byte),
        wrapped: Bytes::from(vec![byte; 4]),
    }
}

/// The addresses of the broker at 192.0.2.`host`.
pub fn addresses(host: u8) -> BrokerAddresses {
    BrokerAddresses {
        api: ([192, 0, 2, host], 7400).into(),
        peer: ([192, 0, 2, host], 7401).into(),
    }
}

/// The command with which broker 1 creates the clusterset.
pub fn create_clusterset() -> Command {
    Command::CreateClusterset {
        clusterset: Label::parse("demo").expect("a label"),
        trust_domain: TrustDomain::parse("demo-1a2b").expect("a trust domain"),
        root: root(1),
        broker: 1,
        addresses: addresses(1),
    }
}

/// A clusterset with one member, which `choice` selects.
pub fn clusterset_of(choice: u8) -> State {
    let token = TokenId::from_bytes([1; 8]);
    let hash = [1; 32];
    let join = Join {
        token,
        hash,
        cluster: cluster(choice),
        description: description(START),
        replace: false,
        issued: Issued {
            certificate: Bytes::from_static(b"leaf"),
            key: fingerprint(2),
            root: fingerprint(1),
            not_after_ms: START + 3_600_000,
        },
        platform: None,
    };
    let create = Command::CreateToken {
        id: token,
        hash,
        cluster: cluster(choice),
        ttl_ms: 60_000,
        creator: None,
    };
    let mut state = State::default();
    let batch = Batch {
        unix_ms: START,
        commands: vec![create_clusterset(), create, Command::Join(Box::new(join))],
    };
    let verdicts = apply(&mut state, 1, batch).verdicts;
    assert!(verdicts.iter().all(Result::is_ok), "{verdicts:?}");
    state
}
