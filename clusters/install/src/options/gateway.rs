//! Options of the gateway.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use serde::Serialize;
use tombolo_daemon::address::HostPort;

use super::{OptionError, invalid_choice, parse, text};
use crate::values::GatewayValues;

/// Transport protocols of tunnels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocols {
    /// HTTP/2 for TCP flows, and QUIC for UDP flows.
    Both,
    /// HTTP/2 over TLS only.
    Tcp,
    /// QUIC only.
    Udp,
}

impl Protocols {
    /// The names in the Kubernetes API, sorted.
    pub(crate) const fn names(self) -> &'static [&'static str] {
        match self {
            Self::Both => &["TCP", "UDP"],
            Self::Tcp => &["TCP"],
            Self::Udp => &["UDP"],
        }
    }
}

/// How often gateways ping each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// Often. The times adapt to any network.
    Lan,
    /// Less often, so failover is slower.
    Wan,
}

/// The Service in front of the gateways.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GatewayService {
    /// A load balancer of the cloud.
    LoadBalancer,
    /// A port on each node; `None`: the cluster chooses.
    NodePort(Option<u16>),
    /// No Service: this cluster only opens outbound connections.
    None,
}

/// How other clusters reach this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gateway {
    /// The Service in front of the gateways.
    pub service: GatewayService,
    /// Transport protocols of tunnels.
    pub protocols: Protocols,
    /// Whether rendered manifests have the admission policy that guards a change of `protocols`.
    pub protocols_policy: bool,
    /// How often gateways ping each other.
    pub profile: Profile,
    /// How long a stopping gateway still accepts connections.
    pub stop_delay_seconds: u32,
    /// How long the open connections of a stopping gateway may continue.
    pub drain_seconds: u32,
    /// The silence of a cluster after which its connections are reset, if another place serves.
    pub reset_after_seconds: u32,
    /// The most tunnels from one gateway to one cluster.
    pub tunnels_max: u32,
    /// The most memory for data that applications have not read yet.
    pub buffer_mib: u32,
    /// Worker threads. 0: one for each core of the CPU limit, or else of the request.
    pub workers: u32,
    /// Annotations of the Service, for the cloud provider.
    pub annotations: BTreeMap<String, String>,
    /// `loadBalancerClass` of the Service.
    pub load_balancer_class: Option<String>,
    /// Address ranges that may connect to the gateways; empty: any.
    pub source_ranges: Vec<IpNet>,
    /// Address ranges that may use imports, besides the cluster's pods; empty: any.
    pub client_ranges: Vec<IpNet>,
    /// Addresses to advertise instead of those of the Service.
    pub advertise: Vec<HostPort>,
}

impl TryFrom<GatewayValues> for Gateway {
    type Error = OptionError;
    fn try_from(values: GatewayValues) -> Result<Self, OptionError> {
        let GatewayValues {
            service,
            protocols,
            protocols_policy,
            profile,
            stop_delay_seconds,
            drain_seconds,
            reset_after_seconds,
            tunnels_max,
            buffer_mib,
            workers,
            annotations,
            load_balancer_class,
            source_ranges,
            client_ranges,
            node_port,
            advertise,
        } = values;
        let node_port = (node_port != 0).then_some(node_port);
        let service = match service.as_str() {
            "LoadBalancer" => GatewayService::LoadBalancer,
            "NodePort" => GatewayService::NodePort(node_port),
            "None" => GatewayService::None,
            _ => {
                return Err(invalid_choice(
                    "gateway.service",
                    service,
                    "use LoadBalancer, NodePort or None",
                ));
            }
        };
        if let (Some(port), false) = (node_port, matches!(service, GatewayService::NodePort(_))) {
            return Err(invalid_choice(
                "gateway.nodePort",
                port.to_string(),
                "it is only valid with gateway.service: NodePort",
            ));
        }
        let mut names: Vec<&str> = protocols.iter().map(String::as_str).collect();
        names.sort_unstable();
        let all = [Protocols::Both, Protocols::Tcp, Protocols::Udp];
        let Some(protocols) = all.into_iter().find(|known| known.names() == names) else {
            let hint = "use [UDP, TCP], [TCP] or [UDP]";
            return Err(invalid_choice("gateway.protocols", protocols.join(", "), hint));
        };
        let profile = match profile.as_str() {
            "lan" => Profile::Lan,
            "wan" => Profile::Wan,
            _ => return Err(invalid_choice("gateway.profile", profile, "use lan or wan")),
        };
        Ok(Self {
            service,
            protocols,
            protocols_policy,
            profile,
            stop_delay_seconds: within(
                "gateway.stopDelaySeconds",
                stop_delay_seconds,
                7..=600,
                "use 7 to 600",
            )?,
            drain_seconds: within("gateway.drainSeconds", drain_seconds, 1..=3600, "use 1 to 3600")?,
            reset_after_seconds: within(
                "gateway.resetAfterSeconds",
                reset_after_seconds,
                1..=120,
                "use 1 to 120",
            )?,
            tunnels_max: within("gateway.tunnelsMax", tunnels_max, 1..=256, "use 1 to 256")?,
            buffer_mib: within("gateway.bufferMiB", buffer_mib, 16..=65_536, "use 16 to 65536")?,
            workers: within(
                "gateway.workers",
                workers,
                0..=999,
                "use 1 to 999, or 0 for the default",
            )?,
            annotations,
            load_balancer_class: text(load_balancer_class),
            source_ranges: ranges("gateway.sourceRanges", source_ranges)?,
            client_ranges: ranges("gateway.clientRanges", client_ranges)?,
            advertise: advertise
                .into_iter()
                .map(|address| {
                    parse(
                        "gateway.advertise",
                        address,
                        "use IP:PORT or NAME:PORT, for example 203.0.113.7:7443",
                    )
                })
                .collect::<Result<_, _>>()?,
        })
    }
}

pub(super) fn within(
    option: &'static str,
    found: u32,
    allowed: RangeInclusive<u32>,
    hint: &'static str,
) -> Result<u32, OptionError> {
    if allowed.contains(&found) {
        Ok(found)
    } else {
        Err(invalid_choice(option, found.to_string(), hint))
    }
}

fn ranges(option: &'static str, found: Vec<String>) -> Result<Vec<IpNet>, OptionError> {
    let hint = "use CIDRs, for example 203.0.113.0/24";
    found
        .into_iter()
        .map(|range| parse(option, range, hint))
        .collect()
}
