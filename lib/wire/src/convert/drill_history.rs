//! Conversions of the records of drills.

use std::time::Duration;

use tombolo_clusterset::operations::drill::history::{DrillRecord, Outcome, RecordedResult, Starter};

use super::{InvalidField, convert_enum, known_value, required};
use crate::v1;

/// A longer reason is cut, so that all records fit into one message. Bytes.
const WHY_MAX: usize = 600;

convert_enum!(v1::drill_result::Outcome, Outcome, "outcome", {
    Passed <=> Passed,
    Unproven <=> Unproven,
    Failed <=> Failed,
    Inconclusive <=> Inconclusive,
    Skipped <=> Skipped,
});

impl TryFrom<&v1::DrillRecord> for DrillRecord {
    type Error = InvalidField;
    fn try_from(record: &v1::DrillRecord) -> Result<Self, InvalidField> {
        Ok(Self {
            drill: required("drill", record.drill.as_ref())?.try_into()?,
            unix_ms: record.unix_ms,
            starter: required("starter", record.starter.as_ref())?.into(),
            result: record.result.as_ref().map(TryInto::try_into).transpose()?,
            is_repaired: record.is_repaired,
        })
    }
}

impl From<&DrillRecord> for v1::DrillRecord {
    fn from(record: &DrillRecord) -> Self {
        Self {
            drill: Some((&record.drill).into()),
            unix_ms: record.unix_ms,
            starter: Some((&record.starter).into()),
            result: record.result.as_ref().map(Into::into),
            is_repaired: record.is_repaired,
        }
    }
}

impl From<&v1::DrillStarter> for Starter {
    fn from(starter: &v1::DrillStarter) -> Self {
        Self {
            operator: starter.operator.clone(),
            is_scheduled: starter.is_scheduled,
        }
    }
}

impl From<&Starter> for v1::DrillStarter {
    fn from(starter: &Starter) -> Self {
        Self {
            operator: starter.operator.clone(),
            is_scheduled: starter.is_scheduled,
        }
    }
}

impl TryFrom<&v1::DrillResult> for RecordedResult {
    type Error = InvalidField;
    fn try_from(result: &v1::DrillResult) -> Result<Self, InvalidField> {
        Ok(Self {
            outcome: known_value::<v1::drill_result::Outcome, _>("outcome", result.outcome)?,
            why: result.why[..result.why.floor_char_boundary(WHY_MAX)].to_owned(),
            failover: result.failover_us.map(Duration::from_micros),
            real_calls: result.real_calls,
            real_failures: result.real_failures,
        })
    }
}

impl From<&RecordedResult> for v1::DrillResult {
    fn from(result: &RecordedResult) -> Self {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);

        Self {
            outcome: v1::drill_result::Outcome::from(result.outcome).into(),
            why: result.why.clone(),
            failover_us: result.failover.map(micros),
            real_calls: result.real_calls,
            real_failures: result.real_failures,
        }
    }
}
