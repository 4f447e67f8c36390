//! Runs one broker from startup to shutdown.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Raft, SnapshotPolicy};
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::startup::Startup;
use tombolo_daemon::supervise::{SuperviseError, TaskResult, infallible};
use tombolo_daemon::{Role, Seams, Shutdown};
use tombolo_trust::{Permit, server_config, server_config_optional_client};
use tombolo_wire::v1::drain_reports_server::DrainReportsServer;
use tombolo_wire::v1::membership_server::MembershipServer;
use tombolo_wire::v1::operator_server::OperatorServer;
use tombolo_wire::v1::peer_server::PeerServer;
use tombolo_wire::v1::sync_server::SyncServer;
use tonic::transport::Server;

use super::authority::Authority;
use super::boot::{self, BootError, BootState};
use super::config::{Config, Timing};
use super::connect::Peers;
use super::drill_metrics::DrillMetrics;
use super::grpc::{
    Broker, DrainService, MembershipService, OperatorService, PeerService, SyncService, certified,
};
use super::leader_tasks::LeaderTasks;
use super::metrics::Metrics;
use super::own_identity::OwnIdentity;
use super::raft::batcher::Batcher;
use super::raft::early_election::EarlyElection;
use super::raft::group::Group;
use super::raft::handover::hand_over;
use super::raft::log_size::limit_log_size;
use super::raft::network::Network;
use super::raft::reads::Reads;
use super::raft::state_machine::StateMachine;
use super::renewals::{Leases, Renewals};
use crate::limits::{
    self, LOG_KEPT, MEMBERSHIP_MESSAGE_MAX_BYTES, MESSAGE_MAX_BYTES, PEER_MESSAGE_MAX_BYTES,
    REQUESTS_PER_CONNECTION, SNAPSHOT_EVERY, STREAMS_PER_CONNECTION,
};
use crate::state::millis;
use tombolo_wire::listen::{Counters, Limits, incoming};

/// How long a connection between brokers may outlive its age: [`crate::limits::SNAPSHOT_MAX_BYTES`] at 10 Mbit/s.
const PEER_CONNECTION_GRACE: Duration = Duration::from_secs(450);
/// What another broker may send ahead, bytes: 400 Mbit/s at 80 ms.
const PEER_WINDOW: u32 = 4 * 1024 * 1024;
/// What a client may send ahead on one stream, bytes. It is half the window of the connection, so that a publish stream
/// leaves room for lease renewals.
const API_STREAM_WINDOW: u32 = 512 * 1024;
/// An idle client connection is pinged after this time.
const PING_AFTER: Duration = Duration::from_secs(5);
/// Time limit of an API call: until the whole request has arrived, and until the response starts. It is longer than
/// any wait that a caller can request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Concurrent streams of one broker-to-broker connection: one for each forwarded write.
const PEER_STREAMS_MAX: u32 = 4_096;
/// Age at which a broker-to-broker connection is closed after its current requests. [`PEER_CONNECTION_GRACE`] later it
/// is cut. This limits how long a stolen key works after its root was dropped. One handshake an hour costs little.
const PEER_CONNECTION_AGE: Duration = Duration::from_secs(3600);
/// Time limit for Raft's tasks to close the log. They end as soon as they are polled.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Log entries in one append.
const APPEND_MAX_ENTRIES: u64 = 300;

/// Why a broker ended without a shutdown request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Startup failed.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// An address is not available.
    #[error(transparent)]
    Listen(io::Error),
    /// The storage failed.
    #[error("the broker's storage failed: {0}")]
    Storage(io::Error),
    /// Raft failed to start.
    #[error("Raft cannot start: {0}")]
    Raft(String),
    /// A task ended unexpectedly.
    #[error(transparent)]
    Task(#[from] SuperviseError),
}

/// Limits the size of messages in both directions.
macro_rules! limited {
    ($service:expr) => {
        limited!($service, MESSAGE_MAX_BYTES)
    };
    ($service:expr, $most:expr) => {
        $service
            .max_decoding_message_size($most)
            .max_encoding_message_size($most)
    };
}

/// How often a broker compares its address with the recorded one.
const ADDRESS_CHECK_EVERY: Duration = Duration::from_secs(30);

/// Runs one broker until shutdown.
///
/// # Errors
/// [`Error`]
pub fn run(config: Config, seams: Seams, shutdown: Shutdown) -> Role<Error> {
    Box::pin(serve(config, seams, shutdown))
}

async fn serve(config: Config, seams: Seams, shutdown: Shutdown) -> Result<(), Error> {
    let timing = config.profile.timing();
    tracing::info!(?config, ?timing, "starting broker");
    let mut startup = Startup::new("broker", "");
    let raft_ready = startup.block("raft");
    let api_ready = startup.block("api");
    let metrics = Metrics::register(startup.registry());

    let BootState {
        log,
        log_closed,
        kek,
        certs,
        trust,
        identity,
        creation,
    } = boot::boot(&config, &seams).await?;
    let listen = |address| seams.network.listen(address);
    let api = listen(config.listens_for(config.api))
        .await
        .map_err(Error::Listen)?;
    let peer = listen(config.listens_for(config.peer))
        .await
        .map_err(Error::Listen)?;
    let admin = listen(config.admin).await.map_err(Error::Listen)?;

    let opened = StateMachine::open(&config.snapshots_path(), Arc::clone(&seams.disk)).await;
    let (machine, replica) = opened.map_err(Error::Storage)?;
    let peers = Arc::new(Peers::new(seams.clone(), Arc::clone(&trust), Arc::clone(&certs)));
    let raft_config = Arc::new(raft_config(timing)?);
    let network = Network::new(Arc::clone(&peers));
    let raft = Raft::new(config.id, raft_config, network, log.clone(), machine).await;
    let raft = raft.map_err(|error| Error::Raft(error.to_string()))?;
    let (batcher, write_batches) = Batcher::new(
        raft.clone(),
        Arc::clone(&peers),
        Arc::clone(&replica),
        Arc::clone(&seams.clock),
        metrics.clone(),
    );
    let (reads, answer_reads) = Reads::new(raft.clone());
    let group = Arc::new(Group::new(
        config.id,
        raft.clone(),
        replica,
        peers,
        batcher,
        reads,
        config.profile,
    ));

    let authority = Arc::new(Authority::new(kek, Arc::clone(&seams.clock)));
    let leases = Arc::new(Leases::default());
    let clock = Arc::clone(&seams.clock);
    let (renewals, forward_renewals) =
        Renewals::new(Arc::clone(&group), Arc::clone(&leases), Arc::clone(&clock));
    let leader_tasks = LeaderTasks {
        group: Arc::clone(&group),
        leases: Arc::clone(&leases),
        clock,
        metrics: metrics.clone(),
    };
    let broker = Arc::new(Broker::new(
        Arc::clone(&group),
        Arc::clone(&authority),
        leases,
        renewals,
        log.clone(),
        seams.clone(),
        shutdown.clone(),
        metrics.clone(),
        config.listen.is_none().then_some(config.api),
    ));

    let drills = DrillMetrics(Arc::clone(&broker));
    startup.registry().register_collector(Box::new(drills));

    let mut tasks = startup.supervise(admin, shutdown.clone(), &seams, state_page(Arc::clone(&group)));
    tasks.companion("address", infallible(report_new_address(Arc::clone(&broker))));
    let h2: &[&[u8]] = &[b"h2"];
    let tls = server_config_optional_client(
        Arc::clone(&trust),
        Arc::clone(&certs),
        Permit::agent_or_operator(),
        h2,
    );
    let accept_on = |listener, tls, limits, shutdown: &Shutdown| {
        let counters = Counters {
            handshakes_failed: metrics.handshakes_failed.clone(),
            connections_refused: metrics.connections_refused.clone(),
        };
        incoming(
            listener,
            tls,
            limits,
            counters,
            Arc::clone(&seams.clock),
            shutdown.clone(),
        )
    };
    let (connections, accept) = accept_on(api, tls, limits::connections(), &shutdown);
    tasks.essential("api-accept", infallible(accept));
    let membership = MembershipServer::new(MembershipService::new(Arc::clone(&broker)));
    let sync = SyncServer::new(SyncService::new(Arc::clone(&broker)));
    let operator = OperatorServer::new(OperatorService::new(Arc::clone(&broker)));
    let drains = DrainReportsServer::new(DrainService(Arc::clone(&broker)));
    let services = server()
        .timeout(REQUEST_TIMEOUT)
        .initial_stream_window_size(API_STREAM_WINDOW)
        .initial_connection_window_size(2 * API_STREAM_WINDOW)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .concurrency_limit_per_connection(REQUESTS_PER_CONNECTION)
        .add_service(limited!(membership, MEMBERSHIP_MESSAGE_MAX_BYTES))
        .add_service(certified(limited!(sync)))
        .add_service(certified(limited!(drains)))
        // The state limits the replies to operators. Stored settings can be larger than a request.
        .add_service(certified(operator.max_decoding_message_size(MESSAGE_MAX_BYTES)));
    let drain = shutdown.clone();
    tasks.essential("api", async move {
        Ok(services
            .serve_with_incoming_shutdown(connections, async move { drain.drain().await })
            .await?)
    });
    let tls = server_config(Arc::clone(&trust), Arc::clone(&certs), Permit::AnyBroker, h2);
    let limits = Limits {
        // Cuts connections that did not close at `PEER_CONNECTION_AGE`.
        authenticated_lifetime: Some(PEER_CONNECTION_AGE + PEER_CONNECTION_GRACE),
        ..limits::connections()
    };
    // The other brokers are served until a stopping leader has handed over.
    let peer_shutdown = Shutdown::new(Duration::ZERO);
    tasks.essential(
        "handover",
        infallible(hand_over_at_shutdown(
            Arc::clone(&group),
            shutdown.clone(),
            peer_shutdown.clone(),
        )),
    );
    let (connections, accept) = accept_on(peer, tls, limits, &peer_shutdown);
    tasks.essential("peer-accept", infallible(accept));
    let services = server()
        .max_concurrent_streams(PEER_STREAMS_MAX)
        .initial_stream_window_size(PEER_WINDOW)
        .initial_connection_window_size(2 * PEER_WINDOW)
        .max_connection_age(PEER_CONNECTION_AGE)
        .add_service(limited!(
            PeerServer::new(PeerService::new(broker)),
            PEER_MESSAGE_MAX_BYTES
        ));
    let drain = peer_shutdown;
    tasks.essential("peer", async move {
        Ok(services
            .serve_with_incoming_shutdown(connections, async move { drain.drain().await })
            .await?)
    });
    api_ready.mark_ready();

    tasks.companion(
        "log-size",
        infallible(limit_log_size(Arc::clone(&group), log, shutdown.clone())),
    );
    tasks.companion(
        "bundles",
        infallible(super::bundles::follow(
            Arc::clone(&group),
            seams.clone(),
            shutdown.clone(),
        )),
    );
    tasks.companion("batches", infallible(write_batches));
    tasks.companion("reads", infallible(answer_reads));
    tasks.companion("renewals", infallible(forward_renewals));
    tasks.essential("leader-tasks", infallible(leader_tasks.run(shutdown.clone())));
    let early_election = EarlyElection {
        group: Arc::clone(&group),
        seams: seams.clone(),
    };
    tasks.essential("early-election", infallible(early_election.run(shutdown.clone())));
    tasks.essential(
        "raft",
        watch_raft(Arc::clone(&group), raft_ready, seams.clone(), shutdown.clone()),
    );
    let identity = OwnIdentity {
        config: config.clone(),
        seams: seams.clone(),
        group: Arc::clone(&group),
        authority,
        certs,
        trust,
        folder: identity,
    };
    tasks.essential("identity", identity.run(creation, shutdown.clone()));

    let drained = tasks.run_until_shutdown().await;
    if let Err(error) = raft.shutdown().await {
        tracing::warn!(%error, "Raft did not shut down cleanly; its log is safe on disk");
    }
    // Wait, so that a broker started right after this one can open the log.
    if tokio::time::timeout(CLOSE_TIMEOUT, log_closed).await.is_err() {
        tracing::warn!("the log is still open; a broker that is started here at once may fail to lock it");
    }
    let _drained = drained?;
    Ok(())
}

/// Warns as long as members look for this broker at another address.
async fn report_new_address(broker: Arc<Broker>) {
    loop {
        tokio::time::sleep(ADDRESS_CHECK_EVERY).await;
        if let Some(api) = broker.unrecorded_api() {
            tracing::warn!(%api, "members know this broker at another address; run `tombolo broker set-address`");
        }
    }
}

async fn hand_over_at_shutdown(group: Arc<Group>, shutdown: Shutdown, afterwards: Shutdown) {
    shutdown.drain().await;
    hand_over(&group, "this broker stops").await;
    afterwards.begin(tokio::time::Instant::now());
}

fn raft_config(timing: Timing) -> Result<openraft::Config, Error> {
    let config = openraft::Config {
        cluster_name: "tombolo".to_owned(),
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        enable_pre_vote: Some(true),
        // A leader without a quorum is silent for this long, so that its followers can elect another one. A follower
        // starts after up to two election timeouts. It then needs some round trips to connect and to get its pre-votes.
        quorum_loss_probe_interval: Some(millis(2 * timing.election_max + 2 * timing.heartbeat)),
        broadcast_submitted_on_append: Some(true),
        max_payload_entries: APPEND_MAX_ENTRIES,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
        max_in_snapshot_log_to_keep: LOG_KEPT,
        ..openraft::Config::default()
    };
    config.validate().map_err(|error| Error::Raft(error.to_string()))
}

/// Settings of all gRPC servers: idle clients are pinged, so that lost connections are noticed.
fn server() -> Server {
    Server::builder()
        .http2_keepalive_interval(Some(PING_AFTER))
        .http2_keepalive_timeout(Some(PING_AFTER))
}

/// Ends the process if Raft has stopped, and sets readiness according to the leader and the quorum.
async fn watch_raft(group: Arc<Group>, ready: Blocker, seams: Seams, shutdown: Shutdown) -> TaskResult {
    let mut ticker = tokio::time::interval(group.timing().heartbeat);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = shutdown.drain() => return Ok(()),
            _ = ticker.tick() => {}
        }
        let metrics = group.metrics();
        metrics.running_state.clone()?;
        match (metrics.current_leader, group.is_fresh(seams.clock.now())) {
            (None, _) => {
                ready.mark_unready("no leader: fewer than half of the brokers are reachable from here")
            }
            (Some(leader), false) if group.is_behind(seams.clock.now()) => {
                ready.mark_unready(format!("this broker catches up with the log of broker {leader}"));
            }
            (Some(leader), false) => {
                ready.mark_unready(format!(
                    "broker {leader} is the leader, but a quorum has not answered recently"
                ));
            }
            (Some(_), true) if group.replica().read(|state| state.trust.is_none()) => {
                ready.mark_unready("the creation of the clusterset is not in the log yet");
            }
            (Some(_), true) => ready.mark_ready(),
        }
    }
}

fn state_page(group: Arc<Group>) -> Arc<dyn Fn() -> serde_json::Value + Send + Sync> {
    Arc::new(move || {
        let metrics = group.metrics();
        group.replica().read(|state| {
            serde_json::json!({
                "id": group.id(),
                "leader": metrics.current_leader,
                "term": metrics.current_term,
                "applied": state.applied,
                "incarnation": state.incarnation,
                "members": state.members.len(),
                "services": state.exports.len(),
                "endpoints": state.endpoints,
            })
        })
    })
}
