//! Samples the DNS answers of the calling cluster during a drill, to find stale ones.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hickory_proto::rr::{Name, RData, RecordType};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tombolo_clusterset::model::merge::merge;
use tombolo_clusterset::operations::drill::DnsSample;
use tombolo_clusterset::{Drill, ServiceType};

use crate::operator::dns;
use crate::operator::view::View;

/// Interval between queries. Short enough to see an answer that is stale for 100 ms.
const QUERY_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout of one query.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// The DNS answers for the drilled service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DnsObservation {
    /// Not relevant: the name resolves to a clusterset IP, which does not change during a failure.
    NotNeeded,
    /// The name resolves to endpoints, but its DNS server could not be queried.
    NotMeasured,
    /// The name resolves to endpoints, and these are the answers.
    ProbeReport(Vec<DnsAnswer>),
}

/// Whether the name of the drilled service resolves to endpoints (headless) and not to a clusterset IP.
pub(super) fn resolves_to_endpoints(view: &View, drill: &Drill) -> bool {
    let merged = merge(&view.records.exports_of(&drill.service));
    merged.is_some_and(|merged| merged.spec.service_type == ServiceType::Headless)
}

/// The DNS query to repeat, and the addresses to look for.
#[derive(Debug, Clone)]
pub(super) struct DnsWatch {
    server: SocketAddr,
    name: Name,
    /// Addresses of the target's endpoints, as seen by the calling cluster.
    target: BTreeSet<IpAddr>,
}

/// One answer with its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DnsAnswer {
    pub(super) at_unix_us: u64,
    pub(super) names_target: bool,
}

impl DnsWatch {
    /// None if the name resolves to a clusterset IP, or if the address of the DNS server is unknown. Only
    /// `up` records these addresses.
    pub(super) fn of(view: &View, drill: &Drill) -> Option<Self> {
        let server = view.addresses.get(&drill.from)?.dns;
        let observed = view.observed.iter().find(|one| one.cluster == drill.from)?;
        let import = observed.snapshot.imports.get(&drill.service)?;
        if !resolves_to_endpoints(view, drill) {
            return None;
        }
        let imported = import.clusters.get(&drill.target)?;
        let endpoints = imported
            .slices
            .iter()
            .flat_map(|slice| &slice.endpoints)
            .map(|endpoint| endpoint.address);
        let target = endpoints.chain(imported.stand_ins.values().copied()).collect();
        let name = format!(
            "{}.{}.svc.clusterset.local.",
            drill.service.name, drill.service.namespace
        );
        Some(Self {
            server,
            name: Name::from_ascii(name).ok()?,
            target,
        })
    }

    /// Queries the name repeatedly for `total` and appends the results to `answers`.
    pub(super) async fn sample_answers(&self, total: Duration, answers: &mut Vec<DnsAnswer>) {
        let watch = async {
            let mut ticks = interval(QUERY_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            loop {
                ticks.tick().await;
                let reply = timeout(ANSWER_TIMEOUT, dns::query(self.server, &self.name, RecordType::A)).await;
                // Skip failed queries: only an answer can be stale.
                let Ok(Ok(reply)) = reply else { continue };
                let names = reply.message.answers.iter().any(|record| match &record.data {
                    RData::A(a) => self.target.contains(&IpAddr::V4(a.0)),
                    RData::AAAA(aaaa) => self.target.contains(&IpAddr::V6(aaaa.0)),
                    _ => false,
                });
                answers.push(DnsAnswer {
                    at_unix_us: now_unix_us(),
                    names_target: names,
                });
            }
        };
        // The loop ends only by the timeout.
        let _: Result<std::convert::Infallible, _> = timeout(total, watch).await;
    }
}

/// Converts the times to those of the report. Answers from before its start are dropped.
pub(super) fn relative_to_report(answers: &[DnsAnswer], received_unix_us: u64) -> Vec<DnsSample> {
    let sample = |answer: &DnsAnswer| {
        let at_us = answer.at_unix_us.checked_sub(received_unix_us)?;
        Some(DnsSample {
            at_us,
            names_target: answer.names_target,
        })
    };
    answers.iter().filter_map(sample).collect()
}

fn now_unix_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::plan;
    use super::*;
    use crate::commands::get::fixtures;
    use crate::operator::BrokerRecords;
    use crate::operator::view::{From, Source};

    #[test]
    fn service_type_of_the_oldest_export_decides_whether_dns_is_sampled() {
        let west = fixtures::west();
        let source = Source {
            from: From::Broker,
            by: String::new(),
            age_ms: None,
            fresh: true,
        };
        // No local cluster processes.
        let mut view = View {
            source,
            broker_failure: None,
            records: BrokerRecords::from_agent(&west.snapshot, &west.inspect.records),
            observed: Vec::new(),
            unreachable: Vec::new(),
            addresses: Default::default(),
        };
        let drill = plan::tests::drill(tombolo_clusterset::DrillKind::ClusterDown);
        assert!(!resolves_to_endpoints(&view, &drill), "west has a clusterset IP");
        view.records
            .exports
            .retain(|(_, cluster), _| *cluster == drill.target);
        assert!(resolves_to_endpoints(&view, &drill), "east alone is headless");
        assert!(
            DnsWatch::of(&view, &drill).is_none(),
            "the address of the DNS server is unknown"
        );
    }

    #[test]
    fn answer_times_are_relative_to_the_report() {
        let answers =
            [(900, true), (1_000, false), (1_500, true)].map(|(at_unix_us, names_target)| DnsAnswer {
                at_unix_us,
                names_target,
            });
        assert_eq!(
            relative_to_report(&answers, 1_000),
            [
                DnsSample {
                    at_us: 0,
                    names_target: false
                },
                DnsSample {
                    at_us: 500,
                    names_target: true
                }
            ]
        );
    }
}
