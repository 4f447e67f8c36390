//! Starts the sidecar of a workload outside of Kubernetes.

use std::future::ready;
use std::sync::Arc;

use tombolo_daemon::supervise::infallible;
use tombolo_daemon::{Role, Seams, Shutdown};
use tombolo_observability::workload::Workload;
use tombolo_proxy::drill::plan::REPORT_MAX_BYTES;
use tombolo_proxy::drill::{Sender, send_traffic};
use tombolo_proxy::inbound::{Application, Inbound};
use tombolo_proxy::upstream::{DialSource, OwnConnections};
use tombolo_sidecar_core::shell::core::{CACHE, Core, Feeds, Setup, listen};
use tombolo_sidecar_core::shell::tap;
use tombolo_sidecar_core::topology::Topology;
use tombolo_tunnel::{IdentityConfig, LocalIdentity, LocalIdentityError};
use tombolo_wire::local::{DrillFeed, LinksFeed, SnapshotFeed};

use super::capture::Capture;
use super::listeners;
use crate::config::{Config, ConfigError, Mirror, Mode};

/// Why a sidecar could not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node agent that has started this process does not answer.
    #[error("lost the node agent: {0}")]
    NodeAgent(std::io::Error),
    /// A part that sidecars and edges have in common has failed.
    #[error(transparent)]
    Core(#[from] tombolo_sidecar_core::Error),
}

/// Runs the sidecar until `shutdown` has drained. It is live at once, and ready once it has an identity and a snapshot.
///
/// # Errors
/// [`Error`] if it cannot start, or if an essential task fails.
pub fn run(config: Config, seams: Seams, shutdown: Shutdown) -> Role<Error> {
    Box::pin(start(config, seams, shutdown))
}

async fn start(config: Config, seams: Seams, shutdown: Shutdown) -> Result<(), Error> {
    let site = &config.site;
    let agent = site.agent(&seams);
    let feeds = Feeds {
        snapshots: SnapshotFeed::start(&agent, site.cluster.clone(), config.interest(), seams.clone()),
        links: LinksFeed::start(&site.gateway_socket(), seams.clone()),
        drills: DrillFeed::with_http_faults(&agent, &config.interest(), seams.clone()),
    };
    let Config { section, .. } = &config;
    let cache = format!(
        "sidecar-{}-{}",
        section.namespace,
        section.service_account.0.as_str()
    );
    let identity = IdentityConfig {
        cluster: site.cluster.clone(),
        subject: config.subject(),
        agent,
        token: None,
        cache_dir: site.data_dir.join(CACHE).join(cache),
        snapshots: feeds.snapshots.receiver(),
    };
    let identity = LocalIdentity::start(identity, seams.clone(), shutdown.clone());
    serve(config, feeds, identity, seams, shutdown).await
}

/// Like [`run`], with the given feeds and identity.
pub(super) async fn serve(
    config: Config,
    feeds: Feeds,
    identity: impl Future<Output = Result<LocalIdentity, LocalIdentityError>> + Send,
    seams: Seams,
    shutdown: Shutdown,
) -> Result<(), Error> {
    config.check()?;
    let mirror = Mirror::new(config.vip_range, config.section.range)?;
    let own = OwnConnections::default();
    let setup = Setup {
        subject: config.subject(),
        namespace: config.section.namespace.clone(),
        workload: Workload::of_account(config.section.service_account.0.as_str()),
        labels: config.section.labels.clone(),
        admin: config.section.admin,
        way: Topology::Local,
        profile: config.profile,
        own: config.section.capture.map(|_| own.clone()),
        pod: Vec::new(),
        probed: [].into(),
        gateways: None,
        site: config.site.clone(),
    };
    let snapshots = feeds.snapshots.clone();
    let drills = feeds.drills.clone();
    let agent = config.site.agent(&seams);
    let started = Core::start(setup, feeds, Box::pin(identity), seams.clone(), shutdown.clone()).await?;
    let Some((mut core, has_snapshot)) = started else {
        return Ok(());
    };
    let socket = tap::socket(&config.site.data_dir, config.section.admin);
    core.supervisor.companion(
        "tap",
        tap::serve(socket, Arc::clone(&core.observer), seams.clone()),
    );
    for inbound in config.section.inbound {
        let listener = listen("sidecar.inbound", inbound.listen, &seams).await?;
        let application = Application {
            listen: inbound.listen,
            address: inbound.target,
            is_strict: inbound.mode == Mode::Strict,
            source: DialSource::Host,
            probes: config.probes.clone(),
        };
        let inbound = Inbound::new(Arc::clone(&core.proxy), application);
        let snapshots = snapshots.clone();
        // The access rules come with the first snapshot.
        let has_rules = async move { snapshots.first().await };
        core.accept("inbound", listener, has_rules, move |stream, client| {
            Ok(Arc::clone(&inbound).serve(stream, client))
        });
    }
    if let Some(address) = config.section.capture {
        let listener = listen("sidecar.capture", address, &seams).await?;
        let capture = Capture::new(snapshots.clone(), own);
        let proxy = Arc::clone(&core.proxy);
        core.accept("capture", listener, ready(()), move |stream, client| {
            let destination = capture.destination(&stream, client)?;
            Ok(Arc::clone(&proxy).serve(stream, client, destination))
        });
    }
    let keys = Arc::clone(&core.proxy.upstream).report_outdated_keys(agent.clone());
    core.supervisor.companion("outdated keys", infallible(keys));
    let reports = Arc::clone(&core.proxy.upstream).report_drains(agent.clone());
    core.supervisor.companion("drain reports", infallible(reports));
    core.supervisor.companion(
        "drill traffic",
        send_traffic(
            Sender::Sidecar(Arc::clone(&core.proxy)),
            drills,
            agent,
            REPORT_MAX_BYTES,
        ),
    );
    let listener_task = listeners::ListenerTask {
        snapshots,
        mirror,
        open: core.proxy.listeners(),
        metrics: core.metrics.clone(),
        has_snapshot,
    };
    // It is set only here, so this cannot fail.
    drop(core.listeners.set(listener_task.open.statuses()));
    core.supervisor.essential("outbound", async move {
        listener_task.run(shutdown.drain(), seams).await
    });
    Ok(core.run().await?)
}
