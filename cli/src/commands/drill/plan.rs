//! Pure decisions around a drill: the calling cluster, the processes to kill, and the time of the failure.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use tombolo_clusterset::operations::drill::{Processes, Sample, SampleResult};
use tombolo_clusterset::{ClusterId, Drill, DrillId, DrillKind, Lease, LinkState, ServiceKey};
use tombolo_wire::v1;

use crate::args::DrillRun;
use crate::local::control::Request;
use crate::operator::MemberRecord;
use crate::operator::view::View;

/// The drill that `args` ask for. The clusters are the target and the calling one.
pub(super) fn requested(
    args: &DrillRun,
    kind: DrillKind,
    service: &ServiceKey,
    (target, from): (ClusterId, ClusterId),
) -> Drill {
    let default_path = kind.properties().is_in_sidecars.then(|| "/".to_owned());

    Drill {
        id: DrillId(0),
        kind,
        target,
        from,
        service: service.clone(),
        port: args.port,
        http_get: args.http_get.clone().or(default_path),
        rate_per_second: args.rate,
        baseline: args.baseline,
        duration: args.duration,
        recovery: args.recovery,
        real: args.real,
    }
}

/// The default calling cluster. Prefers a cluster with a link to the target, then a live lease, then one that may import `service`
/// from the target. None if there is no other member.
pub(super) fn default_from(view: &View, target: &ClusterId, service: &ServiceKey) -> Option<ClusterId> {
    let order = |(id, member): &(&ClusterId, &MemberRecord)| {
        let observed = view.observed.iter().find(|one| one.cluster == **id);
        let up = |report: &tombolo_wire::convert::LinkReport| report.state == LinkState::Up;
        let linked = observed.is_some_and(|one| one.links.get(target).is_some_and(up));
        let healthy = observed.is_some_and(|one| one.links.values().all(up));
        let may_import = view.records.grants.may_import(service, target, id);
        (!linked, member.view.lease != Lease::Alive, !may_import, !healthy)
    };

    let others = view.records.members.iter().filter(|(id, _)| *id != target);
    others.min_by_key(order).map(|(id, _)| id.clone())
}

/// The request for `up` to kill processes and to keep them stopped for the duration of the failure.
pub(super) fn kill(drill: &Drill, leader: Option<u64>) -> Result<Request> {
    let target = drill.target.to_string();
    let (cluster, role) = match drill.kind.properties().kills {
        Some(Processes::Cluster) => (target, None),
        Some(Processes::Role(role)) => (target, Some(role)),
        Some(Processes::BrokerLeader) => {
            let leader = leader.context("the brokers have no leader to kill; see `tombolo status`")?;
            (format!("broker-{leader}"), Some("broker"))
        }
        None => bail!("{} does not kill a process", drill.kind.as_str()),
    };
    let hold_ms = u64::try_from(drill.duration.as_millis()).unwrap_or(u64::MAX);
    Ok(Request::Kill {
        cluster,
        role: role.map(str::to_owned),
        hold_ms: Some(hold_ms),
    })
}

/// The drill with its failure at the actual time of the kill. Sample times are relative to `received_unix_us`
/// at the calling gateway, which runs on the same machine.
pub(super) fn with_failure_at_kill(drill: &Drill, received_unix_us: u64, killed_unix_us: u64) -> Drill {
    let baseline = Duration::from_micros(killed_unix_us.saturating_sub(received_unix_us));
    Drill {
        baseline,
        ..drill.clone()
    }
}

/// The samples of a report. A sample with an invalid cluster id counts as a failed request.
pub(super) fn samples(report: &v1::DrillReport) -> Vec<Sample> {
    let outcome = |sample: &v1::DrillSample| {
        if sample.served_by.is_empty() {
            return SampleResult::Failed {
                reason: sample.failure.clone(),
            };
        }
        match ClusterId::parse(&sample.served_by) {
            Ok(cluster) => SampleResult::Served { cluster },
            Err(error) => SampleResult::Failed {
                reason: format!("invalid cluster id in the sample: {error}"),
            },
        }
    };
    let sample = |sample: &v1::DrillSample| Sample {
        started_us: sample.started_us,
        ended_us: sample.ended_us,
        outcome: outcome(sample),
    };
    report.samples.iter().map(sample).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use tombolo_clusterset::model::share::Share;
    use tombolo_clusterset::operations::drill::HttpFault;

    use super::*;
    use crate::commands::get::fixtures;
    use crate::operator::BrokerRecords;
    use crate::operator::view::{From, Source};

    pub(crate) fn http_fault() -> DrillKind {
        let share = |steps| Share::of_steps(steps).expect("a share");
        DrillKind::HttpFault(HttpFault {
            status: Some(503),
            delay: Duration::from_millis(100),
            share: share(2_000),
            error_budget: share(100),
        })
    }

    pub(crate) fn drill(kind: DrillKind) -> Drill {
        Drill {
            id: DrillId(42),
            kind,
            target: fixtures::id("east"),
            from: fixtures::id("west"),
            service: fixtures::key(),
            port: None,
            http_get: None,
            rate_per_second: 100,
            baseline: Duration::from_secs(1),
            duration: Duration::from_secs(2),
            recovery: Duration::from_secs(1),
            real: false,
        }
    }

    #[test]
    fn each_kind_kills_the_matching_processes() {
        let table = [
            (DrillKind::ClusterDown, Some(("east", None))),
            (DrillKind::GatewayKill, Some(("east", Some("gateway")))),
            (DrillKind::DnsKill, Some(("east", Some("dns")))),
            (DrillKind::BrokerLeaderKill, Some(("broker-2", Some("broker")))),
            (DrillKind::LinkCut, None),
            (http_fault(), None),
        ];
        for (kind, expected) in table {
            let expected = expected.map(|(cluster, role): (&str, Option<&str>)| Request::Kill {
                cluster: cluster.into(),
                role: role.map(Into::into),
                hold_ms: Some(2_000),
            });
            assert_eq!(kill(&drill(kind), Some(2)).ok(), expected, "{kind:?}");
        }
        assert!(
            kill(&drill(DrillKind::BrokerLeaderKill), None).is_err(),
            "no leader"
        );
    }

    #[test]
    fn real_failure_starts_at_the_kill() {
        let planned = drill(DrillKind::ClusterDown);
        let shifted = with_failure_at_kill(&planned, 5_000_000, 6_250_000);
        assert_eq!(shifted.baseline, Duration::from_millis(1_250));
        assert_eq!(
            (shifted.duration, shifted.recovery),
            (planned.duration, planned.recovery)
        );
        assert_eq!(
            with_failure_at_kill(&planned, 6, 5).baseline,
            Duration::ZERO,
            "clocks that disagree"
        );
    }

    #[test]
    fn default_caller_may_import_from_the_target() {
        let west = fixtures::west();
        let mut north = west.clone();
        north.cluster = fixtures::id("north");
        let mut link = north.links[&fixtures::id("east")].clone();
        link.cluster = fixtures::id("west");
        north.links.insert(link.cluster.clone(), link);
        let mut snapshot = (*west.snapshot).clone();
        snapshot.cluster = north.cluster.clone();
        let mut view = snapshot.clusters[&fixtures::id("west")].clone();
        view.id = north.cluster.clone();
        snapshot.clusters.insert(north.cluster.clone(), view);
        north.snapshot = snapshot.clone().into();
        let records = BrokerRecords::from_agent(&snapshot, &west.inspect.records);
        let source = Source {
            from: From::Broker,
            by: String::new(),
            age_ms: None,
            fresh: true,
        };
        let mut view = View {
            source,
            broker_failure: None,
            records,
            observed: vec![north, west],
            unreachable: Vec::new(),
            addresses: Default::default(),
        };
        let east = fixtures::id("east");
        let key = fixtures::key();
        assert_eq!(default_from(&view, &east, &key), Some(fixtures::id("north")));

        let grants = &mut view.records.grants.by_export;
        grants.insert((key.clone(), east.clone()), [fixtures::id("west")].into());
        assert_eq!(default_from(&view, &east, &key), Some(fixtures::id("west")));

        view.records.members.retain(|id, _| id == &east);
        assert_eq!(default_from(&view, &east, &key), None, "the target is alone");
    }

    #[test]
    fn invalid_samples_count_as_failed() {
        let sample = |served_by: &str, failure: &str| v1::DrillSample {
            started_us: 1,
            ended_us: 2,
            served_by: served_by.into(),
            failure: failure.into(),
        };
        let report = v1::DrillReport {
            samples: vec![
                sample("east", ""),
                sample("", "refused"),
                sample("Not A Label", ""),
            ],
            ..v1::DrillReport::default()
        };
        let failed: Vec<bool> = samples(&report)
            .iter()
            .map(|sample| matches!(sample.outcome, SampleResult::Failed { .. }))
            .collect();
        assert_eq!(failed, [false, true, true]);
    }
}
