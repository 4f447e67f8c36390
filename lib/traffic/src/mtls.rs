//! Whether a workload accepts plain connections.
//!
//! The most exact object counts: for a port, for a service or for selected pods, for a namespace, for the whole mesh. Of several equally
//! exact ones, the oldest counts.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tombolo_clusterset::{Endpoint, EndpointSlice, Namespace, ServiceKey, Snapshot};

use crate::holds::Holds;
use crate::name::ObjectName;

/// Which connections a workload accepts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MtlsMode {
    /// Only mTLS that ends in the pod of the caller, and not in a gateway.
    EndToEnd,
    /// Only mTLS.
    Strict,
    /// mTLS, and plain connections.
    #[default]
    Permissive,
    /// Callers use plain connections, even if they have a sidecar.
    Disabled,
}

impl MtlsMode {
    /// Whether plain connections are refused.
    #[must_use]
    pub fn requires_mtls(self) -> bool {
        matches!(self, Self::EndToEnd | Self::Strict)
    }
}

/// A port of a pod, as its callers and its owner know it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workload {
    /// Namespace of the pod.
    pub namespace: Namespace,
    /// Whether all services of the pod are known. A new pod is not yet among the endpoints of any.
    pub is_listed: bool,
    /// Labels of the pod. None: they are not known.
    pub labels: Option<BTreeMap<String, String>>,
    /// The port at which the application listens.
    pub port: u16,
    /// The services that lead to this port, each with the name of its port.
    pub services: Vec<(ServiceKey, String)>,
}

impl Workload {
    /// The port of the pod at `address`, with the Services that lead to it.
    #[must_use]
    pub fn at(snapshot: &Snapshot, namespace: &Namespace, address: SocketAddr) -> Self {
        let mut workload = Self {
            namespace: namespace.clone(),
            is_listed: false,
            labels: None,
            port: address.port(),
            services: Vec::new(),
        };
        let services = snapshot.services.values().filter_map(|service| {
            let own = service.clusters.get(&snapshot.cluster)?;
            Some((&service.key, &own.slices))
        });
        // Gateways know the exported services alone.
        let exports = snapshot.exports.values();
        let exports = exports.map(|export| (&export.key, &export.slices));
        let of_namespace = exports
            .chain(services)
            .filter(|(key, _)| key.namespace == *namespace);
        let of_namespace: BTreeMap<&ServiceKey, &Vec<EndpointSlice>> = of_namespace.collect();
        for (service, slices) in of_namespace {
            for slice in slices {
                let is_pod = |endpoint: &&Endpoint| endpoint.address == address.ip();
                let Some(pod) = slice.endpoints.iter().find(is_pod) else {
                    continue;
                };
                workload.is_listed = true;
                let labels = workload.labels.get_or_insert_default();
                labels.extend(BTreeMap::clone(&pod.labels));
                let ports = slice.ports.iter().filter(|port| port.port == address.port());
                workload
                    .services
                    .extend(ports.map(|port| (service.clone(), port.name.clone())));
            }
        }
        workload
    }
}

/// A mode and the workloads that it is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModeRule {
    pub covers: Covers,
    /// None: a less exact rule decides.
    pub mode: Option<MtlsMode>,
}

/// The workloads of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Covers {
    /// All workloads of the cluster.
    Mesh,
    Namespace(Namespace),
    /// Those behind a service, or only one of its ports.
    Service(ServiceKey, Option<String>),
    /// Pods with these labels, or only one of their ports. Without a namespace: those of all namespaces.
    Pods(Option<Namespace>, BTreeMap<String, String>, Option<u16>),
    /// A part of the edge, and no pod.
    Edge(EdgeTarget),
}

impl Covers {
    /// How exactly the rule names `workload`: a lower number is more exact. None if it is for others.
    pub fn exactness(&self, workload: &Workload) -> Option<u8> {
        match self {
            Self::Edge(_) => None,
            Self::Mesh => Some(3),
            Self::Namespace(namespace) => (*namespace == workload.namespace).then_some(2),
            Self::Service(service, port) => {
                let mut leading = workload.services.iter().filter(|(own, _)| own == service);
                match port {
                    None => leading.next().map(|_| 1),
                    Some(port) => leading.any(|(_, own)| own == port).then_some(0),
                }
            }
            Self::Pods(namespace, labels, port) => {
                let own = workload.labels.as_ref();
                let has =
                    |(name, value): (&String, &String)| own.and_then(|own| own.get(name)) == Some(value);
                let in_namespace = namespace.as_ref().is_none_or(|own| *own == workload.namespace);
                let selected = in_namespace && labels.iter().all(has);
                match port {
                    _ if !selected => None,
                    None => Some(1),
                    Some(port) => (*port == workload.port).then_some(0),
                }
            }
        }
    }

    /// Whether both are equally exact, and all workloads of one belong to the other.
    pub fn competes_with(&self, other: &Self) -> bool {
        let (Self::Pods(namespace, labels, port), Self::Pods(other_namespace, others, other_port)) =
            (self, other)
        else {
            return self == other;
        };
        let within = |few: &BTreeMap<String, String>, many: &BTreeMap<String, String>| {
            few.iter().all(|(name, value)| many.get(name) == Some(value))
        };
        (namespace, port) == (other_namespace, other_port)
            && (within(labels, others) || within(others, labels))
    }

    /// Whether the rule is for `workload`.
    pub fn covers(&self, workload: &Workload) -> Holds {
        let Workload {
            namespace,
            labels,
            services,
            ..
        } = workload;
        // What is not known may be what the rule wants.
        let is_unknown = match self {
            Self::Mesh | Self::Namespace(_) | Self::Edge(_) => false,
            Self::Service(service, _) => {
                !workload.is_listed && services.is_empty() && service.namespace == *namespace
            }
            Self::Pods(own, ..) => labels.is_none() && own.as_ref().is_none_or(|own| own == namespace),
        };
        match is_unknown {
            true => Holds::Unknown,
            false => self.exactness(workload).is_some().into(),
        }
    }
}

/// A part of the edge that a policy protects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum EdgeTarget {
    /// All calls to a Gateway.
    Gateway(ServiceKey),
    /// The requests that a route gets from any Gateway, or the calls to a ServiceEntry at its egress gateway.
    Route(ObjectName),
    /// All Gateways and routes of a namespace. A policy with a mistake may mean any of them.
    Namespace(Namespace),
}

impl EdgeTarget {
    /// Whether a policy for this target concerns `other`.
    pub fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Namespace(namespace), Self::Gateway(gateway)) => *namespace == gateway.namespace,
            (Self::Namespace(namespace), Self::Route(route)) => *namespace == route.namespace,
            _ => self == other,
        }
    }
}
