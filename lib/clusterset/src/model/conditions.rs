//! The conditions of `ServiceExport` and `ServiceImport`, as defined by `multicluster.x-k8s.io/v1beta1` (`mcs-api`
//! `pkg/apis/v1beta1/{serviceexport,serviceimport}.go`).

use crate::model::endpoint::IpFamily;
use crate::model::merge::Conflict;

/// The reason of a true condition `Valid` whose export has an annotation with an invalid value.
pub const INVALID_ANNOTATION: &str = "InvalidAnnotation";

/// Type of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConditionType {
    /// The ServiceExport refers to a Service that can be exported.
    Valid,
    /// The export is published, or the import can be used.
    Ready,
    /// The exports of the service disagree.
    Conflict,
}

impl ConditionType {
    /// The value in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Valid => "Valid",
            Self::Ready => "Ready",
            Self::Conflict => "Conflict",
        }
    }
}

/// Status of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConditionStatus {
    /// The condition is met.
    True,
    /// The condition is not met.
    False,
    /// The status cannot be determined.
    Unknown,
}

impl ConditionStatus {
    /// The value in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::True => "True",
            Self::False => "False",
            Self::Unknown => "Unknown",
        }
    }
}

/// A condition without `lastTransitionTime`, which the I/O code sets when the status changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// Which.
    pub condition_type: ConditionType,
    /// Whether it is met.
    pub status: ConditionStatus,
    /// Reason; several reasons are joined by commas.
    pub reason: String,
    /// Message for the operator.
    pub message: String,
}

/// Whether the Service of a `ServiceExport` can be exported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExportValidity {
    /// A Service that can be exported.
    Service,
    /// The Service can be exported, but an annotation is invalid and counts as its default. The text says what is wrong.
    InvalidAnnotation(String),
    /// There is no Service with this name.
    NoService,
    /// The name is that of a Service which Tombolo has derived from an import.
    DerivedService,
    /// The type of the Service cannot be exported, for example `ExternalName`.
    InvalidType(String),
    /// The cluster's configuration denies exports from this namespace.
    DeniedNamespace,
}

/// The state of publishing an export to the brokers.
///
/// It covers the declaration of the export, not its endpoints. Endpoints change so often that the condition would have to be
/// rewritten all the time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Publication {
    /// The broker has the current declaration.
    Published,
    /// The broker has an earlier declaration. The current one is not published yet.
    Outdated,
    /// No broker has accepted the export yet, and none has refused it.
    Pending,
    /// The broker refused the export, with the reason (for example a reserved namespace or a limit).
    Refused(String),
}

/// The conditions `Valid`, `Ready` and `Conflict` of a `ServiceExport`. `conflicts` is [`crate::model::merge::Merged::conflicts`]; all
/// exporters show the same ones.
#[must_use]
pub fn of_export(
    exported: &ExportValidity,
    publication: &Publication,
    conflicts: &[(Conflict, String)],
) -> [Condition; 3] {
    use ConditionStatus::{False, True, Unknown};
    let valid = match exported {
        ExportValidity::Service => {
            condition(ConditionType::Valid, True, "Valid", "the Service can be exported")
        }
        ExportValidity::InvalidAnnotation(why) => {
            condition(ConditionType::Valid, True, INVALID_ANNOTATION, why)
        }
        ExportValidity::NoService => condition(
            ConditionType::Valid,
            False,
            "NoService",
            "no Service of this name in this namespace; create it or delete the ServiceExport",
        ),
        ExportValidity::DerivedService => condition(
            ConditionType::Valid,
            False,
            "NoService",
            "Tombolo has derived this Service from an import, and never exports it; delete the ServiceExport",
        ),
        ExportValidity::InvalidType(kind) => condition(
            ConditionType::Valid,
            False,
            "InvalidServiceType",
            &format!(
                "a Service of type {kind} cannot be exported; use ClusterIP, NodePort, LoadBalancer or headless"
            ),
        ),
        ExportValidity::DeniedNamespace => condition(
            ConditionType::Valid,
            False,
            "NamespaceDenied",
            "the configuration of this cluster denies exports from this namespace; use another namespace, or remove this one from `deniedNamespaces` in the values of the installation (`denied_namespaces` in a cluster.toml); Tombolo's own namespace is always denied",
        ),
    };
    let ready = match (exported, publication) {
        (
            ExportValidity::NoService
            | ExportValidity::DerivedService
            | ExportValidity::InvalidType(_)
            | ExportValidity::DeniedNamespace,
            _,
        ) => condition(
            ConditionType::Ready,
            False,
            "Failed",
            "not exported; see the Valid condition",
        ),
        (_, Publication::Published) => condition(
            ConditionType::Ready,
            True,
            "Exported",
            "published to the clusterset",
        ),
        (_, Publication::Outdated) => condition(
            ConditionType::Ready,
            Unknown,
            "Pending",
            "the broker has an earlier version of this export; the current one is not published yet, see `tombolo status`",
        ),
        (_, Publication::Pending) => condition(
            ConditionType::Ready,
            False,
            "Pending",
            "no broker has accepted this export yet, see `tombolo status`",
        ),
        (_, Publication::Refused(why)) => condition(ConditionType::Ready, False, "Failed", why),
    };
    [valid, ready, conflict(conflicts)]
}

/// The `Conflict` condition.
#[must_use]
pub fn conflict(conflicts: &[(Conflict, String)]) -> Condition {
    if conflicts.is_empty() {
        let agree = "all exports of this service agree";
        return condition(
            ConditionType::Conflict,
            ConditionStatus::False,
            "NoConflicts",
            agree,
        );
    }
    let messages: Vec<&str> = conflicts.iter().map(|(_, message)| message.as_str()).collect();
    condition(
        ConditionType::Conflict,
        ConditionStatus::True,
        &reasons(conflicts),
        &messages.join(". "),
    )
}

/// The reasons of `conflicts` without duplicates, in the order of the API, joined by commas.
#[must_use]
pub fn reasons(conflicts: &[(Conflict, String)]) -> String {
    let kinds: std::collections::BTreeSet<Conflict> = conflicts.iter().map(|(kind, _)| *kind).collect();
    kinds
        .into_iter()
        .map(Conflict::reason)
        .collect::<Vec<_>>()
        .join(",")
}

/// The state of an import in one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImportState {
    /// The import can be used.
    Usable,
    /// A part of the import cannot be used, with the part and the reason.
    PartlyUsable(String),
    /// The import cannot be used yet, with the reason (for example an exhausted address range or a quota).
    Pending(String),
    /// This cluster supports none of the service's address families.
    FamilyNotSupported {
        /// Families of the service.
        service: Vec<IpFamily>,
    },
    /// The state cannot be determined, with the reason.
    Unknown(String),
}

/// The `Ready` condition of a `ServiceImport`.
#[must_use]
pub fn of_import(importing: &ImportState) -> Condition {
    use ConditionStatus::{False, True, Unknown};
    match importing {
        ImportState::Usable => condition(ConditionType::Ready, True, "Ready", "can be used in this cluster"),
        ImportState::PartlyUsable(what) => condition(ConditionType::Ready, True, "Ready", what),
        ImportState::Pending(why) => condition(ConditionType::Ready, False, "Pending", why),
        ImportState::FamilyNotSupported { service } => {
            let families: Vec<&str> = service.iter().map(|family| family.as_str()).collect();
            let message = format!(
                "the service uses {}, which this cluster does not support; export it with an address family that both support",
                families.join(" and ")
            );
            condition(ConditionType::Ready, False, "IPFamilyNotSupported", &message)
        }
        ImportState::Unknown(why) => condition(ConditionType::Ready, Unknown, "Pending", why),
    }
}

fn condition(
    condition_type: ConditionType,
    status: ConditionStatus,
    reason: &str,
    message: &str,
) -> Condition {
    Condition {
        condition_type,
        status,
        reason: reason.to_owned(),
        message: message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(
        exported: ExportValidity,
        publication: Publication,
        conflicts: &[Conflict],
        expected: [&str; 3],
    ) {
        let conflicts: Vec<_> = conflicts.iter().map(|kind| (*kind, "why".to_owned())).collect();
        let result = of_export(&exported, &publication, &conflicts)
            .map(|c| format!("{}={} {}", c.condition_type.as_str(), c.status.as_str(), c.reason));
        assert_eq!(result, expected);
    }

    #[test]
    fn export_conditions_follow_v1beta1() {
        use Publication::{Outdated, Pending, Published, Refused};
        let fine = "Conflict=False NoConflicts";
        check(
            ExportValidity::Service,
            Published,
            &[],
            ["Valid=True Valid", "Ready=True Exported", fine],
        );
        check(
            ExportValidity::Service,
            Pending,
            &[],
            ["Valid=True Valid", "Ready=False Pending", fine],
        );
        check(
            ExportValidity::Service,
            Outdated,
            &[],
            ["Valid=True Valid", "Ready=Unknown Pending", fine],
        );
        check(
            ExportValidity::Service,
            Refused("reserved".into()),
            &[],
            ["Valid=True Valid", "Ready=False Failed", fine],
        );
        check(
            ExportValidity::NoService,
            Pending,
            &[],
            ["Valid=False NoService", "Ready=False Failed", fine],
        );
        check(
            ExportValidity::InvalidType("ExternalName".into()),
            Published,
            &[],
            ["Valid=False InvalidServiceType", "Ready=False Failed", fine],
        );
        check(
            ExportValidity::DeniedNamespace,
            Pending,
            &[],
            ["Valid=False NamespaceDenied", "Ready=False Failed", fine],
        );
        check(
            ExportValidity::Service,
            Published,
            &[Conflict::IpFamily, Conflict::Port, Conflict::Type, Conflict::Port],
            [
                "Valid=True Valid",
                "Ready=True Exported",
                "Conflict=True PortConflict,TypeConflict,IPFamilyConflict",
            ],
        );
    }

    #[test]
    fn import_conditions_follow_v1beta1() {
        let check = |importing: ImportState, expected: (ConditionStatus, &str)| {
            let result = of_import(&importing);
            assert_eq!((result.status, result.reason.as_str()), expected);
        };
        check(ImportState::Usable, (ConditionStatus::True, "Ready"));
        check(
            ImportState::PartlyUsable("only 64 endpoints".into()),
            (ConditionStatus::True, "Ready"),
        );
        check(
            ImportState::Pending("range exhausted".into()),
            (ConditionStatus::False, "Pending"),
        );
        let family = ImportState::FamilyNotSupported {
            service: vec![IpFamily::V6],
        };
        check(family, (ConditionStatus::False, "IPFamilyNotSupported"));
        check(
            ImportState::Unknown("no broker".into()),
            (ConditionStatus::Unknown, "Pending"),
        );
    }
}
