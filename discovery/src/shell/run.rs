//! The agent's process: restores the stored state, starts the tasks, and shuts them down in order.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tombolo_clusterset::Snapshot;
use tombolo_daemon::Role;
use tombolo_daemon::address::HostPort;
use tombolo_daemon::lookup::NameCache;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_daemon::startup::{ShutdownPhases, Startup};
use tombolo_daemon::supervise::{Supervisor, TaskResult};
use tombolo_wire::local::{
    ClusterSite, FileLayout, LinksFeed, ListenersFeed, NetworkServer, Sidecars, VIEW_PATH,
};
use tombolo_wire::v1;
use tonic::transport::Channel;

use super::advertised::report_unresolved;
use super::agent::{Agent, Blockers, Files, StoredLoads};
use super::background::{
    check_lagging_leaves, collect_problems, renew_intermediate, renew_own_leaf, report_drills,
};
use super::caller_reports::{self, CallerReporter};
use super::directory::{Directory, POLICIES_FILE};
use super::drain_reports::DrainReporter;
use super::error::Error;
use super::identity::{self, ClusterIdentity, MachineTie, Membership};
use super::key_sets::{self, KEYS_FILE, KeyFetcher, KeyServer};
use super::known_brokers::known_brokers;
use super::local_server::{LocalServer, MAX_QUESTIONS, MAX_REPORTS};
use super::metrics::{ImportMetrics, Metrics};
use super::platform::{Attachment, Leadership, MAX_PLATFORM_EVENTS, Platform, PodTokens, Source};
use super::restore::{restore, restore_vips};
use super::role_server::RoleServer;
use super::state_store::{StateWriter, load_after_restore, load_unless_a_broker_answers};
use super::sync::{Session, TrustAck};
use crate::addresses::Addresses;
use crate::config::{Config, PlatformSection, Section};
use crate::publish::Publisher;
use crate::reconcile::{Reconciler, Setup};

/// Capacity of the queue from the broker session to the agent's loop. A full sync of a large clusterset has more messages; the
/// session then stops reading, so the broker slows down.
const INBOX: usize = 1_024;

/// Runs the agent of one cluster until the drain requested by `requested` is complete.
///
/// The platform drains first, while everything else still works. For example, it removes the EndpointSlices that send clients to
/// this pod's gateway. Then the other tasks drain and `agent.sock` closes, which makes a gateway beside this agent drain too.
///
/// # Errors
/// [`Error`] names the problem, its place and the remedy.
pub fn run(config: Config, source: Source, seams: Seams, requested: Shutdown) -> Role<Error> {
    Box::pin(serve(config, source, seams, requested))
}

async fn serve(config: Config, source: Source, seams: Seams, requested: Shutdown) -> Result<(), Error> {
    // Begins after the platform has drained, and inherits the deadline of `requested`. So it needs no grace period.
    let shutdown = Shutdown::new(Duration::ZERO);
    let StartState {
        site,
        section,
        layout,
        identity,
        membership,
        advertised,
        platform,
        gateway,
        reconciler,
    } = prepare(config, source, &seams).await?;

    let mut startup = Startup::new("agent", site.cluster.as_str());
    let metrics = Metrics::new(startup.registry());
    let blockers = Blockers::new(startup.readiness());
    let socket_ready = startup.block("local-socket");

    let (snapshot_sender, snapshots) = watch::channel(None);
    let imports = ImportMetrics(snapshots.clone());
    startup.registry().register_collector(Box::new(imports));

    let (drill_sender, drill) = watch::channel(None);
    let (export_changes_sender, export_changes) = watch::channel(0);
    let (description_sender, description) = watch::channel(reconciler.description());
    let removed = reconciler.watch().current().removed_brokers.clone();
    let (removed_sender, removed_brokers) = watch::channel(Arc::new(removed));
    let unknown_intermediate = Arc::new(Notify::new());
    let (trust_sender, trust_ack) = watch::channel(TrustAck::default());
    let trust_sender = Arc::new(trust_sender);
    let (incarnation_sender, incarnation) = watch::channel(reconciler.watch().current().incarnation);
    let abandon_broker = Arc::new(Notify::new());
    let (channel_sender, channel) = watch::channel(None);
    let (no_publisher_sender, no_publisher) = watch::channel(false);
    let (superseded_sender, superseded) = watch::channel(false);
    let (to_agent, from_broker) = mpsc::channel(INBOX);
    let (event_sender, platform_events) = mpsc::channel(MAX_PLATFORM_EVENTS);
    let (reports, reports_queue) = mpsc::channel(MAX_REPORTS);
    let (questions, questions_queue) = mpsc::channel(MAX_QUESTIONS);
    let publisher = Arc::new(Mutex::new(Publisher::default()));

    // Only a platform that assigns addresses needs the gateway's links and listeners.
    let links = gateway
        .as_deref()
        .map(|socket| LinksFeed::start(socket, seams.clone()));
    let listeners = gateway
        .as_deref()
        .map(|socket| ListenersFeed::start(socket, seams.clone()));
    let gateway_listeners = match &listeners {
        Some(listeners) => listeners.receiver(),
        None => watch::channel(Arc::default()).1,
    };
    let leadership = Leadership::new();
    let leading = leadership.watch();
    let _keep_open = leadership.keep_open();
    let (view_sender, view) = watch::channel(None);
    let (problems_sender, platform_problems) = watch::channel(Vec::new());
    let (all_problems, problems) = watch::channel(Vec::new());
    let (pods_sender, pods) = watch::channel(None);
    let attachment = Attachment {
        site: site.clone(),
        events: event_sender,
        view,
        drill: drill.clone(),
        leadership,
        identity_changed: identity.changes(),
        gateway_listeners,
        pods: pods_sender,
        readiness: startup.readiness().clone(),
        problems: problems_sender,
    };
    let pod_tokens = platform.pod_tokens();
    let state_store = platform.state_store();
    let platform = platform.start(attachment, startup.registry(), seams.clone(), requested.clone());

    let admin_listener = seams.network.listen(section.admin).await.map_err(Error::Admin)?;
    let socket = seams.network.listen_local(site.agent_socket()).await?;
    let state = state_of(
        snapshots.clone(),
        Arc::clone(&publisher),
        superseded,
        leading.clone(),
    );
    let phases = ShutdownPhases {
        unready: requested.clone(),
        work: shutdown.clone(),
    };

    let sidecars = Sidecars::default();
    let callers = CallerReporter::new(seams.clone());
    let drains = DrainReporter::new(snapshots.clone(), callers.clone());
    let move_reports = drains.moves.clone();
    startup
        .registry()
        .register_collector(Box::new(move_reports.clone()));
    let caller_sources = caller_reports::Sources {
        snapshots: snapshots.clone(),
        drill: drill.clone(),
        broker: channel.clone(),
        has_kube_proxy: gateway.is_some(),
    };
    let (keys, outdated_keys) = KeyServer::new();
    let local = LocalServer {
        drains: drains.clone(),
        keys,
        pods: NetworkServer(pods),
        snapshots: snapshots.clone(),
        drill: drill.clone(),
        sidecars: sidecars.clone(),
        identity: Arc::clone(&identity),
        leaf_ttl: section.leaf_ttl(),
        trust_ack: Arc::clone(&trust_sender),
        reports: reports.clone(),
        questions,
        problems: problems.clone(),
        seams: seams.clone(),
        metrics: metrics.clone(),
    };
    let viewed = local.clone();
    let table = links.as_ref().map(LinksFeed::receiver);
    startup.answer_bytes(VIEW_PATH, move || {
        let links = table.as_ref().map(|table| Arc::clone(&table.borrow()));
        viewed.clone().view(links.unwrap_or_default())
    });
    let mut tasks = startup.supervise(admin_listener, phases, &seams, state);
    let mesh = section.mesh_socket.clone().zip(pod_tokens);
    for (server, path) in role_servers(&local, &site, &layout, mesh) {
        let serving = server.serve(seams.network.listen_local(path).await?, shutdown.clone());
        tasks.essential("role-server", async move { Ok(serving.await?) });
    }
    let draining = shutdown.clone();
    tasks.essential(
        "local-server",
        async move { Ok(local.serve(socket, draining).await?) },
    );
    socket_ready.mark_ready();

    tasks.essential("platform", run_platform(platform, requested, shutdown.clone()));

    let known = known_brokers(&membership, &section.configured_brokers());
    let (brokers_sender, wanted) = watch::channel(known);
    let brokers = start_lookups(&mut tasks, "broker-names", wanted, NameCache::default());
    let (_fixed_list, wanted) = watch::channel(advertised.list.clone());
    let configured = advertised.list;
    let advertised = start_lookups(&mut tasks, "gateway-names", wanted, advertised.resolved);

    let session = Session {
        seams: seams.clone(),
        identity: Arc::clone(&identity),
        site: site.clone(),
        description,
        publisher: Arc::clone(&publisher),
        to_agent,
        export_changes,
        leading: leading.clone(),
        brokers,
        removed_brokers,
        unknown_intermediate: Arc::clone(&unknown_intermediate),
        drill,
        trust_ack,
        incarnation,
        no_publisher,
        abandon_broker: Arc::clone(&abandon_broker),
        channel: channel_sender,
        problems,
        metrics: metrics.clone(),
        superseded: superseded_sender,
    };
    tasks.essential("broker-session", until_drain(shutdown.clone(), session.run()));
    tasks.essential(
        "drain-reports",
        until_drain(shutdown.clone(), drains.run(channel.clone())),
    );
    tasks.essential(
        "caller-reports",
        until_drain(shutdown.clone(), callers.run(caller_sources)),
    );
    let renewal = renew_intermediate(
        Arc::clone(&identity),
        channel.clone(),
        leading.clone(),
        Arc::clone(&trust_sender),
        unknown_intermediate,
        seams.clone(),
    );
    tasks.essential("intermediate", until_drain(shutdown.clone(), renewal));
    start_background_tasks(
        &mut tasks,
        &identity,
        reports_queue,
        channel,
        &trust_sender,
        &seams,
    );

    let keys_file = site.data_dir.join(KEYS_FILE);
    let (key_sets_sender, key_sets) = watch::channel(key_sets::load(&keys_file, &seams).await);
    let (key_sources, sources) = watch::channel(Default::default());
    let (key_problems_sender, key_problems) = watch::channel(Vec::new());
    let fetcher = KeyFetcher {
        file: keys_file,
        sources,
        outdated: outdated_keys,
        key_sets: key_sets_sender,
        problems: key_problems_sender,
        seams: seams.clone(),
    };
    tasks.essential("token-keys", until_drain(shutdown.clone(), fetcher.run()));
    let (states_sender, states) = watch::channel(None);
    let (store_problems_sender, store_problems) = watch::channel(Vec::new());
    if let Some(store) = state_store.clone() {
        let writer = StateWriter {
            store,
            cluster: site.cluster.clone(),
            states,
            snapshots,
            problems: store_problems_sender,
            seams: seams.clone(),
        };
        tasks.essential(
            "stored-state",
            until_drain(shutdown.clone(), writer.run(leading.clone())),
        );
    } else {
        drop(states);
    }
    let trust_domain = identity.trust_domain().to_string();
    let earlier = load_after_restore(state_store.clone(), site.cluster.clone(), trust_domain.clone());
    let stored = load_unless_a_broker_answers(state_store, site.cluster.clone(), trust_domain);
    let (files, mut sources) = Files::start(
        &site.data_dir,
        Arc::clone(&identity),
        &mut tasks,
        &metrics,
        &seams,
    );
    let (name_problems_sender, name_problems) = watch::channel(Vec::new());
    let reporting = report_unresolved(configured, advertised.clone(), name_problems_sender);
    tasks.essential("unresolved-names", until_drain(shutdown.clone(), reporting));

    let (lost_restrictions, restore_problems) = watch::channel(Vec::new());
    let (moves_sender, moves) = watch::channel(Default::default());
    let (move_problems_sender, move_problems) = watch::channel(Vec::new());
    let publishing = move_reports.run(moves_sender, move_problems_sender);
    tasks.essential("moves", until_drain(shutdown.clone(), publishing));
    sources.push(move_problems);
    sources.splice(
        ..0,
        [
            platform_problems,
            key_problems,
            store_problems,
            restore_problems,
            name_problems,
        ],
    );
    let collecting = collect_problems(sources, all_problems);
    tasks.essential("problems", until_drain(shutdown.clone(), collecting));

    let agent = Agent {
        reconciler,
        site,
        identity,
        membership,
        files,
        publisher,
        snapshots: snapshot_sender,
        drill: drill_sender,
        sidecars,
        reports,
        states: states_sender,
        views: view_sender,
        export_changes: export_changes_sender,
        description: description_sender,
        leading,
        brokers: brokers_sender,
        configured_brokers: section.configured_brokers(),
        removed_brokers: removed_sender,
        advertised,
        lost_restrictions,
        trust_ack: trust_sender,
        incarnation: incarnation_sender,
        no_publisher: no_publisher_sender,
        abandon_broker,
        key_sources,
        key_sets,
        moves,
        blockers,
        metrics,
        seams,
    };
    let links = links.as_ref().map(LinksFeed::receiver);
    tasks.essential(
        "agent",
        agent.run(
            platform_events,
            from_broker,
            questions_queue,
            links,
            StoredLoads {
                without_brokers: stored,
                after_restore: earlier,
            },
            shutdown,
        ),
    );
    // The supervisor has already logged the tasks that missed the deadline.
    let _ = tasks.run_until_shutdown().await?;
    Ok(())
}

/// Everything the agent needs before its tasks start.
struct StartState {
    site: ClusterSite,
    section: Section,
    layout: FileLayout,
    identity: Arc<ClusterIdentity>,
    membership: Membership,
    advertised: OwnGateways,
    platform: Box<dyn Platform>,
    /// Socket of the gateway beside this agent. None if the platform does not need it.
    gateway: Option<PathBuf>,
    reconciler: Reconciler,
}

/// `gateway.advertise`, with the first answers for its names.
struct OwnGateways {
    list: Vec<HostPort>,
    resolved: NameCache,
}

/// Loads the identity and the state of an earlier process.
async fn prepare(config: Config, source: Source, seams: &Seams) -> Result<StartState, Error> {
    let Config {
        site,
        section,
        gateways,
        layout,
        has_health_path,
    } = config;
    let data_dir = site.data_dir.clone();
    if section.directory().is_some() {
        MachineTie::on_host(&data_dir).claim(&site.cluster)?;
    }
    let identity = ClusterIdentity::load(&data_dir, &site.cluster, seams.clone())?;
    let identity = Arc::new(match &source {
        Source::Directory { .. } => identity,
        Source::Platform(_) => identity.with_replicas(section.leaf_ttl()),
    });
    let membership = identity::load_membership(&data_dir, seams).await?;
    let brokers = known_brokers(&membership, &section.configured_brokers());
    if let Some(join) = section
        .join()
        .filter(|join| join.root.trust_domain.as_str() != membership.trust_domain)
    {
        tracing::warn!(
            trust_domain = membership.trust_domain,
            root = %join.root,
            "`join.root` names another clusterset, but this cluster stays in its own; to move it, run `tombolo leave` first"
        );
    }

    // Otherwise each start would withdraw the gateways for a moment.
    let mut resolved = NameCache::default();
    resolved.refresh(&gateways).await;
    tracing::info!(
        cluster = %site.cluster, network = %site.network, ?brokers, platform = ?section.platform, ?gateways, "starting the agent"
    );
    let (platform, addresses): (Box<dyn Platform>, _) = match source {
        Source::Directory { manifests, ranges } => (
            Box::new(Directory {
                manifests,
                policies: data_dir.join(POLICIES_FILE),
            }),
            Addresses::from(restore_vips(&data_dir, ranges, seams).await?),
        ),
        Source::Platform(platform) => (platform, Addresses::from_platform()),
    };

    let restored = restore(&data_dir, &site.cluster, identity.trust_domain().as_str(), seams).await?;
    if let Some(own) = restored.watch.current().members.get(&site.cluster) {
        resolved.assume(&gateways, &own.gateways);
    }
    let now = unix_ms(seams.clock.wall());
    let gateway = addresses.is_from_platform().then(|| layout.gateway_socket(&site));
    let denied = match &section.platform {
        PlatformSection::Directory(_) => BTreeSet::new(),
        PlatformSection::Kubernetes(kubernetes) => kubernetes.denied(),
    };
    let local_first = section.local_first();
    let setup = Setup {
        site: site.clone(),
        platform: section.platform.kind(),
        gateways: resolved.of(&gateways),
        denied,
        local_first,
        has_health_path,
        own_trust: identity.trust_in_use(),
        addresses,
    };
    let mut reconciler = Reconciler::new(setup, restored, now);
    if !gateways.is_empty() {
        reconciler.set_advertised(resolved.of(&gateways));
    }

    Ok(StartState {
        reconciler,
        site,
        section,
        layout,
        identity,
        membership,
        advertised: OwnGateways {
            list: gateways,
            resolved,
        },
        platform,
        gateway,
    })
}

/// The servers for the roles with a socket of their own, each with its path.
fn role_servers(
    local: &LocalServer,
    site: &ClusterSite,
    layout: &FileLayout,
    mesh: Option<(PathBuf, Arc<dyn PodTokens>)>,
) -> Vec<(RoleServer, PathBuf)> {
    use tombolo_trust::Role::{Dns, Gateway, Mesh};
    let server = |role, tokens| RoleServer {
        local: local.clone(),
        role,
        tokens,
    };
    let mut servers = Vec::from_iter(mesh.map(|(path, tokens)| (server(Mesh, Some(tokens)), path)));
    if *layout != FileLayout::Shared {
        servers.extend([Gateway, Dns].map(|role| (server(role, None), layout.agent_socket(site, role))));
    }
    servers
}

/// Starts the tasks that renew certificates and forward drill reports.
fn start_background_tasks(
    tasks: &mut Supervisor,
    identity: &Arc<ClusterIdentity>,
    reports: mpsc::Receiver<v1::DrillReport>,
    channel: watch::Receiver<Option<Channel>>,
    trust_ack: &Arc<watch::Sender<TrustAck>>,
    seams: &Seams,
) {
    let shutdown = tasks.shutdown().clone();
    let reporting = report_drills(reports, channel, seams.clone());
    tasks.essential("drill-reports", until_drain(shutdown.clone(), reporting));
    let own_leaf = renew_own_leaf(Arc::clone(identity), seams.clone());
    tasks.essential("own-leaf", until_drain(shutdown.clone(), own_leaf));
    let lagging = check_lagging_leaves(Arc::clone(identity), Arc::clone(trust_ack));
    tasks.essential("lagging", until_drain(shutdown, lagging));
}

/// Starts a task that resolves the names among `wanted`. Returns the IP addresses, which begin with those in `resolved`.
fn start_lookups(
    tasks: &mut Supervisor,
    name: &'static str,
    wanted: watch::Receiver<Vec<HostPort>>,
    resolved: NameCache,
) -> watch::Receiver<Vec<SocketAddr>> {
    let (sender, addresses) = watch::channel(resolved.of(&wanted.borrow()));

    let shutdown = tasks.shutdown().clone();
    tasks.essential(name, until_drain(shutdown, resolved.follow(wanted, sender)));
    addresses
}

/// Runs the platform. When it has drained, or its deadline has passed, the drain of all other tasks begins.
async fn run_platform(
    platform: BoxFuture<'static, TaskResult>,
    requested: Shutdown,
    shutdown: Shutdown,
) -> TaskResult {
    let ended = tokio::select! {
        ended = platform => ended,
        () = requested.deadline_passed() => Err("the platform did not drain before the deadline".into()),
    };
    // Without a deadline, no drain was requested: the platform failed, and the supervisor reports it.
    if let Some(deadline) = requested.deadline() {
        shutdown.begin_by(deadline);
    }
    ended
}

/// Runs `task` until the drain begins. The supervisor treats a task that ends earlier as failed.
async fn until_drain(shutdown: Shutdown, task: impl Future<Output = ()>) -> TaskResult {
    tokio::select! {
        () = shutdown.drain() => {}
        () = task => {}
    }
    Ok(())
}

type State = Arc<dyn Fn() -> serde_json::Value + Send + Sync>;

/// The content of `/state`.
fn state_of(
    snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    publisher: Arc<Mutex<Publisher>>,
    superseded: watch::Receiver<bool>,
    leading: watch::Receiver<Option<u64>>,
) -> State {
    Arc::new(move || {
        let (epoch, in_flight, settled) = {
            let publisher = publisher.lock();
            (publisher.epoch(), publisher.in_flight(), publisher.is_settled())
        };
        let publish = serde_json::json!({
            "leading": leading.borrow().is_some(), "epoch": epoch, "unacknowledged": in_flight, "settled": settled,
            "superseded": *superseded.borrow(),
        });
        let snapshot = snapshots.borrow().clone().map(|snapshot| {
            serde_json::json!({
                "incarnation": snapshot.version.incarnation,
                "revision": snapshot.version.revision,
                "local": snapshot.version.local,
                "fresh": snapshot.fresh,
                "confirmed_unix_ms": snapshot.confirmed_unix_ms,
                "clusters": snapshot.clusters.len(),
                "imports": snapshot.imports.len(),
                "exports": snapshot.exports.len(),
            })
        });
        serde_json::json!({ "snapshot": snapshot, "publish": publish })
    })
}
