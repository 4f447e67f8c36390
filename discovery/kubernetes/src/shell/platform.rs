//! Starts Tombolo in a Kubernetes pod: reads the pod's environment, obtains the cluster's identity, and connects the agent
//! to the API server.

use std::env;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kube::{Api, Client};
use prometheus_client::registry::Registry;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::TOKEN_AUDIENCE;
use tombolo_daemon::admin::{self, Admin};
use tombolo_daemon::lookup::NameCache;
use tombolo_daemon::ready::Readiness;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_daemon::supervise::{TaskError, TaskResult};
use tombolo_discovery::Config;
use tombolo_discovery::config::{KubernetesSection, PlatformSection};
use tombolo_discovery::shell::platform::{Attachment, Platform, PodTokens, StateStore};

use super::controller::{Controller, Inputs};
use super::election::{Candidate, LeaderWatch};
use super::identity::{self, ExpiryCheck, IdentityError, SecretSync};
use super::limiter::Limiter;
use super::metrics::Metrics;
use super::name_check::{self, Resolver};
use super::network::SharedNetwork;
use super::node_mode::NodeMode;
use super::own_problems::OwnProblems;
use super::peers::Prober;
use super::scaling::Scaler;
use super::state_store::StateMaps;
use super::token_reviews::TokenReviews;
use super::{events, watches};
use crate::api::well_known::LEASE;
use crate::desired::OwnPod;
use crate::network::Gateway;
use crate::reconciler::{Reconciler, ReconcilerConfig};

/// Timeout for connecting to the API server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum silence of the API server within a response. Watches end sooner ([`super::watches::WATCH_SECONDS`]).
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Environment variables that identify the pod (downward API).
const POD_NAME: &str = "TOMBOLO_POD_NAME";
const POD_IPS: &str = "TOMBOLO_POD_IPS";
const NODE_NAME: &str = "TOMBOLO_NODE_NAME";

/// Why the platform could not start.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum PrepareError {
    #[error("[agent] has no table [agent.kubernetes]; an agent in Kubernetes needs one")]
    NotKubernetes,
    #[error(
        "{name} is not set, so the agent cannot identify its pod; set it from the downward API, as `tombolo install` does"
    )]
    Environment { name: &'static str },
    #[error("{POD_IPS} contains '{text}', which is not an IP address; set it from status.podIPs")]
    PodIp { text: String },
    #[error(
        "no configuration for the API server found: {0}; mount the service account's token, or set KUBECONFIG"
    )]
    Config(#[from] kube::config::InferConfigError),
    #[error("cannot create a client for the API server: {0}")]
    Client(#[from] kube::Error),
    #[error("admin server: {0}")]
    Admin(std::io::Error),
    #[error("admin server: {0}")]
    AdminEnded(TaskError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("shut down before the cluster had an identity")]
    Drained,
}

/// How other clusters reach the gateways of this cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tunnels {
    /// Port on which the gateways accept tunnels. None if the gateways only connect to others.
    pub port: Option<u16>,
}

/// A Kubernetes cluster with an identity, ready to be started by the agent.
pub struct Kubernetes {
    section: KubernetesSection,
    client: Client,
    pod: OwnPod,
    /// The UID that identifies the cluster.
    uid: String,
    tunnels: Tunnels,
    candidate: Candidate,
    leader_watch: LeaderWatch,
    resolver: Option<Resolver>,
    expiry_check: ExpiryCheck,
    tokens: Arc<TokenReviews>,
    node_mode: Option<Arc<NodeMode>>,
}

impl std::fmt::Debug for Kubernetes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kubernetes")
            .field("section", &self.section)
            .field("pod", &self.pod)
            .finish_non_exhaustive()
    }
}

/// The pod that this process runs in, from the environment.
///
/// # Errors
/// [`PrepareError`] names the missing or invalid variable.
pub fn own_pod() -> Result<OwnPod, PrepareError> {
    let text = |name: &'static str| {
        let value = env::var(name).ok().filter(|value| !value.is_empty());
        value.ok_or(PrepareError::Environment { name })
    };
    let ips: Result<Vec<IpAddr>, PrepareError> = text(POD_IPS)?
        .split(',')
        .map(|ip| {
            let ip = ip.trim();
            ip.parse()
                .map_err(|_| PrepareError::PodIp { text: ip.to_owned() })
        })
        .collect();
    Ok(OwnPod {
        name: text(POD_NAME)?,
        ips: ips?,
        node: text(NODE_NAME)?,
        zone: String::new(),
    })
}

/// A client for the API server of the cluster that this process runs in.
///
/// # Errors
/// [`PrepareError`] if there is neither a service account nor a kubeconfig.
pub async fn client() -> Result<Client, PrepareError> {
    client_of(kube::Config::infer().await?)
}

/// A client for the API server in `config`. It does not retry requests, because the work queue does. So a throttled request
/// does not block a job.
///
/// # Errors
/// [`PrepareError`] if `config` is invalid.
pub fn client_of(mut config: kube::Config) -> Result<Client, PrepareError> {
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    // A server that disappears does not close its connections.
    config.read_timeout = Some(READ_TIMEOUT);
    config.reset_reader_on_write = true;
    config.default_retry = false;
    Ok(Client::try_from(config)?)
}

impl Kubernetes {
    /// Waits until the cluster has an identity in `config.site.data_dir`, either from the shared Secret or by joining. In
    /// the meantime it answers probes at `config.section.admin`. `/readyz` shows what it is waiting for.
    ///
    /// # Errors
    /// [`PrepareError`] contains the cause and what to do.
    pub async fn prepare(
        client: Client,
        pod: OwnPod,
        config: &Config,
        tunnels: Tunnels,
        seams: &Seams,
        shutdown: &Shutdown,
    ) -> Result<Self, PrepareError> {
        let PlatformSection::Kubernetes(section) = config.section.platform.clone() else {
            return Err(PrepareError::NotKubernetes);
        };
        let (mut candidate, leader_watch) = Candidate::new(
            client.clone(),
            &section.system_namespace,
            LEASE,
            &pod.name,
            seams.clone(),
        );

        let readiness = Readiness::new();
        let blocker = readiness.block("identity");
        let admin = Admin {
            readiness,
            shutdown: shutdown.clone(),
            registry: Arc::new(Registry::default()),
            state: Arc::new(|| serde_json::json!({ "identity": "none yet" })),
        };
        let listener = seams
            .network
            .listen(config.section.admin)
            .await
            .map_err(PrepareError::Admin)?;
        let probes = admin::serve(listener, admin.router(seams.clock.clone()), seams.clock.clone());
        let system = &section.system_namespace;
        let expiry_check = ExpiryCheck::new(client.clone(), system, &pod.name, config, seams);
        let uid = tokio::select! {
            result = identity::acquire(&client, system, config, &mut candidate, &expiry_check, &blocker, seams) => result?,
            ended = probes => {
                ended.map_err(PrepareError::AdminEnded)?;
                return Err(PrepareError::Drained);
            }
            () = shutdown.drain() => return Err(PrepareError::Drained),
        };
        // The agent reports its own readiness from here on.
        blocker.mark_ready();
        let tokens = Arc::new(TokenReviews::new(client.clone(), TOKEN_AUDIENCE, seams.clone()));
        let node_mode = section.node_mode.then(|| {
            Arc::new(NodeMode::new(
                &client,
                system,
                &pod.name,
                Arc::clone(&tokens),
                seams,
            ))
        });
        Ok(Self {
            section,
            tokens,
            node_mode,
            client,
            pod,
            uid,
            tunnels,
            candidate,
            leader_watch,
            resolver: None,
            expiry_check,
        })
    }

    /// Lets the agent check that pods of the cluster can resolve `clusterset.local`, unless the configuration disables it.
    #[must_use]
    pub fn with_resolver(mut self, resolver: Resolver) -> Self {
        self.resolver = self.section.check_dns.then_some(resolver);
        self
    }
}

impl Platform for Kubernetes {
    fn pod_tokens(&self) -> Option<Arc<dyn PodTokens>> {
        match &self.node_mode {
            Some(node_mode) => Some(node_mode.clone()),
            None => Some(self.tokens.clone()),
        }
    }

    fn state_store(&self) -> Option<Arc<dyn StateStore>> {
        Some(Arc::new(StateMaps::new(
            self.client.clone(),
            &self.section.system_namespace,
        )))
    }

    fn start(
        self: Box<Self>,
        attachment: Attachment,
        registry: &mut Registry,
        seams: Seams,
        shutdown: Shutdown,
    ) -> BoxFuture<'static, TaskResult> {
        let metrics = Metrics::new(registry);
        let synced = attachment.readiness.block("api-server-seen");
        let informed = attachment.readiness.block("clusterset-state");
        Box::pin(async move {
            let Self {
                section,
                client,
                pod,
                uid,
                tunnels,
                candidate,
                leader_watch,
                resolver,
                expiry_check,
                tokens: _,
                node_mode,
            } = *self;
            let Attachment {
                site,
                events: updates,
                view,
                drill,
                leadership,
                identity_changed,
                gateway_listeners,
                pods,
                problems,
                readiness: _,
            } = attachment;
            let system: Namespace = section.system_namespace;
            let limiter = Limiter::new(seams.clock.clone());
            let (to_controller, from_watches) = mpsc::channel(watches::QUEUE_MAX);
            let (notices, notices_queue) = mpsc::channel(events::QUEUE_MAX);
            let (hostnames, hostnames_watch) = watch::channel(Vec::new());
            let (resolved_sender, resolved) = watch::channel(Vec::new());
            let mut tasks = JoinSet::new();
            tasks.spawn(events::write(
                client.clone(),
                pod.name.clone(),
                notices_queue,
                limiter.clone(),
                metrics.clone(),
            ));
            let gateway = Gateway {
                namespace: system.clone(),
                name: pod.name.clone(),
                addresses: pod.ips.clone(),
                client_ranges: section.client_ranges.clone(),
            };
            let network = SharedNetwork::new(gateway, pods);
            tasks.spawn(network.clone().follow_pods(
                client.clone(),
                watches::pods_with_address(),
                seams.clone(),
            ));
            if let Some(node_mode) = node_mode {
                tasks.spawn(node_mode.run());
            }
            tasks.spawn(NameCache::default().follow(hostnames_watch, resolved_sender));
            let (peers, peers_watch) = watch::channel(Vec::new());
            let prober = Prober {
                pods: Api::namespaced(client.clone(), system.as_str()),
                own_name: pod.name.clone(),
                peers: peers_watch,
                seams: seams.clone(),
            };
            tasks.spawn(prober.run());
            let (own_problems_sender, own_problems) = watch::channel(OwnProblems::default());
            tasks.spawn(expiry_check.run(own_problems_sender.clone()));
            if let Some(resolver) = resolver {
                let reports = name_check::Reports {
                    client: client.clone(),
                    system: system.clone(),
                    pod: pod.name.clone(),
                    metrics: metrics.clone(),
                    problems: own_problems_sender,
                };
                tasks.spawn(name_check::run(resolver, reports, seams.clock.clone()));
            }
            let has_successor = candidate.has_successor.clone();
            let election = tokio::spawn(candidate.run(Some(view.clone()), shutdown.clone()));

            let mut scaler = Scaler::new(&client, &system, updates.clone(), metrics.clone(), seams.clone());
            tokio::select! {
                () = scaler.restore() => {}
                () = shutdown.drain() => return Ok(election.await?),
            }
            tasks.spawn(scaler.run(view.clone(), drill, leader_watch.clone()));

            let config = ReconcilerConfig {
                node_mode: section.node_mode,
                system: system.clone(),
                local_first: section.local_first,
                write_exports: section.write_exports,
                istio_kinds: section.istio_kinds,
                node_notices: section.node_notices.clone(),
                pod,
                tunnel_port: tunnels.port,
            };
            let inputs = Inputs {
                watch_tasks: watches::start(
                    &client,
                    &system,
                    section.istio_kinds,
                    &network,
                    &seams,
                    &to_controller,
                ),
                watches: from_watches,
                view,
                gateway_listeners,
                leader_watch,
                resolved,
                identity_changed,
                own_problems,
            };
            drop(to_controller);
            let controller = Controller {
                reconciler: Reconciler::new(config, seams.clock.now().into_std()),
                secret_sync: SecretSync::new(client.clone(), &system, uid, &site.data_dir, seams.clone()),
                client,
                system,
                seams,
                limiter,
                metrics,
                leadership,
                updates,
                notices,
                hostnames,
                peers,
                has_successor,
                problems,
                synced,
                informed: Some(informed),
            };
            let ended = controller.run(inputs, shutdown).await;
            // The candidate releases the Lease, which has its own timeout.
            let released = election.await;
            ended?;
            released?;
            Ok(())
        })
    }
}
