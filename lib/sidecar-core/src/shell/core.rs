//! The parts that every sidecar has: identity, tunnels, proxy, links, health and the admin server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use rand::RngExt;
use serde_json::{Value, json};
use tokio::sync::watch;
use tombolo_clusterset::mesh::calls::CallsAnswer;
use tombolo_clusterset::{LinkProfile, Namespace};
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_daemon::seam::net::{Listener, Stream};
use tombolo_daemon::startup::Startup;
use tombolo_daemon::supervise::{Supervisor, infallible};
use tombolo_daemon::{Seams, Shutdown};
use tombolo_observability::workload::Workload;
use tombolo_observability::{Observer, report};
use tombolo_pool::links::LinkSettings;
use tombolo_pool::{Dialler, Pool};
use tombolo_proxy::listen::{self, Statuses};
use tombolo_proxy::outbound::{self, Outbound};
use tombolo_proxy::upstream::{OwnConnections, Settings};
use tombolo_traffic::gateway::report::{GATEWAYS_PATH, GatewayReport};
use tombolo_tunnel::liveness::SILENCE_MAX;
use tombolo_tunnel::{
    Endpoint, EndpointConfig, LocalIdentity, LocalIdentityError, Metrics as TunnelMetrics, NoFlows,
};
use tombolo_wire::local::{ClusterSite, DrillFeed, LinksFeed, SnapshotFeed};

use super::gateways::Gateways;
use super::parts::Parts;
use super::saturation::Saturation;
use super::{drills, links, tap, tcp_probes};
use crate::Error;
use crate::metrics::Metrics;
use crate::topology::Topology;

/// Where the leaf certificate is cached, below the data directory.
pub const CACHE: &str = "leaf";

/// Updates from the agent and the gateway.
#[derive(Debug, Clone)]
pub struct Feeds {
    pub snapshots: SnapshotFeed,
    pub links: LinksFeed,
    pub drills: DrillFeed,
}

/// What differs between sidecars.
#[derive(Debug, Clone)]
pub struct Setup {
    pub site: ClusterSite,
    /// The workload's part of its SPIFFE id.
    pub subject: String,
    /// Namespace of the workload.
    pub namespace: Namespace,
    pub workload: Workload,
    /// Labels of the pod. Empty outside pods.
    pub labels: BTreeMap<String, String>,
    pub admin: SocketAddr,
    /// How other clusters are reached.
    pub way: Topology,
    /// Link timing for gateways.
    pub profile: LinkProfile,
    /// Connections that this process must recognise as its own.
    pub own: Option<OwnConnections>,
    /// Addresses of the pod. Empty outside pods.
    pub pod: Vec<IpAddr>,
    /// The addresses that the kubelet probes with `tcpSocket`.
    pub probed: BTreeSet<SocketAddr>,
    /// The Gateways of an edge.
    pub gateways: Option<watch::Receiver<Vec<GatewayReport>>>,
}

/// A sidecar that has its identity and can serve flows.
#[derive(Debug)]
pub struct Core {
    pub proxy: Arc<Outbound>,
    pub metrics: Metrics,
    pub observer: Arc<Observer>,
    pub supervisor: Supervisor,
    /// The outbound listeners that `/state` reports.
    pub listeners: Arc<OnceLock<Statuses>>,
    endpoint: Endpoint,
    seams: Seams,
    shutdown: Shutdown,
}

impl Core {
    /// Starts the common parts. The blocker stands for the first snapshot, which the caller serves. None if the process was stopped
    /// before it had an identity.
    pub fn start(
        setup: Setup,
        feeds: Feeds,
        identity: BoxFuture<'_, Result<LocalIdentity, LocalIdentityError>>,
        seams: Seams,
        shutdown: Shutdown,
    ) -> BoxFuture<'_, Result<Option<(Self, Blocker)>, Error>> {
        Box::pin(Self::start_parts(setup, feeds, identity, seams, shutdown))
    }

    async fn start_parts(
        setup: Setup,
        feeds: Feeds,
        identity: BoxFuture<'_, Result<LocalIdentity, LocalIdentityError>>,
        seams: Seams,
        shutdown: Shutdown,
    ) -> Result<Option<(Self, Blocker)>, Error> {
        let mut startup = Startup::new("sidecar", setup.site.cluster.as_str());
        let has_identity = startup.block("identity");
        let has_snapshot = startup.block("snapshot");
        let ours = startup.registry().sub_registry_with_prefix("tombolo_sidecar");
        let metrics = Metrics::register(ours);
        let tunnel_metrics = TunnelMetrics::register(ours.sub_registry_with_prefix("tunnel"));
        let parts: Arc<OnceLock<Parts>> = Arc::default();
        ours.register_collector(Box::new(Saturation(Arc::clone(&parts))));
        let observer = Observer::of_sidecar(
            setup.site.cluster.clone(),
            setup.namespace.clone(),
            setup.workload.clone(),
        );
        observer.register(startup.registry());
        let receivers = tombolo_proxy::Receivers::register(startup.registry());
        let counting = Arc::clone(&observer);
        let started = Arc::clone(&parts);
        let egress_since_unix = unix_ms(seams.clock.wall()) / 1_000;
        startup.answer("/calls", move || {
            json!(CallsAnswer {
                egress_since_unix,
                ..counting.counted_calls()
            })
        });
        startup.answer(report::PATH, move || {
            json!(
                started
                    .get()
                    .map(|parts| parts.proxy.traffic())
                    .unwrap_or_default()
            )
        });
        if !setup.pod.is_empty() {
            startup.answer_lines(
                tombolo_observability::tap::PATH,
                tap::lines(Arc::clone(&observer)),
            );
        }
        if let Some(gateways) = setup.gateways.clone() {
            startup.answer(GATEWAYS_PATH, move || json!(*gateways.borrow()));
        }
        tcp_probes::answer(&mut startup, &setup.probed, &seams);
        let listeners: Arc<OnceLock<Statuses>> = Arc::default();
        let state = Arc::new({
            let parts = Arc::clone(&parts);
            let listeners = Arc::clone(&listeners);
            let setup = setup.clone();
            let feeds = feeds.clone();
            move || state(&setup, &feeds, parts.get(), listeners.get())
        });
        let listener = listen("sidecar.admin", setup.admin, &seams).await?;
        let handover = startup.handover();
        let mut supervisor = startup.supervise(listener, shutdown.clone(), &seams, state);
        let retiring = shutdown.clone();
        supervisor.companion("handover", async move {
            retiring.retirement().await;
            Ok(handover.set(())?)
        });

        // The process is live before it has an identity. Meanwhile a signal or a failed admin server stops it.
        let identity = tokio::select! {
            identity = identity => identity,
            () = shutdown.drain() => Err(LocalIdentityError::ShutDown),
        };
        let identity = match identity {
            Ok(identity) => identity,
            Err(LocalIdentityError::ShutDown) => {
                let drained = supervisor.run_until_shutdown().await?;
                tracing::debug!(%drained, "stopped before there was an identity");
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        tracing::info!(id = %identity.id(), "identity");
        has_identity.mark_ready();

        let endpoint = EndpointConfig {
            metrics: tunnel_metrics,
            profile: setup.profile,
            ..EndpointConfig::sidecar(setup.site.cluster.clone())
        };
        let endpoint = Endpoint::bind(endpoint, identity.clone(), seams.clone(), Arc::new(NoFlows)).await?;
        let pool = Pool::new(seams.clone());
        let gateways = Gateways {
            pool: pool.clone(),
            cluster: setup.site.cluster.clone(),
            topology: setup.way.clone(),
            reported: feeds.links.receiver(),
        };
        let link_settings = LinkSettings::of_sidecar(seams.entropy.rng().random());
        let (published, links) = watch::channel(Arc::default());
        let settings = Settings {
            cluster: setup.site.cluster.clone(),
            locality: setup.site.locality.clone(),
            seams: seams.clone(),
            shutdown: shutdown.clone(),
            identity,
            snapshots: feeds.snapshots.clone(),
            links: links.clone(),
            pods: None,
            tunnels: Arc::new(gateways),
            metrics: Arc::new(metrics.clone()),
            observer: Arc::clone(&observer),
            receivers,
            budget: None,
            own: setup.own,
            pod: setup.pod,
            local_first: true,
        };
        let namespace = setup.namespace;
        let labels = setup.labels;
        let proxy = Outbound::new(settings, outbound::Workload { namespace, labels });
        let link_task = links::LinkTask {
            snapshots: feeds.snapshots.clone(),
            reported: feeds.links,
            topology: setup.way,
            dialler: Dialler::new(pool.clone(), endpoint.clone(), link_settings),
            published,
            seams: seams.clone(),
        };
        supervisor.companion("links", link_task.run());
        supervisor.companion(
            "stop",
            infallible(announce_stop(shutdown.clone(), endpoint.clone())),
        );
        supervisor.companion("proxy", infallible(Arc::clone(&proxy).run()));
        let apply = drills::apply(
            feeds.drills,
            feeds.snapshots,
            endpoint.clone(),
            Arc::clone(&proxy),
            seams.clone(),
        );
        supervisor.companion("drills", infallible(apply));
        // It is set only here, so this cannot fail.
        drop(parts.set(Parts {
            proxy: Arc::clone(&proxy),
            links,
            pool,
        }));
        let core = Self {
            proxy,
            metrics,
            observer,
            supervisor,
            listeners,
            endpoint,
            seams,
            shutdown,
        };
        Ok(Some((core, has_snapshot)))
    }

    /// Hands the connections of `listener` to `serve`, from when `start` resolves until the drain begins.
    pub fn accept<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        name: &'static str,
        listener: Listener,
        start: impl Future + Send + 'static,
        serve: impl Fn(Stream, SocketAddr) -> Result<F, String> + Send + 'static,
    ) {
        let process = Arc::clone(&self.proxy.upstream.process);
        let shutdown = self.shutdown.clone();
        self.supervisor.essential(name, async move {
            tokio::select! {
                _ = start => {}
                () = shutdown.drain() => return Ok(()),
            }
            listen::connections(&process, listener, shutdown.drain(), serve).await;
            Ok(())
        });
    }

    /// Runs until the shutdown has drained.
    pub fn run(self) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(self.run_and_drain())
    }

    async fn run_and_drain(self) -> Result<(), Error> {
        let drained = self.supervisor.run_until_shutdown().await;
        self.proxy.flush().await;
        // All flows have ended or were reset. Wait until the gateways confirm that they have no flows left, so that the
        // last bytes arrive.
        let until = self.shutdown.deadline().unwrap_or_else(|| self.seams.clock.now());
        let tunnels = self.endpoint.drain(until).await;
        tracing::debug!(drained = %drained?, ?tunnels, "stopped");
        Ok(())
    }
}

/// Tells the tunnels when this process stops. A retirement lasts for hours, so it waits until a promise could reach beyond that time.
async fn announce_stop(shutdown: Shutdown, endpoint: Endpoint) {
    shutdown.drain().await;
    if let Some(deadline) = shutdown.deadline() {
        if let Some(time) = deadline.checked_sub(SILENCE_MAX) {
            tokio::time::sleep_until(time).await;
        }
        endpoint.announce_stop(deadline);
    }

    std::future::pending().await
}

pub async fn listen(what: &'static str, address: SocketAddr, seams: &Seams) -> Result<Listener, Error> {
    seams
        .network
        .listen(address)
        .await
        .map_err(|source| Error::Listen { what, source })
}

fn state(setup: &Setup, feeds: &Feeds, parts: Option<&Parts>, listeners: Option<&Statuses>) -> Value {
    let snapshot = feeds.snapshots.current();
    let version = snapshot.as_ref().map(|snapshot| {
        let version = snapshot.version;
        json!({
            "incarnation": version.incarnation,
            "revision": version.revision,
            "local": version.local,
            "fresh": snapshot.fresh,
            "imports": snapshot.imports.len(),
            "services": snapshot.services.len(),
            "service_names": snapshot.services.keys().collect::<Vec<_>>(),
            "policies": snapshot.policies.keys().collect::<Vec<_>>(),
        })
    });
    json!({
        "cluster": setup.site.cluster,
        "workload": setup.subject,
        "snapshot": version,
        "disconnected_seconds": feeds.snapshots.disconnected_for().map(|time| time.as_secs()),
        "unchanged_seconds": feeds.snapshots.unchanged_for().map(|time| time.as_secs()),
        "drill": feeds.drills.current().map(|running| format!("{:?}", running.drill.kind)),
        "links": parts.map(Parts::links),
        "gateways": parts.map(Parts::paths),
        "listeners": listeners.map(listen::report),
        "ejected": parts.map(Parts::ejected),
    })
}
