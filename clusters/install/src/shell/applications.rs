//! Reads the Services of a cluster with their exports and imports, with the permissions of the caller.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use futures_util::{StreamExt, TryStreamExt, stream};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{Namespace as NamespaceObject, Pod, Service as ServiceObject};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, ListParams};
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tombolo_clusterset::mesh::SIDECAR_LABEL;
use tombolo_clusterset::model::policy::FAILOVER_LABEL;
use tombolo_clusterset::{Namespace, Readiness, ServiceKey};
use tombolo_kubernetes::api::well_known::{EDGE_LABEL, SLICE_MANAGED_BY, SLICE_MANAGER};
use tombolo_kubernetes::api::{ServiceExport, ServiceImport};
use tombolo_kubernetes::disks::{Labels, MayHaveDisk, selects};
use tombolo_kubernetes::observe::{self, ServiceKind};

use super::cluster::Cluster;
use super::error::{Error, is_absent, is_forbidden};
use super::list;
use crate::application::{Application, Service};
use crate::meshed::pod::is_ending;

/// So many namespaces are read at once. Each takes three lists.
const NAMESPACES_AT_ONCE: usize = 8;

/// The namespace `only`, or else those that export a Service or have opted in to failover.
///
/// # Errors
/// If the objects cannot be read.
pub async fn applications(cluster: &Cluster, only: Option<&Namespace>) -> Result<Vec<Application>, Error> {
    let of_service = |service: ServiceObject| {
        let manifest = observe::service(&service).ok()?;
        let is_of_user = !observe::is_own_service(&service.metadata) && !manifest.is_of_gateway;
        let selector = service.spec.and_then(|spec| spec.selector).unwrap_or_default();
        (is_of_user && manifest.kind != ServiceKind::ExternalName).then_some((manifest, selector))
    };
    let (namespaces, services) =
        tokio::try_join!(namespaces(cluster, only), all(cluster, only, "", of_service))?;

    let mut found = BTreeMap::from_iter(namespaces.into_iter().map(|one| (one.namespace.clone(), one)));
    let is_relevant = |one: &&Application| only.is_some() || one.is_labelled();
    let disks = disks(
        cluster,
        found.values().filter(is_relevant).map(|one| &one.namespace),
    )
    .await?;

    for (mut manifest, selector) in services {
        if let Some(application) = found.get_mut(&manifest.key.namespace) {
            manifest.is_in_labelled_namespace = application.is_labelled();
            let mut with_disk = disks.get(&application.namespace).into_iter().flatten();
            manifest.has_disk = with_disk.any(|labels| selects(&selector, labels));
            application.services.push(Service {
                manifest,
                export: None,
                is_published: false,
                served_ports: BTreeSet::new(),
                other_exporters: 0,
            });
        }
    }

    // The owner of a namespace may not read exports, and the preview of the label needs none.
    let mut found = Vec::from_iter(found.into_values());
    if only.is_none() || found.iter().any(Application::has_opted_in) {
        add_exports(cluster, only, &mut found).await?;
    }

    let exports = |one: &Application| one.services.iter().any(|service| service.export.is_some());
    found.retain(|one| only.is_some() || one.has_opted_in() || exports(one));
    Ok(found)
}

/// The labels of the pods with a disk in each of `namespaces`, also of those that a workload would create.
async fn disks<'n>(
    cluster: &Cluster,
    namespaces: impl Iterator<Item = &'n Namespace>,
) -> Result<BTreeMap<Namespace, Vec<Labels>>, Error> {
    let of_namespace = async |namespace: &Namespace| {
        let (pods, deployments, sets) = tokio::try_join!(
            with_disk::<Pod>(cluster, namespace),
            with_disk::<Deployment>(cluster, namespace),
            with_disk::<StatefulSet>(cluster, namespace)
        )?;
        Ok((namespace.clone(), [pods, deployments, sets].concat()))
    };

    let lists = Vec::from_iter(namespaces.map(of_namespace));
    stream::iter(lists)
        .buffer_unordered(NAMESPACES_AT_ONCE)
        .try_collect()
        .await
}

/// A user who may not list a kind still learns everything else.
async fn with_disk<K>(cluster: &Cluster, namespace: &Namespace) -> Result<Vec<Labels>, Error>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + MayHaveDisk
        + Clone
        + DeserializeOwned
        + Debug,
{
    let api = Api::<K>::namespaced(cluster.client(), namespace.as_str());

    match list::all(&api, ListParams::default(), |object| object.labels_with_disk()).await {
        Err(error) if is_forbidden(&error) => Ok(Vec::new()),
        found => found.map_err(|error| Error::api(format!("list the {}", K::plural(&())), &error)),
    }
}

/// Adds what this cluster exports, and what the others offer to it.
async fn add_exports(
    cluster: &Cluster,
    only: Option<&Namespace>,
    applications: &mut [Application],
) -> Result<(), Error> {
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
    // While a local pod is ready, the agent lists other clusters as terminating, or leaves their slices empty.
    let of_slice = |slice: EndpointSlice| {
        let found = observe::slice(&slice).ok()??;
        let endpoints = &found.slice.endpoints;
        let serves = endpoints.is_empty() || endpoints.iter().any(|one| one.readiness != Readiness::NotReady);
        serves.then_some((found.service, found.slice.ports))
    };
    let of_agent = format!("{SLICE_MANAGED_BY}={SLICE_MANAGER}");
    let (exports, imports, slices) = tokio::try_join!(
        all(cluster, only, "", of_export),
        all(cluster, only, "", of_import),
        all(cluster, only, &of_agent, of_slice)
    )?;

    let mut exports = BTreeMap::from_iter(exports);
    let exporters = BTreeMap::from_iter(imports);
    let mut served: BTreeMap<ServiceKey, BTreeSet<String>> = BTreeMap::new();
    for (key, ports) in slices {
        served
            .entry(key)
            .or_default()
            .extend(ports.into_iter().map(|port| port.name));
    }

    for service in applications.iter_mut().flat_map(|one| &mut one.services) {
        let key = &service.manifest.key;
        let (export, is_published) = exports.remove(key).unzip();
        service.export = export;
        service.is_published = is_published == Some(true);
        service.other_exporters = exporters
            .get(key)
            .map_or(0, |all| all.saturating_sub(service.is_published.into()));
        service.served_ports = served.remove(key).unwrap_or_default();
    }
    Ok(())
}

/// The pods of `namespace` whose calls to own names only kube-proxy can move.
///
/// # Errors
/// If the pods cannot be read.
pub async fn pods_without_proxy(cluster: &Cluster, namespace: &Namespace) -> Result<Vec<String>, Error> {
    let name = |pod: Pod| (!is_ending(&pod)).then(|| pod.name_any());

    // An ingress gateway is a proxy itself.
    let without_proxy = format!("!{SIDECAR_LABEL},!{EDGE_LABEL}");
    all(cluster, Some(namespace), &without_proxy, name).await
}

async fn namespaces(cluster: &Cluster, only: Option<&Namespace>) -> Result<Vec<Application>, Error> {
    let api = Api::<NamespaceObject>::all(cluster.client());
    let read = |object: NamespaceObject| {
        Some(Application {
            namespace: Namespace::parse(&object.name_any()).ok()?,
            label: object.labels().get(FAILOVER_LABEL).cloned(),
            is_labelled_elsewhere: false,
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
    labels: &str,
    read: impl Fn(K) -> Option<T>,
) -> Result<Vec<T>, Error>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug,
{
    let api = match only {
        Some(namespace) => Api::namespaced(cluster.client(), namespace.as_str()),
        None => Api::all(cluster.client()),
    };

    match list::all(&api, ListParams::default().labels(labels), read).await {
        Err(error) if is_absent(&error) => Ok(Vec::new()),
        found => found.map_err(|error| Error::api(format!("list the {}", K::plural(&())), &error)),
    }
}
