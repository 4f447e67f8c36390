//! Configuration and start of the DNS server.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use arc_swap::ArcSwap;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};
use tombolo_daemon::Role;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_daemon::startup::{ShutdownPhases, Startup};
use tombolo_daemon::supervise::{SuperviseError, TaskResult};
use tombolo_wire::local::{
    AgentConnection, ClusterSite, DrillFeed, FileLayout, Interest, LinksFeed, SnapshotFeed,
};

use super::drills::Silence;
use super::forward::Forwarder;
use super::metrics::Metrics;
use super::tcp::{self, TcpServer};
use super::udp::{self, ForwardJob, JOBS_MAX, Worker};
use super::zones::ZoneUpdater;
use crate::edns::Transport;
use crate::limit::Limiter;
use crate::respond::Responder;
use crate::taken::TakenPorts;
use crate::zone::{Zone, ZoneBuilder};

/// Maximum number of UDP threads. With more, the network card is the limit.
const THREADS_MAX: usize = 16;

/// Default rate limit per client network: more than one forwarding resolver needs, but low enough to limit a flood to a spoofed
/// address.
const ANSWERS_PER_SECOND: u32 = 20_000;

/// `[dns]` of `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Section {
    /// Address for UDP and TCP. `0.0.0.0` listens on every IPv4 address of the host, `[::]` on every address of both families.
    /// Answers are sent from the address that received the query.
    pub listen: SocketAddr,
    /// Address of `/livez`, `/readyz`, `/metrics`, `/state`.
    pub admin: SocketAddr,
    /// Servers to ask for names outside `clusterset.local`. If one does not answer, fails or refuses, the next one is asked.
    /// Default: none; such queries are answered with REFUSED, so that a resolver asks another server.
    #[serde(default)]
    pub upstreams: Vec<SocketAddr>,
    /// Number of threads that answer over UDP. Default: one per worker, at most 16.
    #[serde(default)]
    pub udp_threads: Option<u16>,
    /// UDP answers per second to one client network (IPv4 /24, IPv6 /56) and thread; bursts may be twice as many. 0 disables the
    /// limit. An answer longer than four times its query counts once for each four times. Default: 20,000.
    #[serde(default = "default_answers_per_second")]
    pub answers_per_second: u32,
    /// Seconds for which the server still answers after SIGTERM, while it reports itself as not ready. This gives load balancers
    /// and Kubernetes time to send clients elsewhere. Default: 0; in Kubernetes 12, because every node has to be updated.
    #[serde(default)]
    pub lameduck_seconds: u32,
    /// Whether `answers_per_second` also applies to loopback clients. Default: no, because loopback addresses cannot be spoofed
    /// from outside.
    #[serde(default)]
    pub limit_loopback: bool,
}

fn default_answers_per_second() -> u32 {
    ANSWERS_PER_SECOND
}

/// Configuration of [`run`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Identity and data directory of the cluster.
    pub site: ClusterSite,
    /// The `[dns]` section.
    pub section: Section,
    /// Addresses at which clients reach a server that listens on all addresses. `ns.dns.clusterset.local` has them.
    pub service_ips: Vec<IpAddr>,
    /// Where the sockets of agent and gateway are.
    pub layout: FileLayout,
}

/// Why the server did not start, or why it ended.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The server cannot listen on an address.
    #[error("dns cannot listen on {address} ({transport}): {source}; check `listen` and `admin` under [dns]")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// UDP, TCP or admin.
        transport: &'static str,
        /// The error of the host.
        source: std::io::Error,
    },
    /// An upstream is this server itself, which would forward queries in a loop.
    #[error(
        "dns upstream {0} is this server's own address; set `upstreams` under [dns] to the servers that resolve all other names"
    )]
    OwnUpstream(SocketAddr),
    /// A UDP thread cannot be started.
    #[error("dns cannot start a thread: {0}; check the process limit")]
    Thread(std::io::Error),
    /// A task of the server failed.
    #[error(transparent)]
    Task(#[from] SuperviseError),
}

/// Data from the agent and the gateway.
#[derive(Debug, Clone)]
pub struct Feeds {
    /// Snapshots of the clusterset, from the agent.
    pub snapshots: SnapshotFeed,
    /// State of the links to the other clusters, from the gateway.
    pub links: LinksFeed,
    /// The running drill, from the agent.
    pub drills: DrillFeed,
}

/// Runs the server until `shutdown` begins. It connects to the agent and the gateway through their sockets.
///
/// # Errors
/// [`Error`] names the address or the task that failed.
pub async fn run(config: Config, seams: Seams, shutdown: Shutdown) -> Result<(), Error> {
    let site = &config.site;
    let layout = &config.layout;
    let agent_socket = layout.agent_socket(site, tombolo_wire::local::Role::Dns);
    let agent = AgentConnection::local(&agent_socket, Arc::clone(&seams.network));
    let file = layout.snapshot_file(site, &seams);
    let snapshots = SnapshotFeed::start_with_file(
        &agent,
        site.cluster.clone(),
        Interest::default(),
        file,
        seams.clone(),
    );
    let feeds = Feeds {
        snapshots: snapshots.await,
        links: LinksFeed::start(&layout.gateway_socket(site), seams.clone()),
        drills: DrillFeed::start(&agent, seams.clone()),
    };
    serve(config, feeds, seams, shutdown).await
}

/// Like [`run`], but with the given feeds. The server starts without a snapshot: until the first one arrives, it answers SERVFAIL
/// for `clusterset.local`, and `snapshot` blocks readiness.
///
/// # Errors
/// [`Error`] names the address or the task that failed.
pub fn serve(config: Config, feeds: Feeds, seams: Seams, requested: Shutdown) -> Role<Error> {
    Box::pin(run_server(config, feeds, seams, requested))
}

/// Whether `upstream` is the server that listens on `listen`.
fn is_this_server(upstream: SocketAddr, listen: SocketAddr) -> bool {
    // Only addresses of this host can be bound.
    let is_local = || std::net::UdpSocket::bind((upstream.ip(), 0)).is_ok();
    upstream.port() == listen.port()
        && (upstream.ip() == listen.ip() || listen.ip().is_unspecified() && is_local())
}

async fn run_server(config: Config, feeds: Feeds, seams: Seams, requested: Shutdown) -> Result<(), Error> {
    let Feeds {
        snapshots,
        links,
        drills,
    } = feeds;
    let Config {
        site,
        section,
        service_ips,
        layout,
    } = config;
    let Section {
        listen,
        admin: admin_address,
        upstreams,
        udp_threads,
        answers_per_second,
        lameduck_seconds,
        limit_loopback,
    } = section;
    let lameduck = Duration::from_secs(lameduck_seconds.into());
    let shutdown = match lameduck_seconds {
        0 => requested.clone(),
        _ => Shutdown::new(lameduck),
    };
    if let Some(own) = upstreams
        .iter()
        .find(|upstream| is_this_server(**upstream, listen))
    {
        return Err(Error::OwnUpstream(*own));
    }
    let mut startup = Startup::new("dns", site.cluster.as_str());
    let snapshot_blocker = startup.block("snapshot");
    let metrics = Metrics::new(startup.registry());

    let listen_error = |address, transport| {
        move |source| Error::Listen {
            address,
            transport,
            source,
        }
    };
    let admin_listener = seams
        .network
        .listen(admin_address)
        .await
        .map_err(listen_error(admin_address, "admin"))?;
    let tcp_listener = seams
        .network
        .listen(listen)
        .await
        .map_err(listen_error(listen, "TCP"))?;
    // Tests use port 0: UDP then uses the port that TCP got.
    let listen = tcp_listener.local_addr().map_err(listen_error(listen, "TCP"))?;
    let workers = tokio::runtime::Handle::current().metrics().num_workers();
    let threads = udp_threads.map_or(workers, usize::from).clamp(1, THREADS_MAX);
    let sockets = udp::bind(listen, threads).map_err(listen_error(listen, "UDP"))?;

    let serial = seams
        .clock
        .wall()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    // SOA serials are modulo 2^32 (RFC 1982).
    let name_server_ips = if listen.ip().is_unspecified() {
        service_ips
    } else {
        vec![listen.ip()]
    };
    let zones = ZoneBuilder::new(&name_server_ips, (serial & u64::from(u32::MAX)) as u32);
    let zone = Arc::new(ArcSwap::from_pointee(zones.unloaded()));
    let silence = Silence::default();
    let forwarder =
        (!upstreams.is_empty()).then(|| Arc::new(Forwarder::new(upstreams, seams.clone(), metrics.clone())));

    let state = state(zone.clone(), snapshots.clone(), silence.clone(), listen);
    let phases = ShutdownPhases {
        unready: requested.clone(),
        work: shutdown.clone(),
    };
    let mut supervisor = startup.supervise(admin_listener, phases, &seams, state);

    if lameduck_seconds > 0 {
        supervisor.essential(
            "lameduck",
            drain_after_lameduck(lameduck, requested, shutdown.clone()),
        );
    }
    let following = silence.clone().follow(
        drills,
        site.cluster.clone(),
        seams.clock.clone(),
        shutdown.clone(),
    );
    supervisor.essential("drills", async {
        following.await;
        Ok(())
    });
    let updater = ZoneUpdater {
        zone: zone.clone(),
        zones,
        // In a pod, the addresses of imports belong to kube-proxy.
        taken: (layout == FileLayout::Shared).then(TakenPorts::default),
        snapshots,
        links,
        blocker: snapshot_blocker,
        metrics: metrics.clone(),
        clock: seams.clock.clone(),
    };
    supervisor.essential("zone", updater.run(shutdown.clone()));

    let server = Arc::new(TcpServer {
        zone: zone.clone(),
        silence: silence.clone(),
        forwarder: forwarder.clone(),
        metrics: metrics.clone(),
        seams: seams.clone(),
        shutdown: shutdown.clone(),
        clients: tcp::clients(),
    });
    supervisor.essential("tcp", server.serve(tcp_listener));

    let jobs = match &forwarder {
        Some(forwarder) => {
            let socket = sockets[0].try_clone().map_err(listen_error(listen, "UDP"))?;
            let (sender, receiver) = mpsc::channel(JOBS_MAX);
            let forwarder = forwarder.clone();
            let drain = shutdown.clone();
            supervisor.essential("forward", async move {
                tokio::select! {
                    () = udp::forward(receiver, forwarder, socket) => {}
                    () = drain.deadline_passed() => {}
                }
                Ok(())
            });
            Some(sender)
        }
        None => None,
    };
    let stop = Arc::new(AtomicBool::new(false));
    for (number, socket) in sockets.into_iter().enumerate() {
        let worker = Worker {
            socket,
            zone: zone.clone(),
            silence: silence.clone(),
            stop: stop.clone(),
            responder: Responder::new(
                Transport::Udp,
                forwarder.is_some(),
                StdRng::from_rng(&mut seams.entropy.rng()),
            ),
            limiter: Limiter::new(answers_per_second, limit_loopback, seams.clock.now().into_std()),
            jobs: jobs.clone(),
            metrics: metrics.clone(),
            clock: seams.clock.clone(),
        };
        let ended = start_thread(number, worker)?;
        supervisor.essential(
            format!("udp-{number}"),
            watch_thread(ended, stop.clone(), shutdown.clone()),
        );
    }
    drop::<Option<mpsc::Sender<ForwardJob>>>(jobs);
    tracing::info!(%listen, threads, "dns server started");
    let ended = supervisor.run_until_shutdown().await;
    // Stops the UDP threads also when a task failed.
    stop.store(true, Ordering::Relaxed);
    ended.map(|_logged| ()).map_err(Error::from)
}

/// Begins the drain `lameduck` after the requested shutdown.
async fn drain_after_lameduck(lameduck: Duration, requested: Shutdown, shutdown: Shutdown) -> TaskResult {
    tokio::select! {
        () = requested.drain() => {}
        // A task failed, so the server no longer answers.
        () = shutdown.drain() => return Ok(()),
    }
    tokio::select! {
        () = tokio::time::sleep(lameduck) => {}
        () = requested.deadline_passed() => {}
    }
    if let Some(deadline) = requested.deadline() {
        shutdown.begin_by(deadline);
    }
    Ok(())
}

fn start_thread(number: usize, worker: Worker) -> Result<oneshot::Receiver<std::io::Result<()>>, Error> {
    let (sender, ended) = oneshot::channel();
    std::thread::Builder::new()
        .name(format!("dns-udp-{number}"))
        .spawn(move || {
            // Sending fails only at the end of the process, when nothing waits for the thread.
            let _ = sender.send(worker.run());
        })
        .map_err(Error::Thread)?;
    Ok(ended)
}

/// Stops the thread when the drain begins. Returns an error if it ended before.
async fn watch_thread(
    ended: oneshot::Receiver<std::io::Result<()>>,
    stop: Arc<AtomicBool>,
    shutdown: Shutdown,
) -> TaskResult {
    let drain = async {
        shutdown.drain().await;
        stop.store(true, Ordering::Relaxed);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        ended = ended => match ended {
            Ok(result) => Ok(result?),
            Err(_) => Err("the thread panicked; this is a bug, please report it with the log".into()),
        },
        () = drain => Ok(()),
    }
}

fn state(
    zone: Arc<ArcSwap<Zone>>,
    snapshots: SnapshotFeed,
    silence: Silence,
    listen: SocketAddr,
) -> Arc<dyn Fn() -> serde_json::Value + Send + Sync> {
    Arc::new(move || {
        let zone = zone.load();
        let version = snapshots.current().map(|snapshot| {
            let version = snapshot.version;
            serde_json::json!({
                "incarnation": version.incarnation,
                "revision": version.revision,
                "local": version.local,
                "fresh": snapshot.fresh,
                "confirmed_unix_ms": snapshot.confirmed_unix_ms,
            })
        });
        serde_json::json!({
            "listen": listen.to_string(),
            "silenced_by_drill": silence.is_on(),
            "snapshot": version,
            "zone": { "loaded": zone.is_loaded(), "records": zone.records(), "serial": zone.serial() },
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lameduck_ends_when_a_task_fails() {
        let requested = Shutdown::new(Duration::ZERO);
        let shutdown = Shutdown::new(Duration::ZERO);
        shutdown.begin(tokio::time::Instant::now());
        let ended = drain_after_lameduck(Duration::from_secs(3600), requested, shutdown);
        let ended = tokio::time::timeout(Duration::from_secs(30), ended).await;
        ended.expect("the lameduck period ends immediately").unwrap();
    }

    #[test]
    fn upstream_is_recognised_as_this_server() {
        let is_this_server =
            |upstream: &str, listen: &str| is_this_server(upstream.parse().unwrap(), listen.parse().unwrap());
        assert!(is_this_server("127.0.0.1:53", "127.0.0.1:53"));
        assert!(is_this_server("127.0.0.1:53", "0.0.0.0:53"));
        assert!(!is_this_server("127.0.0.1:54", "0.0.0.0:53"));
        assert!(!is_this_server("127.0.0.2:53", "127.0.0.1:53"));
        // TEST-NET-1 (RFC 5737).
        assert!(!is_this_server("192.0.2.1:53", "0.0.0.0:53"));
    }
}
