//! Creates and registers a metric in one step.

use prometheus_client::registry::{Metric, Registry, Unit};

/// Each method registers a metric, and returns a handle that shares its value.
pub trait AddMetric {
    /// Adds a counter, a gauge or a family of them.
    fn add<M: Metric + Clone + Default>(&mut self, name: &str, help: &str) -> M;

    /// Adds `metric` with the unit seconds, which is appended to its name.
    fn add_seconds<M: Metric + Clone>(&mut self, name: &str, help: &str, metric: M) -> M;
}

impl AddMetric for Registry {
    fn add<M: Metric + Clone + Default>(&mut self, name: &str, help: &str) -> M {
        let metric = M::default();
        self.register(name, help, metric.clone());
        metric
    }

    fn add_seconds<M: Metric + Clone>(&mut self, name: &str, help: &str, metric: M) -> M {
        self.register_with_unit(name, help, Unit::Seconds, metric.clone());
        metric
    }
}
