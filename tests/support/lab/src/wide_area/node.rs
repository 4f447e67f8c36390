//! The nodes of the network and their addresses.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// A cluster or a broker, with its own network namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node {
    /// The name, and for a cluster also its `ClusterId`.
    pub name: &'static str,
    /// The third byte of the subnet 10.90.`number`.0/24.
    pub number: u8,
}

/// The cluster that serves until it fails.
pub const AKS: Node = Node::new("aks-westeurope", 1);
/// The cluster that takes over.
pub const EKS: Node = Node::new("eks-us-east-1", 2);
/// The cluster that only calls.
pub const GKE: Node = Node::new("gke-us-central1", 3);
/// The members of the clusterset.
pub const CLUSTERS: [Node; 3] = [AKS, EKS, GKE];

/// The brokers that a group can have, in the order of their ids.
pub const GROUP: [Node; 5] = [
    Node::new("broker-1", 11),
    Node::new("broker-2", 12),
    Node::new("broker-3", 13),
    Node::new("broker-4", 14),
    Node::new("broker-5", 15),
];
/// The usual group.
pub const BROKERS: [Node; 3] = [GROUP[0], GROUP[1], GROUP[2]];

/// The address of the bridge, which the test itself uses.
pub(super) const OBSERVER: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 1);

const API_PORT: u16 = 7400;
const PEER_PORT: u16 = 7401;

impl Node {
    const fn new(name: &'static str, number: u8) -> Self {
        Self { name, number }
    }

    /// The cluster with this number.
    pub(crate) fn cluster(number: u8) -> Option<Self> {
        CLUSTERS.into_iter().find(|node| node.number == number)
    }

    /// The `host`-th address of the subnet. Address 1 always exists.
    #[must_use]
    pub fn address(self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 90, self.number, host)
    }

    /// The subnet in the format of `ip` and `nft`.
    #[must_use]
    pub fn subnet(self) -> String {
        format!("{}/24", self.address(0))
    }

    /// The number of the node with this address.
    #[must_use]
    pub fn number_of(address: Ipv4Addr) -> u8 {
        address.octets()[2]
    }

    /// `port` at the first address of the node.
    #[must_use]
    pub fn at(self, port: u16) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.address(1)), port)
    }

    /// A broker's address for agents and operators.
    #[must_use]
    pub fn api(self) -> SocketAddr {
        self.at(API_PORT)
    }

    /// A broker's address for brokers.
    #[must_use]
    pub fn peer(self) -> SocketAddr {
        self.at(PEER_PORT)
    }

    /// The id of a broker.
    #[must_use]
    pub fn broker_id(self) -> u64 {
        u64::from(self.number.saturating_sub(10))
    }
}
