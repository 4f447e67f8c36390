//! Starts the gateway and connects its parts.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde_json::json;
use tokio::sync::{mpsc, watch};
use tombolo_clusterset::network::Network;
use tombolo_clusterset::peers::link::LinkProfile;
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::startup::{ShutdownPhases, Startup};
use tombolo_daemon::supervise::{SuperviseError, TaskResult, infallible};
use tombolo_daemon::uds::UdsError;
use tombolo_daemon::{Role, Seams, Shutdown};
use tombolo_observability::{Observer, report};
use tombolo_pool::links::LinkSettings;
use tombolo_pool::{Dialler, Pool};
use tombolo_proxy::drill::plan::REPORT_MAX_BYTES;
use tombolo_proxy::drill::{Sender, send_traffic};
use tombolo_proxy::gateway::{Gateway, IDLE_GRACE};
use tombolo_proxy::upstream::Settings;
use tombolo_tunnel::window::Budget;
use tombolo_tunnel::{
    BindError, Endpoint, EndpointConfig, IdentityConfig, Limits, LocalIdentity, LocalIdentityError,
    TransportChoice,
};
use tombolo_wire::local::{
    AgentConnection, ClusterSite, DrillFeed, FileLayout, Interest, NetworkFeed, NetworkFile, SnapshotFeed,
};
use tracing::info;

use super::context::{self, Context};
use super::inbound::Inbound;
use super::listeners::ListenerTask;
use super::load::LoadMeter;
use super::metrics::{Metrics, register_workers};
use super::peers::{INBOUND_QUEUE, Peers};
use super::takeover::Takeover;
use super::{drill, local_server, state};
use crate::config::{Section, Transport};
use crate::listeners::{ListenOn, Listeners as Wanted};

/// Subject of the gateway's certificate within its cluster.
const SUBJECT: &str = "role/gateway";

/// Time between the reset of the last flows and the end of the drain, so that peers get the resets before the
/// process exits.
const DRAIN_MARGIN: Duration = Duration::from_millis(250);

/// How long a drain waits for flows that are still connecting. A further tunnel to a distant cluster takes less.
const CONNECTING_MAX: Duration = Duration::from_secs(1);

/// Configuration of [`run`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The gateway's cluster.
    pub site: ClusterSite,
    /// The `[gateway]` section.
    pub section: Section,
    /// Whether clients of this cluster reach the gateway at gateway ports (Kubernetes) or at the addresses of
    /// the imports.
    pub own_ports: bool,
    /// The cluster's setting for kube-proxy: whether clients prefer local endpoints.
    pub local_first: bool,
    /// Where its sockets are.
    pub layout: FileLayout,
}

/// Why the gateway could not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The admin address cannot be listened on.
    #[error("gateway cannot serve its admin address {address}: {source}; see `admin` under [gateway]")]
    Admin {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The local socket cannot be opened.
    #[error("gateway cannot serve its links: {0}")]
    Links(#[from] UdsError),
    /// The tunnels' address cannot be listened on.
    #[error("gateway cannot accept tunnels: {0}; see `listen` under [gateway]")]
    Tunnels(#[from] BindError),
    /// The gateway has no certificate.
    #[error("gateway has no identity: {0}")]
    Identity(LocalIdentityError),
    /// A task of the gateway failed.
    #[error(transparent)]
    Died(#[from] SuperviseError),
}

/// Serves until the drain of `shutdown` begins, then until all flows have ended or the time for draining is
/// over.
///
/// The gateway is ready once it has an identity, a snapshot, the pods and bound listeners. Peers do not matter for
/// this. In Kubernetes it stays ready during the drain, because kube-proxy would otherwise cut its QUIC
/// tunnels. A terminating pod gets no new ones.
///
/// # Errors
/// [`Error`] names the address or the task.
pub fn run(config: Config, seams: Seams, shutdown: Shutdown) -> Role<Error> {
    Box::pin(serve(config, seams, shutdown))
}

async fn serve(config: Config, seams: Seams, shutdown: Shutdown) -> Result<(), Error> {
    let Config {
        site,
        section,
        own_ports,
        local_first,
        layout,
    } = config;
    let listen_on = if own_ports {
        ListenOn::Own(section.listen.ip())
    } else {
        ListenOn::Imports
    };
    let drain_time = section.drain_time();

    let mut startup = Startup::new("gateway", site.cluster.as_str());
    let [has_identity, has_snapshot, has_pods, is_listening] =
        ["identity", "snapshot", "pods", "listening"].map(|name| startup.block(name));
    let ours = startup.registry().sub_registry_with_prefix("tombolo_gateway");
    let metrics = Metrics::register(ours);
    register_workers(ours);
    let tunnel_metrics = tombolo_tunnel::Metrics::register(ours.sub_registry_with_prefix("tunnel"));

    let receivers = tombolo_proxy::Receivers::register(startup.registry());

    let phases = shutdown_phases(&shutdown, own_ports, drain_time);
    let state: Arc<OnceLock<state::Reader>> = Arc::default();
    let observer = Observer::of_gateway(site.cluster.clone());
    let started: Arc<OnceLock<Arc<Gateway>>> = Arc::default();
    answer_about_calls(&mut startup, &observer, &started);

    let socket = layout.gateway_socket(&site);
    let takeover = Takeover::ask(&socket, &seams).await;
    let handover = startup.handover();
    let listener = takeover
        .listen(&seams, || seams.network.listen(section.admin))
        .await;
    let listener = listener.map_err(|source| Error::Admin {
        address: section.admin,
        source,
    })?;
    let mut supervisor = startup.supervise(listener, phases, &seams, state::late(Arc::clone(&state)));
    let links_socket = takeover
        .listen(&seams, || seams.network.listen_local(socket.clone()))
        .await?;

    let agent_socket = layout.agent_socket(&site, tombolo_wire::local::Role::Gateway);
    let agent = AgentConnection::local(&agent_socket, Arc::clone(&seams.network));
    let snapshots = follow_snapshots(&agent, &site, &layout, &seams).await;
    let drills = DrillFeed::start(&agent, seams.clone());
    let pods = follow_network(&agent, layout.network_file(&site, &seams), own_ports, &seams).await;
    supervisor.companion("pods", mark_ready_with(pods.receiver(), has_pods));

    let identity = identity_config(&site, &agent, &snapshots);
    let identity = match LocalIdentity::start(identity, seams.clone(), shutdown.clone()).await {
        Ok(identity) => identity,
        Err(LocalIdentityError::ShutDown) => return Ok(()),
        Err(error) => return Err(Error::Identity(error)),
    };
    has_identity.mark_ready();

    let reports = Arc::new(watch::Sender::default());
    let (links_changed, links) = watch::channel(Arc::default());
    let pool = Pool::new(seams.clone());
    let budget = Budget::new(section.buffer_bytes());
    let settings = Settings {
        cluster: site.cluster.clone(),
        locality: site.locality.clone(),
        seams: seams.clone(),
        shutdown: shutdown.clone(),
        identity: identity.clone(),
        snapshots: snapshots.clone(),
        links,
        pods: Some(pods.receiver()),
        tunnels: Arc::new(pool.clone()),
        metrics: Arc::new(metrics.clone()),
        observer,
        receivers,
        budget: Some(Arc::clone(&budget)),
        own: None,
        pod: Vec::new(),
        local_first,
    };

    let proxy = Gateway::new(settings, context::FLOWS_MAX, context::FLOWS_PER_SOURCE);
    let context = Arc::new(Context {
        site,
        transport: section.transport,
        seams: seams.clone(),
        shutdown: shutdown.clone(),
        snapshots,
        links: links_changed.subscribe(),
        reports: reports.subscribe(),
        pool: pool.clone(),
        metrics,
        proxy: Arc::clone(&proxy),
    });

    let open = proxy.listeners(own_ports);
    // They are set only here, so this cannot fail.
    drop(started.set(Arc::clone(&proxy)));
    drop(state.set(state::reader(Arc::clone(&context), open.statuses())));

    let (inbound, inbound_tunnels) = mpsc::channel(INBOUND_QUEUE);
    let handler = Arc::new(Inbound {
        context: Arc::clone(&context),
        tunnels: inbound,
    });

    let endpoint = EndpointConfig {
        metrics: tunnel_metrics,
        shared_budget: Some(budget),
        waits_for_udp: takeover.has_predecessor,
        ..endpoint_config(&context.site, &section, own_ports)
    };
    let listen = endpoint.listen;
    let bind = || Endpoint::bind(endpoint.clone(), identity.clone(), seams.clone(), handler.clone());
    let endpoint = takeover.listen(&seams, bind).await?;
    info!(address = ?endpoint.local_addr(), section.outbound_only, "accepting tunnels");

    let peers = Peers {
        context: Arc::clone(&context),
        endpoint: endpoint.clone(),
        dialler: Dialler::new(pool, endpoint.clone(), link_settings(&section)),
        meter: LoadMeter::default(),
        inbound: inbound_tunnels,
        reports: Arc::clone(&reports),
        links: links_changed,
    };
    supervisor.essential("links", peers.run());

    let published = Arc::new(watch::channel(Arc::default()).0);
    let local = local_server::serve(
        links_socket,
        listen,
        reports,
        Arc::clone(&published),
        shutdown,
        handover,
    );
    supervisor.companion("local server", local);

    supervisor.companion("proxy", infallible(Arc::clone(&proxy).run()));
    let reports = Arc::clone(&proxy.upstream).report_drains(agent.clone());
    supervisor.companion("drain reports", infallible(reports));

    let listener_task = ListenerTask {
        context: Arc::clone(&context),
        listeners: Wanted::new(listen_on),
        open,
        published,
        has_snapshot,
        is_listening,
    };
    supervisor.essential("listeners", listener_task.run());

    let cuts = drill::apply_cuts(Arc::clone(&context), drills.clone(), endpoint.clone());
    supervisor.essential("drill cuts", cuts);
    supervisor.essential(
        "drill traffic",
        send_traffic(Sender::Gateway(proxy), drills, agent, REPORT_MAX_BYTES),
    );

    supervisor.essential("tunnels", drain(context, endpoint, drain_time, own_ports));
    supervisor.run_until_shutdown().await.map(drop)?;
    Ok(())
}

/// With `own_ports`, the gateway stays ready while it drains.
fn shutdown_phases(shutdown: &Shutdown, own_ports: bool, drain_time: Duration) -> ShutdownPhases {
    ShutdownPhases {
        unready: if own_ports {
            Shutdown::new(drain_time)
        } else {
            shutdown.clone()
        },
        work: shutdown.clone(),
    }
}

/// Adds the pages `/calls` and `/traffic` to the admin server.
fn answer_about_calls(
    startup: &mut Startup,
    observer: &Arc<Observer>,
    started: &Arc<OnceLock<Arc<Gateway>>>,
) {
    let counting = Arc::clone(observer);
    let reporting = Arc::clone(started);
    startup.answer("/calls", move || json!(counting.counted_calls()));
    startup.answer(report::PATH, move || {
        json!(reporting.get().map(|proxy| proxy.traffic()).unwrap_or_default())
    });
}

async fn follow_snapshots(
    agent: &AgentConnection,
    site: &ClusterSite,
    layout: &FileLayout,
    seams: &Seams,
) -> SnapshotFeed {
    // The gateway checks the access rules of endpoints without a sidecar.
    let interest = Interest {
        policies: true,
        ..Interest::default()
    };
    let file = layout.snapshot_file(site, seams);

    SnapshotFeed::start_with_file(agent, site.cluster.clone(), interest, file, seams.clone()).await
}

/// Outside Kubernetes there are no NetworkPolicies, so flows need not wait for the agent.
async fn follow_network(
    agent: &AgentConnection,
    file: Option<NetworkFile>,
    is_in_kubernetes: bool,
    seams: &Seams,
) -> NetworkFeed {
    let stored = match &file {
        Some(file) => file.load().await,
        None => None,
    };
    let first = stored.or_else(|| (!is_in_kubernetes).then(Network::default));

    NetworkFeed::start(agent, first, file, seams.clone())
}

async fn mark_ready_with(mut network: watch::Receiver<Option<Arc<Network>>>, blocker: Blocker) -> TaskResult {
    network.wait_for(Option::is_some).await?;
    blocker.mark_ready();
    std::future::pending().await
}

fn identity_config(site: &ClusterSite, agent: &AgentConnection, snapshots: &SnapshotFeed) -> IdentityConfig {
    IdentityConfig {
        cluster: site.cluster.clone(),
        subject: SUBJECT.to_owned(),
        agent: agent.clone(),
        token: None,
        cache_dir: site.data_dir.join("leaf").join("gateway"),
        snapshots: snapshots.receiver(),
    }
}

fn endpoint_config(site: &ClusterSite, section: &Section, is_in_pod: bool) -> EndpointConfig {
    // Sidecars in pods reach other clusters only through this listener.
    let listen = (!section.outbound_only || is_in_pod).then_some(section.listen);

    EndpointConfig {
        profile: LinkProfile::from(section.profile),
        reset_after: Duration::from_secs(section.reset_after_seconds),
        limits: Limits {
            budget: section.buffer_bytes(),
            ..Limits::default()
        },
        ..EndpointConfig::gateway(site.cluster.clone(), listen)
    }
}

fn link_settings(section: &Section) -> LinkSettings {
    LinkSettings {
        outbound_only: section.outbound_only,
        transport: transport_choice(section.transport),
        reset_after: Duration::from_secs(section.reset_after_seconds),
        tunnels_max: usize::try_from(section.tunnels_max).unwrap_or(usize::MAX),
        ..LinkSettings::default()
    }
}

fn transport_choice(transport: Transport) -> TransportChoice {
    match transport {
        Transport::Auto => TransportChoice::Auto,
        Transport::Quic => TransportChoice::Quic,
        Transport::H2 => TransportChoice::H2,
    }
}

/// After the drain begins, waits for the flows of the tunnels, and resets them at the deadline.
async fn drain(
    context: Arc<Context>,
    endpoint: Endpoint,
    max_time: Duration,
    has_kube_proxy: bool,
) -> TaskResult {
    context.shutdown.drain().await;
    let now = context.seams.clock.now();
    let process_ends = context.shutdown.deadline().unwrap_or(now);
    let deadline = (now + max_time)
        .min(process_ends.checked_sub(DRAIN_MARGIN).unwrap_or(now))
        .max(now);

    // A draining tunnel opens no flow, so accepted clients go first. Kept connections may send one more request before
    // they move to another replica. Without kube-proxy, the next process waits for the address of the tunnels instead.
    let last_request = if has_kube_proxy { now + IDLE_GRACE } else { now };
    tokio::time::sleep_until(deadline.min(last_request)).await;
    let limit = deadline.min(last_request + CONNECTING_MAX);
    if tokio::time::timeout_at(limit, context.proxy.until_connected())
        .await
        .is_err()
    {
        info!("the drain begins, although some flows are not connected yet");
    }

    let drained = endpoint.drain(deadline).await;
    info!(ended = drained.ended, reset = drained.reset, "tunnels drained");
    Ok(())
}
