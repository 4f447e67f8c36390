//! Why calls leave a cluster, as far as the reports show it. Each reason is a sentence.

use tombolo_clusterset::mesh::edges::{Edge, Security, Traffic};
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_observability::report::Endpoints;

use crate::state::{State, calls};

/// Calls that `receiver` serves instead of `origin`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MovedCalls<'s> {
    pub(crate) service: &'s ServiceKey,
    /// The cluster of their callers.
    pub(crate) from: &'s ClusterId,
    pub(crate) origin: &'s ClusterId,
    pub(crate) receiver: &'s ClusterId,
}

impl MovedCalls<'_> {
    /// A reason why all calls leave the origin, or else why some do.
    pub(crate) fn reason(self, state: &State) -> Option<String> {
        self.reason_to_leave(state)
            .or_else(|| self.reason_to_spill(state))
    }

    /// A reason why all calls leave the origin.
    pub(crate) fn reason_to_leave(self, state: &State) -> Option<String> {
        let origin = self.origin;
        let link = state.links.get(&(self.from.clone(), origin.clone()));

        if state.drained.contains_key(origin) {
            Some(format!("The cluster {origin} is drained."))
        } else if let Some(link) = link.filter(|link| link.state != "up") {
            Some(format!("The link to {origin} is {}.", link.state))
        } else {
            (self.endpoints_at_origin(state)?.ready == 0).then(|| format!("No pod is ready in {origin}."))
        }
    }

    /// A reason why the origin keeps only a part of its calls.
    pub(crate) fn reason_to_spill(self, state: &State) -> Option<String> {
        let Self { origin, receiver, .. } = self;
        if let Some(Endpoints { ready, all }) = self.endpoints_at_origin(state)
            && 2 * ready < all
        {
            return Some(format!("Only {ready} of {all} pods are ready in {origin}."));
        }

        let here = self
            .success_percent(state, origin)
            .filter(|percent| *percent < 100)?;
        let there = self.success_percent(state, receiver)?;
        Some(format!(
            "Calls to {origin} failed or timed out: {here}% have succeeded there, and {there}% in {receiver}."
        ))
    }

    /// None if the service does not run there.
    pub(crate) fn endpoints_at_origin(self, state: &State) -> Option<Endpoints> {
        state.services.get(self.service)?.get(self.origin).copied()
    }

    /// The success rate of the recent calls that `cluster` has got from these callers. None without calls.
    fn success_percent(self, state: &State, cluster: &ClusterId) -> Option<u64> {
        let first = Edge {
            service: self.service.clone(),
            from: self.from.clone(),
            caller: String::new(),
            to: None,
            version: String::new(),
            route: String::new(),
            subset: String::new(),
            security: Security::Plain,
        };
        let edges = state.edges.range(first..);

        let mut recent = Traffic::default();
        for (edge, seen) in
            edges.take_while(|(edge, _)| edge.service == *self.service && edge.from == *self.from)
        {
            if edge.to.as_ref() == Some(cluster) {
                recent.add(&seen.recent);
            }
        }

        let succeeded = calls(&recent).saturating_sub(recent.errors);
        succeeded.saturating_mul(100).checked_div(calls(&recent))
    }
}
