//! What makes a pod a member of the mesh. Sidecars and edges start with it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tombolo_clusterset::mesh::SIDECAR_ADMIN_PORT;
use tombolo_clusterset::model::snapshot::Interest;
use tombolo_clusterset::{LinkProfile, Locality};
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::supervise::infallible;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_observability::workload::Workload;
use tombolo_proxy::upstream::OwnConnections;
use tombolo_traffic::gateway::report::GatewayReport;
use tombolo_tunnel::{IdentityConfig, LocalIdentity};
use tombolo_wire::local::{
    AgentConnection, ClusterSite, DrillFeed, LinksFeed, Needs, SnapshotFeed, SnapshotFile,
};

use super::{agent, reports};
use crate::Error;
use crate::pod::{PodConfig, labels};
use crate::shell::core::{Core, Feeds, Setup};
use crate::topology::Topology;

/// Kubernetes 1.35 and later copies this label from the node to the pod (KEP-4742).
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// Largest stored snapshot, bytes. The volume has 32 MiB, and the old file stays until the new one is complete.
const STORED_SNAPSHOT_MAX: usize = 12 << 20;

/// What the process is.
#[derive(Debug)]
pub enum Kind {
    /// A sidecar, which learns of the Services that its pod calls. It must recognise these connections as its own.
    Sidecar(OwnConnections),
    /// An edge, which knows all Services and reports these Gateways.
    Edge(watch::Receiver<Vec<GatewayReport>>),
}

/// A process with an identity and a connection to `mesh`.
#[derive(Debug)]
pub struct Member {
    pub core: Core,
    pub snapshots: SnapshotFeed,
    pub drills: DrillFeed,
    pub mesh: AgentConnection,
}

impl Member {
    /// The caller releases the returned blocker after the first snapshot. Returns None if the process was stopped before it had an identity.
    pub fn start<'a>(
        config: &'a PodConfig,
        kind: Kind,
        seams: &'a Seams,
        shutdown: &'a Shutdown,
    ) -> BoxFuture<'a, Result<Option<(Self, Blocker)>, Error>> {
        Box::pin(Self::start_parts(config, kind, seams, shutdown))
    }

    async fn start_parts(
        config: &PodConfig,
        kind: Kind,
        seams: &Seams,
        shutdown: &Shutdown,
    ) -> Result<Option<(Self, Blocker)>, Error> {
        let labels = read_labels(config, seams).await;
        let site = ClusterSite {
            cluster: config.settings.cluster.clone(),
            locality: Locality {
                node: config.node.clone(),
                zone: labels.get(ZONE_LABEL).cloned().unwrap_or_default(),
                ..config.settings.locality()
            },
            network: config.settings.network.clone(),
            data_dir: config.state.clone(),
        };
        let cache_dir = config.state.join("leaf");
        let (known, identities) = watch::channel(None::<LocalIdentity>);
        let connections = agent::Connections::new(config, &cache_dir, identities, seams).await?;
        let watching = connections.watching();
        let gateways: Vec<IpAddr> = config.settings.mesh.iter().map(SocketAddr::ip).collect();
        let cache = SnapshotFile::new(
            &config.state,
            site.cluster.clone(),
            STORED_SNAPSHOT_MAX,
            seams.clone(),
        );
        let cluster = site.cluster.clone();
        let stored = cache.load().await;
        let (snapshots, own, reported) = match kind {
            Kind::Sidecar(own) => {
                let addresses = [config.ips.as_slice(), &gateways].concat();
                let needs = Needs::always(&addresses, config.settings.mesh_service.clone());
                (
                    SnapshotFeed::on_demand(&watching, cluster, needs, stored, seams.clone()),
                    Some(own),
                    None,
                )
            }
            Kind::Edge(reported) => {
                let all = Interest {
                    policies: true,
                    cluster_services: true,
                    ..Interest::default()
                };
                (
                    SnapshotFeed::subscribe(&watching, cluster, &all, stored, seams.clone()),
                    None,
                    Some(reported),
                )
            }
        };
        let feeds = Feeds {
            snapshots,
            links: LinksFeed::of_mesh(&watching, seams.clone()),
            drills: match own {
                Some(_) => DrillFeed::with_http_faults(&watching, &Interest::default(), seams.clone()),
                None => crate::shell::drills::of_edge(&watching, seams),
            },
        };
        let identity = IdentityConfig {
            cluster: site.cluster.clone(),
            subject: config.subject(),
            agent: connections.issuing(),
            token: Some(config.token.clone()),
            cache_dir,
            snapshots: feeds.snapshots.receiver(),
        };
        let identity = LocalIdentity::start(identity, seams.clone(), shutdown.clone());
        let identity = async {
            let identity = identity.await?;
            known.send_replace(Some(identity.clone()));
            Ok(identity)
        };
        let setup = Setup {
            subject: config.subject(),
            namespace: config.namespace.clone(),
            workload: Workload::of_pod(&config.pod, config.service_account.as_str(), &labels),
            labels,
            admin: SocketAddr::new(config.any_address(), SIDECAR_ADMIN_PORT),
            way: Topology::OwnGateways {
                cluster: site.cluster.clone(),
                service: config.settings.mesh_service.clone(),
                addresses: gateways,
            },
            // The gateways of a cluster have thousands of tunnels to pods.
            profile: LinkProfile::WAN,
            own,
            pod: config.ips.clone(),
            probed: config.probed(),
            gateways: reported,
            site,
        };
        let snapshots = feeds.snapshots.clone();
        let drills = feeds.drills.clone();
        let started = Core::start(setup, feeds, Box::pin(identity), seams.clone(), shutdown.clone()).await?;
        let Some((mut core, has_snapshot)) = started else {
            return Ok(None);
        };
        let keys = Arc::clone(&core.proxy.upstream).report_outdated_keys(watching.clone());
        core.supervisor.companion("outdated keys", infallible(keys));
        let counts = Arc::clone(&core.proxy.upstream).report_drains(watching.clone());
        core.supervisor.companion("drain reports", infallible(counts));
        let storing = cache.keep(snapshots.receiver());
        let retiring = shutdown.clone();
        core.supervisor.companion("cache", async move {
            tokio::select! {
                () = storing => Ok(()),
                // The file belongs to the next process.
                () = retiring.retirement() => Ok(()),
            }
        });
        let reporting = reports::keep(Arc::clone(&core.observer), watching.clone(), seams.clone());
        core.supervisor.companion("reports", infallible(reporting));
        let member = Self {
            core,
            snapshots,
            drills,
            mesh: watching,
        };
        Ok(Some((member, has_snapshot)))
    }

    /// Runs until the shutdown has drained, then reports the last calls.
    pub async fn run(self, seams: &Seams) -> Result<(), Error> {
        let observer = Arc::clone(&self.core.observer);
        let result = self.core.run().await;
        reports::send(&observer, &self.mesh, seams).await;
        result
    }
}

/// The labels of the pod. Without them, its workload has the name of the pod, and its zone is that of the cluster.
async fn read_labels(config: &PodConfig, seams: &Seams) -> BTreeMap<String, String> {
    let text = seams.disk.read(&config.token.with_file_name("labels")).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the labels of the pod; metrics name the pod instead of its workload, and its zone is unknown");
        Vec::new()
    });
    labels(&String::from_utf8_lossy(&text))
}
