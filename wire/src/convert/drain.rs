//! Conversions of drains and their counts.

use std::collections::BTreeMap;
use std::time::Duration;

use tombolo_clusterset::drain::{Count, Drain, End, SERVICES_MAX, Schedule, StepTally, Tally};
use tombolo_clusterset::drill::Share;
use tombolo_clusterset::{ClusterId, ServiceKey};

use super::steering::{drain_step, percent};
use super::{InvalidField, check_count, cluster_id, required, service_key};
use crate::v1;
use crate::v1::drain::State;

impl From<Count> for v1::DrainCount {
    fn from(
        Count {
            calls,
            failures,
            kept,
        }: Count,
    ) -> Self {
        Self {
            calls,
            failures,
            kept,
        }
    }
}

fn count(sent: Option<v1::DrainCount>) -> Count {
    let v1::DrainCount {
        calls,
        failures,
        kept,
    } = sent.unwrap_or_default();
    Count {
        calls,
        failures: failures.min(calls),
        kept: kept.min(calls),
    }
}

fn numbers(field: &str, sent: &[v1::ClusterNumber]) -> Result<BTreeMap<ClusterId, u64>, InvalidField> {
    let entry = |one: &v1::ClusterNumber| Ok((cluster_id(field, &one.cluster)?, one.number));
    sent.iter().map(entry).collect()
}

fn number_messages(numbers: &BTreeMap<ClusterId, u64>) -> Vec<v1::ClusterNumber> {
    let message = |(cluster, number): (&ClusterId, &u64)| v1::ClusterNumber {
        cluster: cluster.to_string(),
        number: *number,
    };
    numbers.iter().map(message).collect()
}

impl From<&Tally> for v1::DrainTally {
    fn from(tally: &Tally) -> Self {
        let service = |(service, count): (&ServiceKey, &Count)| v1::ServiceCount {
            service: Some(service.into()),
            count: Some((*count).into()),
        };
        Self {
            total: Some(tally.total.into()),
            requests: tally.requests,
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
        let service =
            |one: &v1::ServiceCount| Ok((service_key("services", one.service.as_ref())?, count(one.count)));
        Ok(Self {
            total: count(sent.total),
            requests: sent.requests,
            served: numbers("served", &sent.served)?,
            services: sent
                .services
                .iter()
                .map(service)
                .collect::<Result<_, InvalidField>>()?,
        })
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

impl From<&Schedule> for v1::DrainSchedule {
    fn from(schedule: &Schedule) -> Self {
        Self {
            steps: schedule.steps.iter().copied().map(u32::from).collect(),
            step_duration_ms: u64::try_from(schedule.step_duration.as_millis()).unwrap_or(u64::MAX),
            error_budget: schedule.error_budget.steps(),
        }
    }
}

impl TryFrom<&v1::DrainSchedule> for Schedule {
    type Error = InvalidField;
    fn try_from(sent: &v1::DrainSchedule) -> Result<Self, InvalidField> {
        let steps = sent.steps.iter().map(|step| percent("steps", *step));
        Ok(Self {
            steps: steps.collect::<Result<_, _>>()?,
            step_duration: Duration::from_millis(sent.step_duration_ms),
            error_budget: Share::of_steps(sent.error_budget)
                .ok_or_else(|| InvalidField::new("error_budget", "is more than 100 %"))?,
        })
    }
}

impl From<&Drain> for v1::Drain {
    fn from(drain: &Drain) -> Self {
        let (state, reason) = match &drain.end {
            None => (State::Running, ""),
            Some(End::Completed) => (State::Completed, ""),
            Some(End::RolledBack(reason)) => (State::RolledBack, reason.as_str()),
            Some(End::Cancelled) => (State::Cancelled, ""),
        };
        Self {
            id: drain.id,
            cluster: drain.cluster.to_string(),
            from_percent: drain.from_percent.into(),
            schedule: Some((&drain.schedule).into()),
            tallies: drain.tallies.iter().map(Into::into).collect(),
            step_began_unix_ms: drain.step_began_ms,
            receivers: drain.receivers.iter().map(ToString::to_string).collect(),
            staying: drain.staying.iter().map(Into::into).collect(),
            reported: number_messages(&drain.reported_ms),
            state: state.into(),
            reason: reason.to_owned(),
        }
    }
}

impl TryFrom<&v1::Drain> for Drain {
    type Error = InvalidField;
    fn try_from(sent: &v1::Drain) -> Result<Self, InvalidField> {
        let receivers = sent.receivers.iter().map(|id| cluster_id("receivers", id));
        Ok(Self {
            id: sent.id,
            cluster: cluster_id("cluster", &sent.cluster)?,
            from_percent: percent("from_percent", sent.from_percent)?,
            schedule: required("schedule", sent.schedule.as_ref())?.try_into()?,
            tallies: sent
                .tallies
                .iter()
                .map(Tally::try_from)
                .collect::<Result<_, _>>()?,
            step_began_ms: sent.step_began_unix_ms,
            receivers: receivers.collect::<Result<_, _>>()?,
            staying: sent
                .staying
                .iter()
                .map(ServiceKey::try_from)
                .collect::<Result<_, _>>()?,
            reported_ms: numbers("reported", &sent.reported)?,
            end: match State::try_from(sent.state) {
                Ok(State::Running) => None,
                Ok(State::Completed) => Some(End::Completed),
                Ok(State::RolledBack) => Some(End::RolledBack(sent.reason.clone())),
                Ok(State::Cancelled) => Some(End::Cancelled),
                Err(unknown) => return Err(InvalidField::new("state", unknown.to_string())),
            },
        })
    }
}
