//! The commands, one module each.

mod access;
mod apply;
mod await_exit;
mod broker_add;
mod broker_group;
mod bug_report;
mod ca;
#[cfg(target_os = "linux")]
mod capture;
mod check;
mod cluster;
mod completions;
mod convert;
mod counts;
mod dashboard;
mod denied_callers;
mod drain;
mod drill;
mod explain;
mod get;
mod grant;
mod join;
mod kubernetes;
mod leave;
mod operators;
mod proofs;
mod refusals;
mod remainder;
mod resolve;
mod risks;
mod sample;
mod status;
mod survival;
mod tap;
mod test;
mod token;
mod trust;
mod up;
mod version;

use std::process::ExitCode;

use anyhow::{Context, Result, bail};

use crate::args::{
    Access, Args, Broker, BrokerCommand, Cluster, Command, Explain, ExplainCommand, Get, GetCommand,
    GlobalOptions, ResourceKind,
};
use crate::roles;

/// Runs the command.
pub(crate) async fn run(args: Args) -> Result<ExitCode> {
    let Args { target, command } = args;
    match command {
        Command::Up(args) => {
            roles::check_linux()?;
            return up::up(&target, &args).await;
        }
        Command::Down => return up::down(&target).await,
        Command::Broker(Broker {
            config: Some(config),
            command: None,
            ..
        }) => roles::broker(&config).await?,
        Command::Broker(Broker {
            command: Some(command),
            ..
        }) => match command {
            BrokerCommand::Add {
                id,
                api,
                peer,
                admin,
                kek,
                out,
            } => {
                broker_add::run(&target, id, api, peer, admin, kek, out).await?;
            }
            BrokerCommand::SetAddress {
                id,
                api,
                dns_name,
                remove_dns_name,
                force,
            } => {
                let change = broker_group::AddressChange {
                    api,
                    dns_name,
                    remove_dns_name,
                    force,
                };
                broker_group::set_address(&target, id, change).await?;
            }
            BrokerCommand::Remove { id, force } => broker_group::remove(&target, id, force).await?,
            BrokerCommand::Backup { out } => broker_group::backup(&target, &out).await?,
            BrokerCommand::Credential {
                config,
                drills: false,
            } => kubernetes::credential::print_credential(&config)?,
            BrokerCommand::Credential { config, .. } => {
                kubernetes::credential::print_drill_identity(&config)?
            }
            BrokerCommand::StoreDrillIdentity { kube, out } => {
                kubernetes::credential::store_drill_identity(&kube, &out).await?
            }
            BrokerCommand::Seed { from, to } => kubernetes::seed::wait(&from, &to).await?,
            BrokerCommand::Receive { config, bytes } => kubernetes::seed::receive(&config, bytes).await?,
            BrokerCommand::Restore { from, config } => broker_group::restore(&from, &config).await?,
        },
        Command::Broker(Broker {
            config: None,
            command: None,
            ..
        }) => {
            bail!("no broker configuration given; run `tombolo broker --config broker.toml`")
        }
        Command::Agent(role) => roles::agent(&role.config).await?,
        Command::Gateway(role) => roles::gateway(&role.config).await?,
        Command::Dns(role) => roles::dns(&role.config).await?,
        Command::Sidecar {
            config: Some(config),
            workload,
            ..
        } => roles::sidecar(&config, workload.as_ref()).await?,
        Command::Sidecar { config: None, .. } => roles::sidecar_in_pod().await?,
        Command::Edge {
            config: Some(config), ..
        } => roles::edge(&config).await?,
        Command::Edge { config: None, .. } => roles::edge_in_pod().await?,
        Command::EdgeController(_) => roles::edge_controller().await?,
        Command::Mesh(role) => roles::mesh(&role.config).await?,
        #[cfg(target_os = "linux")]
        Command::NodeAgent {
            namespaces,
            admin: Some(admin),
            proxies_of_node: Some(node),
            ..
        } => roles::node_mode::agent(namespaces, admin, node).await?,
        #[cfg(target_os = "linux")]
        Command::NodeProxy { files } => roles::node_mode::proxy(&files).await?,
        #[cfg(target_os = "linux")]
        Command::KeepRunning { arguments } => return roles::node_mode::keep_running(&arguments).await,
        Command::ReleasePods { namespace, cancel } => {
            kubernetes::leave::release_pods(&namespace, cancel).await?
        }
        #[cfg(target_os = "linux")]
        Command::NodeAgent {
            namespaces, admin, ..
        } => roles::node_agent(namespaces, admin).await?,
        Command::SampleBackends(role) => roles::sample_backends(&role.config).await?,
        Command::Sample(command) => sample::run(command).await?,
        Command::WebhookKey { namespace } => roles::webhook_key::run(&namespace).await?,
        Command::Token(command) => token::run(&target, command).await?,
        Command::Operator(command) => operators::run(&target, command).await?,
        Command::Join(args) => return join::run(&target, *args).await,
        Command::Leave(args) => leave::run(&target, args).await?,
        Command::Install(args) => kubernetes::install::run(&target, *args).await?,
        Command::Upgrade(args) => return kubernetes::upgrade::run(&target, args).await,
        Command::Verify { clusters, namespace } => {
            return kubernetes::verify::run(&target, &clusters, namespace.as_ref()).await;
        }
        Command::VerifyPod(command) => kubernetes::verify_pod::run(command).await?,
        #[cfg(target_os = "linux")]
        Command::Capture(args) => capture::run(args).await?,
        #[cfg(not(target_os = "linux"))]
        Command::Capture(_)
        | Command::NodeAgent { .. }
        | Command::NodeProxy { .. }
        | Command::KeepRunning { .. } => roles::check_linux()?,
        Command::AwaitExit { port, seconds } => await_exit::run(port, seconds).await?,
        Command::Probe(args) => return kubernetes::probe::run(args).await,
        Command::Evict { cluster, yes } => leave::evict(&target, &cluster, yes).await?,
        Command::Apply { file, dry_run } => apply::run(&target, &file, dry_run).await?,
        Command::Grant(command) => grant::run(&target, command).await?,
        Command::Drain(args) => return drain::drain(&target, args).await,
        Command::Undrain(args) => return drain::undrain(&target, args).await,
        Command::Cluster(Cluster::Set(args)) => cluster::set(&target, args).await?,
        Command::Status(clusters) => return status::run(&target, &clusters).await,
        Command::Get(args) => get(&target, args).await?,
        Command::Dashboard(args) => dashboard::run(&target, args).await?,
        Command::Tap(args) => tap::run(&target, args).await?,
        Command::Access(Access::Preview { files, counted }) => {
            return access::preview(&target, &files, counted).await;
        }
        Command::Resolve {
            name,
            cluster,
            record_type,
            clusters,
        } => {
            return resolve::run(&target, &name, cluster, &record_type, &clusters).await;
        }
        Command::Explain(args) => explain(&target, args).await?,
        Command::Test {
            tests,
            files,
            clusters,
        } => return test::run(&target, &tests, &files, &clusters).await,
        Command::Convert { files, namespace } => return convert::run(&files, namespace.as_ref()),
        Command::Drill(command) => return drill::run(&target, command).await,
        Command::Ca(command) => ca::run(&target, command).await?,
        Command::Trust(command) => trust::run(&target, command).await?,
        Command::Check { files, .. } if !files.is_empty() => return check::run_files(&target, &files),
        Command::Check {
            mesh,
            istio_kinds: true,
            ..
        } => return check::run_istio(&target, mesh).await,
        Command::Check { mesh, .. } if !mesh.clusters.contexts.is_empty() => {
            return check::run_mesh(&target, mesh).await;
        }
        Command::Check { mesh, .. } if mesh.namespace.is_some() => {
            anyhow::bail!("--namespace needs --context")
        }
        Command::Check { config, .. } => return check::run(&target, config).await,
        Command::BugReport(args) => bug_report::run(args).await?,
        Command::Version => version::run(&target)?,
        Command::Completions { shell } => completions::run(shell)?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn get(target: &GlobalOptions, args: Get) -> Result<()> {
    let Some(command) = args.command else {
        let what = args
            .what
            .context("say what to list, for example `tombolo get clusters`")?;
        return get::run(target, what, args.viewpoint).await;
    };

    match command {
        GetCommand::Clusters(args) => get::run(target, ResourceKind::Clusters, args).await,
        GetCommand::Exports(args) => get::run(target, ResourceKind::Exports, args).await,
        GetCommand::Imports(args) => get::run(target, ResourceKind::Imports, args).await,
        GetCommand::Endpoints(args) => get::run(target, ResourceKind::Endpoints, args).await,
        GetCommand::Links(args) => get::run(target, ResourceKind::Links, args).await,
        GetCommand::Settings => get::settings::run(target).await,
        GetCommand::Meshed(args) => kubernetes::meshed::run(target, args).await,
        GetCommand::Access(args) => get::access::run(target, args).await,
        GetCommand::Egress {
            counted,
            service_entries,
        } => get::egress::run(target, counted, service_entries).await,
        GetCommand::Costs(args) => get::costs::run(target, args).await,
        GetCommand::Gateways { cluster, clusters } => {
            get::gateways::run(target, cluster.as_ref(), &clusters).await
        }
        GetCommand::NetworkPolicy(args) => get::network_policy::run(target, args).await,
    }
}

async fn explain(target: &GlobalOptions, args: Explain) -> Result<()> {
    match args {
        Explain {
            command: Some(ExplainCommand::Request(request)),
            ..
        } => explain::request::run(target, *request).await,
        Explain {
            command: Some(ExplainCommand::Pod(pod)),
            ..
        } => kubernetes::pod::run(target, pod).await,
        Explain {
            name: Some(name),
            from,
            port,
            clusters,
            ..
        } => explain::run(target, &name, from, port, &clusters).await,
        Explain { .. } => {
            bail!("name a service and the calling cluster: `tombolo explain shop/checkout --from CLUSTER`")
        }
    }
}
