//! Drained clusters and roll-backs in the status. Pure.

use std::collections::BTreeSet;

use serde::Serialize;
use tombolo_clusterset::operations::drain::{Drain, End};

use crate::commands::remainder::{Question, Remainder};
use crate::operator::BrokerRecords;
use crate::operator::callers::Callers;
use crate::output::{Tone, paint, relative_time};

/// What the brokers know about drains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(super) struct Drains {
    /// The clusters that accept no calls.
    pub(super) drained: Vec<DrainedItem>,
    /// The pods and public calls for which the running drain or undrain waits.
    pub(super) drain_waits: Vec<String>,
    /// The newest drain or undrain that was rolled back and not repeated; else null.
    last_roll_back: Option<RollBack>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct DrainedItem {
    pub(super) cluster: String,
    #[serde(flatten)]
    pub(super) remainder: Remainder,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct RollBack {
    cluster: String,
    /// `drain` or `undrain`.
    command: &'static str,
    /// When its last step began.
    unix_ms: u64,
    reason: String,
}

impl Drains {
    /// `last` has the last drain of each cluster that is drained, or being drained.
    pub(super) fn of(records: &BrokerRecords, callers: &Callers, last: &[Drain]) -> Self {
        let none = BTreeSet::new();
        let members = records.members.values().map(|member| &member.view);
        let drained = members.filter(|view| view.steering.is_drained() && view.steering.step.is_none());

        let items = drained.map(|view| {
            let question = Question {
                cluster: &view.id,
                members: records.members.keys().collect(),
                forced: last
                    .iter()
                    .find(|drain| drain.cluster == view.id)
                    .map_or(&none, |drain| &drain.staying),
                is_closing: false,
            };
            DrainedItem {
                cluster: view.id.to_string(),
                remainder: Remainder::of(&question, callers),
            }
        });

        let mut drain_waits = Vec::new();
        for drain in last.iter().filter(|drain| drain.end.is_none()) {
            let pods = drain
                .preparation
                .iter()
                .flat_map(|preparation| &preparation.waits);
            drain_waits.extend(pods.map(ToString::to_string));
            if records.unix_ms >= drain.step_ends_ms() {
                drain_waits.extend(
                    drain
                        .public_waits(records.unix_ms)
                        .iter()
                        .map(ToString::to_string),
                );
            }
        }

        Self {
            drain_waits,
            drained: items.collect(),
            last_roll_back: callers.rolled_back.last().and_then(RollBack::of),
        }
    }

    pub(super) fn roll_back_line(&self) -> Option<String> {
        let last = self.last_roll_back.as_ref()?;

        Some(format!(
            "{}: the {} of {}, {}: {}",
            paint(Tone::Warn, "ROLLED BACK"),
            last.command,
            last.cluster,
            relative_time(last.unix_ms),
            last.reason
        ))
    }
}

impl RollBack {
    fn of(drain: &Drain) -> Option<Self> {
        let Some(End::RolledBack(reason)) = &drain.end else {
            return None;
        };

        Some(Self {
            cluster: drain.cluster.to_string(),
            command: if drain.lowers_share() { "drain" } else { "undrain" },
            unix_ms: drain.step_began_ms,
            reason: reason.clone(),
        })
    }
}
