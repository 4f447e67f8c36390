//! NetworkPolicies, pods and callers.

use std::net::IpAddr;

use bytes::Bytes;
use ipnet::IpNet;
use prost::Message;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::model::name::excerpt;
use tombolo_clusterset::model::pods::{Labels, NamedPort, Pod};
use tombolo_clusterset::network::{
    Block, Caller, Egress, Origin, Peer, Policy, PolicyName, PortRule, Ports, Requirement, Rule, Selector,
    Site,
};

use super::{InvalidField, address, address_bytes, known_value, port, service_key};
use crate::v1;

/// Most bytes of the labels of a caller and its namespace in a flow. Twenty labels of the greatest length fit; a usual pod has 300 bytes.
pub const CALLER_LABELS_MAX: usize = 8 * 1024;

/// Most bytes of a caller's egress rules in a flow. A rule with one label and one port has 40.
pub const CALLER_EGRESS_MAX: usize = 16 * 1024;

/// Longest name of a policy, bytes (RFC 1123 subdomain).
const NAME_MAX: usize = 253;

/// `caller` within the limits of a flow. Longer labels count as unknown, and rules beyond the limit are left out. Both only deny calls.
#[must_use]
pub fn fit_caller(mut caller: Caller) -> Caller {
    let mut room = CALLER_LABELS_MAX;
    for labels in [&mut caller.labels, &mut caller.namespace_labels] {
        labels.take_if(|labels| labels.as_str().len() > room);
        room -= labels.as_ref().map_or(0, |labels| labels.as_str().len());
    }

    if let Some(egress) = &mut caller.egress {
        let mut bytes = 0;
        egress.rules.retain(|rule| {
            // The tag and length of a rule take up to 4 bytes.
            bytes += v1::NetworkRule::from(rule).encoded_len() + 4;
            bytes <= CALLER_EGRESS_MAX
        });
    }
    caller
}

impl From<&Caller> for v1::NetworkCaller {
    fn from(caller: &Caller) -> Self {
        let text = |labels: &Labels| labels.as_str().to_owned();
        let origin = match caller.origin {
            Origin::Pod => v1::network_caller::Origin::Pod,
            Origin::Node => v1::network_caller::Origin::Node,
            Origin::Outside => v1::network_caller::Origin::Outside,
        };

        Self {
            address: address_bytes(caller.address),
            namespace: caller
                .namespace
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            namespace_labels: caller.namespace_labels.as_ref().map(text),
            labels: caller.labels.as_ref().map(text),
            egress: caller.egress.as_ref().map(|egress| v1::NetworkEgress {
                policy: egress.policy.to_string(),
                rules: egress.rules.iter().map(Into::into).collect(),
            }),
            pending: caller.is_pending,
            origin: origin.into(),
        }
    }
}

impl TryFrom<&v1::NetworkCaller> for Caller {
    type Error = InvalidField;

    fn try_from(caller: &v1::NetworkCaller) -> Result<Self, InvalidField> {
        let egress = |egress: &v1::NetworkEgress| {
            Ok::<_, InvalidField>(Egress {
                policy: policy_name(&egress.policy)?,
                rules: rules(&egress.rules)?,
            })
        };
        let known = Some(caller.namespace.as_str()).filter(|name| !name.is_empty());

        Ok(Self {
            address: address("address", &caller.address)?,
            origin: match caller.origin() {
                v1::network_caller::Origin::Pod => Origin::Pod,
                v1::network_caller::Origin::Node => Origin::Node,
                v1::network_caller::Origin::Outside => Origin::Outside,
            },
            namespace: known.map(namespace).transpose()?,
            namespace_labels: caller.namespace_labels.as_deref().map(Labels::from),
            labels: caller.labels.as_deref().map(Labels::from),
            egress: caller.egress.as_ref().map(egress).transpose()?,
            is_pending: caller.pending,
        })
    }
}

impl From<&Policy> for v1::NetworkPolicy {
    fn from(policy: &Policy) -> Self {
        let list = |rules: &Vec<Rule>| v1::NetworkRules {
            rules: rules.iter().map(Into::into).collect(),
        };

        Self {
            pods: Some((&policy.pods).into()),
            ingress: policy.ingress.as_ref().map(list),
            egress: policy.egress.as_ref().map(list),
            any_caller: policy.admits_any_caller,
        }
    }
}

impl TryFrom<&v1::NetworkPolicy> for Policy {
    type Error = InvalidField;

    fn try_from(policy: &v1::NetworkPolicy) -> Result<Self, InvalidField> {
        let list = |list: &v1::NetworkRules| rules(&list.rules);

        Ok(Self {
            pods: policy.pods.as_ref().map(Into::into).unwrap_or_default(),
            ingress: policy.ingress.as_ref().map(list).transpose()?,
            egress: policy.egress.as_ref().map(list).transpose()?,
            admits_any_caller: policy.any_caller,
        })
    }
}

impl From<&Rule> for v1::NetworkRule {
    fn from(rule: &Rule) -> Self {
        Self {
            peers: rule.peers.iter().map(peer_message).collect(),
            ports: rule.ports.iter().map(port_message).collect(),
        }
    }
}

fn rules(rules: &[v1::NetworkRule]) -> Result<Vec<Rule>, InvalidField> {
    let rule = |rule: &v1::NetworkRule| {
        Ok(Rule {
            peers: rule.peers.iter().map(peer).collect::<Result<_, _>>()?,
            ports: rule.ports.iter().map(port_rule).collect::<Result<_, _>>()?,
        })
    };
    rules.iter().map(rule).collect()
}

fn peer_message(peer: &Peer) -> v1::NetworkPeer {
    match peer {
        Peer::Pods { namespaces, pods } => v1::NetworkPeer {
            namespaces: namespaces.as_ref().map(Into::into),
            pods: Some(pods.into()),
            ..v1::NetworkPeer::default()
        },
        Peer::Block(block) => v1::NetworkPeer {
            range: block.range.to_string(),
            except: texts(&block.except),
            covers_pods: block.covers_pods,
            ..v1::NetworkPeer::default()
        },
    }
}

fn peer(peer: &v1::NetworkPeer) -> Result<Peer, InvalidField> {
    if peer.range.is_empty() {
        return Ok(Peer::Pods {
            namespaces: peer.namespaces.as_ref().map(Into::into),
            pods: peer.pods.as_ref().map(Into::into).unwrap_or_default(),
        });
    }

    Ok(Peer::Block(Block {
        range: range(&peer.range)?,
        except: ranges(&peer.except)?,
        covers_pods: peer.covers_pods,
    }))
}

fn port_message(rule: &PortRule) -> v1::NetworkPort {
    let (name, first, last) = match &rule.ports {
        Ports::Range(first, last) => ("", *first, *last),
        Ports::Named(name) => (&**name, 0, 0),
    };

    v1::NetworkPort {
        protocol: v1::Protocol::from(rule.protocol).into(),
        name: name.to_owned(),
        first: first.into(),
        last: last.into(),
    }
}

fn port_rule(rule: &v1::NetworkPort) -> Result<PortRule, InvalidField> {
    let ports = match rule.name.as_str() {
        "" => Ports::Range(port("first", rule.first)?, port("last", rule.last)?),
        name => Ports::Named(name.into()),
    };

    let protocol = known_value::<v1::Protocol, _>("protocol", rule.protocol)?;
    Ok(PortRule { protocol, ports })
}

impl From<&Selector> for v1::LabelSelector {
    fn from(selector: &Selector) -> Self {
        let requirement = |wanted: &Requirement| v1::LabelRequirement {
            name: wanted.name.to_string(),
            values: texts(&wanted.values),
            inverted: wanted.is_inverted,
        };

        Self {
            requirements: selector.0.iter().map(requirement).collect(),
        }
    }
}

impl From<&v1::LabelSelector> for Selector {
    fn from(selector: &v1::LabelSelector) -> Self {
        let requirement = |wanted: &v1::LabelRequirement| Requirement {
            name: wanted.name.as_str().into(),
            values: wanted.values.iter().map(|value| value.as_str().into()).collect(),
            is_inverted: wanted.inverted,
        };

        Self(selector.requirements.iter().map(requirement).collect())
    }
}

impl From<&Pod> for v1::PodDetails {
    fn from(pod: &Pod) -> Self {
        let named = |port: &NamedPort| v1::NetworkPort {
            protocol: v1::Protocol::from(port.protocol).into(),
            name: port.name.to_string(),
            first: port.number.into(),
            last: 0,
        };

        Self {
            labels: pod.labels.as_str().to_owned(),
            ports: pod.ports.iter().map(named).collect(),
            dual_stack: pod.dual_stack.into_iter().flatten().map(address_bytes).collect(),
            started_unix: pod.started_unix,
            disputed: pod.is_disputed,
        }
    }
}

/// The pod of `account`, which is `NAMESPACE/ACCOUNT`.
pub(crate) fn pod(account: &str, details: Option<&v1::PodDetails>) -> Result<Pod, InvalidField> {
    let bare = Pod::new(
        account
            .parse()
            .map_err(|reason: String| InvalidField::new("account", reason))?,
    );
    let Some(details) = details else {
        return Ok(bare);
    };

    let named = |named: &v1::NetworkPort| {
        Ok::<_, InvalidField>(NamedPort {
            name: named.name.as_str().into(),
            protocol: known_value::<v1::Protocol, _>("protocol", named.protocol)?,
            number: port("first", named.first)?,
        })
    };
    Ok(Pod {
        labels: details.labels.as_str().into(),
        ports: details.ports.iter().map(named).collect::<Result<_, _>>()?,
        dual_stack: addresses::<Vec<_>>(&details.dual_stack)?.try_into().ok(),
        started_unix: details.started_unix,
        is_disputed: details.disputed,
        ..bare
    })
}

impl From<&Site> for v1::NetworkSite {
    fn from(site: &Site) -> Self {
        let bridges = site.bridges.iter().map(|(address, internal_ip)| v1::NodeBridge {
            address: address_bytes(*address),
            internal_ip: address_bytes(*internal_ip),
        });

        Self {
            account: site.gateway.account.to_string(),
            gateway: Some((&site.gateway).into()),
            gateway_addresses: site
                .gateway_addresses
                .iter()
                .copied()
                .map(address_bytes)
                .collect(),
            nodes: site.nodes.iter().copied().map(address_bytes).collect(),
            internal_ips: site.internal_ips.iter().copied().map(address_bytes).collect(),
            bridges: bridges.collect(),
            pod_ranges: texts(&site.pod_ranges),
            client_ranges: texts(&site.client_ranges),
            public_services: site.public_services.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<&v1::NetworkSite> for Site {
    type Error = InvalidField;

    fn try_from(site: &v1::NetworkSite) -> Result<Self, InvalidField> {
        let public = site
            .public_services
            .iter()
            .map(|key| service_key("public_services", Some(key)));
        let bridges = site.bridges.iter().map(|bridge| {
            Ok((
                address("bridges", &bridge.address)?,
                address("bridges", &bridge.internal_ip)?,
            ))
        });

        Ok(Self {
            gateway: pod(&site.account, site.gateway.as_ref())?,
            gateway_addresses: addresses(&site.gateway_addresses)?,
            nodes: addresses(&site.nodes)?,
            internal_ips: addresses(&site.internal_ips)?,
            bridges: bridges.collect::<Result<_, InvalidField>>()?,
            pod_ranges: ranges(&site.pod_ranges)?,
            client_ranges: ranges(&site.client_ranges)?,
            public_services: public.collect::<Result<_, _>>()?,
        })
    }
}

/// The name `NAMESPACE/NAME`. It reaches logs and metrics, so it has only the characters that Kubernetes allows.
pub(crate) fn policy_name(text: &str) -> Result<PolicyName, InvalidField> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
    let parts = text.split_once('/');
    let (space, name) = parts
        .filter(|(_, name)| name.len() <= NAME_MAX && name.bytes().all(is_allowed))
        .ok_or_else(|| InvalidField::new("policy", format!("'{}' is not NAMESPACE/NAME", excerpt(text))))?;

    Ok(PolicyName {
        namespace: namespace(space)?,
        name: name.into(),
    })
}

pub(crate) fn namespace(text: &str) -> Result<Namespace, InvalidField> {
    Namespace::parse(text).map_err(InvalidField::name("namespace"))
}

fn addresses<C: FromIterator<IpAddr>>(all: &[Bytes]) -> Result<C, InvalidField> {
    all.iter().map(|bytes| address("addresses", bytes)).collect()
}

fn range(text: &str) -> Result<IpNet, InvalidField> {
    let invalid = |_| InvalidField::new("range", format!("'{}' is no CIDR", excerpt(text)));
    text.parse().map_err(invalid)
}

fn ranges(texts: &[String]) -> Result<Vec<IpNet>, InvalidField> {
    texts.iter().map(|text| range(text)).collect()
}

fn texts(values: &[impl ToString]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}
