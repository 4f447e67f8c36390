//! Which addresses belong to this cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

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
    /// The `InternalIP` behind each bridge. A node calls its own pods from its bridge, and those of other nodes from that address.
    pub bridges: BTreeMap<IpAddr, IpAddr>,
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

    /// Whether `blocks` [cover](covers) the pods of this cluster in the IP family of `like`.
    pub(super) fn covers_pods(&self, blocks: &[&Block], like: IpAddr) -> bool {
        covers(blocks, like, |span| {
            self.pods.range(span).next().map(|(address, _)| *address)
        })
    }

    /// The same for nodes.
    pub(super) fn covers_nodes(&self, blocks: &[&Block], like: IpAddr) -> bool {
        let site = self.site.as_ref();
        site.is_some_and(|site| covers(blocks, like, |span| site.internal_ips.range(span).next().copied()))
    }
}

/// The addresses between two bounds.
type Span = (Bound<IpAddr>, Bound<IpAddr>);

/// Whether the ranges of `blocks` together have a whole set of addresses, in the IP family of `like`. `first_in` finds the lowest
/// member of the set in a span.
///
/// A block counts if its exceptions leave any member. Otherwise, an exception for a few addresses would change the result whenever a
/// new pod gets one of them.
fn covers(blocks: &[&Block], like: IpAddr, first_in: impl Fn(Span) -> Option<IpAddr>) -> bool {
    let family = match like {
        IpAddr::V4(_) => IpNet::V4(Ipv4Net::default()),
        IpAddr::V6(_) => IpNet::V6(Ipv6Net::default()),
    };
    let counting = blocks.iter().filter(|block| {
        family.contains(&block.range) && has_member_outside(block.range, &block.except, &first_in)
    });

    let ranges: Vec<IpNet> = counting.map(|block| block.range).collect();
    !ranges.is_empty() && !has_member_outside(family, &ranges, &first_in)
}

/// Whether `range` has a member that none of `holes` has.
fn has_member_outside(range: IpNet, holes: &[IpNet], first_in: impl Fn(Span) -> Option<IpAddr>) -> bool {
    let end = range.broadcast();
    let mut next = first_in((Included(range.network()), Included(end)));

    while let Some(member) = next {
        let Some(hole) = holes.iter().find(|hole| hole.contains(&member)) else {
            return true;
        };
        next = first_in((Excluded(hole.broadcast().min(end)), Included(end)));
    }
    false
}
