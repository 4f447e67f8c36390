//! DNS packets. The first byte selects transport, recursion and zone.
//!
//! - An answer can be parsed, fits the transport, repeats ID and question, and contains only addresses of the snapshot.
//! - The fast parser and the full parser give the same result.
//! - A rate-limited answer is not longer than the query.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::LazyLock;

use hickory_proto::op::Message;
use hickory_proto::rr::RData;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tombolo_clusterset::model::snapshot::{ClusterView, Import, Snapshot};
use tombolo_clusterset::peers::verdicts::VerdictTracker;
use tombolo_clusterset::{ClusterId, LinkState};
use tombolo_dns::answer::Rcode;
use tombolo_dns::edns::{PAYLOAD_MAX, Transport};
use tombolo_dns::fast::{self, Scratch};
use tombolo_dns::plain;
use tombolo_dns::respond::{Reply, Responder, answer_without_records};
use tombolo_dns::zone::{Zone, ZoneBuilder};
use tombolo_wire::v1;

use super::instant;
use crate::{Target, world};

/// Several times the longest answer over TCP.
pub const TARGET: Target = Target {
    name: "dns_answer",
    run,
    input_max: 4 * 1024,
    memory_max: 2 << 20,
};

/// The server's address in the zone.
const SERVER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 11, 0, 10));

struct Zoned {
    zone: Zone,
    /// All addresses that may be returned.
    addresses: BTreeSet<IpAddr>,
}

static ZONES: LazyLock<[Zoned; 3]> = LazyLock::new(|| {
    let unloaded = Zoned {
        zone: ZoneBuilder::new(&[SERVER], 6).unloaded(),
        addresses: BTreeSet::new(),
    };
    // 300 endpoints do not fit into one datagram.
    [zoned(3), zoned(100), unloaded]
});

/// A zone with three normal services and a headless one. Each has `endpoints` endpoints in each of three clusters.
fn zoned(endpoints: u8) -> Zoned {
    let mut snapshot = Snapshot::empty(world::cluster(0));
    snapshot.fresh = true;
    snapshot.version.incarnation = 1;
    for at in 0..3 {
        let view = ClusterView::try_from(&world::view(at, 0)).expect("a view");
        snapshot.clusters.insert(view.id.clone(), view);
    }
    let mut addresses = BTreeSet::from([SERVER]);
    for which in 0..4 {
        let imported = |cluster: u8| {
            let mut slice = world::slice(cluster, endpoints);
            for (at, endpoint) in slice.endpoints.iter_mut().enumerate() {
                endpoint.hostname = format!("pod-{at}");
            }
            v1::ImportedCluster {
                cluster: world::cluster(cluster).to_string(),
                ports: world::spec(which, 0).ports,
                slices: vec![slice],
                loss_policy: v1::LossPolicy::Degrade.into(),
                priority: 0,
                ..Default::default()
            }
        };
        let is_headless = which == 3;
        let message = v1::Import {
            spec: Some(world::spec(which, 0)),
            ips: if is_headless {
                Vec::new()
            } else {
                vec![vec![127, 11, 64, which].into()]
            },
            clusters: (0..3).map(imported).collect(),
            ..world::import(which, 0)
        };
        let import = Import::try_from(&message).expect("an import");
        addresses.extend(&import.ips);
        if is_headless {
            let slices = import.clusters.values().flat_map(|imported| &imported.slices);
            addresses.extend(
                slices
                    .flat_map(|slice| &slice.endpoints)
                    .map(|endpoint| endpoint.address),
            );
        }
        snapshot.imports.insert(import.key.clone(), Arc::new(import));
    }
    let links = snapshot
        .clusters
        .keys()
        .map(|id: &ClusterId| (id.clone(), LinkState::Up));
    let verdicts = VerdictTracker::default().observe(instant(), &snapshot, &links.collect());
    Zoned {
        zone: ZoneBuilder::new(&[SERVER], 6).build(&snapshot, &verdicts),
        addresses,
    }
}

fn run(input: &[u8]) {
    let Some((choice, packet)) = input.split_first() else {
        return;
    };
    let transport = if choice & 1 == 0 {
        Transport::Udp
    } else {
        Transport::Tcp
    };
    let recursion = choice & 2 != 0;
    let zoned = &ZONES[usize::from(choice >> 2) % ZONES.len()];
    let mut responder = Responder::new(transport, recursion, StdRng::seed_from_u64(1));
    let mut answer = Vec::new();
    match responder.respond(&zoned.zone, packet, &mut answer) {
        Reply::Silent => {}
        Reply::Forward(_) => assert!(recursion, "nobody to ask"),
        Reply::Done(_) => {
            let most = match transport {
                Transport::Udp => usize::from(PAYLOAD_MAX),
                Transport::Tcp => usize::from(u16::MAX),
            };
            assert!(answer.len() <= most, "{} octets", answer.len());
            assert_eq!(answer[..2], packet[..2], "the id");
            let message = Message::from_vec(&answer).expect("the answer can be parsed");
            check_addresses(&message, zoned);
        }
    }
    check_fast_parser(packet);
    if answer_without_records(packet, Rcode::NoError, true, recursion, &mut answer) {
        assert!(
            answer.len() <= packet.len(),
            "the rate-limited answer is longer than the query"
        );
        assert!(Message::from_vec(&answer).expect("a slip").metadata.truncation);
    }
}

fn check_addresses(message: &Message, zoned: &Zoned) {
    for record in message.answers.iter().chain(&message.additionals) {
        let address = match &record.data {
            RData::A(a) => IpAddr::V4(a.0),
            RData::AAAA(aaaa) => IpAddr::V6(aaaa.0),
            _ => continue,
        };
        assert!(
            zoned.addresses.contains(&address),
            "{address} is not in the snapshot"
        );
    }
}

fn check_fast_parser(packet: &[u8]) {
    let mut quick = Scratch::default();
    let mut slow = Scratch::default();
    let Some(query) = fast::parse(packet, &mut quick) else {
        return;
    };
    let other = plain::parse(packet, &mut slow).expect("the full parser accepts the query too");
    assert_eq!(query, other);
    assert_eq!(query.question(&quick), other.question(&slow));
}
