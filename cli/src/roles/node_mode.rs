//! The node agent in node mode, and its proxies.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result};
use tombolo_clusterset::mesh::node_mode::RETIREMENT_MAX;
use tombolo_daemon::startup::Startup;
use tombolo_daemon::telemetry::{self, Identity};
use tombolo_node_agent::node_mode::{self, Metrics, isolation, keeper};
use tombolo_sidecar::pod::PodConfig;

pub(crate) async fn agent(namespaces: PathBuf, admin: SocketAddr, node: String) -> Result<()> {
    keeper::enter()?;

    super::run_with_grace("node-agent", "", RETIREMENT_MAX, |seams, shutdown| async move {
        let listener = seams.network.listen(admin).await;
        let listener = listener.with_context(|| format!("cannot listen at --admin {admin}"))?;
        let mut startup = Startup::new("node-agent", "");
        let metrics = Metrics::new(startup.registry());
        let ready = startup.block("proxies");
        let supervisor = startup.supervise(
            listener,
            shutdown.clone(),
            &seams,
            Arc::new(|| serde_json::json!({})),
        );

        tokio::select! {
            ended = node_mode::run(&namespaces, node, ready, metrics, seams, shutdown) => anyhow::Ok(ended?),
            ended = supervisor.run_until_shutdown() => Ok(ended.map(drop)?),
        }
    })
    .await
}

pub(crate) async fn keep_running(arguments: &[OsString]) -> Result<ExitCode> {
    telemetry::init(&Identity::new("node-agent", ""))?;
    Ok(keeper::run(arguments).await?)
}

pub(crate) async fn proxy(files: &Path) -> Result<()> {
    let inherited = isolation::enter(files)
        .await
        .context("cannot isolate the proxy")?;
    let config = PodConfig {
        token: inherited.token,
        state: inherited.state,
        ..PodConfig::read(&|name| std::env::var(name).ok())?
    };

    let cluster = config.settings.cluster.to_string();
    super::run("sidecar", &cluster, |seams, shutdown| {
        tombolo_sidecar::run_for_node_agent(config, inherited.listeners, inherited.control, seams, shutdown)
    })
    .await
}
