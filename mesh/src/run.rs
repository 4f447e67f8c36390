//! Configuration and start.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::watch;
use tombolo_clusterset::{Snapshot, mesh::confirmation};
use tombolo_daemon::connection_limit::ConnectionLimit;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_daemon::startup::Startup;
use tombolo_daemon::supervise::{SuperviseError, TaskResult, infallible};
use tombolo_daemon::{Role, Seams, Shutdown};
use tombolo_observability::report;
use tombolo_trust::{Permit, Subject, server_config_optional_client};
use tombolo_tunnel::{IdentityConfig, LocalIdentity, LocalIdentityError};
use tombolo_wire::listen::{Connection, Counters, Limits, incoming};
use tombolo_wire::local::{
    AgentConnection, ClusterSite, DrillFeed, Interest, LinksFeed, POD_REQUEST_MAX, Sidecars, SnapshotFeed,
};
use tombolo_wire::v1::agent_server::AgentServer;
use tombolo_wire::v1::drain_reports_server::DrainReportsServer;
use tombolo_wire::v1::mesh_server::MeshServer;
use tombolo_wire::v1::nodes_server::NodesServer;
use tombolo_wire::v1::token_keys_server::TokenKeysServer;

use crate::calls::CallReports;
use crate::confirmations::Confirmations;
use crate::server::SidecarServer;
use crate::view::View;
use crate::{links, webhook};

/// Limits for the sidecars of a cluster with 10,000 pods. A single process can serve all of them while others restart.
const LIMITS: Limits = Limits {
    connections: 12_000,
    // All pods of a node may arrive from one address.
    connections_per_source: 2_000,
    // Pods of one service account share an identity.
    connections_per_identity: 12_000,
    handshakes: 512,
    handshakes_per_source: 256,
    handshake_timeout: Duration::from_secs(5),
    anonymous: 2_000,
    anonymous_per_source: 500,
    anonymous_lifetime: Duration::from_secs(30),
    authenticated_lifetime: None,
};

/// Streams of one sidecar: snapshots, drills, links, a certificate, and the same again while it reconnects.
const STREAMS_MAX: u32 = 16;

/// Calls of one sidecar that wait for an answer.
const CALLS_MAX: usize = 16;

/// Certificates that are being issued at the same time, in all and for one source address. All pods of a node may have the same
/// source address.
const ISSUING_MAX: usize = 512;
const ISSUING_PER_SOURCE: usize = 64;

/// Calls of node agents at the same time. Each agent has one that waits, and sometimes a report.
const NODE_CALLS_MAX: usize = 1_500;
const NODE_CALLS_PER_SOURCE: usize = 8;

/// Shortest interval between two views. Changes that follow each other closely reach the sidecars together.
const VIEW_EVERY: Duration = Duration::from_millis(500);

/// Interval of HTTP/2 pings to idle sidecars, and the timeout of their replies. They find pods that ended without closing their
/// connection.
const PING_EVERY: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Time for the sidecars to close their connections after their streams have ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// `[mesh]` of `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Section {
    /// Address for sidecars in pods.
    pub listen: SocketAddr,
    /// Address of `/livez`, `/readyz`, `/metrics` and `/state`.
    pub admin: SocketAddr,
    /// The webhook for new pods. None if an admission policy adds the sidecars.
    pub webhook: Option<webhook::Section>,
}

/// Configuration of [`run`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The cluster.
    pub site: ClusterSite,
    /// `agent.mesh_socket`: where the agent serves this process.
    pub socket: PathBuf,
    /// Where the gateway of the same pod serves its links.
    pub gateway_socket: PathBuf,
    /// The `[mesh]` section.
    pub section: Section,
}

/// Why the process could not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An address cannot be bound.
    #[error("{what}: {source}")]
    Listen {
        /// Name of the setting.
        what: &'static str,
        /// The operating system's error, with the address.
        source: io::Error,
    },
    /// The process has no identity.
    #[error(transparent)]
    Identity(#[from] LocalIdentityError),
    /// An essential task failed.
    #[error(transparent)]
    Supervise(#[from] SuperviseError),
}

/// Runs the process until `shutdown` has drained. It is ready once it has an identity and a snapshot.
///
/// # Errors
/// [`Error`] if it cannot start, or if an essential task fails.
pub fn run(config: Config, seams: Seams, shutdown: Shutdown) -> Role<Error> {
    Box::pin(serve(config, seams, shutdown))
}

async fn serve(config: Config, seams: Seams, shutdown: Shutdown) -> Result<(), Error> {
    let Config {
        site,
        socket,
        gateway_socket,
        section,
    } = config;
    let mut startup = Startup::new("mesh", site.cluster.as_str());
    let has_identity = startup.block("identity");
    let has_snapshot = startup.block("snapshot");
    let calls = CallReports::new();
    let (views, newest) = watch::channel(None::<Arc<View>>);
    let reported = calls.clone();
    let view = newest.clone();
    let started_unix = unix_ms(seams.clock.wall()) / 1_000;
    startup.answer("/calls", move || {
        json!(reported.calls(view.borrow().as_ref().map(|view| &view.snapshot), started_unix))
    });
    let reported = calls.clone();
    let view = newest.clone();
    let cluster = site.cluster.clone();
    startup.answer(report::PATH, move || {
        json!(reported.traffic(cluster.clone(), view.borrow().as_deref()))
    });
    let confirmations = Arc::<Mutex<Confirmations>>::default();
    let confirmed = Arc::clone(&confirmations);
    let clock = Arc::clone(&seams.clock);
    startup.answer(confirmation::PATH, move || {
        json!(confirmed.lock().recent(clock.now().into_std()))
    });
    let counters = register(startup.registry().sub_registry_with_prefix("tombolo_mesh"));
    let everything = Interest {
        policies: true,
        cluster_services: true,
        ..Interest::default()
    };
    let agent = AgentConnection::local(&socket, Arc::clone(&seams.network));
    let snapshots = SnapshotFeed::start(&agent, site.cluster.clone(), everything, seams.clone());
    let drills = DrillFeed::with_http_faults(&agent, &Interest::default(), seams.clone());
    let shown = snapshots.clone();
    let state = Arc::new(move || {
        let snapshot = shown.current();
        json!({
            "revision": snapshot.as_ref().map(|snapshot| snapshot.version.revision),
            "fresh": snapshot.as_ref().is_some_and(|snapshot| snapshot.fresh),
            "services": snapshot.as_ref().map(|snapshot| snapshot.services.len()),
            "policies": snapshot.as_ref().map(|snapshot| snapshot.policies.len()),
        })
    });
    let listen = async |what, address| {
        let listener = seams.network.listen(address).await;
        listener.map_err(|source| Error::Listen { what, source })
    };
    let admin = listen("mesh.admin", section.admin).await?;
    let mut supervisor = startup.supervise(admin, shutdown.clone(), &seams, state);
    let identity = IdentityConfig {
        cluster: site.cluster.clone(),
        subject: "role/mesh".to_owned(),
        agent: agent.clone(),
        token: None,
        // The agent's data directory holds its signing key, and is not mounted here.
        cache_dir: socket.with_file_name("leaf"),
        snapshots: snapshots.receiver(),
    };
    let identity = match LocalIdentity::start(identity, seams.clone(), shutdown.clone()).await {
        Ok(identity) => identity,
        Err(LocalIdentityError::ShutDown) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    has_identity.mark_ready();

    let cluster = site.cluster.clone();
    let permit = Permit::custom(
        "a workload of this cluster",
        move |id| matches!(id.subject(), Subject::Workload { cluster: own, .. } if *own == cluster),
    );
    let tls = server_config_optional_client(
        Arc::clone(identity.trust()),
        Arc::clone(identity.certs()),
        permit,
        &[b"h2"],
    );
    let listener = listen("mesh.listen", section.listen).await?;
    let clock = Arc::clone(&seams.clock);
    let (connections, accept) = incoming(
        listener,
        tls,
        LIMITS,
        counters,
        Arc::clone(&clock),
        shutdown.clone(),
    );
    supervisor.essential("accept", infallible(accept));
    let prepare = prepare_views(snapshots.receiver(), views);
    supervisor.companion("views", infallible(prepare));
    let gateway = LinksFeed::until_drain(&gateway_socket, seams.clone());
    let (reported, links) = watch::channel(Arc::default());
    let report = links::report(gateway.receiver(), reported, Arc::clone(&clock));
    supervisor.companion("links", infallible(report));
    let server = SidecarServer {
        links,
        snapshots: snapshots.clone(),
        views: newest,
        calls,
        confirmations,
        is_ending: watch::channel(true).1,
        drills,
        agent,
        clock,
        issuing: ConnectionLimit::new(ISSUING_MAX, ISSUING_PER_SOURCE),
        node_calls: ConnectionLimit::new(NODE_CALLS_MAX, NODE_CALLS_PER_SOURCE),
        sidecars: Sidecars::default(),
        sender: Arc::default(),
    };
    supervisor.essential("sidecars", serve_sidecars(server, connections, shutdown.clone()));
    if let Some(section) = section.webhook {
        let listener = listen("mesh.webhook.listen", section.listen).await?;
        let settings = webhook::settings_of(snapshots.clone(), section.service.clone());
        let webhook = webhook::serve(listener, section, settings, seams.clone(), shutdown.clone());
        supervisor.essential("webhook", infallible(webhook));
    }
    supervisor.companion("snapshot", async move {
        if snapshots.first().await.is_some() {
            has_snapshot.mark_ready();
        }
        std::future::pending().await
    });
    // The supervisor has already logged the tasks that missed the deadline.
    let _ = supervisor.run_until_shutdown().await?;
    Ok(())
}

/// Serves sidecars until the drain begins. While the agent is away, this process has no news for them. So it sends them away too, and
/// they connect to another pod.
async fn serve_sidecars(
    mut server: SidecarServer,
    mut connections: impl Stream<Item = io::Result<Connection>> + Unpin,
    shutdown: Shutdown,
) -> TaskResult {
    let agent = server.snapshots.clone();
    loop {
        tokio::select! {
            biased;
            () = shutdown.drain() => return Ok(()),
            () = agent.wait_until_connected() => {}
            Some(refused) = connections.next() => {
                drop(refused);
                continue;
            }
        }
        let (ending, mut is_ending) = watch::channel(false);
        server.is_ending = is_ending.clone();
        // The server must not own this future: it stops polling its signal when `connections` ends, which the drain causes too.
        let end = async {
            tokio::select! {
                () = shutdown.drain() => {}
                () = agent.wait_until_away() => tracing::warn!("the agent is away; closing the connections of sidecars"),
            }
            ending.send_replace(true);
            tokio::time::sleep(CLOSE_TIMEOUT).await;
        };
        let serving = tonic::transport::Server::builder()
            .http2_keepalive_interval(Some(PING_EVERY))
            .http2_keepalive_timeout(Some(PING_TIMEOUT))
            .max_concurrent_streams(STREAMS_MAX)
            .concurrency_limit_per_connection(CALLS_MAX)
            .add_service(MeshServer::new(server.clone()).max_decoding_message_size(POD_REQUEST_MAX))
            .add_service(AgentServer::new(server.clone()).max_decoding_message_size(POD_REQUEST_MAX))
            .add_service(DrainReportsServer::new(server.clone()).max_decoding_message_size(POD_REQUEST_MAX))
            .add_service(NodesServer::new(server.clone()).max_decoding_message_size(POD_REQUEST_MAX))
            .add_service(TokenKeysServer::new(server.clone()).max_decoding_message_size(POD_REQUEST_MAX))
            .serve_with_incoming_shutdown(&mut connections, async {
                drop(is_ending.wait_for(|is_ending| *is_ending).await);
            });
        tokio::select! {
            served = serving => served?,
            () = end => {}
        }
    }
}

/// Prepares each new snapshot for the sidecars.
async fn prepare_views(
    mut snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    views: watch::Sender<Option<Arc<View>>>,
) {
    let mut last: Option<Arc<View>> = None;
    while snapshots.changed().await.is_ok() {
        let Some(snapshot) = snapshots.borrow_and_update().clone() else {
            continue;
        };
        let view = Arc::new(View::new(&snapshot, last.as_deref()));
        last = Some(Arc::clone(&view));
        views.send_replace(Some(view));
        tokio::time::sleep(VIEW_EVERY).await;
    }
    std::future::pending().await
}

fn register(registry: &mut prometheus_client::registry::Registry) -> Counters {
    let counters = Counters::default();
    registry.register(
        "handshakes_failed",
        "TLS handshakes of sidecars that failed",
        counters.handshakes_failed.clone(),
    );
    registry.register(
        "connections_refused",
        "Connections of sidecars that a limit refused",
        counters.connections_refused.clone(),
    );
    counters
}
