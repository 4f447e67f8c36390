//! Conversions of counted calls, and of the reports of callers.

use std::collections::BTreeMap;

use tombolo_clusterset::operations::caller_reports::CallerReport;
use tombolo_clusterset::operations::drain::{ARRIVALS_MAX, Arrival, Arrivals, Reason, Volume};
use tombolo_clusterset::operations::drill::DrillCalls;
use tombolo_clusterset::operations::evidence::{
    CALLER_NAME_MAX, CALLERS_MAX, CallerCount, Count, Latency, SERVICES_MAX, StepTally, Tally,
};
use tombolo_clusterset::{ClusterId, DrillId, ServiceKey};

use super::steering::drain_step;
use super::{InvalidField, check_count, cluster_id, required, service_key};
use crate::v1;
use crate::v1::arrival::Reason as SentReason;

const REASONS: [(Reason, SentReason); 8] = [
    (Reason::Public, SentReason::Public),
    (Reason::Unserved, SentReason::Unserved),
    (Reason::OpenConnection, SentReason::OpenConnection),
    (Reason::Fallback, SentReason::Fallback),
    (Reason::NamedPod, SentReason::NamedPod),
    (Reason::NoOtherPlace, SentReason::NoOtherPlace),
    (Reason::Route, SentReason::Route),
    (Reason::Annotation, SentReason::Annotation),
];

impl From<Count> for v1::DrainCount {
    fn from(count: Count) -> Self {
        Self {
            calls: count.calls,
            failures: count.failures,
            kept: count.kept,
            denied: count.denied,
            not_found: count.not_found,
            limited: count.limited,
            rejected: count.rejected,
            unanswered: count.unanswered,
            early: count.early,
            due: count.due,
            latency: (count.latency != Latency::default()).then_some(v1::DrainLatency {
                calls: count.latency.calls,
                sum_ms: count.latency.sum_ms,
                squares: count.latency.squares,
                round_trips_ms: count.latency.round_trips_ms,
            }),
        }
    }
}

fn count(sent: Option<v1::DrainCount>) -> Count {
    let sent = sent.unwrap_or_default();
    let calls = sent.calls;
    let latency = sent.latency.unwrap_or_default();

    Count {
        calls,
        failures: sent.failures.min(calls),
        kept: sent.kept.min(calls),
        denied: sent.denied.min(calls),
        not_found: sent.not_found.min(calls),
        limited: sent.limited.min(calls),
        rejected: sent.rejected.min(calls),
        unanswered: sent.unanswered.min(calls),
        early: sent.early.min(calls),
        due: sent.due,
        latency: Latency {
            calls: latency.calls.min(calls),
            sum_ms: latency.sum_ms,
            squares: latency.squares,
            round_trips_ms: latency.round_trips_ms,
        },
    }
}

fn caller_message(caller: &str, count: &CallerCount) -> v1::CallerCount {
    v1::CallerCount {
        caller: caller.to_owned(),
        at_target: Some(count.at_target.into()),
        elsewhere: Some(count.elsewhere.into()),
        unplaced: Some(count.unplaced.into()),
    }
}

fn caller_count(sent: &v1::CallerCount) -> Result<CallerCount, InvalidField> {
    // The name reaches the terminals of operators.
    if sent.caller.len() > CALLER_NAME_MAX || sent.caller.contains(char::is_control) {
        return Err(InvalidField::new(
            "callers.caller",
            "is too long, or has a control character",
        ));
    }

    Ok(CallerCount {
        at_target: count(sent.at_target),
        elsewhere: count(sent.elsewhere),
        unplaced: count(sent.unplaced),
    })
}

pub(super) fn numbers(
    field: &str,
    sent: &[v1::ClusterNumber],
) -> Result<BTreeMap<ClusterId, u64>, InvalidField> {
    let entry = |one: &v1::ClusterNumber| Ok((cluster_id(field, &one.cluster)?, one.number));
    sent.iter().map(entry).collect()
}

pub(super) fn number_messages(numbers: &BTreeMap<ClusterId, u64>) -> Vec<v1::ClusterNumber> {
    let message = |(cluster, number): (&ClusterId, &u64)| v1::ClusterNumber {
        cluster: cluster.to_string(),
        number: *number,
    };
    numbers.iter().map(message).collect()
}

impl From<&Tally> for v1::DrainTally {
    fn from(tally: &Tally) -> Self {
        let server = |(cluster, count): (&ClusterId, &Count)| v1::ServerCount {
            cluster: cluster.to_string(),
            count: Some((*count).into()),
        };
        let service = |(service, count): (&ServiceKey, &Count)| v1::ServiceCount {
            service: Some(service.into()),
            count: Some((*count).into()),
            callers: tally
                .callers_of(service)
                .map(|(caller, count)| caller_message(caller, count))
                .collect(),
            servers: tally
                .servers
                .get(service)
                .into_iter()
                .flatten()
                .map(server)
                .collect(),
        };

        Self {
            total: Some(tally.total.into()),
            requests: tally.requests,
            elapsed_ms: tally.elapsed_ms,
            served: number_messages(&tally.served),
            services: tally.services.iter().map(service).collect(),
        }
    }
}

impl TryFrom<&v1::DrainTally> for Tally {
    type Error = InvalidField;
    fn try_from(sent: &v1::DrainTally) -> Result<Self, InvalidField> {
        check_count("services", sent.services.len(), SERVICES_MAX)?;
        check_count("served", sent.served.len(), SERVICES_MAX)?;
        let callers = sent.services.iter().map(|one| one.callers.len());
        check_count("callers", callers.sum(), CALLERS_MAX)?;

        let mut tally = Self {
            total: count(sent.total),
            requests: sent.requests,
            elapsed_ms: sent.elapsed_ms,
            served: numbers("served", &sent.served)?,
            ..Self::default()
        };
        for one in &sent.services {
            let service = service_key("services", one.service.as_ref())?;
            for server in &one.servers {
                let servers = tally.servers.entry(service.clone()).or_default();
                servers.insert(cluster_id("servers", &server.cluster)?, count(server.count));
            }
            for caller in &one.callers {
                let key = (service.clone(), caller.caller.as_str().into());
                tally.callers.insert(key, caller_count(caller)?);
            }
            tally.services.insert(service, count(one.count));
        }
        Ok(tally)
    }
}

impl From<&StepTally> for v1::DrainReport {
    fn from(report: &StepTally) -> Self {
        Self {
            step: Some(report.step.into()),
            tally: Some((&report.tally).into()),
        }
    }
}

impl TryFrom<&v1::DrainReport> for StepTally {
    type Error = InvalidField;
    fn try_from(sent: &v1::DrainReport) -> Result<Self, InvalidField> {
        Ok(Self {
            step: drain_step(sent.step.as_ref())?,
            tally: required("tally", sent.tally.as_ref())?.try_into()?,
        })
    }
}

impl From<&DrillCalls> for v1::DrillCalls {
    fn from(calls: &DrillCalls) -> Self {
        Self {
            drill: calls.drill.0,
            baseline: Some((&calls.baseline).into()),
            transition: Some((&calls.transition).into()),
            failure: Some((&calls.failure).into()),
            resets: calls.resets,
        }
    }
}

impl TryFrom<&v1::DrillCalls> for DrillCalls {
    type Error = InvalidField;
    fn try_from(sent: &v1::DrillCalls) -> Result<Self, InvalidField> {
        Ok(Self {
            drill: DrillId(sent.drill),
            baseline: required("baseline", sent.baseline.as_ref())?.try_into()?,
            transition: required("transition", sent.transition.as_ref())?.try_into()?,
            failure: required("failure", sent.failure.as_ref())?.try_into()?,
            resets: sent.resets,
        })
    }
}

impl From<&CallerReport> for v1::CallerReport {
    fn from(report: &CallerReport) -> Self {
        let row = |(arrival, volume): (&Arrival, &Volume)| {
            let reason = REASONS.into_iter().find(|(reason, _)| *reason == arrival.reason);
            v1::Arrival {
                cluster: arrival.cluster.to_string(),
                service: Some((&arrival.service).into()),
                reason: reason.map(|(_, sent)| sent).unwrap_or_default().into(),
                calls: volume.calls,
                open: volume.open,
            }
        };

        Self {
            sender: report.sender,
            arrivals: report.arrivals.iter().map(row).collect(),
            drill: report.drill.as_ref().map(Into::into),
            ..Self::default()
        }
    }
}

impl TryFrom<&v1::CallerReport> for CallerReport {
    type Error = InvalidField;
    fn try_from(sent: &v1::CallerReport) -> Result<Self, InvalidField> {
        check_count("arrivals", sent.arrivals.len(), ARRIVALS_MAX)?;

        let mut arrivals = Arrivals::default();
        for row in &sent.arrivals {
            let known = REASONS
                .into_iter()
                .find(|(_, sent)| i32::from(*sent) == row.reason);
            let arrival = Arrival {
                // A reason of a later release is no exception.
                reason: known.map_or(Reason::Fallback, |(reason, _)| reason),
                cluster: cluster_id("arrivals.cluster", &row.cluster)?,
                service: service_key("arrivals.service", row.service.as_ref())?,
            };
            let volume = Volume {
                calls: row.calls,
                open: row.open,
            };
            arrivals.add(arrival, volume);
        }

        Ok(Self {
            sender: sent.sender,
            arrivals,
            drill: sent.drill.as_ref().map(TryInto::try_into).transpose()?,
        })
    }
}
