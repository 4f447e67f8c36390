//! Chooses the export for a scheduled drill, and says when that drill must be skipped.
//!
//! The export whose last attempt is oldest comes next. A skip is an attempt too, so one blocked service does not stop the others.
//! For example, `cart` and `search` run in `east` and `west`. Four runs take `cart` and `search` in `east`, and then both in `west`.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::history::{DrillRecord, standings};
use super::{Drill, DrillKind};
use crate::model::app_protocol::is_http;
use crate::model::endpoint::ready_pods;
use crate::model::export::{Export, ServiceType};
use crate::model::lease::Lease;
use crate::model::name::{ClusterId, Namespace, ServiceKey};
use crate::model::snapshot::ClusterView;
use crate::model::steering::ALL_PERCENT;

/// What a schedule drills.
#[derive(Debug, Clone, Copy)]
pub enum Subject<'a> {
    /// One service.
    Service(&'a ServiceKey),
    /// The services of a namespace that have an HTTP or gRPC port.
    Namespace(&'a Namespace),
}

/// What the brokers know.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    /// All members.
    pub members: &'a [&'a ClusterView],
    /// All exports.
    pub exports: &'a [&'a Export],
    /// The past drills, oldest first.
    pub records: &'a [DrillRecord],
}

/// Why a scheduled drill does not begin. The brokers also refuse one beside a drain or drill, and one that leaves callers no place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Skip<'a> {
    /// This exporter has no lease.
    Lost(&'a ClusterId),
    /// This exporter does not accept all its calls.
    Drained(&'a ClusterId),
    /// The failure of this drill stands.
    Failed(&'a DrillRecord),
}

impl<'a> Situation<'a> {
    /// The export of `subject` that comes next. Without a `target`, those that serve no calls are left out.
    #[must_use]
    pub fn next_export(
        &self,
        subject: Subject<'_>,
        kind: DrillKind,
        target: Option<&ClusterId>,
    ) -> Option<&'a Export> {
        let of_kind = self.records.iter().filter(|record| record.drill.kind == kind);
        let attempts = of_kind.map(|record| (&record.drill.service, &record.drill.target));
        let last_attempts: BTreeMap<_, usize> = attempts.zip(0..).collect();

        let candidates = match target {
            Some(target) => Vec::from_iter(self.exports.iter().copied().filter(|one| one.cluster == *target)),
            None => serving_exports(self.exports),
        };
        candidates
            .into_iter()
            .filter(|export| subject.includes(export, kind))
            .min_by_key(|export| {
                let last_attempt = last_attempts.get(&(&export.key, &export.cluster));
                (last_attempt, &export.cluster, &export.key)
            })
    }

    /// None if `drill` may begin.
    #[must_use]
    pub fn reason_to_skip(&self, drill: &Drill) -> Option<Skip<'a>> {
        let at_target = self
            .exports
            .iter()
            .filter(|export| export.cluster == drill.target);
        let affected: BTreeSet<_> = at_target
            .map(|export| &export.key)
            .filter(|service| drill.takes_away(service))
            .collect();

        let exports = self
            .exports
            .iter()
            .filter(|export| affected.contains(&export.key));
        let exports: BTreeSet<_> = exports.map(|export| (&export.key, &export.cluster)).collect();
        let exporters: BTreeSet<_> = exports.iter().map(|(_, cluster)| *cluster).collect();

        for member in self
            .members
            .iter()
            .filter(|member| exporters.contains(&member.id))
        {
            if member.lease != Lease::Alive {
                return Some(Skip::Lost(&member.id));
            }
            if member.steering.accepted_percent < ALL_PERCENT {
                return Some(Skip::Drained(&member.id));
            }
        }

        // Nobody could repeat a failed drill of a cluster that no longer exports the service.
        let failures = standings(self.records)
            .into_values()
            .filter_map(|one| one.failure());
        failures
            .filter(|failed| failed.drill.kind.moves_calls())
            .find(|failed| exports.contains(&(&failed.drill.service, &failed.drill.target)))
            .map(Skip::Failed)
    }
}

impl Subject<'_> {
    fn includes(self, export: &Export, kind: DrillKind) -> bool {
        match self {
            Self::Service(service) => export.key == *service,
            Self::Namespace(namespace) => {
                let is_refused =
                    kind.properties().stops_service && export.spec.service_type == ServiceType::Headless;
                export.key.namespace == *namespace && export.spec.ports.iter().any(is_http) && !is_refused
            }
        }
    }
}

/// The exports with ready pods and the first priority of their service. The others get no calls, so their drill would show nothing.
#[must_use]
pub fn serving_exports<'e>(exports: &[&'e Export]) -> Vec<&'e Export> {
    let mut serving = Vec::from_iter(exports.iter().copied().filter(|one| ready_pods(&one.slices) > 0));

    let mut first = BTreeMap::new();
    for export in &serving {
        let priority = first.entry(&export.key).or_insert(export.priority);
        *priority = export.priority.min(*priority);
    }

    serving.retain(|export| first[&export.key] == export.priority);
    serving
}
