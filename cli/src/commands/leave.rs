//! `tombolo leave` and `tombolo evict`.

use std::path::Path;

use anyhow::{Context, Result, bail};
use tombolo_clusterset::ClusterId;
use tombolo_daemon::Seams;
use tombolo_wire::v1;

use super::kubernetes;
use crate::args::{GlobalOptions, Leave};
use crate::operator::{BrokerConnector, status_error};
use crate::output::{confirm, print_line};
use crate::site::Site;

/// Removes a cluster: a Kubernetes cluster by its kubeconfig context, any other cluster by its configuration
/// file.
pub(crate) async fn run(target: &GlobalOptions, args: Leave) -> Result<()> {
    match (&args.context, &args.config) {
        (Some(context), _) => kubernetes::leave::run(target, context, &args).await,
        (None, Some(config)) => leave(target, config, &args).await,
        (None, None) => {
            bail!("no cluster given; pass --context for a Kubernetes cluster, or --config for any other")
        }
    }
}

/// Ends the membership, authenticated with the cluster's own identity.
async fn leave(target: &GlobalOptions, config: &Path, args: &Leave) -> Result<()> {
    let site = Site::load_within(config, &target.data_dir)?;
    if let Some(from) = &args.identity_from {
        kubernetes::leave::copy_identity_files(from, &site.site.data_dir)?;
    }
    let cluster = &site.site.cluster;
    let data_dir = &site.site.data_dir;
    if args.evicted {
        return print_line(&format!(
            "no broker was contacted. Stop the processes of this {cluster}, and delete {}",
            data_dir.display()
        ));
    }
    if args.dry_run {
        tombolo_discovery::check_leave(&site.agent_config(), &Seams::host()).await?;
        return print_line(&format!("nothing changed; a broker answers {cluster}"));
    }

    tombolo_discovery::leave(&site.agent_config(), &Seams::host())
        .await
        .with_context(|| {
            format!("{cluster} cannot leave; new addresses of brokers go into `agent.brokers`, and an evicted cluster needs --evicted")
        })?;
    print_line(&format!(
        "{cluster} has left the clusterset. Stop its processes; you can delete {}",
        data_dir.display()
    ))
}

/// Ends a membership with the operator's identity and revokes the cluster's certificates.
pub(crate) async fn evict(target: &GlobalOptions, cluster: &ClusterId, yes: bool) -> Result<()> {
    let connector = BrokerConnector::from_target(target)?;
    if !yes {
        let consequence = format!(
            "closes the tunnels of {cluster} and removes its exports, or deletes its settings if it is no member"
        );
        confirm(cluster.as_str(), &consequence)?;
    }
    let mut client = connector.connect().await?;
    let request = v1::EvictRequest {
        cluster: cluster.to_string(),
    };
    let reply = client
        .evict(request)
        .await
        .map_err(|status| status_error(&status))?
        .into_inner();

    if reply.has_deleted_settings {
        return print_line(&format!(
            "{cluster} was no member, and its settings are deleted. Remove it from the file of `tombolo apply` too"
        ));
    }
    print_line(&format!(
        "{cluster} is evicted and {} of its exports are removed. Clusters that are connected to a broker close its tunnels within 5 s.\nTo add it again, run `tombolo token create --cluster {cluster}` and `tombolo join`. For a Kubernetes cluster, run `tombolo leave --context … --evicted` first, to delete its old identity",
        reply.exports_removed
    ))
}
