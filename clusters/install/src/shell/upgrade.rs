//! Reads the existing installation and its options for `tombolo upgrade --context`.

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::Api;

use super::cluster::Cluster;
use super::error::Error;
use crate::objects::{NAME, OPTIONS_CONFIG_MAP, OPTIONS_KEY};
use crate::versions::{self, Release, VERSION_LABEL};

/// An existing installation that can be upgraded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upgradable {
    /// The installed version.
    pub from: Release,
    /// Its options, as YAML.
    pub values: String,
}

/// Reads the installation in `namespace` and checks that this build can upgrade it.
///
/// # Errors
/// [`Error::Refused`] if there is no installation, if it is managed by another tool, or if the version cannot
/// be upgraded.
pub async fn upgradable(cluster: &Cluster, namespace: &str) -> Result<Upgradable, Error> {
    let refused = |reason: String| Error::Refused { reason };
    let deployment = deployment(cluster, namespace).await?.ok_or_else(|| {
        refused(format!(
            "Tombolo is not installed in namespace {namespace}; install it with `tombolo join --context …`"
        ))
    })?;
    if let Some(release) = deployment.annotations().get("meta.helm.sh/release-name") {
        return Err(refused(format!(
            "this installation belongs to Helm; run `kubectl apply --server-side --force-conflicts -f clusters/crds` (Helm does not upgrade CRDs), then `helm upgrade {release} clusters/chart --namespace {namespace} --reset-then-reuse-values`"
        )));
    }
    let from = upgradable_release(&deployment)?;
    let values = stored_options(cluster, namespace).await?.ok_or_else(|| {
        refused(format!(
            "the ConfigMap {namespace}/{OPTIONS_CONFIG_MAP} does not exist, so this installation was not made with `tombolo join`. Print the new manifests with `tombolo install --print` and apply them the same way as before, starting with clusters/crds"
        ))
    })?;
    Ok(Upgradable { from, values })
}

/// The release of the installation in `namespace`, if there is one.
///
/// # Errors
/// [`Error::Refused`] if this build cannot take its place.
pub async fn installed_release(cluster: &Cluster, namespace: &str) -> Result<Option<Release>, Error> {
    let deployment = deployment(cluster, namespace).await?;
    deployment.as_ref().map(upgradable_release).transpose()
}

async fn deployment(cluster: &Cluster, namespace: &str) -> Result<Option<Deployment>, Error> {
    Api::namespaced(cluster.client(), namespace)
        .get_opt(NAME)
        .await
        .map_err(|error| Error::api(format!("read Deployment {namespace}/{NAME}"), &error))
}

fn upgradable_release(deployment: &Deployment) -> Result<Release, Error> {
    let version = deployment.labels().get(VERSION_LABEL).map_or("", String::as_str);
    versions::check_upgrade_from(version).map_err(|reason| Error::Refused { reason })
}

/// The stored options of the installation in `namespace`, as YAML. `None` if it was not made with `join` or
/// `upgrade`.
///
/// # Errors
/// If the ConfigMap cannot be read.
pub(crate) async fn stored_options(cluster: &Cluster, namespace: &str) -> Result<Option<String>, Error> {
    let stored = Api::<ConfigMap>::namespaced(cluster.client(), namespace)
        .get_opt(OPTIONS_CONFIG_MAP)
        .await
        .map_err(|error| Error::api(format!("read ConfigMap {namespace}/{OPTIONS_CONFIG_MAP}"), &error))?;
    Ok(stored.and_then(|map| map.data?.remove(OPTIONS_KEY)))
}
