//! `tombolo upgrade --context`: upgrades an installation to the version of this command and keeps its
//! options.

use std::process::ExitCode;

use anyhow::Result;
use tombolo_install::options::InstallOptions;
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::join::JoinRequest;
use tombolo_install::shell::survey::Survey;
use tombolo_install::shell::upgrade::upgradable;

use super::join::finish;
use super::options::installed_layers;
use super::outdated::{Consent, Replacement, replace_release};
use crate::args::{GlobalOptions, Upgrade};
use crate::output::eprint_line;

pub(crate) async fn run(target: &GlobalOptions, args: Upgrade) -> Result<ExitCode> {
    let cluster = Cluster::connect(&args.kube.context, args.kube.location.kubeconfig.as_deref()).await?;
    let namespace = args.kube.location.namespace.clone();
    let installed = upgradable(&cluster, namespace.as_str()).await?;
    let survey = Survey::collect(&cluster, namespace.as_str()).await?;
    let layers = installed_layers(&installed.values, &args.flags, survey.platform)?;
    let request = JoinRequest {
        stored_options: layers.stored_options()?,
        options: InstallOptions::new(namespace, layers)?,
        members: Vec::new(),
        dry_run: args.dry_run,
        within: args.timeout,
    };
    eprint_line(&format!(
        "Upgrading from {} to {}. Upgrade in this order:",
        installed.from,
        tombolo_install::VERSION
    ));
    eprint_line("  1. the brokers, one after the other (`tombolo status` lists them)");
    eprint_line(
        "  2. this cluster: CRDs, permissions, configuration, then the pods; each new pod is ready before an old one stops",
    );

    let replacement = Replacement {
        from: installed.from,
        location: &args.kube.location,
        consent: if args.yes { Consent::Given } else { Consent::Asked },
    };
    let outcome = replace_release(target, &cluster, &survey, &request, replacement).await;
    finish(target, &cluster, &request, outcome)
}
