//! Commands for the tests.

use super::*;

pub(crate) const NOW: u64 = 1_800_000_000_000;
pub(crate) const MONTH: u64 = 30 * 24 * 3600 * 1000;

pub(crate) fn cluster(text: &str) -> ClusterId {
    ClusterId::parse(text).unwrap()
}

pub(crate) fn service(text: &str) -> ServiceKey {
    ServiceKey::parse(text).unwrap()
}

pub(crate) fn addresses(broker: u64) -> BrokerAddresses {
    let address = |port| ([127, 10, 0, u8::try_from(broker).unwrap()], port).into();
    BrokerAddresses {
        api: address(7400),
        peer: address(7401),
    }
}

pub(crate) fn root(byte: u8) -> RootRecord {
    let bytes = Bytes::from(vec![byte; 4]);
    RootRecord {
        certificate: bytes.clone(),
        key: Fingerprint::from_bytes([byte; 32]),
        wrapped: bytes,
    }
}

pub(crate) fn issued(byte: u8, root: u8) -> Issued {
    Issued {
        certificate: Bytes::from(vec![byte; 3]),
        key: Fingerprint::from_bytes([byte; 32]),
        root: Fingerprint::from_bytes([root; 32]),
        not_after_ms: NOW + MONTH,
    }
}

pub(crate) fn token(byte: u8) -> TokenId {
    TokenId::from_bytes([byte; 8])
}

pub(crate) fn hash(byte: u8) -> [u8; 32] {
    *SecretHash::of(&token(byte), &[byte]).as_bytes()
}

pub(crate) fn describe(network: &str) -> Description {
    Description {
        locality: Locality::default(),
        network: Label::parse(network).unwrap(),
        gateways: Vec::new(),
        network_gateways: Vec::new(),
        ingresses: Vec::new(),
        unix_ms: NOW,
    }
}

pub(crate) fn create(byte: u8, name: &str) -> Command {
    Command::CreateToken {
        id: token(byte),
        hash: hash(byte),
        cluster: cluster(name),
        ttl_ms: 60_000,
        creator: None,
    }
}

pub(crate) fn join(byte: u8, name: &str) -> Command {
    Command::Join(Box::new(Join {
        token: token(byte),
        hash: hash(byte),
        cluster: cluster(name),
        description: describe(name),
        replace: false,
        issued: issued(byte, 1),
        platform: None,
    }))
}

pub(crate) fn replace(mut command: Command) -> Command {
    if let Command::Join(join) = &mut command {
        join.replace = true;
    }
    command
}

pub(crate) fn open(name: &str, held: u64) -> Command {
    Command::OpenPublish {
        cluster: cluster(name),
        held,
        description: describe(name),
    }
}

pub(crate) fn export(name: &str, key: &str, endpoints: usize) -> Export {
    let endpoint = Endpoint {
        address: [127, 0, 0, 1].into(),
        readiness: Readiness::Ready,
        hostname: None,
        zone: String::new(),
        node: String::new(),
        labels: Default::default(),
    };
    let port = |number| SlicePort {
        name: String::new(),
        protocol: Protocol::Tcp,
        port: number,
    };
    Export {
        key: service(key),
        cluster: cluster(name),
        uid: format!("{name}/{key}"),
        claimed_created_ms: 7,
        spec: ServiceSpec {
            service_type: ServiceType::ClusterSetIp,
            ports: vec![ServicePort {
                name: String::new(),
                protocol: Protocol::Tcp,
                port: 80,
                app_protocol: String::new(),
            }],
            ip_families: vec![IpFamily::V4],
            session_affinity: SessionAffinity::None,
            session_affinity_timeout_seconds: None,
            internal_traffic_policy: String::new(),
            traffic_distribution: String::new(),
            labels: Default::default(),
            annotations: Default::default(),
        },
        loss_policy: LossPolicy::Degrade,
        priority: Default::default(),
        slices: vec![EndpointSlice {
            name: "a".to_owned(),
            family: IpFamily::V4,
            ports: vec![port(8080)],
            endpoints: vec![endpoint; endpoints],
        }],
        capacity: None,
    }
}

pub(crate) fn upsert(name: &str, key: &str, epoch: u64) -> Command {
    upsert_of(name, key, epoch, 1)
}

pub(crate) fn upsert_of(name: &str, key: &str, epoch: u64, endpoints: usize) -> Command {
    Command::Upsert {
        epoch,
        export: Box::new(export(name, key, endpoints)),
    }
}

/// The effect of a publish request that proposes `command`.
pub(crate) fn proposal(command: Command) -> RequestEffect {
    RequestEffect::Proposal(Proposal {
        sequence: None,
        key: None,
        command: Box::new(command),
    })
}

pub(crate) fn drill(target: &str, from: &str, key: &str) -> Drill {
    Drill {
        id: DrillId(0),
        kind: DrillKind::ClusterDown,
        target: cluster(target),
        from: cluster(from),
        service: service(key),
        port: None,
        http_get: None,
        rate_per_second: 10,
        baseline: Duration::from_secs(2),
        duration: Duration::from_secs(3),
        recovery: Duration::from_secs(1),
        real: false,
    }
}

pub(crate) fn http_fault(from: &str, key: &str) -> Drill {
    let share = |steps| Share::of_steps(steps).unwrap();
    Drill {
        kind: DrillKind::HttpFault(HttpFault {
            status: Some(503),
            delay: Duration::from_millis(100),
            share: share(2_000),
            error_budget: share(100),
        }),
        http_get: Some("/".to_owned()),
        ..drill(from, from, key)
    }
}

pub(crate) fn start(drill: Drill) -> Command {
    Command::StartDrill {
        drill: Box::new(drill),
        force: false,
        starter: None,
    }
}

/// The format of a log entry with `command`. It is the first field of the message.
pub(crate) fn format_of(command: &Command) -> u8 {
    let batch = Batch {
        unix_ms: NOW,
        commands: vec![command.clone()],
    };
    let stored = encode_batch(&batch);

    assert_eq!(decode_batch(stored.clone()), Ok(batch));
    stored[1]
}
