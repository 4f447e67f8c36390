//! Why a workload is not scaled.

use tombolo_clusterset::operations::scaling::{RequestError, ScaleTarget};

use crate::failure::Failure;

/// The messages appear in the status of the ServiceExport.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum Problem {
    #[error(transparent)]
    Annotation(#[from] RequestError),
    #[error("{0} does not exist in this namespace; create it, or correct tombolo.io/scale")]
    NotFound(ScaleTarget),
    #[error(
        "hpa/{0} scales no Deployment, and Tombolo scales nothing else; name another one in tombolo.io/scale"
    )]
    NoDeployment(String),
    #[error("the Service does not select the pods of {0}; correct tombolo.io/scale")]
    OtherPods(ScaleTarget),
    #[error("an autoscaler writes the replicas of this Deployment; set tombolo.io/scale to hpa/{0}")]
    Autoscaled(String),
    #[error(
        "{0}; bind a Role in this namespace to the ServiceAccount tombolo-agent, with get, list and patch for horizontalpodautoscalers, and get and patch for deployments/scale"
    )]
    Forbidden(String),
    #[error("the API server refuses the change: {0}; allow it for the ServiceAccount tombolo-agent")]
    Rejected(String),
    /// Another try may succeed.
    #[error(transparent)]
    Transient(Failure),
}

impl Problem {
    /// What the failure of a request about `target` means.
    pub(crate) fn of(failure: Failure, target: &ScaleTarget) -> Self {
        match failure {
            Failure::NotFound | Failure::NamespaceTerminating => Self::NotFound(target.clone()),
            Failure::Forbidden(message) => Self::Forbidden(message),
            Failure::Rejected(message) | Failure::AddressTaken(message) => Self::Rejected(message),
            Failure::Conflict | Failure::Throttled(_) | Failure::Unreachable(_) => Self::Transient(failure),
        }
    }

    /// Whether the workload that Tombolo has changed is gone, or belongs to an autoscaler now.
    pub(crate) fn leaves_nothing_to_undo(&self) -> bool {
        matches!(
            self,
            Self::NotFound(_) | Self::NoDeployment(_) | Self::Autoscaled(_)
        )
    }

    /// The reason in the condition.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Annotation(_) | Self::NoDeployment(_) | Self::OtherPods(_) => "InvalidAnnotation",
            Self::NotFound(_) => "NotFound",
            Self::Autoscaled(_) => "CompetingWriter",
            Self::Forbidden(_) | Self::Rejected(_) => "Forbidden",
            Self::Transient(_) => "Pending",
        }
    }
}
