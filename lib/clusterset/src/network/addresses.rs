//! Which addresses belong to this cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

use ipnet::IpNet;

use super::{Block, Network, Origin};
use crate::ServiceKey;
use crate::model::pods::Pod;

/// How long a pod may run without a reported address, seconds. The kubelet reports it only after it has pulled the images of all
/// containers. A pod that takes longer is stuck, and must not keep the gateway open to strangers.
const STARTING_SECONDS_MAX: u64 = 15 * 60;

/// The place of a gateway in Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Site {
    /// The pod of the gateway.
    pub gateway: Pod,
    /// The addresses of that pod.
    pub gateway_addresses: Vec<IpAddr>,
    /// The addresses from which nodes call: their own, and those of their tunnels and bridges.
    pub nodes: BTreeSet<IpAddr>,
    /// Those among them that are the `InternalIP` of a node.
    pub internal_ips: BTreeSet<IpAddr>,
    /// The ranges from which nodes give addresses to pods, sorted and without overlaps. Plugins that use the addresses of a VPC have none.
    pub pod_ranges: Vec<IpNet>,
    /// Further clients that the operator admits.
    pub client_ranges: Vec<IpNet>,
    /// The Services that hosts outside the cluster may call: those with a load balancer, a node port or an external IP.
    pub public_services: BTreeSet<ServiceKey>,
}

impl Site {
    pub(super) fn is_gateway_in(&self, block: &Block) -> bool {
        self.gateway_addresses
            .iter()
            .any(|address| block.contains(*address))
    }

    fn pod_range_of(&self, address: IpAddr) -> Option<&IpNet> {
        let at = self
            .pod_ranges
            .partition_point(|range| range.broadcast() < address);
        self.pod_ranges.get(at).filter(|range| range.contains(&address))
    }
}

impl Network {
    /// Whether a node has `address`. Pods in the host's network and masqueraded pods call from there.
    #[must_use]
    pub fn is_node(&self, address: IpAddr) -> bool {
        // `kubectl port-forward` connects from within the pod.
        let is_forwarded = address == Ipv4Addr::LOCALHOST || address == Ipv6Addr::LOCALHOST;
        is_forwarded
            || self
                .site
                .as_ref()
                .is_some_and(|site| site.nodes.contains(&address))
    }

    /// Whether a client at `address` may call the import `service`. If not, it may still be [a pod that starts](Self::may_have).
    #[must_use]
    pub fn admits_client(&self, address: IpAddr, service: &ServiceKey) -> bool {
        let Some(site) = &self.site else {
            return true;
        };

        self.is_own(address)
            || site.client_ranges.iter().any(|range| range.contains(&address))
            || site.public_services.contains(service)
    }

    /// What has `address`.
    pub(super) fn origin_of(&self, address: IpAddr) -> Origin {
        if self
            .site
            .as_ref()
            .is_some_and(|site| site.internal_ips.contains(&address))
        {
            Origin::Node
        } else if self.is_own(address) {
            Origin::Pod
        } else {
            Origin::Outside
        }
    }

    /// Whether `address` is one for the pods or nodes of this cluster.
    fn is_own(&self, address: IpAddr) -> bool {
        let site = self.site.as_ref();
        self.pods.contains_key(&address)
            || self.is_node(address)
            || site.is_some_and(|site| site.pod_range_of(address).is_some())
    }

    /// The starting pods that may have `address`, with their ids.
    pub fn may_have(&self, address: IpAddr, now_unix: u64) -> impl Iterator<Item = (&String, &Arc<Pod>)> {
        let is_possible =
            !self.starting.is_empty() && !self.is_node(address) && !self.is_beyond_pod_ranges(address);
        let is_recent = move |pod: &Pod| {
            let started = pod.started_unix.unwrap_or(now_unix);
            now_unix.saturating_sub(started) < STARTING_SECONDS_MAX
        };

        let starting = self.starting.iter().take_while(move |_| is_possible);
        starting.filter(move |(_, pod)| is_recent(pod))
    }

    /// Whether the plugin uses only the ranges of the nodes, and `address` is in none. Calico, for one, ignores these ranges.
    fn is_beyond_pod_ranges(&self, address: IpAddr) -> bool {
        let Some(site) = self
            .site
            .as_ref()
            .filter(|site| site.pod_range_of(address).is_none())
        else {
            return false;
        };

        let mut next = self.pods.keys().next();
        while let Some(pod) = next {
            let Some(range) = site.pod_range_of(*pod) else {
                return false;
            };
            let mut later = self.pods.range((Excluded(range.broadcast()), Unbounded));
            next = later.next().map(|(address, _)| address);
        }
        !self.pods.is_empty()
    }

    /// Whether `block` [covers] the pods of this cluster in the IP family of `like`.
    pub(super) fn covers_pods(&self, block: &Block, like: IpAddr) -> bool {
        covers(block, like, |span| {
            self.pods.range(span).map(|(address, _)| *address)
        })
    }

    /// The same for nodes.
    pub(super) fn covers_nodes(&self, block: &Block, like: IpAddr) -> bool {
        let site = self.site.as_ref();
        site.is_some_and(|site| covers(block, like, |span| site.internal_ips.range(span).copied()))
    }
}

/// Whether the range of `block` has a whole set of addresses in the IP family of `like`, and its exceptions leave one of them.
///
/// An exception for a few addresses must not change the result. Otherwise, it would depend on the address of the newest pod.
/// `members` lists the set between two bounds, in order.
fn covers<I: DoubleEndedIterator<Item = IpAddr>>(
    block: &Block,
    like: IpAddr,
    members: impl Fn((Bound<IpAddr>, Bound<IpAddr>)) -> I,
) -> bool {
    let (lowest, highest) = match like {
        IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::BROADCAST.into()),
        IpAddr::V6(_) => (
            Ipv6Addr::UNSPECIFIED.into(),
            Ipv6Addr::from_bits(u128::MAX).into(),
        ),
    };
    let all = || members((Included(lowest), Included(highest)));
    let is_in_range = |end: Option<IpAddr>| end.is_some_and(|end| block.range.contains(&end));
    if !is_in_range(all().next()) || !is_in_range(all().next_back()) {
        return false;
    }

    let mut next = all().next();
    while let Some(member) = next {
        let Some(exception) = block.except.iter().find(|range| range.contains(&member)) else {
            return true;
        };
        next = members((Excluded(exception.broadcast()), Included(highest))).next();
    }
    false
}
