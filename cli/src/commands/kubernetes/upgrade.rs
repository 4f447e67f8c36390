//! `tombolo upgrade --context`: upgrades an installation to the version of this command and keeps its
//! options.

use std::process::ExitCode;

use anyhow::Result;
use tombolo_install::options::InstallOptions;
use tombolo_install::preflight::{Verdict, verdict};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::error::Error;
use tombolo_install::shell::join::{JoinReport, JoinRequest, join};
use tombolo_install::shell::progress::Progress;
use tombolo_install::shell::survey::Survey;
use tombolo_install::shell::upgrade::upgradable;

use super::options::installed_layers;
use super::outdated;
use super::progress::ProgressLines;
use crate::args::{GlobalOptions, Upgrade};
use crate::output::eprint_line;

pub(crate) async fn run(target: &GlobalOptions, args: Upgrade) -> Result<ExitCode> {
    let cluster = Cluster::connect(&args.kube.context, args.kube.location.kubeconfig.as_deref()).await?;
    let namespace = args.kube.location.namespace;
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
    let mut progress = ProgressLines {
        dry_run: args.dry_run,
    };

    let releases = outdated::check_for_member(target, &cluster, request.options.namespace.as_str()).await?;
    progress.checked(&releases);
    if verdict(&releases) == Verdict::Fail {
        return super::join::finish(target, &cluster, &request, Err(Error::Checks(releases)));
    }

    let mut outcome = join(&cluster, &survey, &request, &mut progress).await;
    if let Ok(JoinReport { findings, .. }) | Err(Error::Checks(findings)) = &mut outcome {
        findings.extend(releases);
    }
    super::join::finish(target, &cluster, &request, outcome)
}
