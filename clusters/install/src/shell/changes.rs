//! Reads the policies and exports of a cluster, to name those that mean something else after an upgrade.

use kube::api::{Api, ListParams};
use kube::core::DynamicObject;
use tombolo_kubernetes::cache::policies::resource;
use tombolo_kubernetes::observe;
use tombolo_traffic::Kind;

use super::applications::applications;
use super::cluster::Cluster;
use super::error::{is_absent, reason};
use super::list;
use crate::preflight::Finding;
use crate::{changed_exports, changed_policies};

/// A warning for each such object, or one that says why its kind cannot be read.
pub async fn changes(cluster: &Cluster) -> Vec<Finding> {
    let (mut all, of_exports) = tokio::join!(of_policies(cluster), of_exports(cluster));
    all.extend(of_exports);
    all
}

async fn of_exports(cluster: &Cluster) -> Vec<Finding> {
    match applications(cluster, None).await {
        Ok(all) => all
            .iter()
            .flat_map(|one| &one.services)
            .filter_map(changed_exports::change)
            .collect(),
        Err(error) => vec![Finding::warn(
            changed_exports::CHECK,
            error.to_string(),
            "the changelog says which exports the upgrade affects",
        )],
    }
}

async fn of_policies(cluster: &Cluster) -> Vec<Finding> {
    let api = Api::all_with(cluster.client(), &resource(Kind::TrafficPolicy));
    let warning = |policy: DynamicObject| {
        let object = observe::policy(Kind::TrafficPolicy, &policy).ok()?.object;
        changed_policies::change(&object.name, &object.spec)
    };

    match list::all(&api, ListParams::default(), warning).await {
        Ok(warnings) => warnings,
        Err(error) if is_absent(&error) => Vec::new(),
        Err(error) => vec![Finding::warn(
            changed_policies::CHECK,
            format!("cannot list the TrafficPolicies: {}", reason(&error)),
            "the changelog says which of them the upgrade affects",
        )],
    }
}
