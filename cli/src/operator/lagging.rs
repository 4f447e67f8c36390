//! Finds the sidecars that have lost the process `mesh`.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::MESH_ADMIN_PORT;
use tombolo_clusterset::mesh::confirmation::{Confirmation, PATH};
use tombolo_install::meshed::MeshedPod;
use tombolo_install::shell::admin::system_pods;
use tombolo_install::shell::cluster::Cluster;

use super::admin::Admin;

/// Marks the pods whose sidecars no process `mesh` has heard of lately. If one of these cannot be asked, it marks none.
pub(crate) async fn mark_lagging(
    cluster: &Cluster,
    system: &Namespace,
    pods: &mut [MeshedPod],
) -> Result<()> {
    if !pods.iter().any(MeshedPod::should_confirm) {
        return Ok(());
    }
    let confirmed = confirmed(cluster, system)
        .await
        .context("sidecars that lag are not marked")?;
    for pod in pods.iter_mut().filter(|pod| pod.should_confirm()) {
        if !confirmed.contains(&(pod.namespace.to_string(), pod.pod.clone())) {
            pod.mark_lagging();
        }
    }
    Ok(())
}

/// Namespace and name of the pods whose sidecars follow.
async fn confirmed(cluster: &Cluster, system: &Namespace) -> Result<BTreeSet<(String, String)>> {
    let pods = system_pods(cluster, system).await?;
    // Sidecars connect only to ready pods.
    let answers = pods
        .iter()
        .filter(|pod| pod.has_mesh && pod.is_ready)
        .map(async |pod| {
            let admin = Admin::pod(cluster, system, &pod.name, MESH_ADMIN_PORT);
            let answer = admin.json::<Vec<Confirmation>>(PATH).await;
            answer.with_context(|| format!("cannot ask the container mesh of {}", pod.name))
        });
    let all = try_join_all(answers).await?.into_iter().flatten();
    Ok(all.map(|one| (one.namespace, one.pod)).collect())
}
