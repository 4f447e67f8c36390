//! The way to a backend, for flows and for requests.
//!
//! ```text
//! ports ─▶ backends ─▶ endpoints ─▶ Route ─▶ connect ─▶ connection ─▶ pool
//! ```
//! - Pure: [`backends`] (the endpoints of a service port in tiers), [`endpoints`] (the balancer).
//! - Computed when a service, a link, an ejection or a policy changes: `ports`, and `external` for hosts
//!   outside the clusterset.

pub(crate) mod backend_tls;
pub mod backends;
pub(crate) mod called;
mod client_pods;
mod connect;
pub(crate) mod connection;
pub(crate) mod counts;
mod dead_hosts;
pub(crate) mod egress_gateway;
pub mod endpoints;
mod external;
mod health;
mod open_calls;
pub(crate) mod pool;
pub(crate) mod port;
mod ports;
pub(crate) mod private_pools;
pub(crate) mod refusal;
mod remote_connections;
pub(crate) mod retirement;
mod route;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tombolo_clusterset::balance::limited::Unit;
use tombolo_clusterset::network::Network;
use tombolo_clusterset::{ClusterId, Link, Locality};
use tombolo_daemon::log_limit::LogLimit;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_observability::Observer;
use tombolo_tunnel::LocalIdentity;
use tombolo_tunnel::window::Budget;
use tombolo_wire::local::{AgentConnection, RunningDrill, SnapshotFeed};

use self::client_pods::ClientPods;
use self::connect::Connector;
pub(crate) use self::connect::{Backend, BackendConnection, DatagramBackend};
pub use self::connect::{DialSource, OwnConnections, Tunnels};
use self::dead_hosts::DeadHosts;
use self::external::External;
pub(crate) use self::external::server_peer;
use self::health::Health;
pub use self::health::Member;
use self::ports::Ports;
pub(crate) use self::ports::View;
use self::refusal::Probes;
pub use self::refusal::RefusalProbe;
use self::remote_connections::RemoteConnections;
pub use self::route::{Attempt, EgressTarget, Peer};
pub(crate) use self::route::{Fallback, NoRoute, Placement, Places, Route};
use crate::callee::PortId;
use crate::changes::{ActiveDrill, Changes};
use crate::generators::Generators;
use crate::moves::Moves;
use crate::outdated_keys::OutdatedKeys;
use crate::policies::{Compiler, Workload};
use crate::process::Process;
use crate::receivers::{Full, Receivers, RemoteCall};
use crate::telemetry::{Metrics, Telemetry};
use crate::transport::mux::GROWTH_BUDGET;

/// How often waiting connections are checked for their age.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// The link to each other cluster.
pub type Links = BTreeMap<ClusterId, Link>;

/// What every role supplies.
#[derive(Debug)]
pub struct Settings {
    /// The cluster of this process.
    pub cluster: ClusterId,
    /// Where this process runs, unless the snapshot knows better.
    pub locality: Locality,
    /// The addresses of the pod that this process is a sidecar of. The application there is called in plain
    /// text.
    pub pod: Vec<IpAddr>,
    /// Whether clients prefer their own cluster. Only the setting `local_first` for kube-proxy turns that off.
    pub local_first: bool,
    /// Clock, network, entropy.
    pub seams: Seams,
    /// Ends the flows.
    pub shutdown: Shutdown,
    /// The certificate of this process.
    pub identity: LocalIdentity,
    /// The services and members of the clusterset.
    pub snapshots: SnapshotFeed,
    /// The links to other clusters.
    pub links: watch::Receiver<Arc<Links>>,
    /// The pods and NetworkPolicies of this cluster. Only a gateway has them.
    pub pods: Option<watch::Receiver<Option<Arc<Network>>>>,
    /// The tunnels to other clusters.
    pub tunnels: Arc<dyn Tunnels>,
    /// Connections that this process opens, where it must recognise them.
    pub own: Option<OwnConnections>,
    /// The metrics.
    pub metrics: Arc<dyn Metrics>,
    /// Who calls whom, the access log and traces.
    pub observer: Arc<Observer>,
    /// The caps for the calls of other clusters.
    pub receivers: Receivers,
    /// The memory for unread data, which a gateway shares with its tunnels. None: the process has a budget of its own.
    pub budget: Option<Arc<Budget>>,
}

/// The backends of one process.
#[derive(Debug)]
pub struct Upstream {
    /// The process.
    pub process: Arc<Process>,
    pub(crate) telemetry: Telemetry,
    pub(crate) links: watch::Receiver<Arc<Links>>,
    pub(crate) pods: ClientPods,
    pub(crate) health: Health,
    ports: Ports,
    moves: Arc<Moves>,
    receivers: Receivers,
    external: External,
    connector: Connector,
    dead_hosts: DeadHosts,
    probes: Probes,
    remote_connections: RemoteConnections,
    /// See [`Settings::local_first`].
    pub(crate) local_first: bool,
}

impl Upstream {
    /// `workload` is that of a sidecar. A gateway has none, and leaves the choice among the endpoints of
    /// another cluster to its gateway.
    pub(crate) fn new(settings: Settings, workload: Option<Workload>) -> Arc<Self> {
        let health = Health::new(workload.is_some());

        let process = Arc::new(Process {
            cluster: settings.cluster,
            locality: settings.locality,
            pod: settings.pod,
            generators: Generators::new(&settings.seams),
            seams: settings.seams,
            shutdown: settings.shutdown,
            identity: settings.identity,
            snapshots: settings.snapshots,
            compiler: Compiler::new(workload),
            changes: Changes::default(),
            outdated_keys: OutdatedKeys::default(),
            warnings: LogLimit::default(),
            budget: settings.budget.unwrap_or_else(|| Budget::new(GROWTH_BUDGET)),
        });

        Arc::new(Self {
            telemetry: Telemetry::new(
                Arc::clone(&process),
                settings.metrics,
                settings.observer,
                settings.links.clone(),
            ),
            external: External::new(&process.seams.clock),
            connector: Connector::new(settings.tunnels, settings.own, &process),
            process,
            links: settings.links,
            pods: ClientPods::new(settings.pods),
            health,
            ports: Ports::default(),
            probes: Probes::default(),
            dead_hosts: DeadHosts::default(),
            moves: Arc::default(),
            receivers: settings.receivers,
            remote_connections: RemoteConnections::default(),
            local_first: settings.local_first,
        })
    }

    /// Sends `agent` the calls that have moved, and those that drains and drills concern, for as long as the
    /// process runs.
    pub fn report_drains(self: Arc<Self>, agent: AgentConnection) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(
                self.telemetry.report_calls(&agent),
                self.moves.report(&agent, || {
                    let mut moves = self.recent_moves();
                    let kept = self.kept_connections(&moves);
                    moves.extend(kept);
                    moves.extend(self.receivers.report(self.process.now()));
                    moves
                })
            );
        })
    }

    /// Opens a call of another cluster to the exported port `id`. None if that port has no cap.
    pub(crate) fn admit_remote_call(&self, id: &PortId, unit: Unit) -> Result<Option<RemoteCall>, Full> {
        let admitted = self.receivers.admit(&self.process, id, unit);
        admitted.inspect_err(|_| self.moves.on_move())
    }

    /// Counts the real calls of `running`, and takes its service down. Call it when a drill or its failure
    /// begins or ends.
    pub fn apply_drill(&self, running: Option<&RunningDrill>) {
        let now = self.process.seams.clock.now();
        let active = running.map(|running| {
            self.telemetry.enter_drill(running);
            ActiveDrill {
                stops_service: running.drill.stops_service(running.age(now)),
                stops_cluster: running.drill.silences(&running.drill.target, running.age(now)),
                drill: running.drill.clone(),
            }
        });
        self.process.changes.set_drill(active);
    }

    /// Asks `agent` for newer keys when tokens name unknown ones, for as long as the process runs.
    pub fn report_outdated_keys(self: Arc<Self>, agent: AgentConnection) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.process.outdated_keys.report(&agent).await;
        })
    }

    /// The ejected endpoints of all service ports.
    #[must_use]
    pub fn ejected(&self) -> Vec<(ClusterId, SocketAddr)> {
        let ejected = self.health.ejected();
        let members = ejected.values().flat_map(|members| members.iter());
        members
            .map(|(cluster, address, port)| (cluster.clone(), SocketAddr::new(*address, *port)))
            .collect()
    }

    /// Compiles policies, readmits endpoints, closes idle connections and writes the log, for as long as the
    /// process runs.
    pub(crate) async fn run(&self) {
        let process = &self.process;
        let sweep = async {
            loop {
                tokio::time::sleep(SWEEP_EVERY).await;
                self.sweep_connections(false);
                self.pods.sweep(process.now());
                self.external.sweep(&self.health, process.now());
            }
        };

        let compiling = Arc::clone(process);
        let policies =
            (process.seams.control).run(async move { compiling.compiler.run(&compiling.snapshots).await });
        tokio::join!(
            policies,
            process.changes.run(&process.snapshots, || process.now()),
            self.health.run(&self.telemetry),
            self.dead_hosts.run(process),
            sweep,
            self.telemetry.run()
        );
    }

    /// Closes the connections that wait for a request. A tunnel ends only after its flows.
    pub(crate) fn close_idle(&self) {
        self.sweep_connections(true);
    }

    fn sweep_connections(&self, stops: bool) {
        let now = self.process.now();
        self.ports.in_use().iter().for_each(|port| port.sweep(stops, now));
        self.connector.sweep(stops, now);
    }
}
