//! The specs of the clusters in a testbed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

/// Maximum number of clusters. Two processors can run this many.
pub const CLUSTERS_MAX: usize = 3;
/// Maximum number of nodes per cluster. Each needs about 250 MB.
pub const NODES_MAX: usize = 4;
/// Load balancer addresses per cluster and family.
pub const BALANCER_ADDRESSES: u32 = 16;

/// The mode of kube-proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ProxyMode {
    /// `iptables`, the default of most clusters.
    #[default]
    Iptables,
    /// `nftables`.
    Nftables,
}

impl ProxyMode {
    /// The name in kube-proxy's configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Iptables => "iptables",
            Self::Nftables => "nftables",
        }
    }
}

/// How the load balancers of a cluster behave.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BalancerKind {
    /// The first node has their addresses. There are no health checks.
    #[default]
    FirstNode,
    /// As on AKS and GKE, they forward to each node that passes kube-proxy's health check. Azure notices a failure after 5 to 10 s.
    /// It then keeps the node's TCP connections, and moves its UDP flows (Azure Load Balancer health probes, "Probe down behavior").
    Nodes,
    /// As on EKS by default, they check each node every 10 s. It fails after two checks, or as many as an annotation says
    /// (`buildNLBHealthCheckConfiguration` of cloud-provider-aws). Its connections are then reset (AWS, "Health checks for Network Load
    /// Balancer target groups").
    ResettingNodes,
    /// As with the AWS Load Balancer Controller, they have a host name, and forward to pods (its `docs/deploy/pod_readiness_gate.md`
    /// and its issue 2366). A Network Load Balancer keeps a UDP flow on its target until the flow is idle.
    Pods {
        /// A new pod gets flows after this time. A removed one still gets them for two thirds of it.
        delay: Duration,
    },
}

/// The spec of one cluster.
#[derive(Debug, Clone)]
pub struct ClusterSpec {
    /// Name of the cluster and of its context. At most eight letters, digits and dashes.
    pub name: String,
    /// Number of nodes.
    pub nodes: usize,
    /// The pod ranges: one, or one per family.
    pub pod_cidrs: Vec<IpNet>,
    /// The Service ranges. They have the same families in the same order.
    pub service_cidrs: Vec<IpNet>,
    /// The mode of kube-proxy.
    pub proxy_mode: ProxyMode,
    /// Pods of clusters in the same network can reach each other. Between networks, only nodes can.
    pub network: String,
    /// `topology.kubernetes.io/region` of its nodes.
    pub region: Option<String>,
    /// `topology.kubernetes.io/zone` of its nodes, assigned in turn. Without zones, the nodes have no such label.
    pub zones: Vec<String>,
    /// Feature gates of all components.
    pub feature_gates: BTreeMap<String, bool>,
    /// Whether CoreDNS uses a changed Corefile within 3 s. With the settings of kubeadm, it takes up to 45 s.
    pub has_quick_dns: bool,
    /// How its load balancers behave.
    pub balancer: BalancerKind,
    /// Whether kube-router enforces NetworkPolicies. It needs `ipset`.
    pub enforces_policies: bool,
}

impl ClusterSpec {
    /// The cluster `c<number>`. Numbers start at 1. It has one node, IPv4, the network `flat` and its own address ranges.
    #[must_use]
    pub fn numbered(number: u8) -> Self {
        Self {
            name: format!("c{number}"),
            nodes: 1,
            pod_cidrs: vec![v4(10, number)],
            service_cidrs: vec![v4(172, 16 | (number & 15))],
            proxy_mode: ProxyMode::Iptables,
            network: "flat".to_owned(),
            region: None,
            zones: Vec::new(),
            feature_gates: BTreeMap::new(),
            has_quick_dns: false,
            balancer: BalancerKind::default(),
            enforces_policies: false,
        }
    }

    /// Shortens `tombolo join`, which waits until CoreDNS uses the changed Corefile.
    #[must_use]
    pub fn quick_dns(mut self) -> Self {
        self.has_quick_dns = true;
        self
    }

    /// Adds IPv6. The IPv6 ranges are computed from the IPv4 ranges, so clusters with equal IPv4 ranges also have equal IPv6
    /// ranges.
    #[must_use]
    pub fn dual_stack(mut self) -> Self {
        let second = |cidrs: &[IpNet], prefix: u8| {
            let digest = cidrs.first().map_or(0, |cidr| match cidr.network() {
                IpAddr::V4(address) => u128::from(address.to_bits()),
                IpAddr::V6(address) => address.to_bits() >> 96,
            });
            let bits = (0xfd10_u128 << 112) | (digest << 80);
            Ipv6Net::new(bits.into(), prefix).map(IpNet::V6).ok()
        };
        self.pod_cidrs.extend(second(&self.pod_cidrs, 56));
        self.service_cidrs.extend(second(&self.service_cidrs, 112));
        self
    }

    /// Makes IPv6 the first family of a cluster with two. Services then have IPv6 addresses, unless they ask for others.
    #[must_use]
    pub fn ipv6_first(mut self) -> Self {
        self.pod_cidrs.sort_by_key(|cidr| cidr.addr().is_ipv4());
        self.service_cidrs.sort_by_key(|cidr| cidr.addr().is_ipv4());
        self
    }

    /// Moves the cluster to its own network. Pods of other clusters cannot reach its pods.
    #[must_use]
    pub fn apart(mut self) -> Self {
        self.network = self.name.clone();
        self
    }
}

/// A /16 range that begins with these two bytes.
fn v4(first: u8, second: u8) -> IpNet {
    IpNet::V4(Ipv4Net::new_assert([first, second, 0, 0].into(), 16))
}
