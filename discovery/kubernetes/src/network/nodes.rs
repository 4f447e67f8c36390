//! The addresses from which a node and its pods call.
//!
//! | plugin | a node calls the pods of another from | named by |
//! |---|---|---|
//! | Amazon VPC CNI, Azure CNI, GKE, kube-router | its own address | `status.addresses` |
//! | Flannel | `flannel.1` or `cni0`: the first two addresses of its range | `spec.podCIDRs` |
//! | Calico | its IPIP, VXLAN or WireGuard device | annotations such as `projectcalico.org/IPv4VXLANTunnelAddr` |
//! | Cilium | `cilium_host` | `spec.addresses` of its CiliumNode |
//! | OVN-Kubernetes | its management port, or the join subnet | annotations such as `k8s.ovn.org/node-subnets` |

use std::net::IpAddr;

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::core::{ApiResource, DynamicObject, GroupVersionKind};
use serde_json::Value;

/// The annotation in which OVN-Kubernetes names the ranges of a node.
const OVN_SUBNETS: &str = "k8s.ovn.org/node-subnets";

/// The kind in which Cilium names the addresses and ranges of a node.
#[must_use]
pub fn cilium_nodes() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("cilium.io", "v2", "CiliumNode"))
}

/// What one object says about a node.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct NodeAddresses {
    /// Those of the node itself.
    pub(super) addresses: Vec<IpAddr>,
    /// Those among them whose type is `InternalIP`.
    pub(super) internal_ips: Vec<IpAddr>,
    /// The addresses in its ranges that the plugin `host-local` keeps for the node.
    pub(super) bridges: Vec<IpAddr>,
    pub(super) pod_ranges: Vec<IpNet>,
}

impl NodeAddresses {
    /// Every address in an annotation counts. That covers plugins that the table lacks, and at worst admits one more host.
    pub(super) fn of_node(node: &Node) -> Self {
        let annotations = node.annotations();
        let listed = node
            .status
            .iter()
            .flat_map(|status| status.addresses.iter().flatten());
        let internal = listed.clone().filter(|one| one.type_ == "InternalIP");
        let texts = listed.map(|one| &one.address).chain(annotations.values());

        let assigned = node
            .spec
            .iter()
            .flat_map(|spec| spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr));
        let ranges = assigned
            .chain(annotations.get(OVN_SUBNETS))
            .flat_map(|text| ranges_in(text));
        let pod_ranges: Vec<IpNet> = ranges.map(|range| range.trunc()).collect();

        // Calico ignores the ranges, and may give their first addresses to pods.
        let has_calico = annotations
            .keys()
            .any(|name| name.starts_with("projectcalico.org/"));
        let bridges = pod_ranges.iter().filter(|_| !has_calico);

        Self {
            addresses: texts
                .flat_map(|text| ranges_in(text))
                .map(|range| range.addr())
                .collect(),
            internal_ips: internal.filter_map(|one| one.address.parse().ok()).collect(),
            bridges: bridges.flat_map(|range| all_of(*range).take(2)).collect(),
            pod_ranges,
        }
    }

    /// The address of each bridge, with the node's `InternalIP` of the same IP family. A bridge has the second address of its range.
    pub(super) fn behind_bridges(&self) -> impl Iterator<Item = (IpAddr, IpAddr)> {
        self.bridges.iter().skip(1).step_by(2).filter_map(|bridge| {
            let mut own = self.internal_ips.iter();
            Some((*bridge, *own.find(|own| own.is_ipv4() == bridge.is_ipv4())?))
        })
    }

    pub(super) fn of_cilium(node: &DynamicObject) -> Self {
        let spec = &node.data["spec"];
        let pools = items(&spec["ipam"]["pools"]["allocated"]).flat_map(|pool| items(&pool["cidrs"]));
        let ranges = items(&spec["ipam"]["podCIDRs"]).chain(pools);

        // The Envoy of Cilium's ingress calls from an address of its own.
        let of_ingress = ["ipv4", "ipv6"].map(|family| &spec["ingress"][family]);
        let addresses = items(&spec["addresses"]).map(|one| &one["ip"]).chain(of_ingress);

        Self {
            addresses: addresses.filter_map(|text| text.as_str()?.parse().ok()).collect(),
            internal_ips: Vec::new(),
            bridges: Vec::new(),
            pod_ranges: ranges.filter_map(|text| text.as_str()?.parse().ok()).collect(),
        }
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The addresses and CIDRs in `text`, which may be JSON.
fn ranges_in(text: &str) -> impl Iterator<Item = IpNet> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && !".:/".contains(letter));
    words.filter_map(|word| {
        word.parse()
            .ok()
            .or_else(|| word.parse::<IpAddr>().ok().map(IpNet::from))
    })
}

/// With the first address, which `IpNet::hosts` leaves out.
fn all_of(range: IpNet) -> IpAddrRange {
    match range {
        IpNet::V4(range) => Ipv4AddrRange::new(range.network(), range.broadcast()).into(),
        IpNet::V6(range) => Ipv6AddrRange::new(range.network(), range.broadcast()).into(),
    }
}
