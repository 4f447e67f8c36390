//! Drained clusters and roll-backs in the status. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use tombolo_clusterset::drain::{Drain, End};
use tombolo_clusterset::{ClusterId, ServiceKey};

use crate::commands::remainder::{Question, Remainder};
use crate::operator::BrokerRecords;
use crate::operator::callers::Callers;
use crate::output::{Tone, paint, relative_time};

/// What the brokers know about drains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(super) struct Drains {
    /// The clusters that accept no calls.
    pub(super) drained: Vec<DrainedItem>,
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
    /// `forced` has the services that an operator has left in each drained cluster.
    pub(super) fn of(
        records: &BrokerRecords,
        callers: &Callers,
        forced: &BTreeMap<ClusterId, BTreeSet<ServiceKey>>,
    ) -> Self {
        let none = BTreeSet::new();
        let members = records.members.values().map(|member| &member.view);
        let drained = members.filter(|view| view.steering.is_drained() && view.steering.step.is_none());

        let items = drained.map(|view| {
            let question = Question {
                cluster: &view.id,
                members: records.members.keys().collect(),
                forced: forced.get(&view.id).unwrap_or(&none),
                is_closing: false,
            };
            DrainedItem {
                cluster: view.id.to_string(),
                remainder: Remainder::of(&question, callers),
            }
        });
        Self {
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
