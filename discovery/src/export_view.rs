//! The exports of this cluster, computed from its Services, EndpointSlices and ServiceExports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tombolo_clusterset::model::capacity::Capacity;
use tombolo_clusterset::model::conditions::ExportValidity;
use tombolo_clusterset::model::endpoint::{IpFamily, share_labels};
use tombolo_clusterset::model::extra_ports::with_extra_ports;
use tombolo_clusterset::model::remote_calls::RemoteCalls;
use tombolo_clusterset::{ClusterId, EndpointSlice, Export, Namespace, ServiceKey, ServiceSpec, ServiceType};

use crate::export_identities::{ExportIdentities, ExportIdentity};
use crate::manifest::{ExportManifest, Manifests, ServiceKind, ServiceManifest, SliceManifest};

/// The exports of one cluster. Services can be updated one at a time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExportView {
    /// Valid exports, to be published. Unchanged ones are shared with the previous state.
    pub exports: BTreeMap<ServiceKey, Arc<Export>>,
    /// The same with all labels of their endpoints, for the processes of this cluster. Access rules select pods by them.
    pub local: BTreeMap<ServiceKey, Arc<Export>>,
    /// The limits for the calls of other clusters, unless they are the default. They stay in this cluster.
    pub remote_calls: BTreeMap<ServiceKey, RemoteCalls>,
    /// For every ServiceExport: whether it is valid, or why not.
    pub validity: BTreeMap<ServiceKey, ExportValidity>,
    /// What the platform has measured for the workloads that it scales.
    pub capacities: BTreeMap<ServiceKey, Capacity>,
    /// Whether the platform has set `capacities`. Until then, they are those that an earlier agent has published.
    pub are_capacities_measured: bool,
}

/// The inputs of the exports.
#[derive(Debug, Clone, Copy)]
pub struct ExportInputs<'a> {
    /// The objects.
    pub manifests: &'a Manifests,
    /// The cluster that the objects belong to.
    pub cluster: &'a ClusterId,
    /// The identities of the exports, updated for these manifests.
    pub identities: &'a ExportIdentities,
    /// Namespaces whose services are never exported.
    pub denied: &'a BTreeSet<Namespace>,
}

impl ExportView {
    /// Updates the services in `keys`. Returns those whose export, or the reason for its rejection, changed.
    #[must_use]
    pub fn refresh(&mut self, inputs: ExportInputs<'_>, keys: &BTreeSet<ServiceKey>) -> BTreeSet<ServiceKey> {
        let has_changed = |key: &&ServiceKey| self.refresh_one(inputs, key);
        let mut keys = keys.iter().collect::<Vec<_>>();
        keys.retain(has_changed);
        keys.into_iter().cloned().collect()
    }

    fn refresh_one(&mut self, inputs: ExportInputs<'_>, key: &ServiceKey) -> bool {
        let before = (self.exports.remove(key), self.validity.remove(key));
        let local_before = self.local.remove(key);
        let remote_calls_before = self.remote_calls.remove(key);
        let export = inputs.manifests.exports.get(key);
        let identified = export.and_then(|export| Some((export, inputs.identities.of(export)?)));
        let Some((export, identity)) = identified else {
            return before != (None, None);
        };
        let service = exportable(inputs, key);
        if let Ok(service) = &service {
            let mut local = with_extra_ports(build_export(
                inputs,
                service,
                export,
                identity,
                before.0.as_deref(),
            ));
            local.capacity = export.scale.as_ref().and(self.capacities.get(key).copied());
            let published = with_labels(local.clone(), &export.subset_labels);
            let shared = before.0.clone().filter(|old| **old == published);
            let published = shared.unwrap_or_else(|| Arc::new(published));
            let local = if *published == local {
                Arc::clone(&published)
            } else {
                Arc::new(local)
            };
            self.local.insert(key.clone(), local);
            self.exports.insert(key.clone(), published);
            if export.remote_calls != RemoteCalls::default() {
                self.remote_calls.insert(key.clone(), export.remote_calls);
            }
        }
        self.validity.insert(
            key.clone(),
            service.err().unwrap_or_else(|| validity_of_annotations(export)),
        );
        let same = match (&before.0, self.exports.get(key)) {
            (Some(old), Some(new)) => Arc::ptr_eq(old, new),
            (None, None) => true,
            _ => false,
        };
        !same
            || before.1.as_ref() != self.validity.get(key)
            || local_before.as_ref() != self.local.get(key)
            || remote_calls_before.as_ref() != self.remote_calls.get(key)
    }
}

fn validity_of_annotations(export: &ExportManifest) -> ExportValidity {
    match export.invalid_annotations.as_slice() {
        [] => ExportValidity::Service,
        errors => ExportValidity::InvalidAnnotation(errors.join(". ")),
    }
}

/// The Service that `key` exports, or why it cannot be exported.
fn exportable<'a>(inputs: ExportInputs<'a>, key: &ServiceKey) -> Result<&'a ServiceManifest, ExportValidity> {
    if inputs.denied.contains(&key.namespace) {
        return Err(ExportValidity::DeniedNamespace);
    }
    match inputs.manifests.services.get(key) {
        None if is_derived(key) => Err(ExportValidity::DerivedService),
        None => Err(ExportValidity::NoService),
        Some(service) if service.kind == ServiceKind::ExternalName => {
            Err(ExportValidity::InvalidType("ExternalName".to_owned()))
        }
        Some(service) => Ok(service),
    }
}

/// Whether the name is `tombolo-HASH` or `tombolo-ep-HASH`. The platform does not report these Services.
fn is_derived(key: &ServiceKey) -> bool {
    const HASH_CHARS: usize = 20;

    let name = key.name.as_str().rsplit_once('-');
    matches!(name, Some(("tombolo" | "tombolo-ep", hash)) if hash.len() == HASH_CHARS)
}

/// The export with only the labels in `names` on its endpoints.
fn with_labels(mut export: Export, names: &BTreeSet<String>) -> Export {
    for slice in &mut export.slices {
        for endpoint in &mut slice.endpoints {
            if !endpoint.labels.keys().all(|name| names.contains(name)) {
                Arc::make_mut(&mut endpoint.labels).retain(|name, _| names.contains(name));
            }
        }
        share_labels(&mut slice.endpoints);
    }
    export
}

fn build_export(
    inputs: ExportInputs<'_>,
    service: &ServiceManifest,
    export: &ExportManifest,
    identity: ExportIdentity,
    before: Option<&Export>,
) -> Export {
    let mut slices: Vec<EndpointSlice> = match inputs.manifests.slices.get(&service.key) {
        Some(slices) => slices
            .values()
            .map(|slice| with_current_port_names(slice, service, before))
            .collect(),
        None => Vec::new(),
    };

    // Kubernetes changes the order at any time. With a fixed one, only changed endpoints must be sent.
    for slice in &mut slices {
        slice.endpoints.sort_by_key(|endpoint| endpoint.address);
    }

    Export {
        key: service.key.clone(),
        cluster: inputs.cluster.clone(),
        uid: identity.uid,
        claimed_created_ms: identity.created_ms,
        spec: ServiceSpec {
            labels: export.labels.clone(),
            annotations: export.annotations.clone(),
            ..spec(service, &slices)
        },
        loss_policy: export.loss_policy,
        priority: export.priority,
        slices,
        capacity: None,
    }
}

/// The properties of a Service, without labels and annotations.
pub(crate) fn spec(service: &ServiceManifest, slices: &[EndpointSlice]) -> ServiceSpec {
    ServiceSpec {
        service_type: match service.kind {
            ServiceKind::Headless => ServiceType::Headless,
            ServiceKind::ClusterIp | ServiceKind::ExternalName => ServiceType::ClusterSetIp,
        },
        ports: service.ports.clone(),
        ip_families: families(service, slices),
        session_affinity: service.session_affinity,
        session_affinity_timeout_seconds: service.session_affinity_timeout_seconds,
        internal_traffic_policy: service.internal_traffic_policy.clone(),
        traffic_distribution: service.traffic_distribution.clone(),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
    }
}

/// The slice of `manifest`, with the port names of `service`. After a port was renamed, the Service and its slices have different
/// names for a moment. A port whose number is the same as `before` is served all the time.
fn with_current_port_names(
    manifest: &SliceManifest,
    service: &ServiceManifest,
    before: Option<&Export>,
) -> EndpointSlice {
    let mut slice = manifest.slice.clone();
    let Some(before) = before.filter(|_| manifest.follows_service) else {
        return slice;
    };
    let Some(slice_before) = before.slices.iter().find(|before| before.name == slice.name) else {
        return slice;
    };
    let is_current = |name: &str, protocol| {
        let mut ports = service.ports.iter();
        ports.any(|port| port.name == name && port.protocol == protocol)
    };
    for port in &service.ports {
        if slice.port(&port.name, port.protocol).is_some() {
            continue;
        }
        let mut ports_before = before.spec.ports.iter();
        let port_before = ports_before.find(|old| (old.port, old.protocol) == (port.port, port.protocol));
        let target = port_before.and_then(|old| slice_before.port(&old.name, old.protocol));
        let renamed = slice.ports.iter_mut().find(|found| {
            Some(found.port) == target
                && found.protocol == port.protocol
                && !is_current(&found.name, found.protocol)
        });
        if let Some(renamed) = renamed {
            renamed.name.clone_from(&port.name);
        }
    }
    slice
}

/// The IP families of the Service, or else those of its slices, IPv4 first. Without slices, IPv4: the default of a single-stack
/// cluster.
fn families(service: &ServiceManifest, slices: &[EndpointSlice]) -> Vec<IpFamily> {
    if !service.ip_families.is_empty() {
        return service.ip_families.clone();
    }
    let found: BTreeSet<IpFamily> = slices.iter().map(|slice| slice.family).collect();
    if found.is_empty() {
        vec![IpFamily::V4]
    } else {
        found.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use tombolo_clusterset::model::endpoint::Protocol;
    use tombolo_clusterset::{LossPolicy, Readiness};

    use super::*;
    use crate::manifest::{ManifestFile, read};

    const SERVICE: &str =
        "apiVersion: v1\nkind: Service\nmetadata: {name: web, namespace: shop, labels: {not: exported}}\n";
    const SLICE: &str = "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: web-1, namespace: shop, labels: {kubernetes.io/service-name: web}}\naddressType: IPv6\nports: [{name: http, port: 8080}]\nendpoints: [{addresses: ['::1'], hostname: web-0}]\n";
    const EXPORT: &str = "apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {name: web, namespace: shop, annotations: {tombolo.io/on-loss: keep}}\nspec: {exportedLabels: {team: a}}\n";

    fn view(documents: &[&str]) -> ExportView {
        view_of(manifests(documents))
    }

    fn manifests(documents: &[&str]) -> Manifests {
        read(&[ManifestFile {
            name: "x".into(),
            content: Ok(documents.join("---\n").into_bytes()),
        }])
    }

    fn view_of(manifests: Manifests) -> ExportView {
        assert_eq!(manifests.errors, []);
        let keys: BTreeSet<ServiceKey> = manifests.exports.keys().cloned().collect();
        let mut identities = ExportIdentities::default();
        identities.update(&manifests, &keys, 7, &mut StdRng::seed_from_u64(3));
        let inputs = ExportInputs {
            manifests: &manifests,
            cluster: &ClusterId::parse("here").unwrap(),
            identities: &identities,
            denied: &BTreeSet::from([Namespace::parse("kube-system").unwrap()]),
        };
        let mut view = ExportView::default();
        assert_eq!(view.refresh(inputs, &keys), keys);
        let before = view.clone();
        assert!(view.refresh(inputs, &keys).is_empty(), "unchanged");
        for (key, export) in &before.exports {
            assert!(
                Arc::ptr_eq(export, &view.exports[key]),
                "unchanged exports are shared"
            );
        }
        view
    }

    fn key() -> ServiceKey {
        ServiceKey::parse("shop/web").unwrap()
    }

    #[test]
    fn service_decides_whether_an_export_is_valid() {
        let service = |spec: &str| format!("{SERVICE}spec: {spec}\n");
        let table: &[(Option<String>, ExportValidity)] = &[
            (None, ExportValidity::NoService),
            (
                Some(service("{type: ExternalName, externalName: a.b}")),
                ExportValidity::InvalidType("ExternalName".to_owned()),
            ),
            (Some(service("{ports: [{port: 80}]}")), ExportValidity::Service),
            (Some(service("{clusterIP: None}")), ExportValidity::Service),
        ];
        for (service, expected) in table {
            let documents: Vec<&str> = service.as_deref().into_iter().chain([EXPORT]).collect();
            let view = view(&documents);
            assert_eq!(view.validity[&key()], *expected, "{service:?}");
            assert_eq!(
                view.exports.len(),
                usize::from(*expected == ExportValidity::Service)
            );
        }
    }

    #[test]
    fn denied_namespace_exports_nothing() {
        let moved = |document: &str| document.replace("namespace: shop", "namespace: kube-system");
        let service = moved(SERVICE) + "spec: {ports: [{port: 80}]}\n";
        let view = view(&[&service, &moved(EXPORT)]);
        assert_eq!(view.exports, BTreeMap::new());
        let key = ServiceKey::parse("kube-system/web").unwrap();
        assert_eq!(view.validity[&key], ExportValidity::DeniedNamespace);
    }

    #[test]
    fn export_has_only_the_selected_labels_and_annotations() {
        let service = format!("{SERVICE}spec: {{clusterIP: None, ports: [{{name: http, port: 80}}]}}\n");
        let view = view(&[&service, SLICE, EXPORT]);
        let export = &view.exports[&key()];
        assert_eq!(export.spec.service_type, ServiceType::Headless);
        assert_eq!(
            export.spec.labels,
            BTreeMap::from([("team".to_owned(), "a".to_owned())])
        );
        assert_eq!(
            export.spec.ip_families,
            [IpFamily::V6],
            "the families of the slices"
        );
        assert_eq!(export.loss_policy, LossPolicy::Keep);
        assert_eq!(export.claimed_created_ms, 7);
        assert_eq!(
            export.slices[0].port("http", Protocol::Tcp),
            Some(8080),
            "the resolved targetPort"
        );
        let endpoint = &export.slices[0].endpoints[0];
        assert_eq!(endpoint.readiness, Readiness::Ready);
        assert_eq!(
            endpoint.hostname.as_ref().map(|name| name.as_str()),
            Some("web-0")
        );
    }

    #[test]
    fn labels_of_pods_stay_in_the_cluster_unless_the_export_names_them() {
        let service = format!("{SERVICE}spec: {{ports: [{{name: http, port: 80}}]}}\n");
        let mut manifests = manifests(&[&service, SLICE, EXPORT]);
        let labels = [("track", "canary"), ("owner", "payments")];
        for slice in manifests.slices.values_mut().flat_map(BTreeMap::values_mut) {
            slice.slice.endpoints[0].labels =
                Arc::new(labels.map(|(name, value)| (name.into(), value.into())).into());
        }
        manifests.exports.get_mut(&key()).unwrap().subset_labels = ["track".to_owned()].into();
        let view = view_of(manifests);
        let names = |export: &Export| {
            export.slices[0].endpoints[0]
                .labels
                .keys()
                .cloned()
                .collect::<Vec<_>>()
        };
        assert_eq!(names(&view.exports[&key()]), ["track"]);
        assert_eq!(names(&view.local[&key()]), ["owner", "track"]);
    }

    #[test]
    fn renamed_port_is_served_before_its_slices_have_the_new_name() {
        let manifests = |service_port: &str, number: u16, slice_port: &str, follows_service: bool| {
            let service = format!("{SERVICE}spec: {{ports: [{{name: {service_port}, port: {number}}}]}}\n");
            let slice = SLICE.replace("name: http", &format!("name: {slice_port}"));
            let mut manifests = read(&[ManifestFile {
                name: "x".into(),
                content: Ok([&service, &slice, EXPORT].join("---\n").into_bytes()),
            }]);
            for slice in manifests.slices.values_mut().flat_map(BTreeMap::values_mut) {
                slice.follows_service = follows_service;
            }
            manifests
        };
        // Ports of the Service and of the slice, and the target that is published for the Service port.
        let steps = [
            (("a", 80, "a", true), Some(8080)),
            (("b", 80, "a", true), Some(8080)),
            // Another change of the slice comes before the new name.
            (("b", 80, "a", true), Some(8080)),
            (("b", 80, "b", true), Some(8080)),
            // The slice comes first.
            (("b", 80, "c", true), Some(8080)),
            (("c", 80, "c", true), Some(8080)),
            (("d", 81, "c", true), None),
            (("d", 80, "d", false), Some(8080)),
            (("e", 80, "d", false), None),
        ];
        let mut identities = ExportIdentities::default();
        let mut view = ExportView::default();
        let keys = BTreeSet::from([key()]);
        for ((service_port, number, slice_port, follows_service), expected) in steps {
            let manifests = manifests(service_port, number, slice_port, follows_service);
            identities.update(&manifests, &keys, 7, &mut StdRng::seed_from_u64(3));
            let inputs = ExportInputs {
                manifests: &manifests,
                cluster: &ClusterId::parse("here").unwrap(),
                identities: &identities,
                denied: &BTreeSet::new(),
            };
            drop(view.refresh(inputs, &keys));
            let target = view.exports[&key()].slices[0].port(service_port, Protocol::Tcp);
            assert_eq!(
                target, expected,
                "{service_port}:{number}, slice with {slice_port}"
            );
        }
    }

    #[test]
    fn service_without_service_export_is_not_exported() {
        let service = format!("{SERVICE}spec: {{ports: [{{port: 80}}]}}\n");
        let view = view(&[&service]);
        assert_eq!(view, ExportView::default());
    }
}
