//! Chooses the export for a scheduled drill, and says when that drill must be skipped.
//!
//! The export whose last attempt is oldest comes next. A skip is an attempt too, so one blocked service does not stop the others.
//! For example, `cart` and `search` run in `east` and `west`. Four runs take `cart` and `search` in `east`, and then both in `west`.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::history::{DrillRecord, standings};
use super::{Callers, Cut, Drill, DrillKind};
use crate::model::app_protocol::is_http;
use crate::model::endpoint::ready_pods;
use crate::model::export::{Export, ServiceType};
use crate::model::lease::Lease;
use crate::model::name::{ClusterId, Namespace, ServiceKey};
use crate::model::policy::Grants;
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
    /// Who may import them.
    pub grants: &'a Grants,
    /// The past drills, oldest first.
    pub records: &'a [DrillRecord],
}

/// Why a scheduled drill does not begin. The brokers also refuse one beside a drain or drill, and one that leaves callers no place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Skip<'a> {
    /// This exporter or caller has no lease. The command would not see its calls.
    Lost(&'a ClusterId),
    /// This exporter does not accept all its calls.
    Drained(&'a ClusterId),
    /// The callers in the target would lose this service. Their calls are not judged, so no harm would stop the drill.
    Dependency(&'a ServiceKey),
    /// The failure of this drill stands.
    Failed(&'a DrillRecord),
}

impl<'a> Situation<'a> {
    /// The export of `subject` that comes next. Without a `target`, those that serve no calls are left out. So is the
    /// cluster `from`, unless it can be the target too.
    #[must_use]
    pub fn next_export(
        &self,
        subject: Subject<'_>,
        kind: DrillKind,
        target: Option<&ClusterId>,
        from: Option<&ClusterId>,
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
            .filter(|export| {
                Some(&export.cluster) != from || kind.properties().losing_callers == Callers::All
            })
            .min_by_key(|export| {
                let last_attempt = last_attempts.get(&(&export.key, &export.cluster));
                (last_attempt, &export.cluster, &export.key)
            })
    }

    /// None if `drill` may begin.
    #[must_use]
    pub fn reason_to_skip(&self, drill: &Drill) -> Option<Skip<'a>> {
        let mut services: BTreeMap<&ServiceKey, Vec<&Export>> = BTreeMap::new();
        for export in self.exports {
            services.entry(&export.key).or_default().push(export);
        }
        let is_affected = |exports: &&Vec<&Export>| {
            exports
                .iter()
                .any(|one| one.cluster == drill.target && drill.takes_away(&one.key))
        };
        let affected = Vec::from_iter(services.values().filter(is_affected).flatten().copied());

        let dependency = || {
            services
                .iter()
                .find(|(_, exports)| self.is_lost_to_target(drill, exports))
        };
        let mut failures = standings(self.records)
            .into_values()
            .filter_map(|one| one.failure);
        let would_repeat = |failed: &&DrillRecord| {
            let failed = &failed.drill;
            let is_shared =
                |export: &&Export| export.cluster == failed.target && failed.takes_away(&export.key);

            failed.kind.moves_calls()
                && affected.iter().any(is_shared)
                && services
                    .get(&failed.service)
                    .is_some_and(|exports| failed.can_be_repeated(exports))
        };

        (self.unfit_member(drill, &affected))
            .or_else(|| dependency().map(|(service, _)| Skip::Dependency(service)))
            .or_else(|| failures.find(would_repeat).map(Skip::Failed))
    }

    fn unfit_member(&self, drill: &Drill, affected: &[&Export]) -> Option<Skip<'a>> {
        let exporters: BTreeSet<_> = affected.iter().map(|export| &export.cluster).collect();

        self.members.iter().find_map(|member| {
            let is_exporter = exporters.contains(&member.id);
            if member.lease != Lease::Alive && (is_exporter || drill.judges_callers_in(&member.id)) {
                return Some(Skip::Lost(&member.id));
            }
            (is_exporter && member.steering.accepted_percent < ALL_PERCENT)
                .then_some(Skip::Drained(&member.id))
        })
    }

    /// Whether the callers in the target can use one of these `exports` of a service now, and none during `drill`.
    fn is_lost_to_target(&self, drill: &Drill, exports: &[&Export]) -> bool {
        let is_usable = |export: &&&Export| {
            ready_pods(&export.slices) > 0
                && self
                    .grants
                    .may_import(&export.key, &export.cluster, &drill.target)
        };
        let is_cut = |export: &&Export| match drill.kind.properties().cuts {
            None => false,
            Some(Cut::Target) => export.cluster != drill.target,
            Some(Cut::Link) => export.cluster == drill.from,
        };

        let mut usable = exports.iter().filter(is_usable).peekable();
        usable.peek().is_some() && usable.all(is_cut)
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
