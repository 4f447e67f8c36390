//! Conversions of the imports of a snapshot, and of its own exports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::str::FromStr;

use bytes::Bytes;
use tombolo_clusterset::model::export::ServiceSpec;
use tombolo_clusterset::model::pod_name::PodName;
use tombolo_clusterset::model::remote_calls::RemoteCalls;
use tombolo_clusterset::model::snapshot::{
    EXTERNAL_IPS_MAX, GatewayPort, History, Import, ImportedCluster, LocalExport,
};
use tombolo_clusterset::{ClusterId, Label};

use super::service::{priority, service_ports, slices};
use super::steering::{steering, steering_message};
use super::{
    InvalidField, address, address_bytes, check_count, cluster_id, known_value, port, required, service_key,
};
use crate::v1;

impl TryFrom<&v1::Import> for Import {
    type Error = InvalidField;
    fn try_from(import: &v1::Import) -> Result<Self, InvalidField> {
        let spec = required("spec", import.spec.as_ref())?;
        let ips = import
            .ips
            .iter()
            .map(|ip| address("ips", ip))
            .collect::<Result<_, _>>()?;
        let mut clusters = BTreeMap::new();
        for cluster in &import.clusters {
            let id = cluster_id("clusters.cluster", &cluster.cluster)?;
            let imported =
                ImportedCluster::try_from(cluster).map_err(|invalid| invalid.within("clusters"))?;
            clusters.insert(id, Box::new(imported));
        }
        Ok(Self {
            key: service_key("key", import.key.as_ref())?,
            spec: ServiceSpec::try_from(spec).map_err(|invalid| invalid.within("spec"))?,
            ips,
            clusters,
            gateway_ports: import
                .gateway_ports
                .iter()
                .map(parse_gateway_port)
                .collect::<Result<_, _>>()?,
            has_detour: import.has_detour,
            external_ips: parse_external_ips(&import.external_ips)?,
            history: parse_history(import)?.shared(),
        })
    }
}

fn parse_external_ips(sent: &[Bytes]) -> Result<Vec<IpAddr>, InvalidField> {
    check_count("external_ips", sent.len(), EXTERNAL_IPS_MAX)?;
    sent.iter().map(|ip| address("external_ips", ip)).collect()
}

fn parse_gateway_port(assigned: &v1::GivenPort) -> Result<(GatewayPort, u16), InvalidField> {
    let wanted = required("gateway_ports.wanted", assigned.wanted.as_ref())?;
    Ok((
        GatewayPort {
            protocol: known_value::<v1::Protocol, _>("gateway_ports.protocol", wanted.protocol)?,
            port: port("gateway_ports.port", wanted.port)?,
            endpoint: optional_endpoint("gateway_ports.endpoint", &wanted.cluster, &wanted.endpoint)?,
        },
        port("gateway_ports.listen", assigned.listen)?,
    ))
}

/// Parses an optional endpoint, which has a cluster and an address.
pub(super) fn optional_endpoint(
    field: &str,
    cluster: &str,
    endpoint: &[u8],
) -> Result<Option<(ClusterId, IpAddr)>, InvalidField> {
    if cluster.is_empty() && endpoint.is_empty() {
        return Ok(None);
    }
    Ok(Some((cluster_id(field, cluster)?, address(field, endpoint)?)))
}

/// The fields `cluster` and `endpoint` for an optional endpoint; the reverse of [`optional_endpoint`].
pub(super) fn endpoint_fields(endpoint: Option<&(ClusterId, IpAddr)>) -> (String, Bytes) {
    let (cluster, address) = endpoint
        .map(|(cluster, address)| (cluster.to_string(), address_bytes(*address)))
        .unwrap_or_default();
    (cluster, address)
}

impl TryFrom<&v1::ImportedCluster> for ImportedCluster {
    type Error = InvalidField;
    fn try_from(imported: &v1::ImportedCluster) -> Result<Self, InvalidField> {
        let stand_ins = imported.stand_ins.iter().map(|pair| {
            Ok((
                address("stand_ins.endpoint", &pair.endpoint)?,
                address("stand_ins.stand_in", &pair.stand_in)?,
            ))
        });
        Ok(Self {
            ports: service_ports(&imported.ports)?,
            slices: slices(&imported.slices)?,
            loss_policy: known_value::<v1::LossPolicy, _>("loss_policy", imported.loss_policy)?,
            priority: priority(imported.priority)?,
            stand_ins: stand_ins.collect::<Result<BTreeMap<IpAddr, IpAddr>, InvalidField>>()?,
            steering: steering(imported.steering.as_ref())?,
        })
    }
}

impl From<&Import> for v1::Import {
    fn from(import: &Import) -> Self {
        let clusters = import.clusters.iter().map(|(id, imported)| v1::ImportedCluster {
            cluster: id.to_string(),
            ports: imported.ports.iter().map(Into::into).collect(),
            slices: imported.slices.iter().map(Into::into).collect(),
            loss_policy: v1::LossPolicy::from(imported.loss_policy).into(),
            priority: imported.priority.number().into(),
            stand_ins: imported
                .stand_ins
                .iter()
                .map(|(endpoint, stand_in)| stand_in_message(*endpoint, *stand_in))
                .collect(),
            steering: steering_message(imported.steering),
        });
        Self {
            key: Some((&import.key).into()),
            spec: Some((&import.spec).into()),
            ips: import.ips.iter().map(|ip| address_bytes(*ip)).collect(),
            clusters: clusters.collect(),
            gateway_ports: import
                .gateway_ports
                .iter()
                .map(|(wanted, listen)| gateway_port_message(wanted, *listen))
                .collect(),
            has_detour: import.has_detour,
            external_ips: import.external_ips.iter().copied().map(address_bytes).collect(),
            failbacks: failback_messages(&import.history),
            stand_in_pods: stand_in_pod_messages(&import.history),
            new_stand_ins: import
                .history
                .new_stand_ins
                .iter()
                .copied()
                .map(address_bytes)
                .collect(),
            short_names: short_name_messages(&import.history),
            paces: super::capacity::ramp_messages(&import.history.ramps),
            usually_ready: import
                .history
                .usually_ready
                .map_or(0, |count| count.try_into().unwrap_or(u32::MAX)),
        }
    }
}

fn failback_messages(history: &History) -> Vec<v1::Failback> {
    let message = |(cluster, percent): (&ClusterId, &u8)| v1::Failback {
        cluster: cluster.to_string(),
        percent: (*percent).into(),
    };
    history.returning.iter().map(message).collect()
}

fn parse_history(import: &v1::Import) -> Result<History, InvalidField> {
    check_count("failbacks", import.failbacks.len(), import.clusters.len())?;
    let parse = |one: &v1::Failback| {
        Ok((
            cluster_id("failbacks.cluster", &one.cluster)?,
            one.percent.min(100) as u8,
        ))
    };

    Ok(History {
        new_stand_ins: import
            .new_stand_ins
            .iter()
            .map(|ip| address("new_stand_ins", ip))
            .collect::<Result<_, _>>()?,
        short_names: import
            .short_names
            .iter()
            .map(parse_short_name)
            .collect::<Result<_, _>>()?,
        stand_in_pods: import
            .stand_in_pods
            .iter()
            .map(parse_stand_in_pod)
            .collect::<Result<_, _>>()?,
        ramps: super::capacity::ramps(import)?,
        returning: import
            .failbacks
            .iter()
            .map(parse)
            .collect::<Result<_, InvalidField>>()?,
        usually_ready: Some(import.usually_ready as usize).filter(|count| *count > 0),
    })
}

fn stand_in_pod_messages(history: &History) -> Vec<v1::StandInPod> {
    let messages = history
        .stand_in_pods
        .iter()
        .map(|((cluster, endpoint), pod)| v1::StandInPod {
            cluster: cluster.to_string(),
            endpoint: address_bytes(*endpoint),
            pod: pod.to_string(),
        });
    messages.collect()
}

fn parse_stand_in_pod(sent: &v1::StandInPod) -> Result<((ClusterId, IpAddr), PodName), InvalidField> {
    let cluster = cluster_id("stand_in_pods.cluster", &sent.cluster)?;
    let endpoint = address("stand_in_pods.endpoint", &sent.endpoint)?;
    let pod = sent
        .pod
        .parse()
        .map_err(InvalidField::name("stand_in_pods.pod"))?;

    Ok(((cluster, endpoint), pod))
}

fn short_name_messages(history: &History) -> Vec<v1::ShortName> {
    let messages = history
        .short_names
        .iter()
        .map(|(hostname, cluster)| v1::ShortName {
            hostname: hostname.to_string(),
            cluster: cluster.to_string(),
        });
    messages.collect()
}

fn parse_short_name(sent: &v1::ShortName) -> Result<(Label, ClusterId), InvalidField> {
    let hostname = Label::parse(&sent.hostname).map_err(InvalidField::name("short_names.hostname"))?;
    Ok((hostname, cluster_id("short_names.cluster", &sent.cluster)?))
}

fn gateway_port_message(wanted: &GatewayPort, listen: u16) -> v1::GivenPort {
    let (cluster, endpoint) = endpoint_fields(wanted.endpoint.as_ref());
    v1::GivenPort {
        wanted: Some(v1::GatewayPort {
            protocol: v1::Protocol::from(wanted.protocol).into(),
            port: wanted.port.into(),
            cluster,
            endpoint,
        }),
        listen: listen.into(),
    }
}

fn stand_in_message(endpoint: IpAddr, stand_in: IpAddr) -> v1::StandIn {
    v1::StandIn {
        endpoint: address_bytes(endpoint),
        stand_in: address_bytes(stand_in),
    }
}

impl TryFrom<&v1::LocalExport> for LocalExport {
    type Error = InvalidField;
    fn try_from(export: &v1::LocalExport) -> Result<Self, InvalidField> {
        let spec = required("spec", export.spec.as_ref())?;
        let granted = export
            .granted
            .iter()
            .map(|cluster| cluster_id("granted", cluster));
        let granted: BTreeSet<ClusterId> = granted.collect::<Result<_, _>>()?;
        Ok(Self {
            key: service_key("key", export.key.as_ref())?,
            spec: ServiceSpec::try_from(spec).map_err(|invalid| invalid.within("spec"))?,
            slices: slices(&export.slices)?,
            granted: export.restricted.then_some(granted),
            remote_calls: remote_calls(&export.remote_calls_per_pod)?,
        })
    }
}

impl From<&LocalExport> for v1::LocalExport {
    fn from(export: &LocalExport) -> Self {
        Self {
            key: Some((&export.key).into()),
            spec: Some((&export.spec).into()),
            slices: export.slices.iter().map(Into::into).collect(),
            restricted: export.granted.is_some(),
            granted: export.granted.iter().flatten().map(ToString::to_string).collect(),
            remote_calls_per_pod: export.remote_calls.to_string(),
        }
    }
}

fn remote_calls(text: &str) -> Result<RemoteCalls, InvalidField> {
    match text {
        // The snapshots that 0.7 has stored say "adaptive" if the export states no cap.
        "" | "adaptive" => Ok(RemoteCalls::Unlimited),
        stated => RemoteCalls::from_str(stated)
            .map_err(|error| InvalidField::new("remote_calls_per_pod", error.to_string())),
    }
}
