//! Tests of which endpoints are listed (verdicts, stand-ins, ports), and of incremental zone builds.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use proptest::prelude::*;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::lease::Lease;
use tombolo_clusterset::peers::reachability::LinkState;
use tombolo_clusterset::{Import, Label, LossPolicy, Snapshot, VerdictTracker};
use tombolo_dns::name::Builder;
use tombolo_dns::zone::{Zone, ZoneBuilder};

use crate::answers::{Expect, ask, check};
use crate::fixture::{EKS, GKE, HERE, id, import, ip, port, shop, snapshot, zone};

/// The addresses that DNS lists for `shop/ledger`.
fn ledger_addresses(snapshot: &Snapshot, links: &[(&str, LinkState)]) -> Vec<String> {
    let answer = ask(
        &zone(snapshot, links),
        "ledger.shop.svc.clusterset.local.",
        RecordType::A,
    );
    let mut addresses: Vec<_> = answer
        .answers
        .iter()
        .map(|record| record.data.to_string())
        .collect();
    addresses.sort();
    addresses
}

#[test]
fn verdicts_decide_which_endpoints_are_listed() {
    let http = port("http", Protocol::Tcp, 80);
    let ledger = |here: &[&'static str], policy| {
        let mut ledger = import(
            "shop/ledger",
            &[],
            std::slice::from_ref(&http),
            &[(HERE, here), (EKS, &["10.2.0.1"]), (GKE, &["10.3.0.1~"])],
        );
        ledger
            .clusters
            .values_mut()
            .for_each(|cluster| cluster.loss_policy = policy);
        snapshot([ledger])
    };
    let lost = |mut snapshot: Snapshot| {
        snapshot
            .clusters
            .values_mut()
            .for_each(|view| view.lease = Lease::Lost);
        snapshot
    };
    let evicted = |mut snapshot: Snapshot| {
        snapshot.clusters.remove(EKS);
        snapshot
    };
    use LossPolicy::{Degrade, Keep, Withdraw};
    let local: &[&str] = &["10.1.0.1"];
    let down = [(EKS, LinkState::Down)];
    let up = [(EKS, LinkState::Up)];
    type Row<'a> = (&'a str, Snapshot, &'a [(&'a str, LinkState)], &'a [&'a str]);
    let table: &[Row<'_>] = &[
        ("all well", ledger(local, Degrade), &up, &["10.1.0.1", "10.2.0.1"]),
        (
            "link lost: not used while there are others",
            ledger(local, Degrade),
            &down,
            &["10.1.0.1"],
        ),
        (
            "link lost: last resort",
            ledger(&[], Degrade),
            &down,
            &["10.2.0.1"],
        ),
        (
            "lease lost, link up",
            lost(ledger(local, Degrade)),
            &up,
            &["10.1.0.1", "10.2.0.1"],
        ),
        (
            "both lost, within the grace",
            lost(ledger(&[], Degrade)),
            &down,
            &["10.2.0.1"],
        ),
        (
            "policy withdraw: withdrawn when one signal is lost",
            ledger(&[], Withdraw),
            &down,
            &[],
        ),
        (
            "policy keep: last resort without a time limit",
            lost(ledger(&[], Keep)),
            &down,
            &["10.2.0.1"],
        ),
        ("evicted", evicted(ledger(&[], Keep)), &up, &[]),
    ];
    for (about, snapshot, links, expected) in table {
        assert_eq!(ledger_addresses(snapshot, links), *expected, "{about}");
    }
    let without_it = zone(&evicted(ledger(&[], Keep)), &[]);
    check(
        &without_it,
        "10-2-0-1.eks-us-east-1.ledger.shop.svc.clusterset.local.",
        RecordType::A,
        &Expect::NoSuchName,
    );
    check(
        &without_it,
        "1.0.2.10.in-addr.arpa.",
        RecordType::PTR,
        &Expect::Refused,
    );
}

#[test]
fn stand_ins_are_listed_under_the_endpoint_name() {
    let mut ledger = import(
        "shop/ledger",
        &[],
        &[port("http", Protocol::Tcp, 80)],
        &[(EKS, &["10.2.0.7", "ledger-0@10.2.0.1"])],
    );
    for cluster in ledger.clusters.values_mut() {
        cluster.stand_ins = BTreeMap::from([
            (ip("10.2.0.7"), ip("127.11.70.7")),
            (ip("10.2.0.1"), ip("127.11.70.1")),
        ]);
    }
    let zone = zone(&snapshot([ledger]), &[]);
    let records = Expect::Records(
        &["ledger.shop A 1 127.11.70.1", "ledger.shop A 1 127.11.70.7"],
        &[],
    );
    check(
        &zone,
        "ledger.shop.svc.clusterset.local.",
        RecordType::A,
        &records,
    );
    let name = "10-2-0-7.eks-us-east-1.ledger.shop.svc.clusterset.local.";
    check(
        &zone,
        name,
        RecordType::A,
        &Expect::Records(&["10-2-0-7.eks-us-east-1.ledger.shop A 1 127.11.70.7"], &[]),
    );
}

#[test]
fn port_is_listed_only_for_clusters_that_expose_it() {
    let http = port("http", Protocol::Tcp, 80);
    let admin = port("admin", Protocol::Tcp, 9000);
    let mut ledger = import(
        "shop/ledger",
        &[],
        &[http.clone(), admin],
        &[(HERE, &["a@10.1.0.1"]), (EKS, &["b@10.2.0.1"])],
    );
    ledger.clusters.get_mut(EKS).unwrap().ports = vec![http];
    let zone = zone(&snapshot([ledger]), &[]);
    let srv = Expect::Records(
        &["_admin._tcp.ledger.shop SRV 1 0 100 9000 a.aks-westeurope.ledger.shop"],
        &["a.aks-westeurope.ledger.shop A 1 10.1.0.1"],
    );
    check(
        &zone,
        "_admin._tcp.ledger.shop.svc.clusterset.local.",
        RecordType::SRV,
        &srv,
    );
}

/// Services that the property test adds, changes and removes.
const KEYS: [&str; 6] = ["shop/a", "shop/b", "pay/a", "pay/b", "six/a", "six/b"];

/// Three variants of each service. Their pointers are constant, because unchanged imports are shared between snapshots.
static VARIANTS: LazyLock<Vec<[Arc<Import>; 3]>> = LazyLock::new(|| {
    let http = [port("http", Protocol::Tcp, 80)];
    let variants = |(at, key): (usize, &&str)| {
        let own = format!("127.11.64.{at}");
        let shared = "127.11.64.99".to_owned();
        let pod = format!("10.2.0.{at}");
        [
            Arc::new(import(key, &[&own], &http, &[(EKS, &[&pod])])),
            Arc::new(import(key, &[&shared], &http, &[(EKS, &[&pod])])),
            Arc::new(import(
                key,
                &[],
                &http,
                &[(HERE, &["h@10.1.0.1"]), (EKS, &[&pod])],
            )),
        ]
    };
    KEYS.iter().enumerate().map(variants).collect()
});

proptest! {
    /// An incremental build must have the same result as a complete one.
    #[test]
    fn incremental_build_equals_complete_build(
        steps in prop::collection::vec((prop::array::uniform6(prop::option::of(0_usize..3)), any::<bool>()), 1..8),
    ) {
        let mut zones = ZoneBuilder::new(&[], 0);
        for (chosen, link_is_lost) in steps {
            let mut current = snapshot([]);
            let imports = VARIANTS.iter().zip(chosen).filter_map(|(variants, variant)| Some(variants[variant?].clone()));
            current.imports = imports.map(|import| (import.key.clone(), import)).collect();
            let links = if link_is_lost { BTreeMap::from([(crate::fixture::id(EKS), LinkState::Down)]) } else { BTreeMap::new() };
            let verdicts = VerdictTracker::default().observe(Instant::now(), &current, &links);
            let steps = zones.build(&current, &verdicts);
            let complete = ZoneBuilder::new(&[], 0).build(&current, &verdicts);
            prop_assert_eq!(steps.records(), complete.records());
            for key in KEYS {
                let (namespace, service) = key.split_once('/').unwrap();
                for prefix in ["", "_http._tcp.", "_tcp.", "h.aks-westeurope.", "aks-westeurope."] {
                    let name = format!("{prefix}{service}.{namespace}.svc.clusterset.local");
                    check_same_records(&steps, &complete, &name)?;
                }
                check_same_records(&steps, &complete, &format!("{namespace}.svc.clusterset.local"))?;
            }
            for last in [0, 1, 2, 3, 4, 5, 99] {
                check_same_records(&steps, &complete, &format!("{last}.64.11.127.in-addr.arpa"))?;
                check_same_records(&steps, &complete, &format!("{last}.0.2.10.in-addr.arpa"))?;
            }
        }
    }
}

fn check_same_records(one: &Zone, other: &Zone, name: &str) -> Result<(), TestCaseError> {
    let wire = name
        .split('.')
        .try_fold(Builder::new(), Builder::label)
        .unwrap()
        .finish();
    prop_assert_eq!(one.lookup(&wire), other.lookup(&wire), "{}", name);
    Ok(())
}

#[test]
fn zone_follows_snapshot_and_verdicts() {
    let mut tracker = VerdictTracker::default();
    let mut zones = ZoneBuilder::new(&[], 1);
    let mut build = |snapshot: &Snapshot, links: BTreeMap<_, _>| {
        let verdicts = tracker.observe(Instant::now(), snapshot, &links);
        zones.build(snapshot, &verdicts)
    };
    let mut current = shop();
    let before = build(&current, BTreeMap::new());
    let unchanged = build(&current, BTreeMap::new());
    assert_eq!(before.records(), unchanged.records());
    assert_ne!(before.serial(), unchanged.serial());
    let name = "checkout.shop.svc.clusterset.local.";
    // The import changes its address.
    let mut import = current.imports["shop/checkout"
        .parse::<tombolo_clusterset::ServiceKey>()
        .as_ref()
        .unwrap()]
    .as_ref()
    .clone();
    import.ips = vec![ip("127.11.64.77")];
    let key = import.key.clone();
    current.imports.insert(key.clone(), Arc::new(import));
    let changed = build(&current, BTreeMap::new());
    assert_eq!(
        ask(&changed, name, RecordType::A).answers[0].data.to_string(),
        "127.11.64.77"
    );
    assert_eq!(
        ask(&before, name, RecordType::A).answers[0].data.to_string(),
        "127.11.64.1",
        "the old zone is unchanged"
    );
    assert_eq!(
        ask(&changed, "77.64.11.127.in-addr.arpa.", RecordType::PTR)
            .answers
            .len(),
        1
    );
    assert_eq!(
        ask(&changed, "1.64.11.127.in-addr.arpa.", RecordType::PTR)
            .answers
            .len(),
        0
    );
    // The import is removed.
    current.imports.remove(&key);
    let without_it = build(&current, BTreeMap::new());
    assert_eq!(
        ask(&without_it, name, RecordType::A).metadata.response_code,
        ResponseCode::NXDomain
    );
    assert_eq!(
        ask(&without_it, "77.64.11.127.in-addr.arpa.", RecordType::PTR)
            .metadata
            .response_code,
        ResponseCode::Refused
    );
    // A verdict changes, but the import does not.
    let eks = crate::fixture::id(EKS);
    let degraded = build(&current, BTreeMap::from([(eks, LinkState::Down)]));
    assert_eq!(
        ask(&degraded, "ledger.shop.svc.clusterset.local.", RecordType::A)
            .answers
            .len(),
        1
    );
    assert_eq!(
        ask(&without_it, "ledger.shop.svc.clusterset.local.", RecordType::A)
            .answers
            .len(),
        3
    );
}

#[test]
fn only_ready_endpoints_of_a_host_name_are_listed() {
    let http = port("http", Protocol::Tcp, 80);
    let admin = port("admin", Protocol::Tcp, 9000);
    let mut ledger = import(
        "shop/ledger",
        &[],
        &[http.clone(), admin.clone()],
        &[(EKS, &["a@10.2.0.1"])],
    );
    let draining = crate::fixture::imported(std::slice::from_ref(&admin), &["a@10.2.0.2~"]);
    let eks = ledger.clusters.get_mut(EKS).unwrap();
    eks.slices[0].ports.retain(|port| port.name == "http");
    eks.slices.extend(draining.slices);
    let zone = zone(&snapshot([ledger]), &[]);
    let name = "a.eks-us-east-1.ledger.shop.svc.clusterset.local.";
    let records = Expect::Records(&["a.eks-us-east-1.ledger.shop A 1 10.2.0.1"], &[]);
    check(&zone, name, RecordType::A, &records);
    check(
        &zone,
        "_admin._tcp.ledger.shop.svc.clusterset.local.",
        RecordType::SRV,
        &Expect::NoSuchName,
    );
}

#[test]
fn large_dual_stack_service_lists_both_families() {
    let http = port("http", Protocol::Tcp, 80);
    let v4 = (0..900).map(|pod| format!("10.1.{}.{}", pod / 250, pod % 250 + 1));
    let v6 = (0..900).map(|pod| format!("fd00::{pod:x}"));
    let addresses: Vec<String> = v4.chain(v6).collect();
    let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
    let ledger = import("shop/ledger", &[], &[http], &[(EKS, &addresses[..])]);
    let zone = zone(&snapshot([ledger]), &[]);
    for rtype in [RecordType::A, RecordType::AAAA] {
        let answer = ask(&zone, "ledger.shop.svc.clusterset.local.", rtype);
        assert_eq!(answer.answers.len(), 900, "{rtype}");
    }
}

#[test]
fn a_short_name_leads_only_to_its_own_cluster() {
    let mut db = import(
        "shop/db",
        &[],
        &[port("sql", Protocol::Tcp, 5432)],
        &[(EKS, &["a@10.2.0.1"]), (GKE, &["a@10.3.0.1"])],
    );
    Arc::make_mut(&mut db.history).short_names = [(Label::parse("a").unwrap(), id(EKS))].into();

    check(
        &zone(&snapshot([db]), &[]),
        "a.db.shop.svc.clusterset.local.",
        RecordType::A,
        &Expect::Records(&["a.db.shop A 1 10.2.0.1"], &[]),
    );
}

#[test]
fn a_new_stand_in_is_listed_only_without_a_host_name_and_as_a_last_resort() {
    let mut db = import(
        "shop/db",
        &[],
        &[port("sql", Protocol::Tcp, 5432)],
        &[(EKS, &["10.2.0.7", "a@10.2.0.1"])],
    );
    let [unnamed, named] = ["127.11.70.7", "127.11.70.1"].map(ip);
    for cluster in db.clusters.values_mut() {
        cluster.stand_ins = [(ip("10.2.0.7"), unnamed), (ip("10.2.0.1"), named)].into();
    }

    for (new, records) in [
        (vec![unnamed], &["db.shop A 1 127.11.70.1"]),
        (vec![unnamed, named], &["db.shop A 1 127.11.70.7"]),
    ] {
        Arc::make_mut(&mut db.history).new_stand_ins = new;
        check(
            &zone(&snapshot([db.clone()]), &[]),
            "db.shop.svc.clusterset.local.",
            RecordType::A,
            &Expect::Records(records, &[]),
        );
    }
}
