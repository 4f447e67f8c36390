//! Runs the server roles: sets up logging and signals, then calls the `run` function of the role's crate.

#[cfg(target_os = "linux")]
pub(crate) mod node_mode;
pub(crate) mod webhook_key;

use std::future::Future;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::net::lookup_host;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tombolo_daemon::seam::threads::ControlThread;
use tombolo_daemon::signals::Signals;
use tombolo_daemon::telemetry::{self, Identity};
use tombolo_daemon::{Seams, Shutdown};
use tombolo_discovery::Source;
use tombolo_discovery::config::{DirectorySection, PlatformSection};
use tombolo_discovery::platform::PlatformEvent;
use tombolo_discovery::shell::directory;
use tombolo_edge_rules::feed::LAUNCH_VARIABLE;
use tombolo_install::objects::DNS_SERVICE;
use tombolo_kubernetes::{Kubernetes, PrepareError, Resolver, Tunnels};

use crate::local::PARENT_VARIABLE;
use crate::pod_dns::{pod_resolver, service_resolver};
use crate::policies::request::Caller;
use crate::sample;
use crate::site::{Site, file_layout};

/// Environment variable with the namespace of this pod.
const POD_NAMESPACE: &str = "TOMBOLO_POD_NAMESPACE";
/// The DNS server starts without its Service's addresses after this time.
const SERVICE_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long flows may take to end after SIGTERM. Kubernetes kills a pod after 30 s.
const DRAIN_GRACE: Duration = Duration::from_secs(25);
/// The same limit under `tombolo up`, where a user waits at the terminal.
const LOCAL_DRAIN_GRACE: Duration = Duration::from_secs(3);

pub(crate) async fn broker(config: &Path) -> Result<()> {
    let config = broker_config(config)?;
    let name = format!("broker-{}", config.id);
    run("broker", &name, |seams, shutdown| {
        tombolo_broker::run(config, seams, shutdown)
    })
    .await
}

/// Loads a `broker.toml`. A relative data directory is relative to the file's folder.
pub(crate) fn broker_config(file: &Path) -> Result<tombolo_broker::Config> {
    let mut config: tombolo_broker::Config = tombolo_daemon::config::load(file)?;
    let file = std::path::absolute(file).with_context(|| format!("cannot find {}", file.display()))?;
    config.data_dir = file.parent().unwrap_or(Path::new("/")).join(&config.data_dir);
    Ok(config)
}

pub(crate) async fn agent(config: &Path) -> Result<()> {
    let site = Site::load(config)?;
    let config = site.agent_config();
    let cluster = config.site.cluster.to_string();
    let source = match &config.section.platform {
        PlatformSection::Directory(directory) => Source::Directory {
            manifests: directory.manifests.clone(),
            ranges: directory.ranges(),
        },
        PlatformSection::Kubernetes(section) => {
            // With upstreams, calling pods ask Tombolo's DNS servers themselves.
            let resolver = match site.dns.upstreams.is_empty() {
                true => pod_resolver(),
                false => service_resolver(&section.system_namespace),
            };
            let tunnels = Tunnels {
                port: (!site.gateway.outbound_only).then(|| site.gateway.listen.port()),
            };
            return run("agent", &cluster, |seams, shutdown| {
                kubernetes_agent(config, tunnels, resolver, seams, shutdown)
            })
            .await;
        }
    };
    run("agent", &cluster, |seams, shutdown| {
        tombolo_discovery::run(config, source, seams, shutdown)
    })
    .await
}

/// Runs the agent of a Kubernetes cluster. The agent needs its identity before anything else.
async fn kubernetes_agent(
    config: tombolo_discovery::Config,
    tunnels: Tunnels,
    resolver: Resolver,
    seams: Seams,
    shutdown: Shutdown,
) -> Result<()> {
    let client = tombolo_kubernetes::client().await?;
    let pod = tombolo_kubernetes::own_pod()?;
    let platform = match Kubernetes::prepare(client, pod, &config, tunnels, &seams, &shutdown).await {
        Ok(platform) => platform.with_resolver(resolver),
        Err(PrepareError::Drained) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let source = Source::Platform(Box::new(platform));
    Ok(tombolo_discovery::run(config, source, seams, shutdown).await?)
}

pub(crate) async fn gateway(config: &Path) -> Result<()> {
    let Site {
        site, agent, gateway, ..
    } = Site::load(config)?;
    let cluster = site.cluster.to_string();
    let config = tombolo_gateway::Config {
        site,
        section: gateway,
        own_ports: agent.directory().is_none(),
        local_first: agent.local_first(),
        layout: file_layout(),
    };
    run_with_grace(
        "gateway",
        &cluster,
        config.section.drain_time(),
        |seams, shutdown| tombolo_gateway::run(config, seams, shutdown),
    )
    .await
}

pub(crate) async fn dns(config: &Path) -> Result<()> {
    let Site { site, dns, .. } = Site::load(config)?;
    let cluster = site.cluster.to_string();
    run("dns", &cluster, |seams, shutdown| async {
        let config = tombolo_dns::Config {
            site,
            section: dns,
            service_ips: dns_service_ips().await,
            layout: file_layout(),
        };
        tombolo_dns::run(config, seams, shutdown).await
    })
    .await
}

/// Addresses of the Service in front of this DNS server. Empty outside of Kubernetes, and if the cluster's DNS does not answer: only
/// the name server's own name needs them.
async fn dns_service_ips() -> Vec<IpAddr> {
    let Ok(namespace) = std::env::var(POD_NAMESPACE) else {
        return Vec::new();
    };
    let service = format!("{DNS_SERVICE}.{namespace}.svc:53");
    match timeout(SERVICE_LOOKUP_TIMEOUT, lookup_host(&service)).await {
        Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
        Ok(Err(error)) => {
            tracing::info!(%error, service, "ns.dns.clusterset.local has no address");
            Vec::new()
        }
        Err(_) => {
            tracing::info!(
                service,
                "ns.dns.clusterset.local has no address: the cluster's DNS does not answer"
            );
            Vec::new()
        }
    }
}

/// Runs the sidecar of `workload`, or the first one.
pub(crate) async fn sidecar(config: &Path, workload: Option<&Caller>) -> Result<()> {
    let Site {
        site,
        agent,
        gateway,
        sidecars,
        file,
        ..
    } = Site::load(config)?;
    let cluster = site.cluster.to_string();
    let wanted = workload.map(ToString::to_string);
    let is_wanted =
        |section: &tombolo_sidecar::Section| wanted.as_ref().is_none_or(|name| section.workload() == *name);
    let section = sidecars
        .into_iter()
        .find(is_wanted)
        .with_context(|| match &wanted {
            None => format!("{} has no [sidecar] section", file.display()),
            Some(workload) => format!("{} has no [[sidecar]] section for {workload}", file.display()),
        })?;
    let config = tombolo_sidecar::Config {
        probes: Vec::new(),
        site,
        section,
        vip_range: manifest_directory(&agent, &file)?.vip_range,
        profile: gateway.profile.into(),
    };
    run("sidecar", &cluster, |seams, shutdown| {
        tombolo_sidecar::run(config, seams, shutdown)
    })
    .await
}

/// Runs the edge of a cluster. It reads Gateways, routes and Secrets from the manifests itself, so that no key passes another process.
pub(crate) async fn edge(config: &Path) -> Result<()> {
    let Site {
        site,
        agent,
        gateway,
        edge,
        file,
        ..
    } = Site::load(config)?;
    let cluster = site.cluster.to_string();
    let manifests = manifest_directory(&agent, &file)?.manifests.clone();
    let policies = site.data_dir.join(directory::POLICIES_FILE);
    let config = tombolo_edge::Config {
        site,
        section: edge.with_context(|| format!("{} has no [edge] section", file.display()))?,
        profile: gateway.profile.into(),
    };
    run("edge", &cluster, |seams, shutdown| async move {
        let (events, received) = mpsc::channel(1);
        // The agent reports a directory that cannot be read. The edge keeps its Gateways meanwhile.
        let objects = ReceiverStream::new(received).filter_map(|event| match event {
            PlatformEvent::Manifests(manifests) => Some(tombolo_edge::Objects {
                documents: manifests.edge.into_values().collect(),
                policies: Some(
                    manifests
                        .policies
                        .into_values()
                        .map(|policy| policy.object)
                        .collect(),
                ),
            }),
            _ => None,
        });
        let following = tokio::spawn(directory::follow(manifests, policies, events, seams.clone()));
        let result = tombolo_edge::run(config, Box::pin(objects), seams, shutdown).await;
        following.abort();
        result
    })
    .await
}

/// Runs the edge of the pod that this process is in.
pub(crate) async fn edge_in_pod() -> Result<()> {
    let launch = serde_json::from_str(&variable(LAUNCH_VARIABLE)?).context(LAUNCH_VARIABLE)?;
    run("edge", "", |seams, shutdown| {
        tombolo_edge::run_in_pod(launch, seams, shutdown)
    })
    .await
}

/// Runs the edge controller. Its configuration is in its environment.
pub(crate) async fn edge_controller() -> Result<()> {
    const CONFIG: &str = "TOMBOLO_EDGE_CONTROLLER";
    let config: tombolo_edge_controller::Config = toml::from_str(&variable(CONFIG)?).context(CONFIG)?;
    let cluster = config.cluster.to_string();
    let pod = variable("TOMBOLO_POD_NAME")?;
    run("edge-controller", &cluster, |seams, shutdown| async move {
        let client = tombolo_kubernetes::client().await?;
        anyhow::Ok(tombolo_edge_controller::run(config, client, &pod, seams, shutdown).await?)
    })
    .await
}

fn variable(name: &str) -> Result<String> {
    std::env::var(name)
        .with_context(|| format!("{name} is not set; this role runs only in the pods that Tombolo creates"))
}

/// Runs the sidecar of the pod that this process is in.
pub(crate) async fn sidecar_in_pod() -> Result<()> {
    let config = tombolo_sidecar::pod::PodConfig::read(&|name| std::env::var(name).ok())?;
    let cluster = config.settings.cluster.to_string();
    run("sidecar", &cluster, |seams, shutdown| {
        tombolo_sidecar::run_in_pod(config, seams, shutdown)
    })
    .await
}

/// Runs the process that the sidecars in pods connect to.
pub(crate) async fn mesh(config: &Path) -> Result<()> {
    let Site {
        site,
        agent,
        mesh,
        file,
        ..
    } = Site::load(config)?;
    let (section, socket) = mesh.zip(agent.mesh_socket).with_context(|| {
        format!(
            "{} needs a [mesh] section and `mesh_socket` under [agent]; `tombolo join --mesh` writes both",
            file.display()
        )
    })?;
    let cluster = site.cluster.to_string();
    let config = tombolo_mesh::Config {
        gateway_socket: file_layout().gateway_socket(&site),
        site,
        socket,
        section,
    };
    run("mesh", &cluster, |seams, shutdown| {
        tombolo_mesh::run(config, seams, shutdown)
    })
    .await
}

/// Runs the agent of a node. It belongs to no clusterset, so its log names no cluster.
#[cfg(target_os = "linux")]
pub(crate) async fn node_agent(
    namespaces: std::path::PathBuf,
    admin: Option<std::net::SocketAddr>,
) -> Result<()> {
    use tombolo_daemon::startup::Startup;

    run("node-agent", "", |seams, shutdown| async move {
        let until_shutdown = async {
            let Some(address) = admin else {
                shutdown.drain().await;
                return Ok(());
            };

            let listener = seams.network.listen(address).await;
            let listener = listener.with_context(|| format!("cannot listen at --admin {address}"))?;
            let state = std::sync::Arc::new(|| serde_json::json!({}));
            let supervisor = Startup::new("node-agent", "").supervise(listener, shutdown, &seams, state);
            anyhow::Ok(supervisor.run_until_shutdown().await.map(drop)?)
        };

        tokio::select! {
            failed = tombolo_node_agent::run(&namespaces) => Ok(failed.map(drop)?),
            ended = until_shutdown => ended,
        }
    })
    .await
}

pub(crate) async fn sample_backends(config: &Path) -> Result<()> {
    let site = Site::load(config)?;
    let cluster = site.site.cluster.to_string();
    let listeners = sample::sample_listeners(&site)?;
    run("backends", &cluster.clone(), |_, shutdown| {
        sample::run(cluster, listeners, shutdown)
    })
    .await
}

/// The manifest directory of the agent. Sidecars and sample backends need it.
fn manifest_directory<'a>(
    agent: &'a tombolo_discovery::Section,
    file: &Path,
) -> Result<&'a DirectorySection> {
    agent.directory().with_context(|| {
        format!(
            "{} configures a Kubernetes cluster; this role needs `manifests` and `vip_range` under [agent]",
            file.display()
        )
    })
}

/// Sets up signals and logging, then runs the role until it has drained.
pub(crate) async fn run<E, Running>(
    role: &str,
    cluster: &str,
    start: impl FnOnce(Seams, Shutdown) -> Running,
) -> Result<()>
where
    E: Into<anyhow::Error>,
    Running: Future<Output = Result<(), E>>,
{
    run_with_grace(role, cluster, DRAIN_GRACE, start).await
}

/// Like [`run`], for a role that may drain for `grace`.
async fn run_with_grace<E, Running>(
    role: &str,
    cluster: &str,
    grace: Duration,
    start: impl FnOnce(Seams, Shutdown) -> Running,
) -> Result<()>
where
    E: Into<anyhow::Error>,
    Running: Future<Output = Result<(), E>>,
{
    check_linux()?;
    let signals = Signals::install().context("cannot catch signals")?;
    let under_up = exit_with_parent()?;
    telemetry::init(&Identity::new(role, cluster))?;
    let seams = Seams {
        control: ControlThread::start().context("cannot start a thread")?,
        ..Seams::host()
    };
    let shutdown = Shutdown::new(if under_up {
        LOCAL_DRAIN_GRACE
    } else {
        grace.max(DRAIN_GRACE)
    });
    let signal_task = tokio::spawn(signals.run(shutdown.clone(), seams.clock.clone()));
    let result = start(seams, shutdown).await.map_err(Into::into);
    signal_task.abort();
    if let Err(error) = &result {
        tracing::error!("{error:#}");
    }
    result
}

/// Other systems run only the operator's commands.
pub(crate) fn check_linux() -> Result<()> {
    anyhow::ensure!(
        cfg!(target_os = "linux"),
        "`up` and the server roles run only on Linux; on this system, use clusters with --context"
    );
    Ok(())
}

/// Under `tombolo up`, makes the kernel send SIGTERM to this process when its parent exits. Returns whether
/// the process runs under `up`.
fn exit_with_parent() -> Result<bool> {
    let Some(parent) = std::env::var_os(PARENT_VARIABLE) else {
        return Ok(false);
    };
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))
        .context("cannot set the parent death signal")?;
    let parent: Option<i32> = parent.to_str().and_then(|pid| pid.parse().ok());
    let alive = rustix::process::getppid().map(|pid| pid.as_raw_nonzero().get()) == parent;
    anyhow::ensure!(alive, "the `tombolo up` that started this process has exited");
    Ok(true)
}
