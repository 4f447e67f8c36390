//! `v1` Service.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::Deserialize;
use tombolo_clusterset::model::app_protocol::is_http;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::model::export::{MAX_PORTS, SessionAffinity};
use tombolo_clusterset::model::name::excerpt;
use tombolo_clusterset::model::policy::{FAILOVER_ANNOTATION, FAILOVER_CLUSTERSET};
use tombolo_clusterset::{ServiceKey, ServiceName, ServicePort};

use super::documents::Document;
use super::scalar::{Family, Meta, PortName, PortNumber, ShortText, Transport, with_first_line};
use super::tree::Problem;

/// Default timeout of `sessionAffinity: ClientIP`, seconds (core/v1 ClientIPConfig).
pub const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;

/// Default of `internalTrafficPolicy` (core/v1 ServiceSpec).
pub const DEFAULT_INTERNAL_TRAFFIC_POLICY: &str = "Cluster";

/// Longest timeout of session affinity, seconds (core/v1 ClientIPConfig).
const MAX_AFFINITY_SECONDS: u32 = 86_400;

/// The type of a Service, as far as exports need it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceKind {
    /// ClusterIP, NodePort or LoadBalancer with a cluster IP.
    ClusterIp,
    /// `clusterIP: None`.
    Headless,
    /// A DNS alias. It cannot be exported.
    ExternalName,
}

/// A Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceManifest {
    /// First line of the document.
    pub line: u32,
    /// Namespace and name.
    pub key: ServiceKey,
    /// Type of the Service.
    pub kind: ServiceKind,
    /// Ports. Names are unique, and so are pairs of protocol and number.
    pub ports: Vec<ServicePort>,
    /// ClusterIPs that Kubernetes has assigned. Empty for headless Services, and usually in files.
    pub cluster_ips: Vec<IpAddr>,
    /// Further addresses at which kube-proxy takes the connections of pods to the Service. Empty in files.
    pub external_ips: Vec<IpAddr>,
    /// IP families in the order of the Service. Empty if the manifest has none.
    pub ip_families: Vec<IpFamily>,
    /// `sessionAffinity`.
    pub session_affinity: SessionAffinity,
    /// Timeout of the session affinity, seconds. None without session affinity.
    pub session_affinity_timeout_seconds: Option<u32>,
    /// `internalTrafficPolicy`. Default: `Cluster`, as in the API.
    pub internal_traffic_policy: String,
    /// `trafficDistribution`. Empty if unset.
    pub traffic_distribution: String,
    /// The value of [`FAILOVER_ANNOTATION`].
    pub failover: Option<String>,
    /// Whether its namespace has the label for failover.
    pub is_in_labelled_namespace: bool,
    /// Whether its pods mount a writable claim. None in files does.
    pub has_disk: bool,
    /// Whether it belongs to an ingress or egress gateway. None in files does.
    pub is_of_gateway: bool,
    /// The ingress gateway behind it, if that has a health path. None in files.
    pub ingress: Option<ServiceKey>,
}

impl ServiceManifest {
    /// Whether its name reaches other clusters while it has no ready endpoint.
    #[must_use]
    pub fn fails_over(&self) -> bool {
        self.fails_over_if(self.is_in_labelled_namespace)
    }

    /// The same in a namespace with or without the label. The annotation decides first, and a mistake in it keeps the Service local.
    #[must_use]
    pub fn fails_over_if(&self, is_labelled: bool) -> bool {
        let has_opted_in = match self.failover.as_deref() {
            Some(value) => value == FAILOVER_CLUSTERSET,
            None => is_labelled && !self.has_disk && self.suits_label(),
        };
        has_opted_in && self.kind == ServiceKind::ClusterIp
    }

    /// Whether the label would let it fail over, but for its disk.
    #[must_use]
    pub fn is_held_by_disk(&self) -> bool {
        self.has_disk && self.failover.is_none() && self.kind == ServiceKind::ClusterIp && self.suits_label()
    }

    fn suits_label(&self) -> bool {
        !self.is_of_gateway && self.ports.iter().all(is_http)
    }
}

/// The used fields of a Service. `Text` is the type of its free texts.
#[derive(Deserialize)]
pub(super) struct Raw<Text: Default> {
    metadata: Meta<ServiceName>,
    #[serde(default)]
    spec: Spec<Text>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec<Text: Default> {
    #[serde(default)]
    r#type: Option<Type>,
    #[serde(default, rename = "clusterIP")]
    cluster_ip: Option<String>,
    #[serde(default)]
    ports: Vec<Port<Text>>,
    #[serde(default)]
    ip_families: Vec<Family>,
    #[serde(default)]
    session_affinity: Option<Affinity>,
    #[serde(default)]
    session_affinity_config: Option<AffinityConfig>,
    #[serde(default)]
    internal_traffic_policy: Option<TrafficPolicy>,
    #[serde(default)]
    traffic_distribution: Text,
}

#[derive(Deserialize)]
enum Type {
    #[serde(rename = "ClusterIP")]
    ClusterIp,
    NodePort,
    LoadBalancer,
    ExternalName,
}

#[derive(Deserialize)]
enum Affinity {
    None,
    #[serde(rename = "ClientIP")]
    ClientIp,
}

#[derive(Deserialize)]
enum TrafficPolicy {
    Cluster,
    Local,
}

#[derive(Deserialize)]
struct AffinityConfig {
    #[serde(default, rename = "clientIP")]
    client_ip: Option<ClientIp>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClientIp {
    #[serde(default)]
    timeout_seconds: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Port<Text: Default> {
    #[serde(default)]
    name: PortName,
    #[serde(default)]
    protocol: Transport,
    port: PortNumber,
    #[serde(default)]
    app_protocol: Text,
}

pub(super) fn read(document: &Document<'_>) -> Result<ServiceManifest, Problem> {
    let raw: Raw<ShortText> = document.parse()?;
    let key = raw.metadata.key();
    let ports = raw.spec.ports.len();
    if ports > MAX_PORTS {
        let reason = format!("Service {key} has {ports} ports; at most {MAX_PORTS} are allowed");
        return with_first_line(document, Err(reason));
    }
    let manifest = with_first_line(document, raw.into_manifest(document.first_line()))?;
    if ports == 0 && manifest.kind == ServiceKind::ClusterIp {
        let reason = format!(
            "Service {key} has no ports; give it spec.ports with at least one port, or clusterIP: None"
        );
        return with_first_line(document, Err(reason));
    }
    Ok(manifest)
}

impl<Text: Default + Into<String>> Raw<Text> {
    /// Fills in the defaults, and checks the rules that concern several fields.
    pub(super) fn into_manifest(self, line: u32) -> Result<ServiceManifest, String> {
        let key = self.metadata.key();
        let spec = self.spec;
        let kind = match (spec.r#type, spec.cluster_ip.as_deref()) {
            (Some(Type::ExternalName), _) => ServiceKind::ExternalName,
            (None | Some(Type::ClusterIp), Some("None")) => ServiceKind::Headless,
            (None | Some(Type::ClusterIp | Type::NodePort | Type::LoadBalancer), _) => ServiceKind::ClusterIp,
        };
        let ports: Vec<ServicePort> = spec.ports.into_iter().map(port).collect();
        check_ports(&key, &ports)?;
        let ip_families: Vec<IpFamily> = spec.ip_families.iter().map(|family| family.0).collect();
        if ip_families.len() != ip_families.iter().collect::<BTreeSet<_>>().len() {
            return Err(format!(
                "Service {key} has an address family twice in ipFamilies; remove one"
            ));
        }
        let timeout = spec
            .session_affinity_config
            .and_then(|config| config.client_ip?.timeout_seconds);
        let (session_affinity, session_affinity_timeout_seconds) = match spec.session_affinity {
            None | Some(Affinity::None) => (SessionAffinity::None, None),
            Some(Affinity::ClientIp) => (
                SessionAffinity::ClientIp,
                Some(timeout.unwrap_or(DEFAULT_AFFINITY_SECONDS)),
            ),
        };
        if session_affinity_timeout_seconds
            .is_some_and(|seconds| seconds == 0 || seconds > MAX_AFFINITY_SECONDS)
        {
            return Err(format!(
                "Service {key}: sessionAffinityConfig.clientIP.timeoutSeconds must be 1 to {MAX_AFFINITY_SECONDS}"
            ));
        }
        let internal_traffic_policy = match spec.internal_traffic_policy {
            Some(TrafficPolicy::Local) => "Local",
            None | Some(TrafficPolicy::Cluster) => DEFAULT_INTERNAL_TRAFFIC_POLICY,
        };
        let cluster_ip = spec.cluster_ip.and_then(|address| address.parse().ok());
        Ok(ServiceManifest {
            line,
            key,
            kind,
            ports,
            cluster_ips: cluster_ip.into_iter().collect(),
            external_ips: Vec::new(),
            is_in_labelled_namespace: false,
            has_disk: false,
            is_of_gateway: false,
            ingress: None,
            ip_families,
            session_affinity,
            session_affinity_timeout_seconds,
            internal_traffic_policy: internal_traffic_policy.to_owned(),
            traffic_distribution: spec.traffic_distribution.into(),
            failover: self
                .metadata
                .annotations
                .get(FAILOVER_ANNOTATION)
                .map(|value| excerpt(value)),
        })
    }
}

fn port(raw: Port<impl Default + Into<String>>) -> ServicePort {
    ServicePort {
        name: raw.name.0,
        protocol: raw.protocol.0,
        port: raw.port.0,
        app_protocol: raw.app_protocol.into(),
    }
}

fn check_ports(key: &ServiceKey, ports: &[ServicePort]) -> Result<(), String> {
    if ports.len() > 1 && ports.iter().any(|port| port.name.is_empty()) {
        return Err(format!(
            "Service {key} has several ports, but one has no name; name every port"
        ));
    }
    let mut names = BTreeSet::new();
    let mut numbers = BTreeSet::new();
    for port in ports {
        if !names.insert(port.name.as_str()) {
            return Err(format!(
                "Service {key} has two ports named '{}'; use different names",
                port.name
            ));
        }
        if !numbers.insert((port.protocol, port.port)) {
            return Err(format!(
                "Service {key} has port {}/{} twice",
                port.protocol, port.port
            ));
        }
    }
    Ok(())
}
