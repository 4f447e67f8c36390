//! The ServiceImport status and the ServiceExport conditions.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition as ApiCondition;
use tombolo_clusterset::model::conditions::{Condition, ConditionStatus, ConditionType};
use tombolo_discovery::platform::ImportState;

use super::{Action, PlanInput};
use crate::cache::entries::CachedExport;
use crate::desired;
use crate::objects::{same_conditions, with_transition_times};

pub(super) fn of_import(input: &PlanInput<'_>, state: &ImportState) -> Option<Action> {
    let observed = input.owned.import?;
    let desired = desired::import::status(state, &observed.status.conditions, input.now);
    let is_unchanged = observed.status.clusters == desired.clusters
        && (observed.status.has_slices || input.status_lacks_slices)
        && same_conditions(&state.conditions, &observed.status.conditions);
    (!is_unchanged).then(|| Action::ApplyImportStatus {
        key: input.key.clone(),
        status: desired,
    })
}

pub(super) fn of_export(input: &PlanInput<'_>) -> Option<Action> {
    let observed = input.export?;
    let reported = input.view.exports.get(input.key);
    let conditions: Vec<ApiCondition> = if input.leaving {
        // While no broker is reachable, the exports are not withdrawn yet.
        leaving(observed, input.now).filter(|_| input.view.snapshot.fresh)?
    } else {
        let desired = reportable_conditions(
            &reported?.conditions,
            &observed.conditions,
            input.view.snapshot.has_clusterset_data(),
        );
        with_other_conditions(&desired, observed, input.now)?
    };
    Some(Action::ApplyExportStatus {
        key: input.key.clone(),
        conditions,
    })
}

/// The conditions that the agent can report. Before its first snapshot it knows only whether a valid export exists. Existing
/// conditions about its state in the clusterset are newer and are kept.
fn reportable_conditions(
    reported: &[Condition],
    observed: &[ApiCondition],
    has_clusterset_state: bool,
) -> Vec<Condition> {
    let is_valid = |condition: &Condition| {
        condition.condition_type == ConditionType::Valid && condition.status == ConditionStatus::True
    };
    let report_all = has_clusterset_state || !reported.iter().any(is_valid);
    let exists = |condition: &Condition| {
        let kind = condition.condition_type.as_str();
        condition.condition_type != ConditionType::Valid
            && observed.iter().any(|observed| observed.type_ == kind)
    };
    reported
        .iter()
        .filter(|condition| report_all || !exists(condition))
        .cloned()
        .collect()
}

/// The conditions of an export while its cluster leaves the clusterset. None if they are already set.
fn leaving(observed: &CachedExport, now: jiff::Timestamp) -> Option<Vec<ApiCondition>> {
    let ready = [Condition {
        condition_type: ConditionType::Ready,
        status: ConditionStatus::False,
        reason: "Pending".to_owned(),
        message: "this cluster is leaving the clusterset, and offers nothing any more".to_owned(),
    }];
    with_other_conditions(&ready, observed, now)
}

/// `desired` and the existing conditions of Tombolo's other types. An apply would delete omitted conditions. None if
/// `desired` is already set.
fn with_other_conditions(
    desired: &[Condition],
    observed: &CachedExport,
    now: jiff::Timestamp,
) -> Option<Vec<ApiCondition>> {
    if same_conditions(desired, &observed.conditions) {
        return None;
    }
    let ours = [
        ConditionType::Valid,
        ConditionType::Ready,
        ConditionType::Conflict,
    ];
    let kept: Vec<&str> = ours
        .into_iter()
        .filter(|kind| desired.iter().all(|desired| desired.condition_type != *kind))
        .map(ConditionType::as_str)
        .collect();
    let others = observed
        .conditions
        .iter()
        .filter(|condition| kept.contains(&condition.type_.as_str()));
    Some(
        others
            .cloned()
            .chain(with_transition_times(desired, &observed.conditions, now))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::conditions::{ExportValidity, Publication, of_export};

    use super::*;

    #[test]
    fn agent_without_snapshot_keeps_existing_export_conditions() {
        let conditions =
            |exported: ExportValidity, publication: Publication| of_export(&exported, &publication, &[]);
        let published = conditions(ExportValidity::Service, Publication::Published);
        let observed = with_transition_times(&published, &[], jiff::Timestamp::UNIX_EPOCH);
        let types = |reported: &[Condition], observed: &[ApiCondition], knows| {
            let reported = reportable_conditions(reported, observed, knows);
            reported
                .iter()
                .map(|reported| reported.condition_type.as_str())
                .collect::<Vec<_>>()
        };
        let pending = conditions(ExportValidity::Service, Publication::Pending);
        assert_eq!(types(&pending, &observed, false), ["Valid"]);
        assert_eq!(types(&pending, &observed, true), ["Valid", "Ready", "Conflict"]);
        assert_eq!(
            types(&pending, &[], false),
            ["Valid", "Ready", "Conflict"],
            "new exports get all conditions"
        );
        let without_service = conditions(ExportValidity::NoService, Publication::Pending);
        assert_eq!(
            types(&without_service, &observed, false),
            ["Valid", "Ready", "Conflict"]
        );
    }
}
