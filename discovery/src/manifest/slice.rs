//! `discovery.k8s.io/v1` EndpointSlice.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::Deserialize;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::{Endpoint, EndpointSlice, Label, Readiness, ServiceKey, ServiceName, SlicePort};

use super::documents::Document;
use super::scalar::{
    BackendAddress, Family, Meta, ObjectName, PortName, PortNumber, ShortText, ToIp, Transport,
    with_first_line,
};
use super::tree::Problem;

/// Most endpoints per slice (the API's limit).
pub(super) const MAX_ENDPOINTS: usize = 1_000;

/// The label that names the Service of a slice.
pub const SERVICE_LABEL: &str = "kubernetes.io/service-name";

/// An EndpointSlice and its Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SliceManifest {
    /// First line of the document.
    pub line: u32,
    /// The Service that the label names.
    pub service: ServiceKey,
    /// Whether a controller keeps it equal to its Service. It follows a change of the Service after a moment.
    pub follows_service: bool,
    /// The slice.
    pub slice: EndpointSlice,
}

/// The used fields of a slice. `Text` is the type of its free texts, and `Address` that of its addresses.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Raw<Text: Default, Address> {
    metadata: Meta<ObjectName>,
    address_type: Family,
    #[serde(default)]
    ports: Vec<Port>,
    #[serde(default = "Vec::new")]
    endpoints: Vec<RawEndpoint<Text, Address>>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Port {
    #[serde(default)]
    name: PortName,
    #[serde(default)]
    protocol: Transport,
    /// Without a number, the endpoints serve any port. Nothing can be forwarded to it.
    #[serde(default)]
    port: Option<PortNumber>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawEndpoint<Text: Default, Address> {
    addresses: Vec<Address>,
    #[serde(default)]
    conditions: Conditions,
    #[serde(default)]
    hostname: Option<Label>,
    #[serde(default)]
    zone: Text,
    #[serde(default)]
    node_name: Text,
}

#[derive(Default, Deserialize)]
struct Conditions {
    #[serde(default)]
    ready: Option<bool>,
    #[serde(default)]
    serving: Option<bool>,
    #[serde(default)]
    terminating: Option<bool>,
}

pub(super) fn read(document: &Document<'_>) -> Result<SliceManifest, Problem> {
    let raw: Raw<ShortText, BackendAddress> = document.parse()?;
    let labels = Arc::new(raw.metadata.labels.clone());
    let mut manifest = with_first_line(document, raw.into_manifest(document.first_line()))?;
    manifest.slice.endpoints = without_duplicates(manifest.slice.endpoints);
    // Outside Kubernetes, no pod has the labels.
    for endpoint in &mut manifest.slice.endpoints {
        endpoint.labels = Arc::clone(&labels);
    }
    Ok(manifest)
}

impl<Text: Default + Into<String>, Address: ToIp> Raw<Text, Address> {
    /// Fills in the defaults, and checks the rules that concern several fields.
    pub(super) fn into_manifest(self, line: u32) -> Result<SliceManifest, String> {
        let service = service_of(&self.metadata)?;
        let name = self.metadata.name.0;
        let ports = ports(&format!("EndpointSlice {name}"), self.ports)?;
        if self.endpoints.len() > MAX_ENDPOINTS {
            return Err(format!(
                "EndpointSlice {name} has {} endpoints; at most {MAX_ENDPOINTS} are allowed: split it",
                self.endpoints.len()
            ));
        }
        let family = self.address_type.0;
        let is_ending: Vec<bool> = self
            .endpoints
            .iter()
            .map(|raw| raw.conditions.terminating == Some(true))
            .collect();
        let endpoints = self.endpoints.into_iter().map(|raw| endpoint(&name, family, raw));
        let mut endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        mark_replaced(&mut endpoints, &is_ending);

        Ok(SliceManifest {
            line,
            service,
            follows_service: false,
            slice: EndpointSlice {
                name,
                family,
                ports,
                endpoints,
            },
        })
    }
}

/// With `publishNotReadyAddresses`, an ended pod is still ready when the next one has its address.
fn mark_replaced(endpoints: &mut [Endpoint], is_ending: &[bool]) {
    if !is_ending.contains(&true) {
        return;
    }
    let running = endpoints
        .iter()
        .zip(is_ending)
        .filter(|(_, is_ending)| !**is_ending);
    let taken: BTreeSet<IpAddr> = running.map(|(endpoint, _)| endpoint.address).collect();

    for (endpoint, is_ending) in endpoints.iter_mut().zip(is_ending) {
        if *is_ending && endpoint.readiness == Readiness::Ready && taken.contains(&endpoint.address) {
            endpoint.readiness = Readiness::NotReady;
        }
    }
}

fn service_of(meta: &Meta<ObjectName>) -> Result<ServiceKey, String> {
    let name = &meta.name.0;
    let label = meta
        .labels
        .get(SERVICE_LABEL)
        .ok_or_else(|| format!("EndpointSlice {name} has no Service; add the label {SERVICE_LABEL}: NAME"))?;
    let service = ServiceName::parse(label)
        .map_err(|error| format!("EndpointSlice {name}, label {SERVICE_LABEL}: {error}"))?;
    Ok(ServiceKey::new(meta.namespace.clone(), service))
}

/// The ports of `object`. Their names are unique for each protocol.
pub(super) fn ports(object: &str, raw: Vec<Port>) -> Result<Vec<SlicePort>, String> {
    let port = |raw: Port| {
        Some(SlicePort {
            name: raw.name.0,
            protocol: raw.protocol.0,
            port: raw.port?.0,
        })
    };
    let ports: Vec<SlicePort> = raw.into_iter().filter_map(port).collect();
    let names: BTreeSet<_> = ports.iter().map(|port| (&port.name, port.protocol)).collect();
    if names.len() != ports.len() {
        return Err(format!(
            "{object} has two ports with the same name; use different names"
        ));
    }
    Ok(ports)
}

/// The readiest endpoint of each address, in the order of the addresses. Kubernetes lists an address twice while a pod takes it over from
/// another one: on the network of their node, or when an address is used again. It changes the order at any time.
pub(super) fn without_duplicates(endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
    let mut best: BTreeMap<IpAddr, Endpoint> = BTreeMap::new();
    for endpoint in endpoints {
        match best.entry(endpoint.address) {
            Entry::Occupied(known) if known.get().readiness <= endpoint.readiness => {}
            Entry::Occupied(mut known) => drop(known.insert(endpoint)),
            Entry::Vacant(new) => drop(new.insert(endpoint)),
        }
    }
    best.into_values().collect()
}

/// Uses the first address of an endpoint, like kube-proxy. All its addresses are equivalent (discovery/v1).
fn endpoint(
    slice: &str,
    family: IpFamily,
    raw: RawEndpoint<impl Default + Into<String>, impl ToIp>,
) -> Result<Endpoint, String> {
    let Some(address) = raw.addresses.first() else {
        return Err(format!(
            "EndpointSlice {slice} has an endpoint without an address"
        ));
    };
    let address = address.to_ip()?;
    if IpFamily::of(address) != family {
        return Err(format!(
            "EndpointSlice {slice} has addressType {}, but an endpoint has the address {address}",
            family.as_str()
        ));
    }
    let Conditions {
        ready,
        serving,
        terminating,
    } = raw.conditions;
    Ok(Endpoint {
        address,
        readiness: Readiness::of_conditions(ready, serving, terminating),
        hostname: raw.hostname,
        zone: raw.zone.into(),
        node: raw.node_name.into(),
        labels: Arc::default(),
    })
}
