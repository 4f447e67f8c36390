//! Whether callers of a pod need mTLS.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tombolo_clusterset::mesh::{SIDECAR_ADMIN_PORT, contains_port};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{EndpointSlice, Namespace, ServiceKey, SlicePort};
use tombolo_traffic::mtls::{MtlsMode, Workload};
use tombolo_traffic_api::{Object, Policies};

use super::pod::PodFacts;

/// What callers of a port, or of all ports of a pod, must use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mtls {
    /// Only mTLS is accepted.
    Strict,
    /// mTLS and plain connections are accepted.
    Permissive,
    /// A policy turns mTLS off.
    Disabled,
    /// The port is reached without the sidecar.
    Excluded,
    /// The ports of the pod differ.
    Mixed,
}

impl Mtls {
    /// The mode as one word.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Strict => "strict",
            Self::Permissive => "permissive",
            Self::Disabled => "disabled",
            Self::Excluded => "excluded",
            Self::Mixed => "mixed",
        }
    }
}

impl From<MtlsMode> for Mtls {
    fn from(mode: MtlsMode) -> Self {
        match mode {
            MtlsMode::EndToEnd | MtlsMode::Strict => Self::Strict,
            MtlsMode::Permissive => Self::Permissive,
            MtlsMode::Disabled => Self::Disabled,
        }
    }
}

/// The mode of one port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortMode {
    /// The port. If it is None, the entry applies to all ports that are not listed.
    pub port: Option<u16>,
    /// What its callers must use.
    pub mtls: Mtls,
    /// The object that decides, such as `AccessPolicy/shop/default`. None: the default.
    pub decided_by: Option<String>,
}

/// The mode of a whole pod.
#[must_use]
pub fn summary(ports: &[PortMode]) -> Mtls {
    let behind = ports.iter().filter(|port| port.mtls != Mtls::Excluded);
    let (listed, others): (Vec<_>, Vec<_>) = behind.partition(|port| port.port.is_some());
    let counting = if listed.is_empty() { others } else { listed };
    let modes: BTreeSet<Mtls> = counting.into_iter().map(|port| port.mtls).collect();
    match modes.first() {
        Some(mode) if modes.len() == 1 => *mode,
        _ => Mtls::Mixed,
    }
}

/// The policies of a cluster, and the Services that lead to its pods.
#[derive(Debug, Clone)]
pub struct Modes {
    policies: Policies,
    services: BTreeMap<IpAddr, Vec<(ServiceKey, SlicePort)>>,
}

impl Modes {
    /// The modes that `policies` set. `reader` is any namespace.
    #[must_use]
    pub fn new(
        policies: &[Object],
        slices: impl IntoIterator<Item = (ServiceKey, EndpointSlice)>,
        reader: Namespace,
    ) -> Self {
        let mut services: BTreeMap<IpAddr, Vec<(ServiceKey, SlicePort)>> = BTreeMap::new();
        for (service, slice) in slices {
            let ports = slice.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
            let ports: Vec<_> = ports.map(|port| (service.clone(), port.clone())).collect();
            for endpoint in &slice.endpoints {
                services
                    .entry(endpoint.address)
                    .or_default()
                    .extend(ports.iter().cloned());
            }
        }
        Self {
            policies: Policies::new(policies, reader),
            services,
        }
    }

    /// The modes of the pod's known ports, then that of all others.
    #[must_use]
    pub fn of(&self, pod: &PodFacts) -> Vec<PortMode> {
        let leading = pod.ips.iter().filter_map(|ip| self.services.get(ip)).flatten();
        let leading: Vec<_> = leading
            .filter(|(service, _)| service.namespace == pod.namespace)
            .collect();
        let mut ports = pod.ports.clone();
        ports.extend(leading.iter().map(|(_, port)| port.port));
        // The sidecar's own port has no mode.
        ports.extend(pod.probe_ports.iter().filter(|port| **port != SIDECAR_ADMIN_PORT));
        let mode = |port: Option<u16>| {
            if port.is_some_and(|port| contains_port(&pod.excluded.inbound_ports, port)) {
                return PortMode {
                    port,
                    mtls: Mtls::Excluded,
                    decided_by: None,
                };
            }
            let of_port = leading.iter().filter(|(_, own)| Some(own.port) == port);
            let workload = Workload {
                namespace: pod.namespace.clone(),
                is_listed: true,
                labels: Some(pod.labels.clone()),
                port: port.unwrap_or(0),
                services: of_port
                    .map(|(service, port)| (service.clone(), port.name.clone()))
                    .collect(),
            };
            let (mtls, decided_by) = self.policies.mtls(&workload);
            PortMode {
                port,
                mtls: mtls.into(),
                decided_by: decided_by.map(ToString::to_string),
            }
        };
        ports.into_iter().map(Some).chain([None]).map(mode).collect()
    }
}
