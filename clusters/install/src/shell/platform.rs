//! Reads what identifies the platform of a cluster.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ListParams};

use super::cluster::Cluster;
use super::error::{Error, is_forbidden};
use super::list;
use crate::platform::{MARKER_DEFINITIONS, Platform};

/// The platform of the cluster. What the user may not read counts as absent.
///
/// # Errors
/// If the API server does not answer.
pub async fn detect(cluster: &Cluster) -> Result<Platform, Error> {
    let version = cluster.client().apiserver_version().await;
    let version = version
        .map_err(|error| Error::api(format!("reach the API server of {}", cluster.context()), &error))?;

    let nodes = match list::all(&Api::<Node>::all(cluster.client()), ListParams::default(), Some).await {
        Ok(nodes) => nodes,
        Err(error) if is_forbidden(&error) => Vec::new(),
        Err(error) => return Err(Error::api("list Nodes", &error)),
    };

    let api = Api::<CustomResourceDefinition>::all(cluster.client());
    let mut definitions = BTreeSet::new();
    for name in MARKER_DEFINITIONS {
        match api.get_metadata_opt(name).await {
            Ok(found) => definitions.extend(found.map(|_| name)),
            Err(error) if is_forbidden(&error) => {}
            Err(error) => {
                return Err(Error::api(
                    format!("read CustomResourceDefinition {name}"),
                    &error,
                ));
            }
        }
    }

    Ok(Platform::detect(&version.git_version, &nodes, &definitions))
}
