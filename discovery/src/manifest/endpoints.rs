//! `v1` Endpoints, the predecessor of EndpointSlices. People write them for servers outside Kubernetes, and Kubernetes mirrors them
//! into slices.

use serde::Deserialize;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::{Endpoint, EndpointSlice, Label, Readiness, ServiceName};

use super::documents::Document;
use super::scalar::{BackendAddress, Meta, ShortText, with_first_line};
use super::slice::{self, MAX_ENDPOINTS, SliceManifest, without_duplicates};
use super::tree::Problem;

/// Endpoints with this label are not mirrored.
const SKIP_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";

#[derive(Deserialize)]
struct Raw {
    metadata: Meta<ServiceName>,
    #[serde(default)]
    subsets: Vec<Subset>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Subset {
    #[serde(default)]
    addresses: Vec<Address>,
    #[serde(default)]
    not_ready_addresses: Vec<Address>,
    #[serde(default)]
    ports: Vec<slice::Port>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Address {
    ip: BackendAddress,
    #[serde(default)]
    hostname: Option<Label>,
    #[serde(default)]
    node_name: ShortText,
}

/// The slices that mirror the document: for each subset and address family, as many as needed.
pub(super) fn read(document: &Document<'_>) -> Result<Vec<SliceManifest>, Problem> {
    let raw: Raw = document.parse()?;
    let service = raw.metadata.key();
    let mut slices = Vec::new();
    if raw
        .metadata
        .labels
        .get(SKIP_LABEL)
        .is_some_and(|value| value == "true")
    {
        return Ok(slices);
    }
    for subset in raw.subsets {
        let ports = with_first_line(
            document,
            slice::ports(&format!("Endpoints {service}"), subset.ports),
        )?;
        let ready = subset
            .addresses
            .into_iter()
            .map(|address| (address, Readiness::Ready));
        let not_ready = subset
            .not_ready_addresses
            .into_iter()
            .map(|address| (address, Readiness::NotReady));
        let endpoints = without_duplicates(ready.chain(not_ready).map(endpoint).collect());
        for family in [IpFamily::V4, IpFamily::V6] {
            let of_family = |endpoint: &&Endpoint| IpFamily::of(endpoint.address) == family;
            let endpoints: Vec<Endpoint> = endpoints.iter().filter(of_family).cloned().collect();
            for endpoints in endpoints.chunks(MAX_ENDPOINTS) {
                slices.push(SliceManifest {
                    follows_service: false,
                    line: document.first_line(),
                    service: service.clone(),
                    slice: EndpointSlice {
                        name: format!("{}-{}", service.name, slices.len() + 1),
                        family,
                        ports: ports.clone(),
                        endpoints: endpoints.to_vec(),
                    },
                });
            }
        }
    }
    Ok(slices)
}

fn endpoint((address, readiness): (Address, Readiness)) -> Endpoint {
    Endpoint {
        address: address.ip.0,
        readiness,
        hostname: address.hostname,
        zone: String::new(),
        node: address.node_name.0,
        labels: Default::default(),
    }
}
