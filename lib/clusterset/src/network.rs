//! What a gateway knows about the network of its cluster, and which calls that network would refuse.
//!
//! A network plugin sees the gateway instead of the caller. So the gateway applies the NetworkPolicies again, to the original caller:
//!
//! 1. The caller's gateway describes it as a [`Caller`], with the egress rules that can concern the service ([`Network::caller`]).
//! 2. The gateway that dials a pod applies these rules to its pod, and the pod's ingress rules to the caller ([`Network::judge`]).
//!
//! A direction counts only where a policy admits the gateway in it. Otherwise the plugin has decided already, or there is none.

mod addresses;
mod callers;
mod judge;
mod policy;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

pub use self::addresses::Site;
pub use self::callers::{Caller, Egress, Entry, Origin};
pub use self::judge::{Call, Denial};
pub use self::policy::{
    Block, CALLERS_ANNOTATION, CALLERS_ANY, Direction, Party, Peer, PodPort, Policy, PolicyName, PortRule,
    Ports, Requirement, Rule, Selector,
};
use crate::Namespace;
use crate::model::pods::{Labels, PodTable, StartingPods};
use crate::model::snapshot::SharedMap;

/// How long addresses prove accounts after their source was lost. It covers a restart of the agent or of the API server. Later, too
/// many addresses may belong to other pods.
pub const EXPIRES_AFTER: Duration = Duration::from_secs(60);

/// The network of one cluster. A clone shares its memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Network {
    /// The pods with an address.
    pub pods: PodTable,
    /// The pods without one.
    pub starting: StartingPods,
    /// The labels of each namespace.
    pub namespaces: SharedMap<Namespace, Labels>,
    /// The NetworkPolicies.
    pub policies: SharedMap<PolicyName, Policy>,
    /// The gateway and the nodes. None outside Kubernetes, where no policy applies and every client may call.
    pub site: Option<Arc<Site>>,
    /// Whether changes still arrive.
    pub age: Age,
}

/// Whether changes of a [`Network`] still arrive. Its pods and policies stay in force at any age, as in a network plugin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Age {
    /// They do.
    #[default]
    Current,
    /// They do not, so new pods are missing.
    Interrupted,
    /// They have not for [`EXPIRES_AFTER`], so addresses prove no accounts.
    Expired,
}

impl Network {
    /// The network of a cluster outside Kubernetes.
    #[must_use]
    pub fn of_pods(pods: PodTable) -> Self {
        Self {
            pods,
            ..Self::default()
        }
    }

    /// Whether `other` is a clone of this value. This takes no time, unlike `==`.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.pods.ptr_eq(&other.pods)
            && self.starting.ptr_eq(&other.starting)
            && self.namespaces.ptr_eq(&other.namespaces)
            && self.policies.ptr_eq(&other.policies)
            && self.site.as_ref().map(Arc::as_ptr) == other.site.as_ref().map(Arc::as_ptr)
            && self.age == other.age
    }

    /// The labels of `namespace`, if this cluster has it.
    #[must_use]
    pub fn labels_of(&self, namespace: &Namespace) -> Option<&Labels> {
        self.namespaces.get(namespace).map(Arc::as_ref)
    }
}
