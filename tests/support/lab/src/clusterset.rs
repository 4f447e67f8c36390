//! The description of a clusterset.

use std::net::Ipv4Addr;

use crate::fleet::Role;
use crate::kernel::Kernel;
use crate::wide_area::{Link, Node};

/// Everything that [`crate::Lab::start`] starts.
#[derive(Debug, Clone)]
pub struct Clusterset {
    /// The number of brokers, at most five.
    pub brokers: usize,
    /// The timing of the brokers.
    pub profile: Profile,
    pub clusters: Vec<Cluster>,
    /// The links between these pairs of nodes. Other links stay as they are, at first without delay.
    pub links: Vec<(Node, Node, Link)>,
    pub kernel: Kernel,
    /// Whether the test changes clocks. All processes then run under libfaketime.
    pub has_clocks: bool,
}

/// A member of the clusterset.
#[derive(Debug, Clone)]
pub struct Cluster {
    pub node: Node,
    /// Its processes.
    pub roles: Vec<Role>,
    /// Clusters with the same network reach each other's pods without gateways.
    pub network: &'static str,
    /// Whether its `join` names all brokers. Otherwise it learns them from the first.
    pub knows_all_brokers: bool,
    pub gateway: Gateway,
    /// Its exports. A scripted server answers for each of them.
    pub services: Vec<Service>,
}

/// The settings of a cluster's gateways.
#[derive(Debug, Clone, Copy)]
pub struct Gateway {
    /// The host of its address in the node's subnet.
    pub host: u8,
    /// `auto`, `quic` or `h2`.
    pub transport: &'static str,
    pub profile: Profile,
    /// Whether its peers cannot dial it.
    pub is_outbound_only: bool,
    /// None: the default.
    pub reset_after_seconds: Option<u64>,
}

/// The timing of a role, for the distance between the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// Within a region.
    Lan,
    /// Across regions, or over paths with loss.
    Wan,
}

/// An exported Service in the namespace `shop`.
#[derive(Debug, Clone, Default)]
pub struct Service {
    pub name: String,
    pub ports: Vec<Port>,
    pub pods: Vec<Ipv4Addr>,
    /// The last so many pods are not ready.
    pub unready: usize,
    pub is_headless: bool,
    /// Whether the pods are behind [`Role::ServerSidecar`], and require mTLS.
    pub is_meshed: bool,
    /// Whether its objects have the ids, nodes and zones that Kubernetes adds.
    pub is_from_kubernetes: bool,
    /// The annotations of the ServiceExport.
    pub annotations: Vec<(&'static str, &'static str)>,
    /// Its `exportedAnnotations`.
    pub exported_annotations: Vec<(&'static str, &'static str)>,
}

/// A port of a Service and of its pods.
#[derive(Debug, Clone, Copy)]
pub struct Port {
    /// A name such as `http`, `grpc` or `tcp` declares the protocol to Tombolo.
    pub name: &'static str,
    pub number: u16,
    pub protocol: Protocol,
}

/// What a server speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1, HTTP/2 and gRPC, as its [`crate::server::Behaviour`] says.
    Http,
    /// The checked bytes of [`crate::exchange`].
    Bytes,
    /// The server sends a line first, and then echoes.
    Lines,
    /// The server echoes datagrams.
    Udp,
}

impl Clusterset {
    /// These clusters and one broker.
    pub fn of(clusters: impl IntoIterator<Item = Cluster>) -> Self {
        Self {
            brokers: 1,
            profile: Profile::Lan,
            clusters: clusters.into_iter().collect(),
            links: Vec::new(),
            kernel: Kernel::COMMON,
            has_clocks: false,
        }
    }
}

impl Cluster {
    /// A cluster with agent, gateway and DNS server, and the default settings.
    pub fn new(node: Node) -> Self {
        Self {
            node,
            roles: vec![Role::Agent, Role::Gateway, Role::Dns],
            network: node.name,
            knows_all_brokers: false,
            gateway: Gateway {
                host: 1,
                transport: "auto",
                profile: Profile::Lan,
                is_outbound_only: false,
                reset_after_seconds: None,
            },
            services: Vec::new(),
        }
    }

    /// Adds a process.
    pub fn with(mut self, role: Role) -> Self {
        self.roles.push(role);
        self
    }

    /// Adds exports, and a sidecar for their pods if they need one.
    pub fn exporting(mut self, services: impl IntoIterator<Item = Service>) -> Self {
        self.services.extend(services);
        if self.services.iter().any(|service| service.is_meshed) && !self.has(Role::ServerSidecar) {
            self.roles.push(Role::ServerSidecar);
        }
        self
    }

    pub(crate) fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }
}

impl Service {
    /// A service with one port and so many ready pods. Pods have the same addresses in all clusters, which must work.
    pub fn new(name: &str, port: Port, pods: usize) -> Self {
        let addresses = (1..=u8::MAX).map(|host| Ipv4Addr::new(127, 1, 1, host));

        Self {
            name: name.to_owned(),
            ports: vec![port],
            pods: addresses.take(pods).collect(),
            ..Self::default()
        }
    }

    /// The address at which other processes reach `pod`.
    pub(crate) fn endpoint(&self, pod: Ipv4Addr) -> Ipv4Addr {
        if self.is_meshed {
            Ipv4Addr::new(127, 1, 2, pod.octets()[3])
        } else {
            pod
        }
    }
}

impl Port {
    pub const fn new(name: &'static str, number: u16, protocol: Protocol) -> Self {
        Self {
            name,
            number,
            protocol,
        }
    }
}
