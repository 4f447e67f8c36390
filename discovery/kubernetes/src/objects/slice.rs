//! EndpointSlices that Tombolo writes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::{Value, json};
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::{ClusterId, Namespace, Readiness, ServiceKey, SlicePort};

use k8s_openapi::api::discovery::v1::{Endpoint as ApiEndpoint, EndpointSlice as ApiSlice};

use crate::api::well_known::{
    GATEWAY_POD, HEADLESS, IMPORT, MCS_SERVICE_NAME, MCS_SOURCE_CLUSTER, MOVED_AFTER, SERVICE_NAME,
    SLICE_MANAGED_BY, SLICE_MANAGER,
};
use crate::observe::{self, label};

/// Value of the headless label on informational slices. kube-proxy checks only whether the label exists. Without the label
/// and without a Service, kube-proxy would log an error for each change of the slice.
const INFORMATIONAL: &str = "informational";

/// The consumer of a slice.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consumer {
    /// The Service with this name. kube-proxy balances over the slice.
    Service(String),
    /// A headless import. Its names resolve to the endpoints, and kube-proxy ignores the slice.
    Headless,
    /// None. The slice only shows the endpoints of its cluster. kube-proxy finds them in another slice: local pods in those of the
    /// EndpointSlice controller, and a gateway in its [union](crate::desired::gateway_union).
    Informational,
}

/// One endpoint of a slice.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnEndpoint {
    pub address: IpAddr,
    /// Ready, or terminating and still serving. kube-proxy uses a terminating endpoint only if the port has no ready one.
    /// Endpoints that are not ready are omitted, except in a [closed](OwnSlice::closed) slice.
    pub readiness: Readiness,
    /// Hostname, if it has one.
    pub hostname: Option<String>,
    /// Its zone; empty if unknown.
    pub zone: String,
    /// Whether clients in its zone prefer it. kube-proxy follows this only if all ready endpoints of the Service have a hint.
    pub has_zone_hint: bool,
    /// Its node; empty for an endpoint of another cluster.
    pub node: String,
}

/// One slice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnSlice {
    pub name: String,
    /// The import that it belongs to.
    pub import: ServiceKey,
    /// The cluster whose endpoints it holds. None for a slice of a stand-in Service.
    pub source: Option<ClusterId>,
    pub consumer: Consumer,
    /// Name of the gateway pod that is its endpoint. None for a mirrored slice.
    pub pod: Option<String>,
    /// UID of the owner, a ServiceImport.
    pub owner: String,
    /// IP family of its addresses.
    pub family: IpFamily,
    /// Its ports. Their order is significant.
    pub ports: Vec<OwnPort>,
    /// Its endpoints. Their order is significant.
    pub endpoints: Vec<OwnEndpoint>,
}

/// One port of a slice.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnPort {
    /// Name, protocol and number at the endpoints.
    pub port: SlicePort,
    /// Its `appProtocol`; empty if unknown.
    pub app_protocol: String,
}

impl OwnSlice {
    #[must_use]
    pub fn namespace(&self) -> &Namespace {
        &self.import.namespace
    }

    /// The same slice, but its endpoints get no new connections. Cilium would break their open ones if the slice were deleted.
    #[must_use]
    pub fn closed(&self) -> Self {
        let mut slice = self.clone();
        for endpoint in &mut slice.endpoints {
            endpoint.readiness = Readiness::NotReady;
        }
        slice
    }

    /// Whether it is the result of [`Self::closed`].
    #[must_use]
    pub fn is_closed(&self) -> bool {
        (self.endpoints.first()).is_some_and(|endpoint| endpoint.readiness == Readiness::NotReady)
    }

    /// Parses an observed slice. None if Tombolo did not write it or if it was made unreadable. An unreadable slice is
    /// written again.
    #[must_use]
    pub fn read(slice: &ApiSlice) -> Option<Self> {
        let meta = &slice.metadata;
        let source = label(meta, MCS_SOURCE_CLUSTER);
        let import = match source {
            Some(_) => label(meta, MCS_SERVICE_NAME)?,
            None => label(meta, IMPORT)?,
        };
        let consumer = match (label(meta, SERVICE_NAME), label(meta, HEADLESS)) {
            (Some(service), None) => Consumer::Service(service.to_owned()),
            (None, Some(INFORMATIONAL)) => Consumer::Informational,
            (None, Some(_)) => Consumer::Headless,
            (None, None) | (Some(_), Some(_)) => return None,
        };
        let owner = meta.owner_references.iter().flatten().next();
        let ports = slice.ports.iter().flatten().map(|port| {
            Some(OwnPort {
                port: SlicePort {
                    name: port.name.clone().unwrap_or_default(),
                    protocol: observe::protocol(port.protocol.as_deref())?,
                    port: observe::port_number(port.port?)?,
                },
                app_protocol: port.app_protocol.clone().unwrap_or_default(),
            })
        });
        Some(Self {
            name: meta.name.clone()?,
            import: observe::key_named("EndpointSlice", meta, import).ok()?,
            source: match source {
                Some(source) => Some(ClusterId::parse(source).ok()?),
                None => None,
            },
            consumer,
            pod: label(meta, GATEWAY_POD).map(str::to_owned),
            owner: owner.map(|owner| owner.uid.clone()).unwrap_or_default(),
            family: observe::family(&slice.address_type)?,
            ports: ports.collect::<Option<_>>()?,
            endpoints: slice.endpoints.iter().map(endpoint).collect::<Option<_>>()?,
        })
    }

    /// The manifest for a server-side apply.
    #[must_use]
    pub fn manifest(&self) -> Value {
        let mut labels = BTreeMap::from([(SLICE_MANAGED_BY, SLICE_MANAGER.to_owned())]);
        match &self.source {
            Some(source) => {
                labels.insert(MCS_SERVICE_NAME, self.import.name.to_string());
                labels.insert(MCS_SOURCE_CLUSTER, source.to_string());
            }
            None => _ = labels.insert(IMPORT, self.import.name.to_string()),
        }
        match &self.consumer {
            Consumer::Service(service) => _ = labels.insert(SERVICE_NAME, service.clone()),
            Consumer::Headless => _ = labels.insert(HEADLESS, String::new()),
            Consumer::Informational => _ = labels.insert(HEADLESS, INFORMATIONAL.to_owned()),
        }
        if let Some(pod) = &self.pod {
            labels.insert(GATEWAY_POD, pod.clone());
        }
        let owner = json!({
            "apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceImport",
            "name": self.import.name, "uid": self.owner,
        });
        let ports: Vec<Value> = self.ports.iter().map(port_manifest).collect();
        let endpoints: Vec<Value> = self.endpoints.iter().map(endpoint_manifest).collect();
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {
                "name": self.name, "namespace": self.import.namespace, "labels": labels, "ownerReferences": [owner],
            },
            "addressType": self.family.as_str(), "ports": ports, "endpoints": endpoints,
        })
    }

    /// The manifest with a mark that changes the stored object, so that its watchers read it again.
    #[must_use]
    pub fn marked_manifest(&self, moved_after: &str) -> Value {
        let mut manifest = self.manifest();
        manifest["metadata"]["annotations"] = json!({ MOVED_AFTER: moved_after });
        manifest
    }
}

fn port_manifest(own: &OwnPort) -> Value {
    let mut port = json!({
        "name": own.port.name, "protocol": own.port.protocol.as_str(), "port": own.port.port,
    });
    if !own.app_protocol.is_empty() {
        port["appProtocol"] = json!(own.app_protocol);
    }
    port
}

fn endpoint_manifest(own: &OwnEndpoint) -> Value {
    let ready = own.readiness == Readiness::Ready;
    let serving = own.readiness != Readiness::NotReady;
    let mut endpoint = json!({
        "addresses": [own.address],
        "conditions": {"ready": ready, "serving": serving, "terminating": !ready},
    });
    let texts = [
        ("hostname", own.hostname.as_deref().unwrap_or_default()),
        ("zone", &own.zone),
        ("nodeName", &own.node),
    ];
    for (field, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
        endpoint[field] = json!(text);
    }
    if own.has_zone_hint {
        endpoint["hints"] = json!({"forZones": [{"name": own.zone}]});
    }
    endpoint
}

/// Parses an endpoint. None if Tombolo would not write it in this form.
fn endpoint(observed: &ApiEndpoint) -> Option<OwnEndpoint> {
    let [address] = observed.addresses.as_slice() else {
        return None;
    };
    let conditions = observed.conditions.as_ref()?;
    let readiness = match (conditions.ready?, conditions.serving?, conditions.terminating?) {
        (true, true, false) => Readiness::Ready,
        (false, true, true) => Readiness::Terminating,
        (false, false, true) => Readiness::NotReady,
        _ => return None,
    };
    let zone = observed.zone.clone().unwrap_or_default();
    let has_zone_hint = match &observed.hints {
        None => false,
        Some(hints) => {
            let zones = hints.for_zones.as_deref().unwrap_or_default();
            if hints.for_nodes.is_some() || !matches!(zones, [hint] if hint.name == zone) {
                return None;
            }
            true
        }
    };
    Some(OwnEndpoint {
        address: address.parse().ok()?,
        readiness,
        hostname: observed.hostname.clone(),
        zone,
        has_zone_hint,
        node: observed.node_name.clone().unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::endpoint::Protocol;

    use super::*;

    fn slice() -> OwnSlice {
        OwnSlice {
            name: "tombolo-x-east-v4-1".into(),
            import: ServiceKey::parse("shop/web").unwrap(),
            source: Some(ClusterId::parse("east").unwrap()),
            consumer: Consumer::Service("tombolo-x".into()),
            pod: Some("tombolo-1".into()),
            owner: "u-1".into(),
            family: IpFamily::V4,
            ports: vec![OwnPort {
                port: SlicePort {
                    name: String::new(),
                    protocol: Protocol::Udp,
                    port: 53,
                },
                app_protocol: "dns".into(),
            }],
            endpoints: vec![
                OwnEndpoint {
                    address: "10.0.0.1".parse().unwrap(),
                    readiness: Readiness::Ready,
                    hostname: Some("web-0".into()),
                    zone: "a".into(),
                    has_zone_hint: true,
                    node: "n".into(),
                },
                OwnEndpoint {
                    address: "10.0.0.2".parse().unwrap(),
                    readiness: Readiness::Terminating,
                    hostname: None,
                    zone: String::new(),
                    has_zone_hint: false,
                    node: String::new(),
                },
            ],
        }
    }

    fn read(manifest: Value) -> Option<OwnSlice> {
        OwnSlice::read(&serde_json::from_value(manifest).unwrap())
    }

    #[test]
    fn manifest_can_be_read_back() {
        let consumer = [
            Consumer::Service("tombolo-x".into()),
            Consumer::Headless,
            Consumer::Informational,
        ];
        for consumer in consumer {
            let written = OwnSlice { consumer, ..slice() };
            assert_eq!(read(written.manifest()), Some(written));
        }
        let of_stand_in = OwnSlice {
            source: None,
            pod: None,
            ..slice()
        };
        assert_eq!(read(of_stand_in.manifest()), Some(of_stand_in));
    }

    #[test]
    fn every_edit_is_detected() {
        let edits: [fn(&mut Value); 6] = [
            |slice| slice["endpoints"][0]["conditions"]["ready"] = json!(false),
            |slice| slice["endpoints"][0]["addresses"] = json!(["10.0.0.9"]),
            |slice| slice["endpoints"][1]["hints"] = json!({"forZones": [{"name": "a"}]}),
            |slice| slice["ports"][0]["port"] = json!(54),
            |slice| slice["metadata"]["labels"][SERVICE_NAME] = json!("web"),
            |slice| slice["metadata"]["ownerReferences"] = Value::Null,
        ];
        for (at, edit) in edits.into_iter().enumerate() {
            let mut edited = slice().manifest();
            edit(&mut edited);
            assert_ne!(read(edited), Some(slice()), "edit {at}");
        }
    }
}
