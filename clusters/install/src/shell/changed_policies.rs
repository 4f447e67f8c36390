//! Reads the policies of a cluster, to name those that mean something else after an upgrade.

use kube::api::{Api, ListParams};
use kube::core::DynamicObject;
use tombolo_kubernetes::cache::policies::resource;
use tombolo_kubernetes::observe;
use tombolo_traffic::Kind;

use super::cluster::Cluster;
use super::error::{is_absent, reason};
use super::list;
use crate::changed_policies::{CHECK, change};
use crate::preflight::Finding;

/// A warning for each such policy, or one that says why they cannot be read.
pub async fn changed_policies(cluster: &Cluster) -> Vec<Finding> {
    let api = Api::all_with(cluster.client(), &resource(Kind::TrafficPolicy));
    let warning = |policy: DynamicObject| {
        let object = observe::policy(Kind::TrafficPolicy, &policy).ok()?.object;
        change(&object.name, &object.spec)
    };

    match list::all(&api, ListParams::default(), warning).await {
        Ok(warnings) => warnings,
        Err(error) if is_absent(&error) => Vec::new(),
        Err(error) => vec![Finding::warn(
            CHECK,
            format!("cannot list the TrafficPolicies: {}", reason(&error)),
            "the changelog says which of them the upgrade affects",
        )],
    }
}
