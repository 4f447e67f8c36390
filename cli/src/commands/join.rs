//! `tombolo join`.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use tombolo_daemon::Seams;
use tombolo_daemon::address::HostPort;
use tombolo_discovery::{JoinArgs, JoinCredential, JoinResult};

use super::kubernetes;
use super::kubernetes::join::MembershipArgs;
use crate::args::{GlobalOptions, Join};
use crate::operator::known_brokers;
use crate::output::print_line;
use crate::site::Site;

pub(crate) async fn run(target: &GlobalOptions, args: Join) -> Result<ExitCode> {
    let Join {
        token,
        more_brokers,
        config,
        replace,
        kube,
    } = args;
    let token = token.map(read_token).transpose()?;

    let mut brokers = match (&target.broker, &target.identity) {
        (None, Some(identity)) if token.is_some() && more_brokers.is_empty() => {
            known_brokers::brokers(identity)?
        }
        (broker, _) => broker.iter().cloned().collect(),
    };
    brokers.extend(more_brokers.iter().cloned());

    match (kube.context.clone(), config, token) {
        (Some(context), _, token) => {
            let join_args = MembershipArgs {
                token,
                brokers,
                also_brokers: more_brokers,
                replace,
            };
            kubernetes::join::run(target, &context, &kube, join_args).await
        }
        (None, Some(config), Some(token)) => {
            join_site(target, &config, &token, brokers, replace).await?;
            Ok(ExitCode::SUCCESS)
        }
        _ => bail!(
            "no cluster given; pass --context for a Kubernetes cluster, or --config and --token for any other"
        ),
    }
}

/// The token, or the contents of the file named after `@`.
fn read_token(text: String) -> Result<String> {
    let token = match text.strip_prefix('@') {
        Some(file) => {
            std::fs::read_to_string(file).with_context(|| format!("cannot read the token file {file}"))?
        }
        None => text,
    };
    Ok(token.trim().to_owned())
}

async fn join_site(
    target: &GlobalOptions,
    config: &Path,
    token: &str,
    brokers: Vec<HostPort>,
    replace: bool,
) -> Result<()> {
    let site = Site::load_within(config, &target.data_dir)?;
    if brokers.is_empty() {
        bail!("--broker is missing; pass the API address of a broker, for example 10.0.0.1:7400");
    }
    let joined = join(&site, token, brokers, replace).await?;
    print_line(&format!(
        "{} has joined {}; its identity is stored in {}\nNext, start its processes: tombolo agent --config {} (and gateway, dns, sidecar)",
        joined.cluster,
        joined.trust_domain,
        joined.identity.display(),
        config.display()
    ))
}

/// Joins the cluster `site` to the clusterset.
pub(crate) async fn join(
    site: &Site,
    token: &str,
    brokers: Vec<HostPort>,
    replace: bool,
) -> Result<JoinResult> {
    let args = JoinArgs {
        credential: JoinCredential::Token(token.to_owned()),
        brokers,
        config: site.agent_config(),
        replace,
    };
    Ok(tombolo_discovery::join(args, &Seams::host()).await?)
}
