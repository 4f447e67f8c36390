//! Reads the imports and Services of a cluster, to name those whose calls take another way after an upgrade.

use kube::api::ListParams;

use super::applications::{OWN_NAMES_SINCE, applications};
use super::cluster::Cluster;
use super::derived::imports;
use super::list;
use crate::preflight::Finding;
use crate::upgrade_imports::{SINCE, balanced_requests, moved_own_names, name_if_balanced};
use crate::versions::Release;

/// A warning with these services, or one that they cannot be read.
pub async fn changed_imports(cluster: &Cluster, from: Release) -> Option<Finding> {
    if from >= SINCE {
        return None;
    }

    match list::all(&imports(cluster), ListParams::default(), |import| {
        name_if_balanced(&import)
    })
    .await
    {
        Ok(services) => balanced_requests(&services),
        Err(error) => Some(Finding::warn(
            "moves-traffic",
            format!("cannot list the ServiceImports: {error}"),
            "ask for the permission, to see for which services the gateways will balance requests",
        )),
    }
}

/// A warning with the Services whose own names behave in another way, or one that they cannot be read.
pub async fn changed_own_names(cluster: &Cluster, from: Release, has_mesh: bool) -> Option<Finding> {
    if from >= OWN_NAMES_SINCE {
        return None;
    }

    match applications(cluster, None).await {
        Ok(applications) => moved_own_names(&applications, has_mesh),
        Err(error) => Some(Finding::warn(
            "moves-traffic",
            error.to_string(),
            "ask for the permission, to see which own names will follow results and drains",
        )),
    }
}
