//! `networking.istio.io` ServiceEntry: hosts outside the clusterset.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use tombolo_clusterset::mesh::egress::EgressProtocol;
use tombolo_clusterset::{ServiceKey, ServiceName};
use tombolo_traffic::egress::{Address, Endpoint, GatewayName, ListedPort};
use tombolo_traffic::external::{Entry, ExternalPort};
use tombolo_traffic::hosts::external_name;

use super::export_to::exported_to;
use super::spec;
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::{Field, Shape, declare_fields, ignored, instead, refused};

/// The protocols that Istio knows.
pub(super) const PROTOCOLS: &[&str] = &[
    "HTTP", "HTTP2", "GRPC", "GRPC-WEB", "HTTPS", "TLS", "TCP", "UDP", "MONGO", "MYSQL", "REDIS",
];

/// Most `subjectAltNames`. A handshake checks the certificate once for each.
const NAMES_MAX: usize = 32;

const RESOLUTIONS: &[&str] = &["NONE", "STATIC", "DNS", "DNS_ROUND_ROBIN", "DYNAMIC_DNS"];

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = Spec::FIELDS;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct Spec {
        hosts: Vec<String> => not(&["host"]),
        addresses: Vec<String>,
        ports: Vec<PortSpec>,
        location: Option<String> = Shape::Word(&["MESH_EXTERNAL", "MESH_INTERNAL"]),
        resolution: Option<String> = Shape::Word(RESOLUTIONS),
        endpoints: Vec<EndpointSpec>,
        + refused("workloadSelector", "create a Service that selects the pods"),
        export_to: Vec<String>,
        subject_alt_names: Vec<String>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct PortSpec {
        number: u16,
        name: String,
        protocol: String,
        target_port: Option<u16>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct EndpointSpec {
        address: String = Shape::Name,
        ports: BTreeMap<String, u16>,
        labels: BTreeMap<String, String>,
        + ignored("weight", "endpoints get requests by their latency"),
        + ignored("network", "endpoints are called at their address"),
        + ignored("locality", "endpoints get requests by their latency"),
        + ignored("serviceAccount", "the certificate must have the name of the host"),
    }
}

/// The hosts of the object. None if it cannot be read.
pub fn entry(object: &Object, findings: &mut Findings) -> Option<Entry> {
    let spec: Spec = spec(object, findings)?;
    let hosts: Arc<[ServiceName]> = hosts(&spec.hosts, findings).into();
    let absolute = spec.hosts.iter().filter(|host| host.ends_with('.'));
    let absolute_hosts: Arc<[ServiceName]> = absolute.filter_map(|host| external_name(host)).collect();
    if spec.location.as_deref() == Some("MESH_INTERNAL") {
        let text = "is MESH_INTERNAL, which has no effect: only pods with a sidecar are called with mTLS";
        findings.warning("spec.location", text);
    }
    let resolution = spec.resolution.as_deref().unwrap_or("NONE");
    match (resolution, spec.endpoints.is_empty()) {
        ("NONE", false) => {
            findings.problem("spec.endpoints", "need `resolution: STATIC` or `resolution: DNS`")
        }
        ("STATIC", true) => findings.warning(
            "spec.resolution",
            "is STATIC without `endpoints`; requests go to the address that the application called",
        ),
        ("DNS" | "DNS_ROUND_ROBIN", true) if !spec.addresses.is_empty() => findings.warning(
            "spec.resolution",
            "has no effect on calls to `addresses`, which keep their address; to send them to a name, add it to `endpoints`",
        ),
        _ => {}
    }
    let endpoints = spec.endpoints.iter().enumerate().filter_map(|(at, endpoint)| {
        let address = endpoint.address(resolution);
        let path = format!("spec.endpoints[{at}].address");
        let address = address.map_err(|text| findings.problem(&path, text)).ok()?;
        Some((address, endpoint))
    });
    let endpoints: Vec<_> = endpoints.collect();
    let addresses = spec.addresses.iter().enumerate().filter_map(|(at, text)| {
        let network = text
            .parse()
            .or_else(|_| text.parse().map(|address: IpAddr| address.into()));
        let invalid = |_| {
            findings.problem(
                &format!("spec.addresses[{at}]"),
                format!("'{text}' is no IP address"),
            )
        };
        network.map_err(invalid).ok()
    });
    let addresses: Arc<[IpNet]> = addresses.collect();
    if spec.ports.is_empty() {
        findings.problem("spec.ports", "is empty; name the ports that applications call");
    }
    let subject_alt_names: Arc<[String]> = spec.subject_alt_names.as_slice().into();
    if !can_check(&subject_alt_names) {
        let text =
            "needs 1 to 32 names of hosts or IP addresses; requests with `tls.mode: SIMPLE` or `MUTUAL` fail";
        findings.unmet("spec.subjectAltNames", text);
    }
    let gateway = object.egress_gateway.clone();
    if let Some(name) = gateway.as_ref().filter(|name| name.service().is_none()) {
        let text = format!(
            "name the egress gateway {name}, which cannot exist, so the calls fail; write NAME or NAME.NAMESPACE"
        );
        findings.unmet("metadata.labels", text);
    }
    let gateway = match object.is_substitute() {
        true => Some(GatewayName::of_invalid_entry(&object.name)),
        false => gateway,
    };
    let mut ports = Vec::new();
    let mut other_ports = Vec::new();
    let mut listed = Vec::new();
    for (at, port) in spec.ports.iter().enumerate() {
        if !port.is_tcp(&format!("spec.ports[{at}]"), findings) {
            continue;
        }
        let target = port.target_port.unwrap_or(port.number);
        let endpoints = endpoints.iter().map(|(address, endpoint)| Endpoint {
            address: address.clone(),
            port: endpoint.ports.get(&port.name).copied().unwrap_or(target),
            labels: endpoint.labels.clone(),
        });
        let endpoints: Arc<[Endpoint]> = endpoints.collect();
        let protocol = port.egress_protocol();
        listed.push(ListedPort {
            object: object.name.clone(),
            gateway: gateway.clone(),
            hosts: Arc::clone(&hosts),
            absolute_hosts: Arc::clone(&absolute_hosts),
            has_tls_rule: false,
            stops_plain_text: false,
            addresses: Arc::clone(&addresses),
            number: port.number,
            target,
            protocol,
            endpoints: Arc::clone(&endpoints),
        });
        let list = match protocol {
            None | Some(EgressProtocol::Http) => &mut ports,
            Some(EgressProtocol::Tls | EgressProtocol::Tcp) => &mut other_ports,
        };
        list.extend(hosts.iter().map(|host| ExternalPort {
            object: object.name.clone(),
            service: ServiceKey::new(object.name.namespace.clone(), host.clone()),
            port: port.number,
            target_port: target,
            is_absolute: absolute_hosts.contains(host),
            gateway: gateway.clone(),
            addresses: Arc::clone(&addresses),
            endpoints: Arc::clone(&endpoints),
            subject_alt_names: Arc::clone(&subject_alt_names),
        }));
    }
    warn_of_wildcards(&spec.hosts, &listed, findings);

    Some(Entry {
        namespace: object.name.namespace.clone(),
        listed,
        ports,
        other_ports,
        callers: exported_to(&spec.export_to, &object.name.namespace, findings),
    })
}

/// Whether a certificate can fulfil `subjectAltNames`. Sidecars compare only names of hosts and IP addresses.
pub(crate) fn can_check(subject_alt_names: &[String]) -> bool {
    let is_known = |name: &String| {
        name.parse::<IpAddr>().is_ok()
            || name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
    };
    subject_alt_names.is_empty()
        || (subject_alt_names.len() <= NAMES_MAX && subject_alt_names.iter().any(is_known))
}

/// Plain TCP has no name, and a wildcard has no address.
fn warn_of_wildcards(hosts: &[String], listed: &[ListedPort], findings: &mut Findings) {
    let is_plain =
        |port: &&ListedPort| port.protocol == Some(EgressProtocol::Tcp) && port.addresses.is_empty();
    let Some(port) = listed.iter().find(is_plain) else {
        return;
    };

    for (at, _) in hosts
        .iter()
        .enumerate()
        .filter(|(_, host)| host.starts_with("*."))
    {
        let text = format!(
            "is a wildcard, so it means no plain TCP call to port {}; name each host, or add `addresses`",
            port.number
        );
        findings.warning(&format!("spec.hosts[{at}]"), text);
    }
}

fn hosts(hosts: &[String], findings: &mut Findings) -> Vec<ServiceName> {
    if hosts.is_empty() {
        findings.problem("spec.hosts", "is empty; name the hosts that applications call");
    }
    let hosts = hosts.iter().enumerate().filter_map(|(at, host)| {
        let name = external_name(host);
        let path = format!("spec.hosts[{at}]");
        match &name {
            Some(_) => {}
            None if host.contains(".svc") || ServiceName::parse(host).is_ok() => findings.warning(
                &path,
                format!("has no effect: '{host}' is a service of a cluster, which needs no ServiceEntry"),
            ),
            None => findings.problem(&path, format!("'{host}' is not the name of a host")),
        }
        name
    });
    hosts.collect()
}

impl EndpointSpec {
    fn address(&self, resolution: &str) -> Result<Address, String> {
        let text = &self.address;
        if let Ok(address) = text.parse() {
            return Ok(Address::Ip(address));
        }

        let lower = text.to_ascii_lowercase();
        let name = lower.strip_suffix('.').unwrap_or(&lower);
        match ServiceName::of_host(name).or_else(|| ServiceName::parse(name).ok()) {
            Some(_) if resolution == "STATIC" => Err(format!(
                "'{text}' is no IP address; use `resolution: DNS` for names"
            )),
            Some(_) if !text.starts_with("*.") => Ok(Address::Name(lower.as_str().into())),
            _ => Err(format!(
                "'{text}' is neither an IP address nor the name of a host"
            )),
        }
    }
}

impl PortSpec {
    /// What a valid TCP port carries. None if it does not say.
    fn egress_protocol(&self) -> Option<EgressProtocol> {
        match self.protocol.to_ascii_uppercase().as_str() {
            "" => None,
            "HTTP" | "HTTP2" | "GRPC" | "GRPC-WEB" => Some(EgressProtocol::Http),
            "HTTPS" | "TLS" => Some(EgressProtocol::Tls),
            _ => Some(EgressProtocol::Tcp),
        }
    }

    /// Whether it is a valid port whose connections reach the sidecar.
    fn is_tcp(&self, path: &str, findings: &mut Findings) -> bool {
        if self.number == 0 || self.target_port == Some(0) {
            findings.problem(path, "needs a `number` from 1 to 65535");
            return false;
        }
        let protocol = self.protocol.to_ascii_uppercase();
        let path = format!("{path}.protocol");
        match protocol.as_str() {
            "UDP" => findings.warning(
                &path,
                "is UDP, so the port has no effect: datagrams do not pass the sidecar",
            ),
            known if known.is_empty() || PROTOCOLS.contains(&known) => return true,
            _ => findings.problem(
                &path,
                format!(
                    "'{}' is not known; {}",
                    self.protocol,
                    instead(&protocol, PROTOCOLS)
                ),
            ),
        }
        false
    }
}
