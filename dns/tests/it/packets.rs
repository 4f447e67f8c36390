//! Tests of packets: both parsers agree, answers match the reference, sizes stay within limits, and arbitrary input is harmless.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use hickory_proto::op::{Edns, Message, OpCode, ResponseCode};
use hickory_proto::rr::rdata::opt::EdnsOption;
use hickory_proto::rr::{Record, RecordType};
use hickory_proto::serialize::binary::BinEncodable;
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_dns::answer::Rcode;
use tombolo_dns::edns::{OPT_OCTETS, Transport};
use tombolo_dns::fast::{self, Scratch};
use tombolo_dns::plain;
use tombolo_dns::respond::{Reply, Responder, answer_without_records, client_limit};
use tombolo_dns::zone::Zone;

use crate::answers::{ask_packet, query};
use crate::fixture::{EKS, HERE, import, port, shop, snapshot, zone};
use crate::reference::expected;

static SHOP: LazyLock<Zone> = LazyLock::new(|| zone(&shop(), &[]));

/// 200 endpoints: 3.2 kB of A records, and more of SRV.
static LARGE: LazyLock<Zone> = LazyLock::new(|| {
    let addresses = |net: u8| (0..100_u8).map(|n| format!("10.{net}.0.{n}")).collect::<Vec<_>>();
    let here = addresses(1);
    let there = addresses(2);
    let texts = |list: &'static [String]| list.iter().map(String::as_str).collect::<Vec<_>>();
    let here = texts(here.leak());
    let there = texts(there.leak());
    zone(
        &snapshot([import(
            "shop/ledger",
            &[],
            &[port("http", Protocol::Tcp, 80)],
            &[(HERE, &here), (EKS, &there)],
        )]),
        &[],
    )
});

pub(crate) const LEDGER: &str = "ledger.shop.svc.clusterset.local.";

fn with_edns(name: &str, rtype: RecordType, payload: u16) -> Message {
    let mut message = query(name, rtype);
    let mut edns = Edns::new();
    edns.set_max_payload(payload).set_dnssec_ok(true);
    message.edns = Some(edns);
    message
}

pub(crate) fn responder(transport: Transport) -> Responder<StdRng> {
    Responder::new(transport, false, StdRng::seed_from_u64(1))
}

/// Returns whether the fast parser accepts `packet`. If it does, the full parser must return the same.
fn parsers_agree(packet: &[u8]) -> bool {
    let mut quick = Scratch::default();
    let mut slow = Scratch::default();
    let Some(query) = fast::parse(packet, &mut quick) else {
        return false;
    };
    let other = plain::parse(packet, &mut slow).unwrap();
    assert_eq!(query, other);
    assert_eq!(query.question(&quick), other.question(&slow));
    true
}

fn sorted(records: &[Record]) -> Vec<String> {
    let mut lines: Vec<_> = records
        .iter()
        .map(|record| record.to_string().to_lowercase())
        .collect();
    lines.sort();
    lines
}

/// Checks that `found`, an answer of `octets` octets, contains all of `expected`, or as much as fits into `limit`.
fn check(found: &Message, expected: &Message, octets: usize, limit: usize) {
    let mut metadata = found.metadata;
    metadata.truncation = false;
    assert_eq!(metadata, expected.metadata);
    assert_eq!(found.queries, expected.queries);
    assert!(found.queries[0].name().eq_case(expected.queries[0].name()));
    let opt = |message: &Message| message.edns.as_ref().map(ToString::to_string);
    assert_eq!(opt(found), opt(expected));
    assert_eq!(sorted(&found.authorities), sorted(&expected.authorities));
    let largest = |records: &[Record]| {
        let data = records.iter().map(|record| record.data.to_bytes().unwrap().len());
        12 + data.max().unwrap_or(0)
    };
    let answers = sorted(&found.answers);
    let all = sorted(&expected.answers);
    if found.metadata.truncation {
        assert!(answers.len() < all.len() && answers.iter().all(|line| all.contains(line)));
        assert!(
            octets + largest(&expected.answers) > limit,
            "another record would fit"
        );
        assert!(found.additionals.is_empty());
        return;
    }
    assert_eq!(answers, all);
    // Additional addresses are complete sets: a client would take a partial set for the complete one.
    let sets = |message: &Message| -> BTreeMap<String, Vec<String>> {
        let mut sets = BTreeMap::<_, Vec<_>>::new();
        for record in &message.additionals {
            let set = format!("{} {}", record.name, record.record_type()).to_lowercase();
            sets.entry(set).or_default().push(record.data.to_string());
        }
        sets.values_mut().for_each(|addresses| addresses.sort());
        sets
    };
    let given = sets(found);
    let all = sets(expected);
    assert!(given.iter().all(|(name, addresses)| all[name] == *addresses));
    assert!(limit < 65_535 || given == all);
}

/// Existing names and similar ones.
fn names() -> impl Strategy<Value = String> {
    let label = prop::sample::select(vec![
        "clusterset",
        "local",
        "svc",
        "shop",
        "six",
        "checkout",
        "Ledger",
        "pods",
        "many",
        "ledger-0",
        "p-0",
        "eks-us-east-1",
        "aks-westeurope",
        "gke-us-central1",
        "_http",
        "_tcp",
        "_UDP",
        "dns-version",
        "dns",
        "ns",
        "10-2-0-7",
        "conformance",
        "draining",
        "idle",
        "in-addr",
        "arpa",
        "127",
        "11",
        "64",
        "1",
    ]);
    let tail = prop::sample::select(vec![
        "svc.clusterset.local.",
        "ClusterSet.Local.",
        "shop.svc.clusterset.local.",
        "",
    ]);
    (prop::collection::vec(label, 0..6), tail).prop_map(|(labels, tail)| {
        let name = labels.iter().map(|label| format!("{label}.")).collect::<String>() + tail;
        if name.is_empty() { ".".to_owned() } else { name }
    })
}

fn rtypes() -> impl Strategy<Value = RecordType> {
    prop_oneof![
        prop::sample::select(vec![1_u16, 28, 33, 16, 2, 6, 12, 255, 252, 251, 15, 41])
            .prop_map(RecordType::from),
        any::<u16>().prop_map(RecordType::from),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn answers_match_the_reference(
        name in names(), rtype in rtypes(), payload in prop::option::of(any::<u16>()), large: bool, tcp: bool, flags: [bool; 4],
    ) {
        let mut message = match payload {
            Some(payload) => with_edns(&name, rtype, payload),
            None => query(&name, rtype),
        };
        message.metadata.recursion_desired = flags[0];
        message.metadata.checking_disabled = flags[1];
        message.metadata.authentic_data = flags[2];
        if let (Some(edns), false) = (&mut message.edns, flags[3]) {
            edns.set_dnssec_ok(false);
        }
        let zone = if large { &*LARGE } else { &*SHOP };
        let transport = if tcp { Transport::Tcp } else { Transport::Udp };
        let packet = message.to_vec().unwrap();
        assert!(parsers_agree(&packet), "an ordinary query");
        let mut out = Vec::new();
        responder(transport).respond(zone, &packet, &mut out);
        let found = Message::from_vec(&out).unwrap();
        check(&found, &expected(zone, &message), out.len(), client_limit(&packet, transport));
    }

    #[test]
    fn random_packets_are_harmless(packet in prop::collection::vec(any::<u8>(), 0..700), tcp: bool) {
        check_harmless(&packet, tcp);
    }

    #[test]
    fn damaged_queries_are_harmless(
        name in names(), rtype in rtypes(), edns: bool, cut in any::<prop::sample::Index>(), at in any::<prop::sample::Index>(),
        octet: u8, tcp: bool,
    ) {
        let message = if edns { with_edns(&name, rtype, 1232) } else { query(&name, rtype) };
        let whole = message.to_vec().unwrap();
        check_harmless(&whole[..cut.index(whole.len() + 1)], tcp);
        let mut changed = whole.clone();
        changed[at.index(whole.len())] = octet;
        check_harmless(&changed, tcp);
        let mut longer = whole;
        longer.push(octet);
        check_harmless(&longer, tcp);
    }
}

/// Checks that `packet` causes no panic and no answer over the limit, and that both parsers agree on it.
fn check_harmless(packet: &[u8], tcp: bool) {
    let transport = if tcp { Transport::Tcp } else { Transport::Udp };
    let mut out = Vec::new();
    let reply = responder(transport).respond(&SHOP, packet, &mut out);
    if let Reply::Done(_) = reply {
        assert!(out.len() <= if tcp { 65_535 } else { 1_232 });
        assert_eq!(out[..2], packet[..2]);
        Message::from_vec(&out).unwrap();
    }
    parsers_agree(packet);
}

#[test]
fn edns_payload_below_512_octets_means_512() {
    let mut packet = with_edns(LEDGER, RecordType::A, 1232).to_vec().unwrap();
    // The payload size is in the class field (RFC 6891 §6.1.2).
    let at = packet.len() - OPT_OCTETS + 3;
    packet[at..at + 2].copy_from_slice(&208_u16.to_be_bytes());
    assert!(parsers_agree(&packet));
    assert_eq!(client_limit(&packet, Transport::Udp), 512);
}

#[test]
fn invalid_queries_get_an_error_or_no_reply() {
    let valid = query(LEDGER, RecordType::A).to_vec().unwrap();
    let edit = |at: usize, octet: u8| {
        let mut packet = valid.clone();
        packet[at] = octet;
        packet
    };
    let table: &[(&str, Vec<u8>, Option<ResponseCode>)] = &[
        ("empty", vec![], None),
        ("eleven octets", valid[..11].to_vec(), None),
        ("a response", edit(2, 0x81), None),
        ("STATUS", edit(2, 0x10), Some(ResponseCode::NotImp)),
        ("NOTIFY", edit(2, 0x20), Some(ResponseCode::NotImp)),
        ("UPDATE", edit(2, 0x28), Some(ResponseCode::NotImp)),
        ("no question", edit(5, 0), Some(ResponseCode::FormErr)),
        ("two questions", edit(5, 2), Some(ResponseCode::FormErr)),
        ("cut", valid[..20].to_vec(), Some(ResponseCode::FormErr)),
        (
            "trailing octets",
            [&valid[..], &[0]].concat(),
            Some(ResponseCode::FormErr),
        ),
        ("a pointer to itself", edit(12, 0xc0), Some(ResponseCode::FormErr)),
    ];
    for (about, packet, expected) in table {
        for transport in [Transport::Udp, Transport::Tcp] {
            let answer = ask_packet(&SHOP, packet, transport);
            assert_eq!(
                answer.map(|answer| answer.metadata.response_code),
                *expected,
                "{about}"
            );
        }
    }
}

#[test]
fn prefixes_of_a_query_are_harmless() {
    let packet = with_edns(LEDGER, RecordType::SRV, 4096).to_vec().unwrap();
    for end in 0..packet.len() {
        let answer = ask_packet(&SHOP, &packet[..end], Transport::Udp);
        let expected = (end >= 12).then_some(ResponseCode::FormErr);
        assert_eq!(
            answer.map(|answer| answer.metadata.response_code),
            expected,
            "{end} octets"
        );
    }
}

#[test]
fn answer_size_follows_edns_and_truncated_answer_has_opt() {
    let table: &[(Option<u16>, usize)] = &[
        (None, 512),
        (Some(0), 512),
        (Some(512), 512),
        (Some(1000), 1000),
        (Some(1232), 1232),
        (Some(65535), 1232),
    ];
    for (payload, limit) in table {
        for rtype in [RecordType::A, RecordType::SRV] {
            let message = match payload {
                Some(payload) => with_edns(LEDGER, rtype, *payload),
                None => query(LEDGER, rtype),
            };
            let mut out = Vec::new();
            let packet = message.to_vec().unwrap();
            responder(Transport::Udp).respond(&LARGE, &packet, &mut out);
            assert!(
                out.len() <= *limit && out.len() > limit / 2,
                "{payload:?}: {} octets",
                out.len()
            );
            let answer = Message::from_vec(&out).unwrap();
            assert!(
                answer.metadata.truncation && !answer.answers.is_empty() && answer.additionals.is_empty()
            );
            assert_eq!(answer.edns.is_some(), payload.is_some());
            if let Some(edns) = answer.edns {
                assert_eq!(
                    (edns.max_payload(), edns.version(), edns.flags().dnssec_ok),
                    (1232, 0, true)
                );
            }
            let whole = ask_packet(&LARGE, &packet, Transport::Tcp).unwrap();
            assert!(!whole.metadata.truncation);
            assert_eq!(whole.answers.len(), 200);
        }
    }
}

/// `hickory-proto` compresses at most 120 names of a message, so its encoding of this answer would not fit.
#[test]
fn large_tcp_answer_is_complete_with_unknown_edns_options() {
    let hosts: Vec<String> = (0..600_u16)
        .map(|n| format!("10.1.{}.{}", n / 250, n % 250))
        .collect();
    let texts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let ports = [port("http", Protocol::Tcp, 80)];
    let zone = zone(
        &snapshot([import("shop/ledger", &[], &ports, &[(HERE, &texts)])]),
        &[],
    );
    let mut message = with_edns(LEDGER, RecordType::SRV, 1232);
    // NSID (RFC 5001), an option that this server does not support.
    message
        .edns
        .as_mut()
        .unwrap()
        .options_mut()
        .insert(EdnsOption::Unknown(3, Vec::new()));
    let packet = message.to_vec().unwrap();
    assert!(!parsers_agree(&packet), "not an ordinary query");
    let answer = ask_packet(&zone, &packet, Transport::Tcp).unwrap();
    assert!(!answer.metadata.truncation);
    assert_eq!(answer.answers.len(), expected(&zone, &message).answers.len());
}

#[test]
fn answer_without_records_keeps_opt_and_is_not_longer_than_query() {
    for message in [
        query(LEDGER, RecordType::A),
        with_edns(LEDGER, RecordType::A, 4096),
    ] {
        let packet = message.to_vec().unwrap();
        let mut out = Vec::new();
        assert!(answer_without_records(
            &packet,
            Rcode::ServFail,
            false,
            true,
            &mut out
        ));
        assert!(out.len() <= packet.len());
        let answer = Message::from_vec(&out).unwrap();
        assert_eq!(answer.metadata.response_code, ResponseCode::ServFail);
        assert_eq!(answer.edns.is_some(), message.edns.is_some());
    }
}

#[test]
fn unknown_edns_version_gets_badvers() {
    let mut message = with_edns(LEDGER, RecordType::A, 1232);
    message.edns.as_mut().unwrap().set_version(1);
    let answer = ask_packet(&SHOP, &message.to_vec().unwrap(), Transport::Udp).unwrap();
    // Code 16 is BADVERS in an OPT record and BADSIG elsewhere.
    assert_eq!(u16::from(answer.metadata.response_code), 16);
    assert_eq!(answer.edns.unwrap().version(), 0);
    assert!(answer.answers.is_empty());
}

#[test]
fn two_opt_records_get_formerr() {
    let mut packet = with_edns(LEDGER, RecordType::A, 1232).to_vec().unwrap();
    let opt = packet[packet.len() - 11..].to_vec();
    packet.extend_from_slice(&opt);
    packet[11] = 2;
    let answer = ask_packet(&SHOP, &packet, Transport::Udp).unwrap();
    assert_eq!(answer.metadata.response_code, ResponseCode::FormErr);
}

#[test]
fn records_are_shuffled_and_truncation_is_fair() {
    let packet = query(LEDGER, RecordType::A).to_vec().unwrap();
    let mut responder = responder(Transport::Udp);
    let mut seen = BTreeSet::new();
    let mut firsts = BTreeSet::new();
    for _ in 0..200 {
        let mut out = Vec::new();
        responder.respond(&LARGE, &packet, &mut out);
        let answer = Message::from_vec(&out).unwrap();
        assert_eq!(answer.metadata.op_code, OpCode::Query);
        firsts.insert(answer.answers[0].data.to_string());
        seen.extend(answer.answers.iter().map(|record| record.data.to_string()));
    }
    assert_eq!(seen.len(), 200);
    assert!(firsts.len() > 50);
}
