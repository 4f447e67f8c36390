//! Describes the original caller of a flow for the gateway that dials a pod.

use std::net::IpAddr;

use super::{Age, Block, Denial, Direction, Network, Party, Peer, PodPort, PolicyName, Rule, Site};
use crate::Namespace;
use crate::model::endpoint::Protocol;
use crate::model::pods::{Labels, Pod};

/// The original caller of a flow, as the gateway of its cluster describes it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Caller {
    /// Its address in its own cluster.
    pub address: IpAddr,
    /// What has that address.
    pub origin: Origin,
    /// The namespace of its pod. None if it has no known pod.
    pub namespace: Option<Namespace>,
    /// The labels of that namespace in the caller's cluster. They count where the called cluster lacks the namespace.
    pub namespace_labels: Option<Labels>,
    /// The labels of its pod, if they are known.
    pub labels: Option<Labels>,
    /// What its egress policies allow. None if they allow the whole service.
    pub egress: Option<Egress>,
    /// Whether it may be a new pod. Its gateway then waits for that pod after a refusal, and asks again.
    pub is_pending: bool,
}

impl Caller {
    /// A caller without a known pod. It matches no selector.
    #[must_use]
    pub fn unknown(address: IpAddr, origin: Origin) -> Self {
        Self {
            address,
            origin,
            namespace: None,
            namespace_labels: None,
            labels: None,
            egress: None,
            is_pending: false,
        }
    }
}

/// What has the address of a caller. Clusters have different ranges for the same purpose, so an `ipBlock` matches by this kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Origin {
    /// A pod, or a node's tunnel device in the network of the pods.
    Pod,
    /// A node.
    Node,
    /// A host outside the cluster. It has the same address for every cluster.
    Outside,
}

/// The egress rules of a caller, as far as they can concern one service.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Egress {
    /// The policy that a denial names.
    pub policy: PolicyName,
    /// They read as the rules of a policy in the namespace of the service.
    pub rules: Vec<Rule>,
}

impl Egress {
    /// The denial of a call that no rule allows.
    #[must_use]
    pub fn denial(&self) -> Denial {
        Denial {
            direction: Direction::Egress,
            policy: self.policy.clone(),
        }
    }
}

/// The port of the gateway that a client has connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Its protocol.
    pub protocol: Protocol,
    /// Its number.
    pub port: u16,
}

impl Network {
    /// Describes `pod`, which has connected from `address` to `entry`, for a call to a service in `namespace`.
    #[must_use]
    pub fn caller(&self, address: IpAddr, pod: &Pod, entry: Entry, namespace: &Namespace) -> Caller {
        Caller {
            address,
            origin: Origin::Pod,
            namespace: Some(pod.namespace().clone()),
            namespace_labels: self.labels_of(pod.namespace()).cloned(),
            labels: Some(pod.labels.clone()),
            egress: self.egress(address, pod, entry, namespace),
            is_pending: false,
        }
    }

    /// Describes a client at `address` whose pod is not known. `proven` is the namespace in the certificate of its sidecar.
    #[must_use]
    pub fn unknown_caller(&self, address: IpAddr, proven: Option<&Namespace>) -> Caller {
        let behind_bridge = self.site.as_ref().and_then(|site| site.bridges.get(&address));
        let address = behind_bridge.copied().unwrap_or(address);
        let origin = proven.map_or_else(|| self.origin_of(address), |_| Origin::Pod);

        Caller {
            namespace: proven.cloned(),
            namespace_labels: proven.and_then(|name| self.labels_of(name)).cloned(),
            ..Caller::unknown(address, origin)
        }
    }

    /// The egress rules of the unknown `caller`, which has connected to `entry` to call a service in `namespace`.
    ///
    /// The caller may be any starting pod, so only the rules that all of them have count. While changes do not arrive, these pods are
    /// unknown too, and no rule counts.
    #[must_use]
    pub fn possible_egress(
        &self,
        caller: &Caller,
        entry: Entry,
        namespace: &Namespace,
        now_unix: u64,
    ) -> Option<Egress> {
        if self.pods.contains_key(&caller.address) {
            return None;
        }

        if self.age > Age::Current {
            return self.first_egress_policy(entry).map(|policy| Egress {
                policy: policy.clone(),
                rules: Vec::new(),
            });
        }

        let proven = caller.namespace.as_ref();
        let mut possible = self
            .may_have(caller.address, now_unix)
            .filter(|(_, pod)| proven.is_none_or(|proven| proven == pod.namespace()))
            .filter_map(|(_, pod)| self.egress(caller.address, pod, entry, namespace));

        let mut common = possible.next()?;
        for other in possible {
            common.rules.retain(|rule| other.rules.contains(rule));
        }
        Some(common)
    }

    /// The first policy whose egress rules the gateway must apply to some pods. Any new pod may be among them.
    #[must_use]
    pub fn first_egress_policy(&self, entry: Entry) -> Option<&PolicyName> {
        let site = self.site.as_deref()?;
        let port = gateway_port(site, entry);
        let is_in_block = |block: &Block| site.is_gateway_in(block);
        let gateway = self.party(Some(&site.gateway), &is_in_block);

        let mut policies = self
            .policies
            .iter()
            .filter(|(_, policy)| !policy.admits_any_caller);
        let found = policies.find(|(name, policy)| {
            let mut rules = policy.egress.iter().flatten();
            rules.any(|rule| rule.allows(&name.namespace, &gateway, port))
        });
        found.map(|(name, _)| name)
    }

    /// Only the exporter knows the labels and ports of its pods. So this resolves the namespaces, and leaves the rest to it.
    fn egress(&self, address: IpAddr, pod: &Pod, entry: Entry, namespace: &Namespace) -> Option<Egress> {
        let port = gateway_port(self.site.as_deref()?, entry);
        let restriction = self.restriction(pod, Direction::Egress, port)?;
        let callee = Party {
            namespace: Some((namespace, self.labels_of(namespace))),
            labels: None,
            is_in_block: &|_| false,
        };

        let resolve = |peer: &Peer| match peer {
            Peer::Pods { namespaces, pods } => {
                let resolved = Peer::Pods {
                    namespaces: None,
                    pods: pods.clone(),
                };
                callee
                    .is_in(namespaces.as_ref(), pod.namespace())
                    .then_some(resolved)
            }
            Peer::Block(block) => Some(Peer::Block(Block {
                covers_pods: self.covers_pods(&[block], address),
                ..block.clone()
            })),
        };

        let mut rules = Vec::new();
        for rule in restriction.rules {
            if *rule == Rule::default() {
                return None;
            }

            let peers: Vec<Peer> = rule.peers.iter().filter_map(resolve).collect();
            if rule.peers.is_empty() || !peers.is_empty() {
                let ports = rule.ports.clone();
                rules.push(Rule { peers, ports });
            }
        }

        let policy = restriction.name.clone();
        Some(Egress { policy, rules })
    }
}

fn gateway_port(site: &Site, entry: Entry) -> PodPort<'_> {
    PodPort {
        protocol: entry.protocol,
        number: entry.port,
        names: &site.gateway.ports,
    }
}
