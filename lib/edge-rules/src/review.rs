//! How the objects of a Gateway have fared, in the terms of Gateway API's status.

use std::collections::BTreeSet;
use std::sync::Arc;

use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::endpoint::Protocol as Transport;
use tombolo_traffic::backend_port::BackendPort;
use tombolo_traffic::model::BackendKind;

use crate::document::{Document, Name};
use crate::ingress::Ingress;

/// Why something does not work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The reason of the condition.
    pub reason: &'static str,
    /// A sentence for the user.
    pub text: String,
}

/// The review of one Gateway.
#[derive(Debug, Clone, Default)]
pub struct Review {
    /// The Gateway. None if it consists of Istio's Gateways.
    pub document: Option<Document>,
    /// What Istio's Gateways select, if it consists of those.
    pub ingress: Option<Ingress>,
    /// Why its `spec` cannot be used at all.
    pub refusal: Option<Fault>,
    /// Why its certificate for backends cannot be used.
    pub unresolved: Option<Fault>,
    /// Whether its addresses have `routability: Cluster`.
    pub is_cluster_only: bool,
    /// Whether a check of clients lets all of them in.
    pub accepts_any_client: bool,
    /// Its listeners, then those of its ListenerSets.
    pub listeners: Vec<ListenerReview>,
    /// The ListenerSets that name it, each with the reason why it may not.
    pub sets: Vec<(Document, Option<Fault>)>,
    /// One for each reference of a route to it or to a ListenerSet.
    pub routes: Vec<Arc<RouteReview>>,
    /// The BackendTLSPolicies of its backends.
    pub policies: Vec<PolicyReview>,
    /// All that an edge needs to build the same Gateway, by name. It has only the Secrets that the Gateway may use.
    pub documents: Vec<Document>,
    /// The Secrets and ConfigMaps that it may use, also the missing ones.
    pub wanted: BTreeSet<Name>,
}

/// The review of a listener.
#[derive(Debug, Clone)]
pub struct ListenerReview {
    /// The Gateway or the ListenerSet.
    pub owner: Document,
    /// Its name there.
    pub name: String,
    /// The kinds of routes that it takes.
    pub kinds: Vec<&'static str>,
    /// Number of attached routes.
    pub routes: usize,
    /// Its port. None if it cannot be read.
    pub port: Option<(Transport, u16)>,
    /// Why it is not accepted.
    pub refusal: Option<Fault>,
    /// Which reference is wrong.
    pub unresolved: Option<Fault>,
    /// Whether it serves clients.
    pub works: bool,
}

/// The review of one entry in the `parentRefs` of a route.
#[derive(Debug, Clone)]
pub struct RouteReview {
    /// The route.
    pub route: Document,
    /// The position of the entry.
    pub parent: usize,
    /// Why it is not accepted.
    pub refusal: Option<Fault>,
    /// Which backend it may not use.
    pub unresolved: Option<Fault>,
    /// The backends that it may use. They need not exist.
    pub backends: Vec<(BackendKind, ServiceKey)>,
    /// The ports that it names in these backends. They need not exist either.
    pub ports: Vec<BackendPort>,
}

/// The review of a BackendTLSPolicy.
#[derive(Debug, Clone)]
pub struct PolicyReview {
    /// The policy.
    pub policy: Document,
    /// Why it is not accepted.
    pub refusal: Option<Fault>,
    /// Which reference is wrong.
    pub unresolved: Option<Fault>,
}

impl Fault {
    /// A fault with the reason of a condition.
    pub fn new(reason: &'static str, text: impl Into<String>) -> Self {
        Self {
            reason,
            text: text.into(),
        }
    }

    /// The same sentence for another condition.
    pub(crate) fn as_reason(&self, reason: &'static str) -> Self {
        Self::new(reason, self.text.as_str())
    }
}
