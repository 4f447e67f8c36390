//! The policies that an edge has read together with its routes.
//!
//! A snapshot arrives earlier or later than the routes. With its policies, a new route could serve before it
//! is protected, and a deleted one after that. So the snapshot only supplies the keys of token issuers,
//! without which no token is valid.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tombolo_traffic::token::fetched::KeySets;
use tombolo_traffic_api::Object;

use crate::policies::PolicySet;

/// The policies of one version of the routes.
#[derive(Debug)]
pub(super) struct OwnPolicies {
    objects: Vec<Object>,
    last: ArcSwap<PolicyCache>,
}

#[derive(Debug)]
struct PolicyCache {
    /// The policies of the snapshot that `key_sets` is from.
    of_snapshot: Option<Arc<PolicySet>>,
    key_sets: KeySets,
    policies: Arc<PolicySet>,
}

impl OwnPolicies {
    /// Compiles those `objects` that can decide about a call to the edge.
    pub(super) fn new(mut objects: Vec<Object>, of_snapshot: Option<Arc<PolicySet>>) -> Self {
        objects.retain(|object| object.may_concern_edge());

        let key_sets = of_snapshot
            .as_deref()
            .map(PolicySet::fetched_keys)
            .unwrap_or_default();
        let compiled = PolicyCache {
            policies: Arc::new(PolicySet::of_objects(&objects, &key_sets)),
            key_sets,
            of_snapshot,
        };

        Self {
            objects,
            last: ArcSwap::from_pointee(compiled),
        }
    }

    /// The policies with the keys that those of the newest snapshot have.
    pub(super) fn with_keys_of(&self, of_snapshot: Arc<PolicySet>) -> Arc<PolicySet> {
        let last = self.last.load();
        if last
            .of_snapshot
            .as_ref()
            .is_some_and(|known| Arc::ptr_eq(known, &of_snapshot))
        {
            return Arc::clone(&last.policies);
        }

        let key_sets = of_snapshot.fetched_keys();
        let policies = match key_sets == last.key_sets {
            true => Arc::clone(&last.policies),
            false => Arc::new(PolicySet::of_objects(&self.objects, &key_sets)),
        };

        self.last.store(Arc::new(PolicyCache {
            of_snapshot: Some(of_snapshot),
            key_sets,
            policies: Arc::clone(&policies),
        }));
        policies
    }
}
