//! Messages of the tunnels, the brokers and the local sockets.

use bytes::Bytes;
use prost::Message;
use tombolo_broker::command::{Batch, BrokerAddresses, Command, RootRecord};
use tombolo_broker::shell::raft::message::pack;
use tombolo_broker::shell::raft::types::{EncodedBatch, Outcomes};
use tombolo_broker::state::{Class, State, apply};
use tombolo_broker::stored::{CommandResult, encode_batch, encode_state};
use tombolo_clusterset::{Export, Label};
use tombolo_fuzz::world;
use tombolo_trust::{Fingerprint, TokenId, TrustDomain};
use tombolo_tunnel::Refusal;
use tombolo_tunnel::capsule::{encode_capsule, encode_datagram};
use tombolo_tunnel::reply::Reply;
use tombolo_wire::{frame, v1};

use crate::Seed;

pub(crate) fn seeds() -> Vec<Seed> {
    let mut seeds = converted();
    seeds.extend(flows());
    seeds.extend(logs());
    seeds
}

fn converted() -> Vec<Seed> {
    let seed = |name, tag, message: Vec<u8>| Seed::tagged("wire_messages", name, tag, message);
    let key = v1::ServiceKey::from(&world::service(0));
    let locality = v1::Locality {
        region: "westeurope".to_owned(),
        zone: "westeurope-1".to_owned(),
        node: "node-1".to_owned(),
    };
    let slice = world::slice(1, 2);
    let far = v1::Endpoint {
        address: vec![0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1].into(),
        readiness: v1::Readiness::Terminating.into(),
        hostname: "db-0".to_owned(),
        zone: "z".to_owned(),
        node: "n".to_owned(),
        labels: Default::default(),
    };
    let mut twins = world::spec(0, 0);
    twins.ports.push(twins.ports[0].clone());
    let endless = v1::Drill {
        duration_ms: u64::MAX,
        ..world::drill(0, 1, 0)
    };
    let link = v1::Link {
        cluster: world::cluster(1).to_string(),
        state: v1::LinkState::Up.into(),
        rtt_us: 4_200,
        transport: "quic".to_owned(),
        peer: "192.0.2.1:7443".to_owned(),
        ..Default::default()
    };
    let listeners = v1::ListenersUpdate {
        whole: true,
        bound: vec![v1::Listener {
            address: "127.11.64.1:80".to_owned(),
            protocol: v1::Protocol::Tcp.into(),
            service: Some((&world::service(0)).into()),
            port: 80,
            serves: true,
            ..Default::default()
        }],
        unbound: vec![v1::ListenerPlace {
            address: "not an address".to_owned(),
            protocol: v1::Protocol::Udp.into(),
        }],
    };
    let imported = world::import(0, 1).clusters.remove(0);
    let long_name = v1::ServiceKey {
        namespace: "n".repeat(5_000),
        name: "Not-A-Label".to_owned(),
    };
    vec![
        seed("key", 0, key.encode_to_vec()),
        seed("key-too-long", 0, long_name.encode_to_vec()),
        seed("locality", 1, locality.encode_to_vec()),
        seed("endpoint-v6", 2, far.encode_to_vec()),
        seed("slice", 3, slice.encode_to_vec()),
        seed("port", 4, world::spec(0, 0).ports[0].encode_to_vec()),
        seed("spec", 5, world::spec(0, 0).encode_to_vec()),
        seed("spec-port-twice", 5, twins.encode_to_vec()),
        seed("export", 6, world::export(0, 0, 3).encode_to_vec()),
        seed("export-headless", 6, world::export(1, 3, 3).encode_to_vec()),
        seed("record", 7, world::record(0, 0, 2).encode_to_vec()),
        seed("member", 8, world::view(1, 0).encode_to_vec()),
        seed("import", 9, world::import(0, 1).encode_to_vec()),
        seed("own-export", 10, world::local_export(0, 2).encode_to_vec()),
        seed("drill", 11, world::drill(0, 1, 0).encode_to_vec()),
        seed("drill-endless", 11, endless.encode_to_vec()),
        seed("listeners", 12, listeners.encode_to_vec()),
        seed("link", 13, link.encode_to_vec()),
        seed("imported-cluster", 13, imported.encode_to_vec()),
    ]
}

fn flows() -> Vec<Seed> {
    let seed = |name, tag, bytes: &[u8]| Seed::tagged("tunnel_flow", name, tag, bytes);
    let header = v1::FlowHeader {
        service: Some((&world::service(0)).into()),
        port: 80,
        protocol: v1::Protocol::Tcp.into(),
        source: "spiffe://demo-1a2b/cluster/aks-west/ns/shop/sa/web".to_owned(),
        client: "10.1.0.7:40000".to_owned(),
        ..Default::default()
    };
    let headless = v1::FlowHeader {
        endpoint: vec![10, 2, 0, 7].into(),
        protocol: v1::Protocol::Udp.into(),
        http1: true,
        cluster: "east".to_owned(),
        ..header.clone()
    };
    let forged = v1::FlowHeader {
        source: "spiffe://demo-1a2b/cluster/eks-east/ns/shop/sa/web".to_owned(),
        ..header.clone()
    };
    let first_frame = |header: &v1::FlowHeader| frame::encode(header).unwrap();
    let refused = Reply::refused(Refusal::NotGranted, "not for you").to_wire();
    let connected = Reply::Connected {
        window: 16_384,
        datagram_flow: 9,
        handling: Default::default(),
    }
    .to_wire();
    let two = [encode_capsule(b"one").unwrap(), encode_capsule(b"").unwrap()].concat();
    vec![
        seed("header", 0, &first_frame(&header)),
        seed("header-headless-udp", 0, &first_frame(&headless)),
        seed("header-forged", 0, &first_frame(&forged)),
        seed("header-cut", 0, &first_frame(&header)[..20]),
        seed("frame-too-long", 0, &[0xff; 8]),
        seed("refused", 1, &frame::encode(&refused).unwrap()),
        seed("connected", 1, &frame::encode(&connected).unwrap()),
        seed("capsules", 2, &two),
        seed("capsule-impossible", 2, &[0xff, 0xff, 0]),
        seed("datagram", 3, &encode_datagram(15_293, b"payload")),
        seed("datagram-cut", 3, &[0xc2, 0x19]),
    ]
}

fn logs() -> Vec<Seed> {
    let seed = |name, tag, bytes: &[u8]| Seed::tagged("broker_log", name, tag, bytes);
    let found = Command::CreateClusterset {
        clusterset: Label::parse("demo").unwrap(),
        trust_domain: TrustDomain::parse("demo-1a2b").unwrap(),
        root: RootRecord {
            certificate: Bytes::from_static(b"root"),
            key: Fingerprint::from_bytes([1; 32]),
            wrapped: Bytes::from_static(b"wrapped"),
        },
        broker: 1,
        addresses: BrokerAddresses {
            api: ([192, 0, 2, 1], 7400).into(),
            peer: ([192, 0, 2, 1], 7401).into(),
        },
    };
    let token = Command::CreateToken {
        id: TokenId::from_bytes([1; 8]),
        hash: [2; 32],
        cluster: world::cluster(0),
        ttl_ms: 60_000,
        creator: None,
    };
    let upsert = Command::Upsert {
        epoch: 1,
        export: Box::new(Export::try_from(&world::export(0, 0, 2)).unwrap()),
    };
    let batch = |commands: Vec<Command>| Batch {
        unix_ms: 1_800_000_000_000,
        commands,
    };
    let first_batch = batch(vec![found, token, upsert, Command::Tick]);
    let mut state = State::default();
    apply(&mut state, 1, first_batch.clone());
    let refusal = CommandResult::Refused {
        class: Class::Denied,
        message: "no".to_owned(),
    };
    let outcomes = [
        CommandResult::Done(tombolo_broker::command::Reply::Granted { epoch: 7 }),
        refusal,
    ];
    let encoded = EncodedBatch(encode_batch(&first_batch));
    vec![
        seed("create-clusterset", 0, &encode_batch(&first_batch)),
        seed("empty", 0, &encode_batch(&batch(Vec::new()))),
        seed("of-a-later-format", 0, &[8, 99]),
        seed("snapshot", 1, &encode_state(&state)),
        seed("outcomes", 2, &CommandResult::encode_all(&outcomes)),
        seed("raft-entry", 3, &pack(&encoded).unwrap().encode_to_vec()),
        seed(
            "raft-outcomes",
            3,
            &pack(&Outcomes(outcomes.to_vec())).unwrap().encode_to_vec(),
        ),
    ]
}
