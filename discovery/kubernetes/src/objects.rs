//! Tombolo's own objects, reduced to the fields that Tombolo manages. Desired and observed objects have the same type, so a
//! difference between them means that a write is needed. Pure.
//!
//! Fields that the API server or other field managers add are not in these types.

pub mod export;
pub mod import;
pub mod pods;
pub mod service;
pub mod slice;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition as ApiCondition, ObjectMeta};
use tombolo_clusterset::model::conditions::Condition;

use crate::conditions::Statement;

pub use import::{OwnImport, OwnImportStatus};
pub use pods::SelectedPods;
pub use service::{OwnService, Role};
pub use slice::{Consumer, OwnEndpoint, OwnPort, OwnSlice};

/// UID and resourceVersion of an object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObjectIdentity {
    /// Distinguishes objects that had the same name one after the other.
    pub uid: String,
    /// Changes with every write.
    pub resource_version: String,
}

impl ObjectIdentity {
    /// The identity of the object with this metadata.
    #[must_use]
    pub fn of(meta: &ObjectMeta) -> Self {
        Self {
            uid: meta.uid.clone().unwrap_or_default(),
            resource_version: meta.resource_version.clone().unwrap_or_default(),
        }
    }

    /// The resourceVersion as a number, if it is one.
    #[must_use]
    pub fn version_number(&self) -> Option<u64> {
        self.resource_version.parse().ok()
    }

    /// Whether this is a newer state than `other`. The resourceVersion of a resource type increases with each write
    /// (KEP-5504). If one of them is not a number, `self` counts as newer.
    #[must_use]
    pub fn is_newer_than(&self, other: &Self) -> bool {
        match (self.version_number(), other.version_number()) {
            (Some(new), Some(old)) => new > old,
            _ => true,
        }
    }
}

/// One of Tombolo's objects as observed in the API server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observed<T> {
    /// The fields that Tombolo manages.
    pub object: T,
    pub identity: ObjectIdentity,
    /// Whether it is terminating and waits for a finalizer.
    pub terminating: bool,
}

impl<T> Observed<T> {
    /// Combines `object` with its metadata.
    #[must_use]
    pub fn new(object: T, meta: &ObjectMeta) -> Self {
        Self {
            object,
            identity: ObjectIdentity::of(meta),
            terminating: meta.deletion_timestamp.is_some(),
        }
    }
}

/// Whether all `desired` conditions exist in `observed`. Times and order are ignored.
#[must_use]
pub fn same_conditions(desired: &[Condition], observed: &[ApiCondition]) -> bool {
    desired.iter().all(|desired| {
        observed.iter().any(|observed| {
            observed.type_ == desired.condition_type.as_str()
                && observed.status == desired.status.as_str()
                && observed.reason == desired.reason
                && observed.message == desired.message
        })
    })
}

/// `desired` in the format of the API. A condition with an unchanged status keeps its time (`meta/v1` Condition).
#[must_use]
pub fn with_transition_times(
    desired: &[Condition],
    observed: &[ApiCondition],
    now: jiff::Timestamp,
) -> Vec<ApiCondition> {
    let conditions = desired.iter().map(|desired| {
        let statement = Statement {
            name: desired.condition_type.as_str(),
            status: desired.status.as_str(),
            reason: &desired.reason,
            message: &desired.message,
        };
        statement.after(observed, now)
    });
    conditions.collect()
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::conditions::{ConditionStatus, ConditionType};

    use super::*;

    fn ready(status: ConditionStatus, message: &str) -> Condition {
        Condition {
            condition_type: ConditionType::Ready,
            status,
            reason: "Pending".into(),
            message: message.into(),
        }
    }

    #[test]
    fn condition_keeps_its_time_while_its_status_is_unchanged() {
        let at = |second| jiff::Timestamp::from_second(second).unwrap();
        let first = with_transition_times(&[ready(ConditionStatus::False, "a")], &[], at(1));
        assert_eq!(first[0].last_transition_time.0, at(1));
        let second = with_transition_times(&[ready(ConditionStatus::False, "b")], &first, at(2));
        assert_eq!(second[0].last_transition_time.0, at(1));
        assert_eq!(second[0].message, "b");
        let third = with_transition_times(&[ready(ConditionStatus::True, "b")], &second, at(3));
        assert_eq!(third[0].last_transition_time.0, at(3));
        assert!(same_conditions(&[ready(ConditionStatus::False, "b")], &second));
        assert!(!same_conditions(&[ready(ConditionStatus::False, "c")], &second));
    }

    #[test]
    fn higher_resource_version_is_newer() {
        let version = |text: &str| ObjectIdentity {
            uid: String::new(),
            resource_version: text.into(),
        };
        assert!(version("10").is_newer_than(&version("9")));
        assert!(!version("9").is_newer_than(&version("10")));
        assert!(!version("9").is_newer_than(&version("9")));
        assert!(version("a").is_newer_than(&version("9")));
    }
}
