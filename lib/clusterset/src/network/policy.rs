//! NetworkPolicies, and what their rules match (`networking.k8s.io/v1`).

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::Namespace;
use crate::model::endpoint::Protocol;
use crate::model::pods::{Labels, NamedPort};

/// The annotation of a policy that admits Tombolo.
pub const CALLERS_ANNOTATION: &str = "tombolo.io/callers";

/// With this value, the policy admits every call that a gateway carries.
pub const CALLERS_ANY: &str = "any";

/// The label in which Kubernetes repeats the name of each namespace.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// The namespace and name of a policy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PolicyName {
    /// Its namespace.
    pub namespace: Namespace,
    /// Its name.
    pub name: Box<str>,
}

impl fmt::Display for PolicyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// A NetworkPolicy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    /// The pods of its namespace that it restricts.
    pub pods: Selector,
    /// Who may call them. None if the policy does not restrict that.
    pub ingress: Option<Vec<Rule>>,
    /// Whom they may call. None if the policy does not restrict that.
    pub egress: Option<Vec<Rule>>,
    /// Whether it has the annotation [`CALLERS_ANNOTATION`] with [`CALLERS_ANY`].
    pub admits_any_caller: bool,
}

impl Policy {
    /// Its rules in `direction`, if it restricts that.
    #[must_use]
    pub fn rules(&self, direction: Direction) -> Option<&[Rule]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }
}

/// The calls that a policy restricts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Direction {
    /// Those to its pods.
    Ingress,
    /// Those of its pods.
    Egress,
}

impl Direction {
    /// The name in metrics and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }
}

/// A rule allows a call if one of its peers and one of its ports match. An empty list matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Rule {
    /// The other side of the call.
    pub peers: Vec<Peer>,
    /// The ports of the called pod.
    pub ports: Vec<PortRule>,
}

impl Rule {
    /// Whether this rule of a policy in `namespace` allows a call with `party` at `port`.
    #[must_use]
    pub fn allows(&self, namespace: &Namespace, party: &Party<'_>, port: PodPort<'_>) -> bool {
        let has_port = self.ports.is_empty() || self.ports.iter().any(|rule| rule.matches(port));
        has_port && (self.peers.is_empty() || self.peers.iter().any(|peer| peer.matches(namespace, party)))
    }
}

/// An entry of `from` or `to`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Peer {
    /// Pods.
    Pods {
        /// Their namespaces. None means that of the policy.
        namespaces: Option<Selector>,
        /// Their labels.
        pods: Selector,
    },
    /// Addresses.
    Block(Block),
}

impl Peer {
    fn matches(&self, own_namespace: &Namespace, party: &Party<'_>) -> bool {
        match self {
            Self::Pods { namespaces, pods } => {
                let has_labels = party
                    .labels
                    .map_or(pods.is_empty(), |labels| pods.matches(labels));
                has_labels && party.is_in(namespaces.as_ref(), own_namespace)
            }
            Self::Block(block) => (party.is_in_block)(block),
        }
    }
}

/// The other side of a call, as a rule sees it. What is unknown matches no selector.
pub struct Party<'a> {
    /// The namespace of its pod, with the labels of that namespace if they are known.
    pub namespace: Option<(&'a Namespace, Option<&'a Labels>)>,
    /// The labels of its pod.
    pub labels: Option<&'a Labels>,
    /// Whether its address is in a block.
    pub is_in_block: &'a dyn Fn(&Block) -> bool,
}

impl Party<'_> {
    pub(super) fn is_in(&self, namespaces: Option<&Selector>, own_namespace: &Namespace) -> bool {
        self.namespace
            .is_some_and(|(name, labels)| match (namespaces, labels) {
                (Some(selector), Some(labels)) => selector.matches(labels),
                (Some(selector), None) => {
                    selector.0.iter().all(|wanted| &*wanted.name == NAME_LABEL)
                        && selector.matches(&Labels::new([(NAME_LABEL, name)]))
                }
                (None, _) => name == own_namespace,
            })
    }
}

impl fmt::Debug for Party<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Party")
            .field("namespace", &self.namespace)
            .field("labels", &self.labels)
            .finish_non_exhaustive()
    }
}

/// An `ipBlock`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Block {
    /// Its addresses.
    pub range: IpNet,
    /// Those that it leaves out.
    pub except: Vec<IpNet>,
    /// Whether it covers the pods of the caller's cluster, and so those of other networks too. Only the egress rules in a flow say so.
    pub covers_pods: bool,
}

impl Block {
    /// The addresses of `range` without those of `except`.
    #[must_use]
    pub fn new(range: IpNet, except: Vec<IpNet>) -> Self {
        Self {
            range,
            except,
            covers_pods: false,
        }
    }

    /// Whether it has `address`.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.range.contains(&address) && !self.excepts(address)
    }

    pub(super) fn excepts(&self, address: IpAddr) -> bool {
        self.except.iter().any(|range| range.contains(&address))
    }
}

/// An entry of `ports`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PortRule {
    /// The protocol.
    pub protocol: Protocol,
    /// The ports.
    pub ports: Ports,
}

/// The ports of a [`PortRule`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Ports {
    /// The first and the last one.
    Range(u16, u16),
    /// The one that has this name in the called pod.
    Named(Box<str>),
}

/// The called port.
#[derive(Debug, Clone, Copy)]
pub struct PodPort<'a> {
    /// Its protocol.
    pub protocol: Protocol,
    /// Its number.
    pub number: u16,
    /// All ports of its pod that have a name.
    pub names: &'a [NamedPort],
}

impl PortRule {
    fn matches(&self, port: PodPort<'_>) -> bool {
        self.protocol == port.protocol
            && match &self.ports {
                Ports::Range(first, last) => (*first..=*last).contains(&port.number),
                Ports::Named(name) => port.names.iter().any(|named| {
                    named.name == *name && (named.protocol, named.number) == (port.protocol, port.number)
                }),
            }
    }
}

/// A label selector. All its requirements must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Selector(pub Vec<Requirement>);

/// What a selector asks of one label.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Requirement {
    /// The name of the label.
    pub name: Box<str>,
    /// The values of which it must have one. Without values, it must only exist.
    pub values: Vec<Box<str>>,
    /// Whether the opposite is required, as by `NotIn` and `DoesNotExist`.
    pub is_inverted: bool,
}

impl Selector {
    /// Whether it selects everything.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it selects an object with `labels`.
    #[must_use]
    pub fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|wanted| {
            let is_wanted =
                |value: &str| wanted.values.is_empty() || wanted.values.iter().any(|one| **one == *value);
            labels.get(&wanted.name).is_some_and(is_wanted) != wanted.is_inverted
        })
    }
}
