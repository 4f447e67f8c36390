//! Turns the description of a service into Kubernetes objects.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde_json::{Value, json};

use crate::clusterset::{Port, Protocol, Service};

/// The most endpoints that Kubernetes puts into an EndpointSlice by default.
const SLICE_PODS: usize = 100;

/// An object in the namespace `shop`.
pub fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({
        "apiVersion": api_version,
        "kind": kind,
        "metadata": { "name": name, "namespace": "shop" },
        "spec": spec,
    })
}

impl Service {
    /// The Service, its ServiceExport and its EndpointSlices.
    pub fn objects(&self) -> Vec<Value> {
        let ports: Value = self.ports.iter().map(port).collect();
        let mut service = object("v1", "Service", &self.name, json!({ "ports": ports }));
        if self.is_headless {
            service["spec"]["clusterIP"] = json!("None");
        }

        let endpoints = Vec::from_iter(self.pods.iter().enumerate().map(|(at, pod)| self.pod(at, *pod)));
        let slices = endpoints
            .chunks(SLICE_PODS)
            .enumerate()
            .map(|(number, endpoints)| {
                json!({
                    "apiVersion": "discovery.k8s.io/v1",
                    "kind": "EndpointSlice",
                    "metadata": {
                        "name": format!("{}-{number}", self.name),
                        "namespace": "shop",
                        "labels": { "kubernetes.io/service-name": self.name },
                    },
                    "addressType": "IPv4",
                    "ports": ports,
                    "endpoints": endpoints,
                })
            });
        [service, self.export()].into_iter().chain(slices).collect()
    }

    fn export(&self) -> Value {
        let mut exported = BTreeMap::from_iter(self.exported_annotations.iter().copied());
        exported.extend(self.is_meshed.then_some(("tombolo.io/mtls", "required")));

        let spec = json!({ "exportedAnnotations": exported });
        let mut export = object("multicluster.x-k8s.io/v1beta1", "ServiceExport", &self.name, spec);
        export["metadata"]["annotations"] = Value::from_iter(self.annotations.iter().copied());

        // With an identity, an export needs nothing from the agent's disk.
        if self.is_from_kubernetes {
            export["metadata"]["uid"] = json!(self.name);
            export["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        export
    }

    fn pod(&self, at: usize, pod: Ipv4Addr) -> Value {
        let is_ready = at + self.unready < self.pods.len();
        let mut endpoint = json!({ "addresses": [self.endpoint(pod)], "conditions": { "ready": is_ready } });

        if self.is_from_kubernetes {
            let number = pod.to_bits();
            endpoint["nodeName"] = json!(format!("ip-10-0-{}-{}.ec2.internal", number % 7, number % 97));
            endpoint["zone"] = json!("us-east-1a");
        } else if self.is_headless {
            endpoint["hostname"] = json!(format!("{}-{at}", self.name));
        }
        endpoint
    }
}

fn port(port: &Port) -> Value {
    let protocol = if port.protocol == Protocol::Udp {
        "UDP"
    } else {
        "TCP"
    };
    json!({ "name": port.name, "port": port.number, "protocol": protocol })
}
