//! A Deployment with its autoscaler, and the two fields that Tombolo writes.

use std::time::Duration;

/// New pods count as failed if none is ready after so long.
pub(super) const START_MAX: Duration = Duration::from_secs(60);

/// The state of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Workload {
    /// The desired pods.
    pub replicas: u32,
    /// The pods that exist.
    pub created: u32,
    /// Those of them that have no node.
    pub unscheduled: u32,
    /// Its HorizontalPodAutoscaler.
    pub autoscaler: Option<Autoscaler>,
}

/// A HorizontalPodAutoscaler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Autoscaler {
    /// `minReplicas`.
    pub min: u32,
    /// `maxReplicas`.
    pub max: u32,
    /// KEDA would undo every write. It reads the floor from a metric.
    pub is_of_keda: bool,
}

/// A change of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Write {
    /// `minReplicas` of the autoscaler.
    Minimum(u32),
    /// `/scale` of the Deployment.
    Replicas(u32),
}

impl Workload {
    /// The value of the field that holds the floor.
    #[must_use]
    pub fn minimum(&self) -> u32 {
        self.autoscaler.map_or(self.replicas, |autoscaler| autoscaler.min)
    }

    /// Whether KEDA scales it.
    #[must_use]
    pub fn is_of_keda(&self) -> bool {
        self.autoscaler.is_some_and(|autoscaler| autoscaler.is_of_keda)
    }
}
