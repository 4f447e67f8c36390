//! Reads the policies of a cluster, to name those that mean something else after an upgrade.

use kube::api::{Api, ListParams};
use kube::core::DynamicObject;
use tombolo_kubernetes::cache::policies::resource;
use tombolo_kubernetes::observe;

use super::cluster::Cluster;
use super::error::is_absent;
use super::list;
use crate::options::InstallOptions;
use crate::preflight::Finding;
use crate::upgrade_policies::{change, kinds, moved_calls};
use crate::versions::Release;

/// A warning for each such policy, and for each kind that cannot be read.
pub async fn changed_policies(cluster: &Cluster, from: Release, options: &InstallOptions) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut objects = Vec::new();

    for kind in kinds(from, options.istio_kinds).filter(|_| options.mesh) {
        let api = Api::all_with(cluster.client(), &resource(kind));
        let read = |policy: DynamicObject| observe::policy(kind, &policy).ok();

        match list::all(&api, ListParams::default(), read).await {
            Ok(found) => {
                findings.extend(
                    found
                        .iter()
                        .filter_map(|one| change(&one.object, one.problem.as_deref())),
                );
                objects.extend(found.into_iter().map(|one| one.object));
            }
            Err(error) if is_absent(&error) => {}
            Err(error) => findings.push(Finding::warn(
                "policies",
                format!("cannot list the objects of the kind {}: {error}", kind.as_str()),
                "ask for the permission, to see which of them the upgrade affects",
            )),
        }
    }

    findings.extend(moved_calls(&objects));
    findings
}
