//! Reads the pods and NetworkPolicies of Kubernetes clusters.

use std::sync::Arc;

use anyhow::{Context, Result};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::network::network;
use tombolo_install::shell::workloads::cluster_id;

use super::view::View;
use crate::args::Clusters;
use crate::policies::network::Member;

/// The member of each context in `clusters`, in their order. `view` has their agents.
pub(crate) async fn members(view: &View, clusters: &Clusters) -> Result<Vec<Member>> {
    let system = &clusters.tombolo_namespace;
    let read = async |context: &String| {
        let cluster = Cluster::connect(context, clusters.kubeconfig.as_deref()).await?;
        let (id, network) = tokio::try_join!(cluster_id(&cluster, system), network(&cluster, system))
            .with_context(|| format!("cannot read the NetworkPolicies of {context}"))?;

        let snapshot = Arc::clone(&view.of_cluster(&id)?.snapshot);
        Ok(Member { snapshot, network })
    };

    futures_util::future::try_join_all(clusters.contexts.iter().map(read)).await
}
