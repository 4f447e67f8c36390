//! The desired Services of one import.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::{ClusterId, Import, ServiceKey, ServicePort, ServiceType, SlicePort};
use tombolo_discovery::manifest::{DEFAULT_AFFINITY_SECONDS, DEFAULT_INTERNAL_TRAFFIC_POLICY};

use super::import::app_protocol;
use super::port_names::PortNames;
use crate::objects::{OwnService, Role, SelectedPods};

/// Why an import has no derived Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoServiceReason {
    /// The import is headless.
    Headless,
    /// This cluster has none of the import's IP families.
    NoCommonFamily,
    /// The import has no port.
    NoPorts,
}

/// The import's IP families in this cluster: those of `requested` that the cluster has. The family of the first
/// address in `assigned` stays first, because the first address of a Service cannot change.
#[must_use]
pub fn families(requested: &[IpFamily], cluster: &BTreeSet<IpFamily>, assigned: &[IpAddr]) -> Vec<IpFamily> {
    let mut families: Vec<IpFamily> = requested
        .iter()
        .copied()
        .filter(|family| cluster.contains(family))
        .collect();
    if let Some(first) = assigned.first().map(|ip| IpFamily::of(*ip)) {
        families.sort_by_key(|family| *family != first);
    }
    families
}

/// The local pods that back `import`, limited to the ports that this cluster exports. If the derived Service had a selector
/// before (`selected_before`) and no pod matches, the result is [`SelectedPods::none`]. Removing the selector would leave
/// stale slices.
#[must_use]
pub fn selected_pods(
    import: &Import,
    own: &ClusterId,
    service_pods: Option<&SelectedPods>,
    selected_before: bool,
) -> Option<SelectedPods> {
    let imported = import.clusters.get(own);
    let ports = imported.into_iter().flat_map(|imported| &imported.ports);
    let served = ports.map(|port| (port.protocol, port.port)).collect();
    service_pods
        .and_then(|pods| pods.limited_to(&served))
        .or_else(|| selected_before.then(SelectedPods::none))
}

/// The derived Service of `import`. `assigned` are its addresses: from the existing Service or, if that was deleted,
/// from the ServiceImport. `families` comes from [`families`] and `pods` from [`selected_pods`].
///
/// # Errors
/// [`NoServiceReason`] if the import gets no derived Service.
pub fn derived(
    import: &Import,
    families: Vec<IpFamily>,
    assigned: &[IpAddr],
    gateway_ports: BTreeMap<(Protocol, u16), u16>,
    pods: Option<SelectedPods>,
    port_names: &PortNames,
) -> Result<OwnService, NoServiceReason> {
    let spec = &import.spec;
    if spec.service_type == ServiceType::Headless {
        return Err(NoServiceReason::Headless);
    }
    if families.is_empty() {
        return Err(NoServiceReason::NoCommonFamily);
    }
    if spec.ports.is_empty() {
        return Err(NoServiceReason::NoPorts);
    }
    let client_ip = spec.session_affinity == SessionAffinity::ClientIp;
    Ok(OwnService {
        import: import.key.clone(),
        role: Role::Derived,
        remote_pod: None,
        ports: spec
            .ports
            .iter()
            .map(|port| ServicePort {
                name: port_names.of(port).to_owned(),
                app_protocol: app_protocol(&port.app_protocol),
                ..port.clone()
            })
            .collect(),
        ips: addresses_in_order(&families, assigned),
        families,
        affinity: spec.session_affinity,
        affinity_seconds: client_ip.then(|| {
            spec.session_affinity_timeout_seconds
                .unwrap_or(DEFAULT_AFFINITY_SECONDS)
        }),
        internal_traffic_policy: or_default(&spec.internal_traffic_policy),
        traffic_distribution: supported_distribution(&spec.traffic_distribution),
        gateway_ports,
        pods,
        modified_by_others: false,
    })
}

/// A `trafficDistribution` that every supported API server accepts. `PreferSameZone` is an alias of `PreferClose`.
/// Kubernetes 1.33 rejects a Service with `PreferSameZone` or `PreferSameNode`.
fn supported_distribution(value: &str) -> String {
    let known = ["PreferClose", "PreferSameZone", "PreferSameNode"].contains(&value);
    String::from(if known { "PreferClose" } else { "" })
}

/// The stand-in Service for one remote `endpoint`. `existing` is the current one, if any. `serves` are the endpoint's own
/// ports: a client that resolves the headless name connects to them. None if there is no port.
#[must_use]
pub fn stand_in(
    import: &ServiceKey,
    cluster: &ClusterId,
    endpoint: &IpAddr,
    serves: &BTreeSet<SlicePort>,
    existing: Option<&OwnService>,
    gateway_ports: BTreeMap<(Protocol, u16), u16>,
) -> Option<OwnService> {
    let (assigned, old_ports) = existing.map_or_else(Default::default, |service| {
        (service.ips.clone(), service.ports.clone())
    });
    let listed_ports: BTreeMap<(Protocol, u16), &str> = serves
        .iter()
        .filter(|port| port.protocol != Protocol::Sctp)
        .map(|port| ((port.protocol, port.port), port.name.as_str()))
        .collect();
    let mut ports: Vec<ServicePort> = listed_ports
        .into_iter()
        .map(|((protocol, port), name)| ServicePort {
            name: name.to_owned(),
            protocol,
            port,
            app_protocol: String::new(),
        })
        .collect();
    let names = PortNames::new(&ports, &old_ports);
    for port in &mut ports {
        port.name = names.of(port).to_owned();
    }
    let families = vec![IpFamily::of(*endpoint)];
    (!ports.is_empty()).then(|| OwnService {
        import: import.clone(),
        role: Role::StandIn(cluster.clone(), *endpoint),
        remote_pod: existing.and_then(|service| service.remote_pod.clone()),
        ports: ports.into_iter().collect(),
        ips: addresses_in_order(&families, &assigned),
        families,
        affinity: SessionAffinity::None,
        affinity_seconds: None,
        internal_traffic_policy: DEFAULT_INTERNAL_TRAFFIC_POLICY.to_owned(),
        traffic_distribution: String::new(),
        gateway_ports,
        pods: None,
        modified_by_others: false,
    })
}

/// The addresses of `assigned` in the order of `families`, up to the first missing family. The API server assigns the rest.
fn addresses_in_order(families: &[IpFamily], assigned: &[IpAddr]) -> Vec<IpAddr> {
    families
        .iter()
        .map_while(|family| assigned.iter().find(|ip| IpFamily::of(**ip) == *family))
        .copied()
        .collect()
}

fn or_default(policy: &str) -> String {
    if policy.is_empty() {
        DEFAULT_INTERNAL_TRAFFIC_POLICY.to_owned()
    } else {
        policy.to_owned()
    }
}
