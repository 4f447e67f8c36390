//! Finds the backends that may serve a flow.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tombolo_clusterset::places::Target;
use tombolo_clusterset::snapshot::Scope;
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey};
use tombolo_daemon::crowd::Crowd;

use crate::backends::{self, Backends};
use crate::balance::Attempt;
use crate::http::inbound::Inbound;
use crate::plans::{PortId, Side};
use crate::proxy::Proxy;
use crate::record::FlowInfo;

/// Where a flow is meant to go.
#[derive(Debug, Clone)]
pub enum Destination {
    /// A service that clients of this cluster call.
    Import {
        /// Whether the endpoints of all clusters count.
        scope: Scope,
        /// The service port, or one endpoint of a headless service.
        target: Target,
        /// The platform sent the flow here because it is meant for another cluster: endpoints of this cluster come last.
        own_last: bool,
        /// Clusters that a drill hides from its own requests.
        hidden: BTreeSet<ClusterId>,
    },
    /// A service that this cluster exports. The caller is another cluster, or a sidecar of this one.
    Export(Target),
    /// A service of another cluster, called by a sidecar of this one. This gateway forwards the flow to that cluster.
    Relayed(ClusterId, Target),
    /// The application behind this sidecar.
    Application(Arc<Application>),
    /// An address that belongs to no known service. The flow passes unchanged.
    Address(Address),
}

/// Where a flow goes that belongs to no known service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// The address that the client called.
    pub to: SocketAddr,
    /// The namespace of the pod there, if it has a sidecar.
    pub sidecar: Option<Namespace>,
}

/// The application behind one listener of a sidecar.
#[derive(Debug)]
pub struct Application {
    /// Where the application listens.
    pub address: SocketAddr,
    /// Whether the rules of the pod can give a connection to the application the address of its caller.
    pub keeps_caller_address: bool,
    /// Whether callers without mTLS are accepted. It can change while the application runs.
    pub plain_text: AtomicBool,
    /// Paths of the kubelet's probes, which are accepted without mTLS in any case.
    pub open_paths: Vec<Arc<str>>,
    /// The application as HTTP requests see it.
    pub requests: Inbound,
    /// How many connections may run at once.
    pub connections: Crowd<IpAddr>,
    /// How many of them may not have identified themselves yet.
    pub unidentified: Crowd<IpAddr>,
}

impl Application {
    /// Whether callers without mTLS are accepted.
    pub(crate) fn accepts_plain_text(&self) -> bool {
        self.plain_text.load(Ordering::Relaxed)
    }
}

impl Destination {
    /// The service port. None for an application, and for an unknown address.
    #[must_use]
    pub fn target(&self) -> Option<&Target> {
        match self {
            Self::Import { target, .. } | Self::Export(target) | Self::Relayed(_, target) => Some(target),
            Self::Application(_) | Self::Address(_) => None,
        }
    }

    /// The port that the client called.
    pub(crate) fn port(&self) -> u16 {
        match self {
            Self::Import { target, .. } | Self::Export(target) | Self::Relayed(_, target) => target.port,
            Self::Application(application) => application.requests.listen().port(),
            Self::Address(address) => address.to.port(),
        }
    }

    /// Whether the endpoints of all clusters count.
    #[must_use]
    pub fn scope(&self) -> Scope {
        match self {
            Self::Import { scope, .. } => *scope,
            _ => Scope::Clusterset,
        }
    }

    /// The namespace of the backends, which their certificates must prove.
    #[must_use]
    pub fn namespace(&self) -> Option<&Namespace> {
        match self {
            Self::Address(address) => address.sidecar.as_ref(),
            _ => self.service().map(|service| &service.namespace),
        }
    }

    /// The service. None for an application, and for an unknown address.
    #[must_use]
    pub fn service(&self) -> Option<&ServiceKey> {
        self.target().map(|target| &target.service)
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Import { target, .. } | Self::Export(target) | Self::Relayed(_, target) => {
                write!(f, "{}:{}", target.service, target.port)
            }
            Self::Application(application) => {
                write!(f, "the application at {}", application.address)
            }
            Self::Address(address) => address.to.fmt(f),
        }
    }
}

/// Why nothing can serve a flow.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoRoute {
    /// The agent has not sent a snapshot yet.
    #[error("there is no snapshot yet; check whether the agent runs")]
    NoSnapshot,
    /// The service port has left the clusterset.
    #[error("{0} is not a service port of this clusterset")]
    Unknown(String),
    /// No ServiceEntry describes the host.
    #[error("no ServiceEntry has the host {0} with this port")]
    UnknownHost(String),
    /// The name that a server must prove over TLS is not valid.
    #[error("'{0}' is not a name that a certificate can have; set `tls.sni` in the DestinationRule")]
    NoServerName(String),
    /// No endpoint is ready and reachable.
    #[error("no endpoint of {0} is ready and reachable; see `tombolo explain`")]
    NoEndpoint(String),
}

/// The backends of one flow.
#[derive(Debug)]
pub(crate) enum Route {
    /// To be balanced.
    Backends { backends: Arc<Backends>, own_last: bool },
    /// Exactly these attempts.
    Fixed(Vec<Attempt>),
}

pub(crate) fn find(proxy: &Proxy, flow: &FlowInfo) -> Result<Route, NoRoute> {
    let (side, target) = match &flow.destination {
        Destination::Import { target, .. } => (Side::Import, target),
        Destination::Export(target) => (Side::Export, target),
        Destination::Relayed(cluster, target) => {
            return Ok(Route::Fixed(vec![Attempt::Cluster {
                cluster: cluster.clone(),
                endpoint: target.endpoint.as_ref().map(|(_, address)| *address),
            }]));
        }
        Destination::Application(application) => {
            let (address, mtls) = (application.address, false);
            return Ok(Route::Fixed(vec![Attempt::Endpoint { address, mtls }]));
        }
        Destination::Address(Address { to, sidecar }) => {
            let snapshot = proxy.snapshots.current().ok_or(NoRoute::NoSnapshot)?;
            let has_mtls = |namespace| !proxy.is_mtls_disabled(&snapshot, namespace, *to);
            let (address, mtls) = (*to, sidecar.as_ref().is_some_and(has_mtls));
            return Ok(Route::Fixed(vec![Attempt::Endpoint { address, mtls }]));
        }
    };
    let port = PortId {
        scope: flow.destination.scope(),
        service: target.service.clone(),
        protocol: flow.protocol,
        port: target.port,
    };
    let snapshot = proxy.snapshots.current().ok_or(NoRoute::NoSnapshot)?;
    if let Some((cluster, endpoint)) = &target.endpoint {
        let attempts = backends::of_endpoint(&snapshot, side, &port, (cluster, *endpoint), proxy.via);
        return Ok(Route::Fixed(attempts));
    }
    let (own_last, hidden) = match &flow.destination {
        Destination::Import { own_last, hidden, .. } => (*own_last, hidden.clone()),
        _ => (false, BTreeSet::new()),
    };
    let backends = proxy.plans.backends(proxy, &snapshot, (side, port), hidden)?;
    Ok(Route::Backends { backends, own_last })
}
