//! What routing returns, and [`connect`](super::connect) carries out.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::foreign::ForeignId;
use tombolo_clusterset::network::Caller;
use tombolo_clusterset::{ClusterId, Label, Namespace};
use tombolo_traffic::egress::Address;
use tombolo_traffic::model::HostTrust;
use tombolo_trust::SpiffeId;
use tombolo_tunnel::{ClientPod, FlowPath, Payload};

use super::called::Called;
use crate::callee::{Callee, PortId};
use crate::codec::Version;
use crate::telemetry::{EndpointLabels, ErrorKind, FlowError};

/// The names behind the attempts of a route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fallback {
    /// Each with its port.
    pub(crate) names: Vec<(Arc<str>, u16)>,
    pub(crate) peer: Peer,
}

impl Fallback {
    /// The names among `servers`.
    pub(crate) fn new(servers: &[(Address, u16)], peer: Peer) -> Self {
        let names = servers.iter().filter_map(|(address, port)| match address {
            Address::Name(name) => Some((Arc::clone(name), *port)),
            Address::Ip(_) => None,
        });

        Self {
            names: names.collect(),
            peer,
        }
    }
}

/// The clusters within which a policy keeps a call, in their order. A reset of its connection gains nothing elsewhere. None means all.
pub(crate) type Places = Option<Arc<[ClusterId]>>;

/// The way of one new connection.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    pub(crate) callee: Callee,
    /// The subset that a route has chosen.
    pub(crate) subset: Option<Arc<str>>,
    pub(crate) places: Places,
    /// The name of the called pod. Another cluster finds the pod by it.
    pub(crate) hostname: Option<Label>,
    /// Best first. The first one that answers counts.
    pub(crate) attempts: Vec<Attempt>,
    /// Whether the flow fails if the pods of its first cluster refuse it. It still leaves a cluster that is lost.
    pub(crate) stays_in_cluster: bool,
    /// The version of HTTP that a sidecar speaks to the backend. None: the content is not known.
    pub(crate) version: Option<Version>,
    /// What the gateway of another cluster learns about the content.
    pub(crate) payload: Payload,
    pub(crate) client: SocketAddr,
    /// The caller of a flow from a tunnel. This process speaks for it.
    pub(crate) source: Option<Arc<SpiffeId>>,
    /// With this, the sidecar of that caller offers mTLS to the sidecar of the endpoint.
    pub(crate) client_hello: Option<Bytes>,
    /// The pod behind a client of a gateway.
    pub(crate) pod: ClientPod,
    /// Whom NetworkPolicies must allow.
    pub(crate) caller: Option<Arc<Caller>>,
    /// Whether that caller is a sidecar whose own cluster denies it. The sidecar learns that if the flow fails.
    pub(crate) is_denied_at_home: bool,
    /// The flow of a sidecar that a gateway passes on.
    pub(crate) opener: Option<FlowPath>,
}

impl Route {
    /// A flow of a client of this process.
    pub(crate) fn new(callee: Callee, client: SocketAddr, attempts: Vec<Attempt>) -> Self {
        Self {
            callee,
            subset: None,
            places: None,
            hostname: None,
            attempts,
            stays_in_cluster: false,
            version: None,
            payload: Payload::Bytes,
            client,
            source: None,
            client_hello: None,
            pod: ClientPod::Unnamed,
            caller: None,
            is_denied_at_home: false,
            opener: None,
        }
    }

    /// Where the flow goes if `cluster` serves it. None if it calls no service.
    pub(crate) fn placement(&self, cluster: &ClusterId) -> Option<Placement> {
        Some(Placement {
            port: self.callee.service()?.clone(),
            subset: self.subset.clone(),
            cluster: cluster.clone(),
        })
    }
}

/// Where an open call goes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Placement {
    pub(crate) port: PortId,
    pub(crate) subset: Option<Arc<str>>,
    pub(crate) cluster: ClusterId,
}

/// An endpoint, and the path to it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attempt {
    /// Connect to an address, without a tunnel.
    Endpoint {
        /// The address.
        address: SocketAddr,
        /// Who must answer there. There is no fallback to plain text.
        peer: Peer,
    },
    /// Open a flow in a tunnel that leads to another cluster. Sidecars on a flat network connect directly if
    /// they can.
    Cluster {
        /// The cluster.
        cluster: ClusterId,
        /// None: its gateway chooses the endpoint.
        endpoint: Option<IpAddr>,
    },
    /// Connect to the application behind this sidecar.
    Application {
        /// Where it listens.
        address: SocketAddr,
        /// The address that the application is to see.
        caller: Option<IpAddr>,
    },
}

/// The identity that an endpoint must prove.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    /// None. The connection is plain.
    Anyone,
    /// A workload of this cluster and namespace, over mTLS.
    Workload(Namespace),
    /// A workload of another cluster on this network, over mTLS.
    Remote(ClusterId, Namespace),
    /// A host outside the clusterset, over TLS.
    Host(Arc<str>),
    /// The same, with an authority, a client certificate or names of the user.
    PrivateHost(Arc<str>, Arc<HostTrust>),
    /// A host with one of these ids of other trust domains, over mTLS.
    Foreign(Arc<str>, Arc<[ForeignId]>),
    /// An egress gateway, over mTLS. It connects to the server.
    Gateway(Arc<EgressTarget>),
}

/// A server behind an egress gateway.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EgressTarget {
    /// The namespace of the gateway's pods.
    pub(crate) namespace: Namespace,
    /// `HOST:PORT`, where the host is a name or an IP address.
    pub(crate) authority: String,
    /// None if the connection serves several clients.
    pub(crate) called: Option<Called>,
    /// The identity that the server must prove to this process. None: the gateway begins TLS.
    pub(crate) server: Option<Peer>,
    /// Whether the gateway gets TLS, from this process or from the application.
    pub(crate) is_tls: bool,
}

impl Peer {
    /// An attempt to reach this peer at `address`.
    pub(crate) fn at(&self, address: SocketAddr) -> Attempt {
        let peer = self.clone();
        Attempt::Endpoint { address, peer }
    }
}

impl Attempt {
    /// The address that the attempt connects to. None for other clusters.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Endpoint { address, .. } | Self::Application { address, .. } => Some(*address),
            Self::Cluster { .. } => None,
        }
    }

    /// The other cluster that the attempt leads to.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterId> {
        match self {
            Self::Cluster { cluster, .. } => Some(cluster),
            Self::Endpoint { .. } | Self::Application { .. } => None,
        }
    }

    /// What protects the path within the clusterset.
    pub(crate) fn security(&self) -> Security {
        match self {
            Self::Endpoint {
                peer: Peer::Workload(_) | Peer::Remote(..),
                ..
            } => Security::Mtls,
            Self::Endpoint { .. } | Self::Application { .. } => Security::Plain,
            Self::Cluster { .. } => Security::Tunnel,
        }
    }

    /// The attempt as telemetry names it. `own` is the cluster of this process.
    pub(crate) fn labels(&self, own: &ClusterId) -> EndpointLabels {
        let cluster = match self {
            Self::Endpoint {
                peer: Peer::Remote(cluster, _),
                ..
            }
            | Self::Cluster { cluster, .. } => cluster,
            Self::Endpoint { .. } | Self::Application { .. } => own,
        };

        EndpointLabels {
            cluster: cluster.clone(),
            address: self.address(),
            security: self.security(),
            version: None,
            zone: String::new(),
        }
    }
}

/// Why nothing can serve a call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoRoute {
    #[error("there is no snapshot yet; check whether the agent runs")]
    NoSnapshot,
    #[error("{0} is not a service port of this clusterset")]
    Unknown(String),
    #[error("no ServiceEntry has the host {0} with this port")]
    UnknownHost(String),
    #[error("'{0}' is not a name that a certificate can have; set `tls.sni` in the DestinationRule")]
    NoServerName(String),
    #[error(
        "the egress gateway {0} has no ready pod; it must be a Gateway of the class tombolo-egress, see `tombolo get gateways`"
    )]
    NoEgressGateway(String),
    #[error("{0} has a problem, so the call could avoid its TLS or its egress gateway; see `tombolo check`")]
    InvalidEntry(String),
    #[error("the call needs TLS, which cannot begin: {0}")]
    NoTls(String),
    #[error("no endpoint of {0} is ready and reachable; see `tombolo explain`")]
    NoEndpoint(String),
    #[error("the rule for this connection to {0} has no backend that exists; see `tombolo check`")]
    NoBackend(String),
    #[error("{0} has a BackendTLSPolicy, which the edge applies only to HTTP")]
    BackendTls(String),
}

impl From<NoRoute> for FlowError {
    fn from(error: NoRoute) -> Self {
        Self::new(ErrorKind::NoRoute, error)
    }
}
