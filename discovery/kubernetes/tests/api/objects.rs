//! What a test writes into a member's API server, and reads there.

use std::fmt::Debug;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kube::api::{ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams};
use kube::core::{GroupVersionKind, NamespaceResourceScope};
use kube::{Api, Resource};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tombolo_clusterset::ServiceKey;
use tombolo_kubernetes::api::well_known::{
    MCS_SERVICE_NAME, MCS_SOURCE_CLUSTER, SERVICE_NAME, derived_service,
};
use tombolo_kubernetes::api::{ServiceExport, ServiceImport};

use super::member::Member;

/// The MCS API in the version that is stored.
pub(crate) const MCS: &str = "multicluster.x-k8s.io/v1beta1";

/// Whoever writes in a test, as the API server knows them.
const USER: &str = "a-user";

impl Member {
    fn dynamic(&self, api_version: &str, kind: &str, namespace: Option<&str>) -> Api<DynamicObject> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
        match namespace {
            Some(namespace) => Api::namespaced_with(self.client.clone(), namespace, &resource),
            None => Api::all_with(self.client.clone(), &resource),
        }
    }

    /// Applies an object, as a user.
    pub(crate) fn apply(&self, object: &Value) {
        self.runtime.block_on(self.applying(object.clone())).unwrap();
    }

    /// Applies an object when it is awaited.
    pub(crate) fn applying(&self, object: Value) -> impl Future<Output = Result<(), kube::Error>> + use<> {
        let text = |at: &str| object.pointer(at).and_then(Value::as_str);
        let api_version = text("/apiVersion").unwrap();
        let kind = text("/kind").unwrap();
        let api = self.dynamic(api_version, kind, text("/metadata/namespace"));
        let name = text("/metadata/name").unwrap().to_owned();
        async move {
            let params = PatchParams::apply(USER).force();
            api.patch(&name, &params, &Patch::Apply(&object)).await.map(drop)
        }
    }

    /// Merges `patch` into an object, as someone who does not know whose it is.
    pub(crate) fn edit(&self, api_version: &str, kind: &str, namespace: &str, name: &str, patch: &Value) {
        let api = self.dynamic(api_version, kind, Some(namespace));
        let params = PatchParams::default();
        let patch = Patch::Merge(patch);
        self.runtime.block_on(api.patch(name, &params, &patch)).unwrap();
    }

    /// Merges `status` into the status of an object.
    pub(crate) fn status(
        &self,
        api_version: &str,
        kind: &str,
        namespace: Option<&str>,
        name: &str,
        status: &Value,
    ) {
        let api = self.dynamic(api_version, kind, namespace);
        let params = PatchParams::default();
        let patch = Patch::Merge(json!({"status": status}));
        self.runtime
            .block_on(api.patch_status(name, &params, &patch))
            .unwrap();
    }

    /// Deletes an object that is there.
    pub(crate) fn delete(&self, api_version: &str, kind: &str, namespace: Option<&str>, name: &str) {
        let api = self.dynamic(api_version, kind, namespace);
        let params = DeleteParams::default();
        self.runtime.block_on(api.delete(name, &params)).unwrap();
    }

    pub(crate) fn namespace(&self, name: &str) {
        self.apply(&json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}));
    }

    /// A Service with one TCP port, its endpoints, and its export.
    pub(crate) fn export(&self, name: &str, endpoints: &[&str]) {
        exported(name, endpoints)
            .iter()
            .for_each(|object| self.apply(object));
    }

    pub(crate) fn service(&self, name: &str, spec: &Value) {
        self.apply(&service(name, spec));
    }

    /// The endpoints of a Service whose port `http` they serve at 8080, in one slice for each family.
    pub(crate) fn endpoints(&self, name: &str, endpoints: &[&str]) {
        slices(name, endpoints).iter().for_each(|slice| self.apply(slice));
    }

    pub(crate) fn service_export(&self, name: &str, api_version: &str) {
        self.apply(&service_export(name, api_version));
    }

    /// Deletes the ServiceExport `name`.
    pub(crate) fn unexport(&self, name: &str) {
        let key = key(name);
        self.delete(
            MCS,
            "ServiceExport",
            Some(key.namespace.as_str()),
            key.name.as_str(),
        );
    }

    /// An object, if it is there.
    pub(crate) fn get<K>(&self, namespace: &str, name: &str) -> Option<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
    {
        let api = Api::<K>::namespaced(self.client.clone(), namespace);
        self.runtime.block_on(api.get_opt(name)).unwrap()
    }

    pub(crate) fn list<K>(&self, namespace: &str, labels: &str) -> Vec<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
    {
        let api = Api::<K>::namespaced(self.client.clone(), namespace);
        let params = ListParams::default().labels(labels);
        self.runtime.block_on(api.list(&params)).unwrap().items
    }

    pub(crate) fn import(&self, name: &str) -> Option<ServiceImport> {
        let key = key(name);
        self.get(key.namespace.as_str(), key.name.as_str())
    }

    pub(crate) fn derived(&self, name: &str) -> Option<Service> {
        let key = key(name);
        self.get(key.namespace.as_str(), &derived_service(&key))
    }

    /// The clusterset IPs of an import.
    pub(crate) fn ips(&self, name: &str) -> Vec<String> {
        let spec = self.import(name).and_then(|import| import.spec);
        spec.map(|spec| spec.ips).unwrap_or_default()
    }

    /// The clusters in the status of an import.
    pub(crate) fn clusters(&self, name: &str) -> Vec<String> {
        let status = self.import(name).and_then(|import| import.status);
        let clusters = status.map(|status| status.clusters).unwrap_or_default();
        clusters.into_iter().map(|cluster| cluster.cluster).collect()
    }

    /// The slices of an import that hold endpoints of `cluster`.
    pub(crate) fn slices(&self, name: &str, cluster: &str) -> Vec<EndpointSlice> {
        let key = key(name);
        let labels = format!("{MCS_SERVICE_NAME}={},{MCS_SOURCE_CLUSTER}={cluster}", key.name);
        self.list(key.namespace.as_str(), &labels)
    }

    /// The addresses with their ports in these slices, sorted.
    pub(crate) fn addresses(&self, name: &str, cluster: &str) -> Vec<String> {
        addresses(&self.slices(name, cluster))
    }

    /// Whether nothing of an import is left.
    pub(crate) fn is_gone(&self, name: &str) -> bool {
        let key = key(name);
        let labels = format!("{MCS_SERVICE_NAME}={}", key.name);
        let slices: Vec<EndpointSlice> = self.list(key.namespace.as_str(), &labels);
        self.import(name).is_none() && self.derived(name).is_none() && slices.is_empty()
    }

    /// "True Exported" and the like.
    pub(crate) fn condition(&self, name: &str, kind: &str) -> Option<String> {
        let key = key(name);
        let export: ServiceExport = self.get(key.namespace.as_str(), key.name.as_str())?;
        let conditions = export.status?.conditions;
        let found = conditions.iter().find(|condition| condition.type_ == kind)?;
        Some(format!("{} {}", found.status, found.reason))
    }

    /// "True Ready" and the like, of a ServiceImport, with the message.
    pub(crate) fn import_condition(&self, name: &str) -> Option<(String, String)> {
        let conditions = self.import(name)?.status?.conditions;
        let found = conditions.iter().find(|condition| condition.type_ == "Ready")?;
        Some((
            format!("{} {}", found.status, found.reason),
            found.message.clone(),
        ))
    }
}

/// A Service with one TCP port, its endpoints, and its export.
pub(crate) fn exported(name: &str, endpoints: &[&str]) -> Vec<Value> {
    let port = json!({"name": "http", "port": 80, "targetPort": 8080});
    let mut objects = vec![service(name, &json!({"ports": [port]}))];
    objects.extend(slices(name, endpoints));
    objects.push(service_export(name, MCS));
    objects
}

fn service(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": meta(name), "spec": spec})
}

pub(crate) fn service_export(name: &str, api_version: &str) -> Value {
    json!({"apiVersion": api_version, "kind": "ServiceExport", "metadata": meta(name)})
}

fn meta(name: &str) -> Value {
    let key = key(name);
    json!({"name": key.name, "namespace": key.namespace})
}

fn slices(name: &str, endpoints: &[&str]) -> Vec<Value> {
    let key = key(name);
    let of_family = |v6: bool| -> Vec<Value> {
        let is_v6 = |address: &str| address.parse::<IpAddr>().unwrap().is_ipv6();
        let endpoints = endpoints.iter().filter(|address| is_v6(address) == v6);
        endpoints
            .map(|address| json!({"addresses": [address], "conditions": {"ready": true}}))
            .collect()
    };
    let slice = |(family, endpoints): (&str, Vec<Value>)| {
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {"name": format!("{}-{}", key.name, family.to_lowercase()), "namespace": key.namespace,
                "labels": {SERVICE_NAME: key.name}},
            "addressType": family, "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}], "endpoints": endpoints,
        })
    };
    // The slice of IPv4 stays when it is empty, as those of the EndpointSlice controller do.
    let families = [("IPv4", of_family(false)), ("IPv6", of_family(true))];
    let used = families
        .into_iter()
        .filter(|(family, list)| *family == "IPv4" || !list.is_empty());
    used.map(slice).collect()
}

/// The endpoints of `slice` that can get new connections.
pub(crate) fn serving(slice: &EndpointSlice) -> impl Iterator<Item = &Endpoint> {
    let is_closed = |endpoint: &Endpoint| {
        endpoint
            .conditions
            .as_ref()
            .is_some_and(|is| is.serving == Some(false))
    };
    slice
        .endpoints
        .iter()
        .filter(move |endpoint| !is_closed(endpoint))
}

/// The serving addresses with their ports in `slices`, sorted.
pub(crate) fn addresses(slices: &[EndpointSlice]) -> Vec<String> {
    let mut found = Vec::new();
    for slice in slices {
        for endpoint in serving(slice) {
            for port in slice.ports.iter().flatten() {
                found.push(format!(
                    "{}:{}",
                    endpoint.addresses[0],
                    port.port.unwrap_or_default()
                ));
            }
        }
    }
    found.sort();
    found
}

pub(crate) fn key(name: &str) -> ServiceKey {
    ServiceKey::parse(name).unwrap()
}
