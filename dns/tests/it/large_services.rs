//! Services with more endpoints than fit into an answer: each answer contains a random subset.

use std::collections::BTreeSet;

use hickory_proto::op::Message;
use hickory_proto::rr::RecordType;
use rand::rngs::StdRng;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_dns::edns::Transport;
use tombolo_dns::respond::Responder;
use tombolo_dns::zone::Zone;

use crate::answers::{ask_packet, query};
use crate::fixture::{EKS, HERE, import, port, snapshot, zone};
use crate::packets::{LEDGER, responder};

/// Queries [`LEDGER`] over TCP and returns the data of all records. The answer must not be truncated.
fn query_ledger(responder: &mut Responder<StdRng>, zone: &Zone, rtype: RecordType) -> BTreeSet<String> {
    let mut out = Vec::new();
    responder.respond(zone, &query(LEDGER, rtype).to_vec().unwrap(), &mut out);
    let answer = Message::from_vec(&out).unwrap();
    assert!(
        !answer.metadata.truncation,
        "a TCP client cannot retry for a larger answer"
    );
    let data = answer.answers.iter().map(|record| record.data.to_string());
    data.collect()
}

#[test]
fn large_service_gets_random_addresses_in_each_answer() {
    let pods = |net: u8| -> Vec<String> {
        let pod = |n: u16| format!("10.{net}.{}.{}", n / 250, n % 250);
        (0..1_250).map(pod).collect()
    };
    let here = pods(1);
    let there = pods(2);
    let here: Vec<&str> = here.iter().map(String::as_str).collect();
    let there: Vec<&str> = there.iter().map(String::as_str).collect();
    let http = [port("http", Protocol::Tcp, 80)];
    let ledger = import("shop/ledger", &[], &http, &[(HERE, &here), (EKS, &there)]);
    let zone = zone(&snapshot([ledger]), &[]);
    let mut responder = responder(Transport::Tcp);
    let mut seen = BTreeSet::new();
    for _ in 0..50 {
        let records = query_ledger(&mut responder, &zone, RecordType::A);
        assert_eq!(records.len(), 1_000);
        let share = records
            .iter()
            .filter(|address| address.starts_with("10.1."))
            .count();
        assert!((499..=501).contains(&share), "{share} of the first cluster");
        seen.extend(records);
    }
    assert_eq!(seen.len(), 2_500);
}

#[test]
fn large_service_gets_random_srv_records_in_each_answer() {
    let pods: Vec<String> = (0..900_u16)
        .map(|n| format!("10.1.{}.{}", n / 250, n % 250))
        .collect();
    let pods: Vec<&str> = pods.iter().map(String::as_str).collect();
    let ports = [port("http", Protocol::Tcp, 80), port("admin", Protocol::Tcp, 81)];
    let ledger = import("shop/ledger", &[], &ports, &[(HERE, &pods)]);
    let zone = zone(&snapshot([ledger]), &[]);
    let mut responder = responder(Transport::Tcp);
    let mut seen = BTreeSet::new();
    for _ in 0..30 {
        let records = query_ledger(&mut responder, &zone, RecordType::SRV);
        assert!((500..900).contains(&records.len()));
        let target = |data: &String| data.rsplit(' ').next().unwrap().to_owned();
        seen.extend(records.iter().map(target));
    }
    assert_eq!(seen.len(), 900);

    let packet = query(LEDGER, RecordType::SRV).to_vec().unwrap();
    let answer = ask_packet(&zone, &packet, Transport::Tcp).unwrap();
    let given = answer.additionals.iter().map(|record| record.name.to_string());
    let given: Vec<String> = given.collect();
    assert_eq!(
        given.len(),
        given.iter().collect::<BTreeSet<_>>().len(),
        "no duplicates"
    );
    let records: Vec<String> = answer
        .answers
        .iter()
        .map(|record| record.data.to_string())
        .collect();
    assert!(
        !given.is_empty()
            && given
                .iter()
                .all(|name| records.iter().any(|srv| srv.ends_with(name)))
    );
}

#[test]
fn large_dual_stack_service_lists_the_same_hosts_in_a_and_aaaa() {
    let addresses = |n: u16| {
        [
            format!("10.1.{}.{}", n / 250, n % 250),
            format!("fd00::{:x}", n + 1),
        ]
    };
    let pods: Vec<String> = (0..1_200)
        .flat_map(|n| addresses(n).map(|address| format!("h-{n}@{address}")))
        .collect();
    let pods: Vec<&str> = pods.iter().map(String::as_str).collect();
    let http = [port("http", Protocol::Tcp, 80)];
    let ledger = import("shop/ledger", &[], &http, &[(EKS, &pods)]);
    let zone = zone(&snapshot([ledger]), &[]);
    let mut responder = responder(Transport::Tcp);
    let [v4, v6] = [RecordType::A, RecordType::AAAA].map(|rtype| {
        let records = query_ledger(&mut responder, &zone, rtype);
        let is_named = |n: &u16| addresses(*n).iter().any(|address| records.contains(address));
        (0..1_200).filter(is_named).collect::<Vec<u16>>()
    });
    assert_eq!((v4.len(), v4), (1_000, v6));
}
