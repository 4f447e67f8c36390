//! Brokers before 0.7 store an export without its priority. The agent reports that, and sends the export again until they keep it.

use tombolo_clusterset::model::priority::PRIORITY_ANNOTATION;
use tombolo_clusterset::{Priority, ServiceKey, shortened_list};

use super::Reconciler;
use crate::platform::ClusterProblem;

/// Most services in the warning.
const NAMED_MAX: usize = 5;

impl Reconciler {
    /// The exports that the brokers have without their priority. Empty while the watched state may be outdated.
    #[must_use]
    pub fn dropped_priorities(&self) -> Vec<ServiceKey> {
        if !self.watch.is_fresh() {
            return Vec::new();
        }

        let is_dropped = |key: &ServiceKey| {
            let admitted = self.admitted(key);
            admitted.is_some_and(|record| record.export.priority == Priority::FIRST)
        };
        let exports = self.exports.exports.iter();
        exports
            .filter(|(key, export)| export.priority != Priority::FIRST && is_dropped(key))
            .map(|(key, _)| key.clone())
            .collect()
    }
}

/// The warning about the result of [`Reconciler::dropped_priorities`]. `tombolo status` recognises it by the annotation's name.
#[must_use]
pub fn dropped_priorities_warning(services: &[ServiceKey]) -> ClusterProblem {
    let services = shortened_list(services, NAMED_MAX);
    ClusterProblem {
        message: format!(
            "the brokers have not stored {PRIORITY_ANNOTATION} of {services}, so callers ignore it"
        ),
        advice: "upgrade all brokers to release 0.7 or later".to_owned(),
        is_warning: true,
    }
}
