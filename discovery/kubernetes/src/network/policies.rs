//! Reads a NetworkPolicy. The API server accepts no invalid one, so a part that cannot be read just matches nothing.

use std::net::Ipv4Addr;

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::network::{
    Block, CALLERS_ANNOTATION, CALLERS_ANY, Peer, Policy, PortRule, Ports, Requirement, Rule, Selector,
};

/// The policy of `object`. Without types, it restricts ingress, and egress if it has such rules.
#[must_use]
pub fn policy(object: &NetworkPolicy) -> Policy {
    let spec = object.spec.clone().unwrap_or_default();
    let ingress = spec
        .ingress
        .iter()
        .flatten()
        .map(|one| rule(one.from.as_deref(), one.ports.as_deref()));
    let egress = spec
        .egress
        .iter()
        .flatten()
        .map(|one| rule(one.to.as_deref(), one.ports.as_deref()));
    let egress: Vec<Rule> = egress.collect();

    let (has_ingress, has_egress) = match spec.policy_types.as_deref() {
        None | Some([]) => (true, !egress.is_empty()),
        Some(types) => ["Ingress", "Egress"]
            .map(|name| types.iter().any(|one| one == name))
            .into(),
    };

    Policy {
        pods: spec.pod_selector.as_ref().map(selector).unwrap_or_default(),
        ingress: has_ingress.then(|| ingress.collect()),
        egress: has_egress.then_some(egress),
        admits_any_caller: object
            .annotations()
            .get(CALLERS_ANNOTATION)
            .is_some_and(|value| value == CALLERS_ANY),
    }
}

pub(super) fn protocol(name: Option<&str>) -> Protocol {
    match name {
        Some("UDP") => Protocol::Udp,
        Some("SCTP") => Protocol::Sctp,
        _ => Protocol::Tcp,
    }
}

fn rule(peers: Option<&[NetworkPolicyPeer]>, ports: Option<&[NetworkPolicyPort]>) -> Rule {
    Rule {
        peers: peers.into_iter().flatten().map(peer).collect(),
        ports: ports.into_iter().flatten().map(port).collect(),
    }
}

fn peer(peer: &NetworkPolicyPeer) -> Peer {
    match &peer.ip_block {
        Some(addresses) => Peer::Block(block(addresses).unwrap_or_else(no_address)),
        None => Peer::Pods {
            namespaces: peer.namespace_selector.as_ref().map(selector),
            pods: peer.pod_selector.as_ref().map(selector).unwrap_or_default(),
        },
    }
}

fn block(block: &IPBlock) -> Option<Block> {
    let range = |text: &String| text.parse().ok().map(|range: IpNet| range.trunc());

    let except = block.except.iter().flatten().map(range).collect::<Option<_>>()?;
    Some(Block::new(range(&block.cidr)?, except))
}

fn no_address() -> Block {
    let range = IpNet::V4(Ipv4Addr::UNSPECIFIED.into());
    Block::new(range, vec![range])
}

fn port(port: &NetworkPolicyPort) -> PortRule {
    let number = |number: i32| u16::try_from(number).unwrap_or(u16::MAX).max(1);
    let ports = match &port.port {
        None => Ports::Range(1, u16::MAX),
        Some(IntOrString::Int(first)) => {
            Ports::Range(number(*first), number(port.end_port.unwrap_or(*first)))
        }
        Some(IntOrString::String(name)) => Ports::Named(name.as_str().into()),
    };

    PortRule {
        protocol: protocol(port.protocol.as_deref()),
        ports,
    }
}

fn selector(selector: &LabelSelector) -> Selector {
    let labels = selector
        .match_labels
        .iter()
        .flatten()
        .map(|(name, value)| Requirement {
            name: name.as_str().into(),
            values: vec![value.as_str().into()],
            is_inverted: false,
        });

    Selector(
        labels
            .chain(selector.match_expressions.iter().flatten().map(requirement))
            .collect(),
    )
}

fn requirement(expression: &LabelSelectorRequirement) -> Requirement {
    Requirement {
        name: expression.key.as_str().into(),
        values: expression
            .values
            .iter()
            .flatten()
            .map(|value| value.as_str().into())
            .collect(),
        is_inverted: matches!(expression.operator.as_str(), "NotIn" | "DoesNotExist"),
    }
}
