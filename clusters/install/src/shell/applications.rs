//! Reads the Services of a cluster with their exports and imports, with the permissions of the caller.

use std::collections::BTreeMap;
use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Namespace as NamespaceObject, Pod, Service as ServiceObject};
use kube::api::{Api, ListParams};
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::SIDECAR_LABEL;
use tombolo_clusterset::model::policy::FAILOVER_LABEL;
use tombolo_kubernetes::api::{ServiceExport, ServiceImport};
use tombolo_kubernetes::observe::{self, ServiceKind};

use super::cluster::Cluster;
use super::error::{Error, is_absent};
use super::list;
use crate::application::{Application, Service};
use crate::meshed::pod::is_ending;
use crate::versions::Release;

/// The first release whose proxies move the calls to own names by results and in a drain.
pub(super) const OWN_NAMES_SINCE: Release = Release::new(0, 7, 0);

/// The namespace `only`, or else those that export a Service or have opted in to failover.
///
/// # Errors
/// If the objects cannot be read.
pub async fn applications(cluster: &Cluster, only: Option<&Namespace>) -> Result<Vec<Application>, Error> {
    let of_service = |service: ServiceObject| {
        let manifest = observe::service(&service).ok()?;
        let is_of_user = !observe::is_own_service(&service.metadata) && !manifest.is_of_gateway;
        (is_of_user && manifest.kind != ServiceKind::ExternalName).then_some(manifest)
    };
    let of_export = |export: ServiceExport| {
        let (manifest, _) = observe::export(&export).ok()?;
        let mut conditions = export.status.iter().flat_map(|status| &status.conditions);
        let is_published = conditions.any(|one| one.type_ == "Ready" && one.status == "True");
        Some((manifest.key.clone(), (manifest, is_published)))
    };
    let of_import = |import: ServiceImport| {
        let key = observe::key("ServiceImport", &import.metadata).ok()?;
        Some((key, import.status?.clusters.len()))
    };
    let (namespaces, services, exports, imports) = tokio::try_join!(
        namespaces(cluster, only),
        all(cluster, only, of_service),
        all(cluster, only, of_export),
        all(cluster, only, of_import)
    )?;

    let mut found = BTreeMap::from_iter(namespaces.into_iter().map(|one| (one.namespace.clone(), one)));
    let mut exports = BTreeMap::from_iter(exports);
    let exporters = BTreeMap::from_iter(imports);
    for mut manifest in services {
        let Some(application) = found.get_mut(&manifest.key.namespace) else {
            continue;
        };

        manifest.is_in_labelled_namespace = application.is_labelled();
        let (export, is_published) = exports.remove(&manifest.key).unzip();
        let exporters = exporters.get(&manifest.key).copied().unwrap_or(0);
        application.services.push(Service {
            other_exporters: exporters.saturating_sub(usize::from(is_published == Some(true))),
            manifest,
            export,
        });
    }

    let exports = |one: &Application| one.services.iter().any(|service| service.export.is_some());
    let found = found.into_values();
    Ok(found
        .filter(|one| only.is_some() || one.has_opted_in() || exports(one))
        .collect())
}

/// The pods of `namespace` whose calls to own names only kube-proxy, or a proxy of an earlier release, can move.
///
/// # Errors
/// If the pods cannot be read.
pub async fn pods_without_proxy(cluster: &Cluster, namespace: &Namespace) -> Result<Vec<String>, Error> {
    let name = |pod: Pod| {
        let release = pod
            .labels()
            .get(SIDECAR_LABEL)
            .and_then(|version| Release::parse(version));
        (release < Some(OWN_NAMES_SINCE) && !is_ending(&pod)).then(|| pod.name_any())
    };
    all(cluster, Some(namespace), name).await
}

async fn namespaces(cluster: &Cluster, only: Option<&Namespace>) -> Result<Vec<Application>, Error> {
    let api = Api::<NamespaceObject>::all(cluster.client());
    let read = |object: NamespaceObject| {
        Some(Application {
            namespace: Namespace::parse(&object.name_any()).ok()?,
            label: object.labels().get(FAILOVER_LABEL).cloned(),
            services: Vec::new(),
        })
    };

    let found = match only {
        Some(name) => api
            .get_opt(name.as_str())
            .await
            .map(|one| Vec::from_iter(one.and_then(read))),
        None => list::all(&api, ListParams::default(), read).await,
    };
    found.map_err(|error| Error::api("read the namespaces", &error))
}

/// A cluster that has not joined lacks the kinds of exports and imports.
async fn all<K, T>(
    cluster: &Cluster,
    only: Option<&Namespace>,
    read: impl Fn(K) -> Option<T>,
) -> Result<Vec<T>, Error>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug,
{
    let api = match only {
        Some(namespace) => Api::namespaced(cluster.client(), namespace.as_str()),
        None => Api::all(cluster.client()),
    };

    match list::all(&api, ListParams::default(), read).await {
        Err(error) if is_absent(&error) => Ok(Vec::new()),
        found => found.map_err(|error| Error::api(format!("list the {}", K::plural(&())), &error)),
    }
}
