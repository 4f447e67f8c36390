//! Conversions of the settings and labels of a cluster.

use std::time::Duration;

use tombolo_clusterset::model::steering::{
    ALL_PERCENT, CLOSE_AFTER_MAX, Closing, ClusterLabels, Cost, DrainStep, LABELS_MAX, Steering, WEIGHTS,
    check_label_text,
};
use tombolo_clusterset::operations::drain::REPORT_INTERVALS;

use super::{InvalidField, check_count, required};
use crate::v1;

/// Parses the settings of a cluster. A missing message means the defaults.
pub(super) fn steering(sent: Option<&v1::Steering>) -> Result<Steering, InvalidField> {
    let Some(sent) = sent else {
        return Ok(Steering::default());
    };
    Ok(Steering {
        accepted_percent: percent("steering.accepted_percent", sent.accepted_percent)?,
        weight: weight(sent.weight)?,
        cost: sent.cost_millionths.map(Cost),
        step: sent.step.map(|step| drain_step(Some(&step))).transpose()?,
        closing: sent.closing.map(|closing| Closing {
            id: closing.id,
            after: Duration::from_millis(closing.after_ms).min(CLOSE_AFTER_MAX),
        }),
    })
}

/// Parses how long the connections to a drained cluster may stay.
///
/// # Errors
/// [`InvalidField`] if that is too long.
pub fn close_after(ms: u64) -> Result<Duration, InvalidField> {
    let after = Some(Duration::from_millis(ms)).filter(|after| *after <= CLOSE_AFTER_MAX);
    after.ok_or_else(|| InvalidField::new("after_ms", "is more than 24 h"))
}

/// None for the default, which most clusters have.
pub(super) fn steering_message(steering: Steering) -> Option<v1::Steering> {
    (steering != Steering::default()).then(|| v1::Steering {
        accepted_percent: steering.accepted_percent.into(),
        weight: steering.weight.into(),
        cost_millionths: steering.cost.map(|cost| cost.0),
        step: steering.step.map(Into::into),
        closing: steering.closing.map(|closing| v1::Closing {
            id: closing.id,
            after_ms: u64::try_from(closing.after.as_millis()).unwrap_or(u64::MAX),
        }),
    })
}

pub(super) fn percent(field: &str, value: u32) -> Result<u8, InvalidField> {
    let percent = u8::try_from(value).ok().filter(|percent| *percent <= ALL_PERCENT);
    percent.ok_or_else(|| InvalidField::new(field, format!("{value} is not a percentage; use 0 to 100")))
}

/// Parses the weight of a cluster.
///
/// # Errors
/// [`InvalidField`] if it is out of range.
pub fn weight(value: u32) -> Result<u16, InvalidField> {
    let weight = u16::try_from(value)
        .ok()
        .filter(|weight| WEIGHTS.contains(weight));
    let (least, most) = WEIGHTS.into_inner();
    weight.ok_or_else(|| InvalidField::new("weight", format!("is {value}; use {least} to {most}")))
}

pub(super) fn drain_step(sent: Option<&v1::DrainStep>) -> Result<DrainStep, InvalidField> {
    let sent = required("step", sent)?;
    Ok(DrainStep {
        drain: sent.drain,
        number: percent("step.number", sent.number)?,
        report_every: Duration::from_millis(sent.report_every_ms)
            .clamp(*REPORT_INTERVALS.start(), *REPORT_INTERVALS.end()),
    })
}

impl From<DrainStep> for v1::DrainStep {
    fn from(step: DrainStep) -> Self {
        Self {
            drain: step.drain,
            number: step.number.into(),
            report_every_ms: u64::try_from(step.report_every.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

/// Parses the labels of a cluster.
///
/// # Errors
/// [`InvalidField`] if one is invalid, or there are too many.
pub fn cluster_labels(sent: &[v1::ClusterLabel]) -> Result<ClusterLabels, InvalidField> {
    check_count("labels", sent.len(), LABELS_MAX)?;
    let label = |label: &v1::ClusterLabel| Ok((label_text(&label.name)?, label_text(&label.value)?));
    sent.iter().map(label).collect()
}

/// Parses the name or the value of a label of a cluster.
///
/// # Errors
/// [`InvalidField`] if it is invalid.
pub fn label_text(text: &str) -> Result<String, InvalidField> {
    check_label_text(text).map_err(|reason| InvalidField::new("label", reason))?;
    Ok(text.to_owned())
}

/// The messages for the labels of a cluster.
#[must_use]
pub fn label_messages(labels: &ClusterLabels) -> Vec<v1::ClusterLabel> {
    let message = |(name, value): (&String, &String)| v1::ClusterLabel {
        name: name.clone(),
        value: value.clone(),
    };
    labels.iter().map(message).collect()
}
