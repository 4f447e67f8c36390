//! What all flows of one gateway or sidecar share.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tombolo_clusterset::health::Observation;
use tombolo_clusterset::{ClusterId, Link, Locality, Namespace, Snapshot};
use tombolo_daemon::crowd::Crowd;
use tombolo_daemon::log_limit::LogLimit;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_observability::Observer;
use tombolo_traffic::model::Ejection;
use tombolo_tunnel::LocalIdentity;
use tombolo_wire::local::{RunningDrill, SnapshotFeed};

use crate::access::EndpointRules;
use crate::authorize::Authorize;
use crate::backends::Via;
use crate::balance::Attempt;
use crate::connect::{HANDSHAKES_AT_ONCE, OwnConnections, Tunnels};
use crate::health::{Health, Member};
use crate::http::fault::Faults;
use crate::http::services::Services;
use crate::keyed_semaphore::KeyedSemaphore;
use crate::plans::{Plans, PortId};
use crate::record::{FlowInfo, Telemetry};
use crate::route::Destination;

/// Lines about denied and audited calls that are written at once. Further ones follow every [`ACCESS_LINE_EVERY`], so that a caller cannot
/// flood the log.
const ACCESS_LINES: u32 = 20;

/// See [`ACCESS_LINES`].
const ACCESS_LINE_EVERY: Duration = Duration::from_secs(1);

/// The link to each other cluster.
pub type Links = BTreeMap<ClusterId, Link>;

/// How many flows may run at once. Each limit counts in all and per source address.
#[derive(Debug, Clone)]
pub struct Limits {
    /// TCP flows of clients in this cluster.
    pub connections: Crowd<IpAddr>,
    /// UDP flows of clients in this cluster.
    pub datagrams: Crowd<IpAddr>,
    /// Flows that peers open to endpoints of this cluster.
    pub inbound: Crowd<IpAddr>,
}

impl Limits {
    /// The limit for UDP flows to `destination`.
    pub(crate) fn datagrams(&self, destination: &Destination) -> &Crowd<IpAddr> {
        match destination {
            Destination::Import { .. } | Destination::Address(_) => &self.datagrams,
            Destination::Export(_) | Destination::Relayed(..) | Destination::Application(_) => &self.inbound,
        }
    }
}

/// What a role supplies.
#[derive(Debug)]
pub struct Settings {
    /// The cluster of this process.
    pub cluster: ClusterId,
    /// Where this process runs, unless the snapshot knows better.
    pub locality: Locality,
    /// How other clusters are reached.
    pub via: Via,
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
    /// The tunnels to other clusters.
    pub tunnels: Arc<dyn Tunnels>,
    /// The access rules.
    pub authorize: Arc<dyn Authorize>,
    /// The metrics.
    pub telemetry: Arc<dyn Telemetry>,
    /// Who calls whom, the access log and traces.
    pub observer: Arc<Observer>,
    /// Limits for flows.
    pub limits: Limits,
    /// Connections that this process opens, where it must recognise them.
    pub own: Option<OwnConnections>,
    /// The addresses of the pod that this process is a sidecar of. The application there is called in plain text.
    pub pod: Vec<IpAddr>,
    /// The namespace of the workload whose HTTP requests this process routes. None: it copies bytes.
    pub requests_of: Option<Namespace>,
    /// The labels of that workload's pod.
    pub labels: BTreeMap<String, String>,
}

/// Shared by all flows of a process.
#[derive(Debug)]
pub struct Proxy {
    cluster: ClusterId,
    pub(crate) locality: Locality,
    pub(crate) via: Via,
    pub(crate) seams: Seams,
    pub(crate) shutdown: Shutdown,
    pub(crate) identity: LocalIdentity,
    pub(crate) snapshots: SnapshotFeed,
    pub(crate) links: watch::Receiver<Arc<Links>>,
    pub(crate) tunnels: Arc<dyn Tunnels>,
    pub(crate) authorize: Arc<dyn Authorize>,
    pub(crate) telemetry: Arc<dyn Telemetry>,
    pub(crate) observer: Arc<Observer>,
    /// The zone of this process, as the endpoints of its pod or node show it.
    pub(crate) zone: ArcSwapOption<String>,
    pub(crate) limits: Limits,
    pub(crate) own: Option<OwnConnections>,
    pub(crate) pod: Vec<IpAddr>,
    /// The services as HTTP requests see them.
    pub(crate) services: Option<Services>,
    /// In a gateway: the access rules of endpoints without a sidecar.
    pub(crate) endpoint_rules: EndpointRules,
    /// What a drill does to HTTP requests.
    pub(crate) faults: Faults,
    pub(crate) health: Health,
    pub(crate) plans: Plans,
    /// The handshakes with each sidecar.
    pub(crate) handshakes: KeyedSemaphore<SocketAddr>,
    /// Signals that open connections must be checked against the access rules again.
    pub(crate) policy_changes: watch::Sender<()>,
    warnings: LogLimit,
    /// For denied and audited calls.
    pub(crate) access_log: LogLimit,
    rng: Mutex<StdRng>,
}

impl Proxy {
    /// A proxy without flows.
    #[must_use]
    pub fn new(settings: Settings) -> Arc<Self> {
        let Settings {
            cluster,
            locality,
            via,
            seams,
            shutdown,
            identity,
            snapshots,
            links,
            tunnels,
            authorize,
            telemetry,
            observer,
            limits,
            own,
            pod,
            requests_of,
            labels,
        } = settings;
        observer.set_trust_domain(identity.id().trust_domain().as_str());
        let rng = Mutex::new(seams.entropy.rng());
        Arc::new(Self {
            cluster,
            locality,
            via,
            seams,
            shutdown,
            identity,
            snapshots,
            links,
            tunnels,
            authorize,
            telemetry,
            observer,
            zone: ArcSwapOption::empty(),
            limits,
            own,
            pod,
            endpoint_rules: EndpointRules::default(),
            services: requests_of.map(|namespace| Services::new(namespace, labels)),
            faults: Faults::default(),
            health: Health::new(via),
            plans: Plans::default(),
            handshakes: KeyedSemaphore::new(HANDSHAKES_AT_ONCE),
            policy_changes: watch::Sender::default(),
            warnings: LogLimit::default(),
            access_log: LogLimit::new(ACCESS_LINES, ACCESS_LINE_EVERY),
            rng,
        })
    }

    /// The cluster of this process.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster.clone()
    }

    /// The health of this cluster's endpoints.
    #[must_use]
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// Begins or ends the faults that `drill` injects into HTTP requests. Call it when the drill begins, changes or ends.
    pub fn apply_faults(&self, drill: Option<&RunningDrill>) {
        let now = self.seams.clock.now();
        let fault = |running: &RunningDrill| running.drill.http_fault(&self.cluster, running.age(now));
        self.faults
            .set(drill.and_then(|running| Some((running, fault(running)?))));
    }

    /// Writes a warning that clients can cause, unless there were many just before.
    pub fn warn(&self, line: impl FnOnce(u64)) {
        self.warnings.write(self.seams.clock.now(), line);
    }

    pub(crate) fn now(&self) -> Instant {
        self.seams.clock.now().into_std()
    }

    /// Seconds since the Unix epoch.
    pub(crate) fn now_unix(&self) -> u64 {
        unix_ms(self.seams.clock.wall()) / 1_000
    }

    /// Where this process runs. The agent can know more than the configuration, but not the zone of a pod.
    pub(crate) fn locality<'a>(&'a self, snapshot: &'a Snapshot) -> &'a Locality {
        if !self.pod.is_empty() && !self.locality.zone.is_empty() {
            return &self.locality;
        }
        let own = snapshot.clusters.get(&snapshot.cluster);
        own.map_or(&self.locality, |view| &view.locality)
    }

    /// Runs `draw` with its own generator, so that flows do not wait for each other.
    pub(crate) fn with_rng<T>(&self, draw: impl FnOnce(&mut StdRng) -> T) -> T {
        let mut own = StdRng::from_rng(&mut *self.rng.lock());
        draw(&mut own)
    }

    /// Records how a request to an endpoint of any cluster has ended.
    pub(crate) fn report_request(
        &self,
        port: &PortId,
        member: &Member,
        ejection: &Ejection,
        observation: Observation,
    ) {
        if let Some(snapshot) = self.snapshots.current() {
            self.health
                .report_member(&snapshot, port, member, Some(ejection), observation, self.now());
        }
    }

    /// Records how a flow to an endpoint of this cluster began.
    pub(crate) fn report(&self, flow: &FlowInfo, attempt: &Attempt, success: bool) {
        let (Some(port), Some(endpoint)) = (flow.port(), attempt.endpoint()) else {
            return;
        };
        if let Some(snapshot) = self.snapshots.current() {
            self.health
                .report(&snapshot, &port, endpoint, success, self.now());
        }
    }
}

impl FlowInfo {
    /// The service port. None for an application.
    pub(crate) fn port(&self) -> Option<PortId> {
        self.destination.target().map(|target| PortId {
            scope: self.destination.scope(),
            service: target.service.clone(),
            protocol: self.protocol,
            port: target.port,
        })
    }
}
