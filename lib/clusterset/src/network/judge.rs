//! Decides whether NetworkPolicies allow a call that a gateway carries.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use super::{Block, Caller, Direction, Network, Origin, Party, Peer, PodPort, Policy, PolicyName, Rule};
use crate::Namespace;
use crate::model::endpoint::Protocol;
use crate::model::pods::Pod;

/// A call that a gateway is about to connect to an endpoint of its cluster.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// Who calls.
    pub caller: &'a Caller,
    /// Whether the caller's address has the same meaning here. Clusters of different networks can have equal ranges.
    pub shares_network: bool,
    /// The namespace of the service.
    pub namespace: &'a Namespace,
    /// The protocol.
    pub protocol: Protocol,
    /// The endpoint.
    pub to: SocketAddr,
}

/// Why a call is refused. Policies only allow, so it names the one that comes closest to a rule for this call.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Denial {
    /// Whether the policy restricts the called pod or the caller.
    pub direction: Direction,
    /// The policy, in the cluster of that pod.
    pub policy: PolicyName,
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.direction {
            Direction::Ingress => write!(f, "NetworkPolicy {} does not admit the caller", self.policy),
            Direction::Egress => write!(
                f,
                "the caller's NetworkPolicy {} does not allow the call",
                self.policy
            ),
        }
    }
}

/// The policies that a gateway must apply to one pod in one direction.
pub(super) struct Restriction<'n> {
    /// The policy that a denial names.
    pub(super) name: &'n PolicyName,
    pub(super) rules: Vec<&'n Rule>,
}

impl Network {
    /// Decides about `call` as a network plugin would, if the caller's pod were in this cluster.
    ///
    /// # Errors
    /// The policy that denies the call.
    pub fn judge(&self, mut call: Call<'_>) -> Result<(), Denial> {
        let pod = self.pods.get(&call.to.ip()).map(|pod| &**pod);

        // The gateway may dial either address of a pod. A direct call would keep the IP family of its caller.
        if let Some(address) = pod.and_then(|pod| pod.address_like(call.caller.address)) {
            call.to.set_ip(address);
        }

        // No policy keeps a pod from calling itself.
        if call.shares_network && call.caller.address == call.to.ip() {
            return Ok(());
        }

        let port = PodPort {
            protocol: call.protocol,
            number: call.to.port(),
            names: pod.map_or(&[], |pod| &pod.ports),
        };

        self.judge_egress(call, pod, port)?;
        pod.map_or(Ok(()), |pod| self.judge_ingress(call, pod, port))
    }

    /// Decides about a call between two addresses of this cluster, as its network plugin does.
    ///
    /// # Errors
    /// The policy that denies the call.
    pub fn judge_directly(&self, from: IpAddr, protocol: Protocol, to: SocketAddr) -> Result<(), Denial> {
        let port = PodPort {
            protocol,
            number: to.port(),
            names: self.pods.get(&to.ip()).map_or(&[], |pod| &pod.ports),
        };
        let ends = [
            (Direction::Egress, from, to.ip()),
            (Direction::Ingress, to.ip(), from),
        ];

        for (direction, own, other) in ends.into_iter().filter(|_| from != to.ip()) {
            let Some(pod) = self.pods.get(&own) else {
                continue;
            };
            let is_in_block = |block: &Block| block.contains(other);
            let party = self.party(self.pods.get(&other).map(|pod| &**pod), &is_in_block);

            let policies = Vec::from_iter(self.policies_of(pod, direction));
            let mut rules = policies.iter().flat_map(|(.., rules)| *rules);
            if let Some((name, ..)) = policies
                .iter()
                .min_by_key(|(_, policy, rules)| rank(policy, rules))
                && !rules.any(|rule| rule.allows(pod.namespace(), &party, port))
            {
                let policy = PolicyName::clone(name);
                return Err(Denial { direction, policy });
            }
        }
        Ok(())
    }

    /// The policies that restrict `pod` in `direction`, with their rules.
    pub fn policies_of<'n>(
        &'n self,
        pod: &Pod,
        direction: Direction,
    ) -> impl Iterator<Item = (&'n PolicyName, &'n Policy, &'n [Rule])> {
        let first = PolicyName {
            namespace: pod.namespace().clone(),
            name: Box::default(),
        };
        let of_namespace = self
            .policies
            .range(first..)
            .take_while(|(name, _)| name.namespace == *pod.namespace());

        of_namespace.filter_map(move |(name, policy)| {
            let rules = policy.rules(direction)?;
            policy
                .pods
                .matches(&pod.labels)
                .then_some((name, &**policy, rules))
        })
    }

    fn judge_egress(&self, call: Call<'_>, pod: Option<&Pod>, port: PodPort<'_>) -> Result<(), Denial> {
        let Some(egress) = &call.caller.egress else {
            return Ok(());
        };

        // An endpoint that is no pod, such as a managed database, has the same address for every cluster.
        let has_same_address = call.shares_network || pod.is_none();
        let is_in_block = |block: &Block| {
            if has_same_address {
                return block.contains(call.to.ip());
            }
            block.covers_pods && !block.excepts(call.to.ip())
        };
        let callee = self.party(pod, &is_in_block);

        if egress
            .rules
            .iter()
            .any(|rule| rule.allows(call.namespace, &callee, port))
        {
            return Ok(());
        }
        Err(egress.denial())
    }

    fn judge_ingress(&self, call: Call<'_>, pod: &Pod, port: PodPort<'_>) -> Result<(), Denial> {
        let Some(restriction) = self.restriction(pod, Direction::Ingress, port) else {
            return Ok(());
        };

        let caller = call.caller;
        let namespace = caller.namespace.as_ref();
        let allows = |rule: &Rule| {
            let is_in_a_block = self.is_in_a_block_of(rule, call);
            let party = Party {
                namespace: namespace
                    .map(|name| (name, self.labels_of(name).or(caller.namespace_labels.as_ref()))),
                labels: caller.labels.as_ref(),
                is_in_block: &|_| is_in_a_block,
            };
            rule.allows(pod.namespace(), &party, port)
        };

        if restriction.rules.iter().copied().any(allows) {
            return Ok(());
        }
        Err(Denial {
            direction: Direction::Ingress,
            policy: restriction.name.clone(),
        })
    }

    /// Whether the blocks of the ingress `rule` match the caller.
    fn is_in_a_block_of(&self, rule: &Rule, call: Call<'_>) -> bool {
        let Caller { address, origin, .. } = *call.caller;
        let blocks = rule.peers.iter().filter_map(|peer| match peer {
            Peer::Block(block) => Some(block).filter(|block| !block.excepts(address)),
            Peer::Pods { .. } => None,
        });
        let blocks: Vec<&Block> = blocks.collect();

        // A pod or node of another network could have any address of its kind here.
        match origin {
            Origin::Pod if !call.shares_network => self.covers_pods(&blocks, call.to.ip()),
            Origin::Node if !call.shares_network => self.covers_nodes(&blocks, call.to.ip()),
            _ => blocks.iter().any(|block| block.contains(address)),
        }
    }

    /// None if the gateway has nothing to apply: no policy admits it at `port`, or one admits all its callers.
    pub(super) fn restriction(
        &self,
        pod: &Pod,
        direction: Direction,
        port: PodPort<'_>,
    ) -> Option<Restriction<'_>> {
        let site = self.site.as_deref()?;
        let is_in_block = |block: &Block| site.is_gateway_in(block);
        let gateway = self.party(Some(&site.gateway), &is_in_block);

        let (admitting, others): (Vec<_>, Vec<_>) =
            self.policies_of(pod, direction).partition(|(.., rules)| {
                rules
                    .iter()
                    .any(|rule| rule.allows(pod.namespace(), &gateway, port))
            });
        if admitting.is_empty() || admitting.iter().any(|(_, policy, _)| policy.admits_any_caller) {
            return None;
        }

        // A policy that admits the gateway to a whole namespace rarely lists the callers of a pod.
        let for_some_pods = admitting.iter().filter(|(_, policy, _)| !policy.pods.is_empty());
        let candidates = others.iter().chain(for_some_pods);
        let closest = candidates.min_by_key(|(_, policy, rules)| rank(policy, rules));

        Some(Restriction {
            name: closest.or(admitting.first())?.0,
            rules: admitting
                .iter()
                .chain(&others)
                .flat_map(|(.., rules)| *rules)
                .collect(),
        })
    }

    pub(super) fn party<'a>(
        &'a self,
        pod: Option<&'a Pod>,
        is_in_block: &'a dyn Fn(&Block) -> bool,
    ) -> Party<'a> {
        Party {
            namespace: pod.map(|pod| (pod.namespace(), self.labels_of(pod.namespace()))),
            labels: pod.map(|pod| &pod.labels),
            is_in_block,
        }
    }
}

/// The lowest rank is named in a denial. Users look for the policy that lists the allowed calls of a pod, and not for the default of
/// its namespace.
fn rank(policy: &Policy, rules: &[Rule]) -> (bool, bool) {
    (rules.is_empty(), policy.pods.is_empty())
}
