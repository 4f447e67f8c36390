//! The desired EndpointSlices of one import.
//!
//! - A *mirrored* slice holds endpoints of one exporting cluster. Each slice of the exporter has its own mirrored slice, so
//!   a changed endpoint rewrites one slice here. Mirrored are local endpoints, endpoints of clusters on the same network
//!   and, for headless imports, the stand-ins of all other endpoints.
//! - A *gateway* slice holds the gateway of one pod with the ports at which it forwards to clusters on other networks. Each
//!   replica writes its own. During a [detour](tombolo_discovery::detour), one more leads to all clusters.
//!   They are [united](super::gateway_union) before they are written.
//!
//! kube-proxy matches slices and Services by port name and protocol. So a slice lists a port only if the cluster serves it.
//! SCTP ports have no endpoints, because Tombolo does not carry SCTP.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::snapshot::GatewayPort;
use tombolo_clusterset::{
    ClusterId, Endpoint, EndpointSlice, Import, ImportedCluster, Readiness, ServicePort, ServiceType,
    SlicePort, Snapshot, Verdict, Verdicts,
};

use super::import::app_protocol;
use super::locality::{PortName, ready_ports};
use super::port_names::PortNames;
use super::{OwnPod, ServedPorts, is_directly_reachable};
use crate::api::well_known::{derived_service, gateway_slice, mirrored_slice, pod_slice};
use crate::objects::{Consumer, OwnEndpoint, OwnPort, OwnService, OwnSlice};

/// Maximum number of endpoints in a slice: the default of the EndpointSlice controller. Every change sends the whole slice
/// to every node.
pub const MAX_ENDPOINTS: usize = 100;

/// Input for the slices of one import.
#[derive(Debug, Clone, Copy)]
pub struct SliceInputs<'a> {
    /// The import as this cluster sees it.
    pub import: &'a Import,
    /// Member clusters and their networks.
    pub snapshot: &'a Snapshot,
    /// Whether each remote cluster is used, a last resort or withdrawn.
    pub verdicts: &'a Verdicts,
    /// IP families of the derived Service, or of the import when it is headless.
    pub families: &'a [IpFamily],
    /// Whether the derived Service selects local pods, so that the EndpointSlice controller writes the slices for them.
    pub service_selects_pods: bool,
    /// Whether remote endpoints are only a fallback for local ones.
    pub remote_is_fallback: bool,
    /// Whether kube-proxy must use the gateways for all flows. Mirrored endpoints are then only a fallback for them.
    pub uses_detour: bool,
    /// UID of the ServiceImport, the owner of the slices.
    pub owner: &'a str,
    /// The port names on the derived Service.
    pub port_names: &'a PortNames,
}

impl SliceInputs<'_> {
    fn is_headless(&self) -> bool {
        self.import.spec.service_type == ServiceType::Headless
    }

    fn verdict(&self, cluster: &ClusterId, imported: &ImportedCluster) -> Verdict {
        self.verdicts.of(cluster, imported.loss_policy)
    }

    /// The consumer of slices with local (`own`) or remote endpoints.
    fn consumer(&self, own: bool) -> Consumer {
        match (self.is_headless(), own && self.service_selects_pods) {
            (true, _) => Consumer::Headless,
            (false, true) => Consumer::Informational,
            (false, false) => Consumer::Service(derived_service(&self.import.key)),
        }
    }

    /// The readiness that is written for ready remote endpoints.
    fn remote_readiness(&self) -> Readiness {
        match self.remote_is_fallback {
            true => Readiness::Terminating,
            false => Readiness::Ready,
        }
    }

    /// The lowest value gets the flows: clusters in use, then drained ones, then last resorts. None for a withdrawn cluster.
    fn precedence(&self, cluster: &ClusterId, imported: &ImportedCluster) -> Option<u8> {
        match self.verdict(cluster, imported) {
            Verdict::Use => Some(imported.steering.is_drained().into()),
            Verdict::LastResort => Some(2),
            Verdict::Withdraw => None,
        }
    }

    /// Whether `port` of `cluster` is offered to clients. Another cluster offers only ports that no better one serves.
    fn is_offered(&self, cluster: &ClusterId, imported: &ImportedCluster, port: &PortName) -> bool {
        let Some(own) = self.precedence(cluster, imported) else {
            return false;
        };
        let is_better = |id: &ClusterId, other: &ImportedCluster| {
            self.precedence(id, other).is_some_and(|other| other < own) && ready_ports(other).contains(port)
        };
        cluster == &self.snapshot.cluster
            || !self
                .import
                .clusters
                .iter()
                .any(|(id, other)| is_better(id, other))
    }

    /// The ports that the gateway can serve with the endpoints of `imported`. Terminating ones count if no cluster has a ready one.
    fn served_ports<'a>(&self, imported: &'a ImportedCluster) -> impl Iterator<Item = &'a ServicePort> {
        let ready = ready_ports(imported);
        imported.ports.iter().filter(move |port| {
            let name = (port.name.clone(), port.protocol);
            let is_last = || {
                !self
                    .import
                    .clusters
                    .values()
                    .any(|other| ready_ports(other).contains(&name))
            };
            let mut endpoints = imported.endpoints(port, None);
            ready.contains(&name)
                || (endpoints.any(|(one, _)| one.readiness == Readiness::Terminating) && is_last())
        })
    }
}

/// The mirrored slices for `cluster`. Every replica computes the same result.
#[must_use]
pub fn mirrored_slices(inputs: SliceInputs<'_>, cluster: &ClusterId) -> Vec<OwnSlice> {
    let Some(imported) = inputs.import.clusters.get(cluster) else {
        return Vec::new();
    };
    let direct = is_directly_reachable(inputs.snapshot, cluster);
    let withdrawn = inputs.verdict(cluster, imported) == Verdict::Withdraw;
    if withdrawn || (!direct && !inputs.is_headless()) {
        return Vec::new();
    }
    let own = cluster == &inputs.snapshot.cluster;
    let mut slices = Vec::new();
    for slice in &imported.slices {
        let ports = match inputs.is_headless() {
            true => headless_ports(inputs.import, slice),
            false => offered_ports(inputs, cluster, imported, slice),
        };
        if ports.is_empty() && !inputs.is_headless() {
            continue;
        }
        let endpoints: Vec<OwnEndpoint> = slice
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.readiness != Readiness::NotReady)
            .filter_map(|endpoint| {
                let stand_in = || imported.stand_ins.get(&endpoint.address).copied();
                let address = if direct {
                    Some(endpoint.address)
                } else {
                    stand_in()
                };
                Some(mirrored_endpoint(inputs, endpoint, address?, own))
            })
            .collect();
        let mut by_family: BTreeMap<IpFamily, Vec<OwnEndpoint>> = BTreeMap::new();
        for endpoint in endpoints {
            let family = IpFamily::of(endpoint.address);
            by_family.entry(family).or_default().push(endpoint);
        }
        by_family.retain(|family, _| inputs.is_headless() || inputs.families.contains(family));
        for (family, endpoints) in by_family {
            for (part, endpoints) in parts(endpoints) {
                slices.push(OwnSlice {
                    name: mirrored_slice(&inputs.import.key, cluster, family, &slice.name, part),
                    import: inputs.import.key.clone(),
                    source: Some(cluster.clone()),
                    consumer: inputs.consumer(own),
                    pod: None,
                    owner: inputs.owner.to_owned(),
                    family,
                    ports: ports.clone(),
                    endpoints,
                });
            }
        }
    }
    slices
}

/// The gateway slices of `pod`, with the ports that its gateway serves.
#[must_use]
pub fn gateway_slices(
    inputs: SliceInputs<'_>,
    stand_ins: &BTreeMap<(ClusterId, IpAddr), &OwnService>,
    pod: &OwnPod,
    serving: &ServedPorts,
) -> Vec<OwnSlice> {
    if inputs.is_headless() {
        return stand_in_gateway_slices(inputs, stand_ins, pod, serving);
    }
    let mut slices = Vec::new();
    let remote = inputs
        .import
        .clusters
        .iter()
        .filter(|(cluster, _)| !is_directly_reachable(inputs.snapshot, cluster));
    let remote = remote.map(|(cluster, imported)| {
        let is_offered =
            |port: &&ServicePort| inputs.is_offered(cluster, imported, &(port.name.clone(), port.protocol));
        (
            cluster,
            inputs
                .served_ports(imported)
                .filter(is_offered)
                .collect::<Vec<_>>(),
        )
    });
    let detour = (inputs.import.has_detour).then(|| {
        (
            &inputs.snapshot.cluster,
            inputs.import.spec.ports.iter().collect(),
        )
    });
    // kube-proxy must not find the gateway with two different conditions.
    let readiness = match inputs.import.has_detour {
        true => Readiness::Ready,
        false => inputs.remote_readiness(),
    };
    for (cluster, ports) in remote.chain(detour) {
        let ports: Vec<OwnPort> = ports
            .into_iter()
            .filter_map(|port| {
                let gateway_port = GatewayPort {
                    protocol: port.protocol,
                    port: port.port,
                    endpoint: None,
                };
                let number = serving.number(&inputs.import.key, &gateway_port)?;
                Some(own_port(port, number, inputs.port_names.of(port)))
            })
            .collect();
        if ports.is_empty() {
            continue;
        }
        for (family, endpoint) in pod_endpoints(pod, inputs.families, readiness) {
            slices.push(OwnSlice {
                name: gateway_slice(&inputs.import.key, cluster, family, &pod.name),
                import: inputs.import.key.clone(),
                source: Some(cluster.clone()),
                consumer: inputs.consumer(false),
                pod: Some(pod.name.clone()),
                owner: inputs.owner.to_owned(),
                family,
                ports: ports.clone(),
                endpoints: vec![endpoint],
            });
        }
    }
    slices
}

/// The gateway slices behind the stand-ins of a headless import.
fn stand_in_gateway_slices(
    inputs: SliceInputs<'_>,
    stand_ins: &BTreeMap<(ClusterId, IpAddr), &OwnService>,
    pod: &OwnPod,
    serving: &ServedPorts,
) -> Vec<OwnSlice> {
    let mut slices = Vec::new();
    for ((cluster, address), service) in stand_ins {
        let Some(imported) = inputs.import.clusters.get(cluster) else {
            continue;
        };
        if inputs.verdict(cluster, imported) == Verdict::Withdraw {
            continue;
        }

        let current = match &service.remote_pod {
            Some(name) => name.current_address(&imported.slices, *address),
            None => Some(*address),
        };
        let served: BTreeMap<(Protocol, u16), u16> = imported
            .ports
            .iter()
            .flat_map(|port| {
                let gateway_port = GatewayPort {
                    protocol: port.protocol,
                    port: port.port,
                    endpoint: Some((cluster.clone(), *address)),
                };
                let number = serving.number(&inputs.import.key, &gateway_port);
                let of_endpoint = imported
                    .endpoints(port, None)
                    .filter(move |(endpoint, _)| Some(endpoint.address) == current);
                of_endpoint
                    .map(|(_, target)| (port.protocol, target))
                    .filter_map(move |place| Some((place, number?)))
            })
            .collect();
        let ports: Vec<OwnPort> = service
            .ports
            .iter()
            .filter_map(|port| {
                let number = *served.get(&(port.protocol, port.port))?;
                Some(own_port(port, number, &port.name))
            })
            .collect();
        if ports.is_empty() {
            continue;
        }
        let name = service.name();
        for (family, endpoint) in pod_endpoints(pod, &service.families, Readiness::Ready) {
            slices.push(OwnSlice {
                name: pod_slice(&name, family, &pod.name),
                import: inputs.import.key.clone(),
                source: None,
                consumer: Consumer::Service(name.clone()),
                pod: Some(pod.name.clone()),
                owner: inputs.owner.to_owned(),
                family,
                ports: ports.clone(),
                endpoints: vec![endpoint],
            });
        }
    }
    slices
}

/// The ports of a mirrored slice that are offered to clients.
fn offered_ports(
    inputs: SliceInputs<'_>,
    cluster: &ClusterId,
    imported: &ImportedCluster,
    slice: &EndpointSlice,
) -> Vec<OwnPort> {
    merged_ports(inputs.import, slice)
        .filter(|(merged, _)| inputs.is_offered(cluster, imported, &(merged.name.clone(), merged.protocol)))
        .map(|(merged, slice_port)| own_port(merged, slice_port.port, inputs.port_names.of(merged)))
        .collect()
}

fn headless_ports(import: &Import, slice: &EndpointSlice) -> Vec<OwnPort> {
    merged_ports(import, slice)
        .map(|(merged, slice_port)| own_port(merged, slice_port.port, &merged.name))
        .collect()
}

/// Ports of `slice` that the import has too, without SCTP.
fn merged_ports<'a>(
    import: &'a Import,
    slice: &'a EndpointSlice,
) -> impl Iterator<Item = (&'a ServicePort, &'a SlicePort)> {
    slice.ports.iter().filter_map(|slice_port| {
        let merged = import
            .spec
            .ports
            .iter()
            .find(|port| port.name == slice_port.name && port.protocol == slice_port.protocol)?;
        (merged.protocol != Protocol::Sctp).then_some((merged, slice_port))
    })
}

fn own_port(port: &ServicePort, number: u16, name: &str) -> OwnPort {
    OwnPort {
        port: SlicePort {
            name: name.to_owned(),
            protocol: port.protocol,
            port: number,
        },
        app_protocol: app_protocol(&port.app_protocol),
    }
}

/// A remote endpoint gets no node name: node names are valid only in their own cluster.
fn mirrored_endpoint(
    inputs: SliceInputs<'_>,
    endpoint: &Endpoint,
    address: IpAddr,
    own: bool,
) -> OwnEndpoint {
    let is_remote_ready = !own && endpoint.readiness == Readiness::Ready;
    OwnEndpoint {
        address,
        readiness: match is_remote_ready {
            _ if inputs.uses_detour => Readiness::Terminating,
            true => inputs.remote_readiness(),
            false => endpoint.readiness,
        },
        hostname: endpoint.hostname.as_ref().map(ToString::to_string),
        zone: endpoint.zone.clone(),
        // A replica of 0.7 writes no hints for endpoints of this cluster, and would remove them.
        has_zone_hint: !own
            && !inputs.is_headless()
            && is_remote_ready
            && !endpoint.zone.is_empty()
            && !inputs.import.spec.traffic_distribution.is_empty(),
        node: if own { endpoint.node.clone() } else { String::new() },
    }
}

fn pod_endpoints<'a>(
    pod: &'a OwnPod,
    families: &'a [IpFamily],
    readiness: Readiness,
) -> impl Iterator<Item = (IpFamily, OwnEndpoint)> {
    families.iter().filter_map(move |family| {
        let address = pod.ips.iter().find(|ip| IpFamily::of(**ip) == *family)?;
        let endpoint = OwnEndpoint {
            address: *address,
            readiness,
            hostname: None,
            zone: pod.zone.clone(),
            has_zone_hint: false,
            node: pod.node.clone(),
        };
        Some((*family, endpoint))
    })
}

/// Splits endpoints into parts of at most [`MAX_ENDPOINTS`]. The part of an endpoint depends only on its address and the
/// number of parts. So a new or removed endpoint does not move the others.
fn parts(mut endpoints: Vec<OwnEndpoint>) -> BTreeMap<usize, Vec<OwnEndpoint>> {
    endpoints.sort();
    endpoints.dedup_by(|a, b| a.address == b.address);
    let mut count = 1;
    loop {
        let mut parts: BTreeMap<usize, Vec<OwnEndpoint>> = BTreeMap::new();
        for endpoint in &endpoints {
            let part = parts.entry(hash_address(endpoint.address) % count).or_default();
            part.push(endpoint.clone());
        }
        // The second condition guarantees termination even if all addresses hash to the same part.
        if parts.values().all(|part| part.len() <= MAX_ENDPOINTS) || count >= endpoints.len() {
            return parts;
        }
        count *= 2;
    }
}

/// A multiplicative hash (Knuth, TAOCP 6.4), so that neighbouring addresses land in different parts.
fn hash_address(address: IpAddr) -> usize {
    let bits = match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    };
    let folded = (bits >> 64) as u64 ^ bits as u64;
    (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as usize
}
