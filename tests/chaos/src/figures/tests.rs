use std::net::Ipv4Addr;

use tombolo_lab::wide_area::{AKS, EKS, GKE};

use super::*;
use crate::load::NameSample;

const SECOND: u64 = 1_000_000;

fn event(at_us: u64, effect: Effect) -> Event {
    Event {
        at_us,
        done_us: at_us + FAILURE_TIME,
        effect,
        what: String::new(),
    }
}

/// A story of 30 s in which nothing else has happened.
fn evidence(record: &Record) -> Evidence<'_> {
    static OWNERS: Owners = Owners::new();

    Evidence {
        record,
        events: &[],
        state_changes: &[],
        propagation: &[],
        exempt: &[],
        owners: &OWNERS,
        affected: Affected::Nothing,
        end_us: 30 * SECOND,
    }
}

/// How long the failure of [`figures`] takes until it is complete.
const FAILURE_TIME: u64 = SECOND / 20;

/// The figures of `samples` in a story in which AKS fails after ten seconds.
fn figures(samples: Vec<Sample>) -> Figures {
    let record = Record {
        samples,
        names: vec![],
    };
    Figures::of(&Evidence {
        events: &[
            event(10 * SECOND, Effect::Fails),
            event(20 * SECOND, Effect::Heals),
        ],
        affected: Affected::Cluster(AKS.name),
        ..evidence(&record)
    })
}

#[test]
fn only_a_long_request_that_a_sidecar_gets_before_it_notices_the_failure_is_stranded() {
    let soon = 10 * SECOND + SECOND / 2;

    for (kind, started, ended, stranded) in [
        (Kind::Sidecar, soon, 15 * SECOND, 1),
        (Kind::Gateway, soon, 15 * SECOND, 0),
        (Kind::Sidecar, soon, 12 * SECOND, 0),
        (Kind::Sidecar, 12 * SECOND, 17 * SECOND, 0),
    ] {
        let figures = figures(vec![Sample::new(kind, started, ended, None)]);
        let counted = (figures.requests_stranded, figures.requests_failed);
        assert_eq!(counted, (stranded, 1 - stranded), "{kind:?} {started} to {ended}");
    }
}

#[test]
fn only_requests_in_flight_at_the_failure_count_as_interrupted() {
    let table = [
        // (started, ended, interrupted, failed)
        (9 * SECOND, 11 * SECOND, 1, 0),
        (9 * SECOND, 10 * SECOND, 1, 0),
        (10 * SECOND + FAILURE_TIME - 1, 11 * SECOND, 1, 0),
        (10 * SECOND + FAILURE_TIME, 11 * SECOND, 0, 1),
        (8 * SECOND, 9 * SECOND, 0, 1),
        (19 * SECOND, 21 * SECOND, 0, 1),
    ];
    for (started, ended, interrupted, failed) in table {
        for kind in [Kind::Gateway, Kind::Sidecar, Kind::Flow] {
            let figures = figures(vec![Sample::new(kind, started, ended, None)]);
            let counted = (figures.requests_interrupted, figures.requests_failed);
            assert_eq!(counted, (interrupted, failed), "{kind:?} {started} to {ended}");
            assert_eq!(figures.requests_total, 1);
        }
    }
}

#[test]
fn failover_counts_requests_between_the_failure_and_the_first_answer() {
    let aks = Some(AKS.name);
    let eks = Some(EKS.name);
    let gateway = |started, ended, by| Sample::new(Kind::Gateway, started, ended, by);
    let at = 10 * SECOND;
    let found = figures(vec![
        gateway(SECOND, SECOND + 20_000, aks),
        // The answer was in flight when the cluster failed.
        gateway(at - 5_000, at + 5_000, aks),
        gateway(at + 10_000, at + 400_000, eks),
        gateway(at + 200_000, at + 390_000, eks),
        gateway(at + 380_000, at + 700_000, eks),
        // After the failover.
        gateway(at + 500_000, at + 540_000, eks),
    ]);
    let failover = found.failover.unwrap();
    assert_eq!(
        (failover.count, failover.p50_ms, failover.max_ms),
        (3, 400.0, 700.0)
    );
    assert_eq!(found.baseline_share, Some(1.0));

    let nobody = figures(vec![
        gateway(SECOND, SECOND + 20_000, aks),
        gateway(at + 1, at + 9, None),
    ]);
    assert_eq!(nobody.failover, None, "nothing was served by another cluster");
}

#[test]
fn percentiles() {
    assert_eq!(Times::of(vec![]), None);
    let hundred = Times::of((1..=100).rev().map(|ms| ms * 1000).collect()).unwrap();
    assert_eq!(
        (hundred.p50_ms, hundred.p99_ms, hundred.max_ms),
        (50.0, 99.0, 100.0)
    );
    let few = Times::of(vec![3_000, 1_000, 2_000]).unwrap();
    assert_eq!(
        (few.count, few.p50_ms, few.p99_ms),
        (3, 2.0, 3.0),
        "the longest of a few values"
    );
}

#[test]
fn lost_datagrams_are_assigned_to_failures() {
    let datagram = |started, by| Sample::new(Kind::Datagram, started, started + 2 * SECOND, by);
    let found = figures(vec![
        datagram(SECOND, None),
        datagram(9 * SECOND, None),
        datagram(10 * SECOND + 900_000, None),
        datagram(11 * SECOND, Some(EKS.name)),
        datagram(25 * SECOND, None),
    ]);
    assert_eq!(found.datagrams_total, 5);
    assert_eq!(found.datagrams_lost_to_failures, 2);
    assert_eq!(found.datagrams_lost, 2);
    assert_eq!(found.datagram_outage_ms, Some(900.0));
    assert_eq!(found.requests_total, 0, "datagrams are not requests");
}

#[test]
fn an_answer_is_stale_one_second_after_a_withdrawal() {
    let address: Ipv4Addr = "127.1.64.9".parse().unwrap();
    let of_eks: Ipv4Addr = "127.1.64.10".parse().unwrap();
    let owners = Owners::from([(address, AKS.name), (of_eks, EKS.name)]);
    let verdict = |at_us, policy, verdict| StateChange {
        at_us,
        cluster: AKS.name.to_owned(),
        change: Change::Verdict(policy, verdict),
    };
    let state_changes = [
        verdict(0, LossPolicy::Withdraw, Verdict::Use),
        verdict(10 * SECOND, LossPolicy::Withdraw, Verdict::Withdraw),
        verdict(20 * SECOND, LossPolicy::Withdraw, Verdict::Use),
    ];
    // (service, when, address, stale)
    let table = [
        ("audit", 9 * SECOND, address, 0),
        ("audit", 11 * SECOND - 1, address, 0),
        ("audit", 11 * SECOND, address, 1),
        ("audit", 11 * SECOND, of_eks, 0),
        ("audit", 20 * SECOND - 1, address, 1),
        ("audit", 20 * SECOND, address, 0),
        // This service degrades, so its endpoints may still be in answers.
        ("ledger", 15 * SECOND, address, 0),
    ];
    for (service, at_us, address, expected) in table {
        let record = Record {
            samples: vec![],
            names: vec![NameSample {
                service,
                at_us,
                addresses: vec![address],
            }],
        };
        let figures = Figures::of(&Evidence {
            state_changes: &state_changes,
            owners: &owners,
            ..evidence(&record)
        });
        assert_eq!(figures.dns_stale, expected, "{service} at {at_us}");
        assert_eq!(figures.withdrawals, 1);
    }
}

#[test]
fn exempt_exports_do_not_count_for_propagation() {
    let export = |at_us, took: Option<u64>, observer| ExportChange {
        expected: Expected::Appears,
        exporter: AKS,
        observer,
        at_us,
        seen_us: took.map(|took| at_us + took),
    };
    let seen = [
        export(SECOND, Some(300_000), GKE),
        export(11 * SECOND, Some(5 * SECOND), GKE),
        export(11 * SECOND, Some(400_000), EKS),
        export(9 * SECOND, None, EKS),
        // Too close to the end to count.
        export(29 * SECOND, None, EKS),
    ];
    let record = Record::default();
    let figures = Figures::of(&Evidence {
        propagation: &seen,
        exempt: &[Exempt {
            from_us: 10 * SECOND,
            until_us: 20 * SECOND,
            node: Some(GKE.name),
        }],
        ..evidence(&record)
    });
    let times = figures.propagation.unwrap();
    assert_eq!((times.count, times.max_ms), (2, 400.0));
    assert_eq!(figures.propagation_unseen, 1);
}
