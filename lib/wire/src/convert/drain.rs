//! Conversions of drains.

use std::time::Duration;

use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::share::Share;
use tombolo_clusterset::operations::drain::{Drain, End, PublicCalls, Rules, Schedule};
use tombolo_clusterset::operations::evidence::Tally;

use super::evidence::{number_messages, numbers};
use super::steering::percent;
use super::{InvalidField, cluster_id, required, service_key};
use crate::v1;
use crate::v1::drain::State;

impl From<&Schedule> for v1::DrainSchedule {
    fn from(schedule: &Schedule) -> Self {
        Self {
            steps: schedule.steps.iter().copied().map(u32::from).collect(),
            step_duration_ms: u64::try_from(schedule.step_duration.as_millis()).unwrap_or(u64::MAX),
            error_budget: schedule.error_budget.steps(),
            judges_all_answers: schedule.rules >= Rules::AllAnswers,
            judges_moved_calls: schedule.rules >= Rules::MovedCalls,
            awaits_public_calls: schedule.rules >= Rules::PublicCalls,
            judges_lost_public_calls: schedule.rules >= Rules::LostPublicCalls,
            latency_budget_ms: schedule
                .latency_budget
                .map(|budget| u64::try_from(budget.as_millis()).unwrap_or(u64::MAX)),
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
            latency_budget: sent.latency_budget_ms.map(Duration::from_millis),
            rules: match (sent.judges_moved_calls, sent.judges_all_answers) {
                _ if sent.judges_lost_public_calls => Rules::LostPublicCalls,
                _ if sent.awaits_public_calls => Rules::PublicCalls,
                (true, _) => Rules::MovedCalls,
                (false, true) => Rules::AllAnswers,
                (false, false) => Rules::Failures,
            },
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
            preparation: drain.preparation.as_ref().map(Into::into),
            public_calls: drain.public.iter().map(Into::into).collect(),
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
            preparation: sent.preparation.as_ref().map(TryInto::try_into).transpose()?,
            public: sent
                .public_calls
                .iter()
                .map(TryInto::try_into)
                .collect::<Result<_, _>>()?,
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

impl From<&PublicCalls> for v1::PublicCalls {
    fn from(calls: &PublicCalls) -> Self {
        Self {
            gateway: Some((&calls.gateway).into()),
            baseline: calls.baseline,
            arrived_unix_ms: calls.arrived_ms,
            strays: calls.strays,
            elsewhere: calls.elsewhere,
        }
    }
}

impl TryFrom<&v1::PublicCalls> for PublicCalls {
    type Error = InvalidField;
    fn try_from(sent: &v1::PublicCalls) -> Result<Self, InvalidField> {
        Ok(Self {
            gateway: service_key("public_calls.gateway", sent.gateway.as_ref())?,
            baseline: sent.baseline,
            arrived_ms: sent.arrived_unix_ms,
            strays: sent.strays,
            elsewhere: sent.elsewhere,
        })
    }
}
