//! Starts the sidecar of a pod. The pod's network sends it all TCP connections, incoming and outgoing.

mod agent;
mod confirmations;
mod inbound;
pub(super) mod outbound;
mod reports;

use std::collections::BTreeMap;
use std::future::ready;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use tokio::sync::watch;
use tombolo_clusterset::mesh::{INBOUND_PORT, OUTBOUND_PORT, SIDECAR_ADMIN_PORT};
use tombolo_clusterset::snapshot::Interest;
use tombolo_clusterset::{LinkProfile, Locality};
use tombolo_daemon::supervise::infallible;
use tombolo_daemon::{Role, Seams, Shutdown};
use tombolo_observability::workload::Workload;
use tombolo_proxy::drill::{Sender, send_traffic};
use tombolo_proxy::upstream::OwnConnections;
use tombolo_tunnel::{IdentityConfig, LocalIdentity};
use tombolo_wire::local::{
    ClusterSite, DrillFeed, LinksFeed, Needs, POD_REQUEST_MAX, SnapshotFeed, SnapshotFile,
};

use self::inbound::Applications;
use self::outbound::Destinations;
use super::core::{Core, Feeds, Setup, listen};
use super::run::Error;
use crate::pod::{PodConfig, labels};
use crate::pools::Topology;

/// Kubernetes 1.35 and later copies this label from the node to the pod (KEP-4742).
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// Largest stored snapshot, bytes. The volume has 32 MiB, and the old file stays until the new one is complete.
const STORED_SNAPSHOT_MAX: usize = 12 << 20;

/// Runs the sidecar until `shutdown` has drained. It is ready once it has an identity and a snapshot.
///
/// # Errors
/// [`Error`] if it cannot start, or if an essential task fails.
pub fn run(config: PodConfig, seams: Seams, shutdown: Shutdown) -> Role<Error> {
    Box::pin(serve(config, seams, shutdown))
}

async fn serve(config: PodConfig, seams: Seams, shutdown: Shutdown) -> Result<(), Error> {
    let labels = read_labels(&config, &seams).await;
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
    let connections = agent::Connections::new(&config, &cache_dir, identities, &seams).await?;
    let watching = connections.watching();
    let gateways: Vec<IpAddr> = config.settings.mesh.iter().map(SocketAddr::ip).collect();
    let cache = SnapshotFile::new(
        &config.state,
        site.cluster.clone(),
        STORED_SNAPSHOT_MAX,
        seams.clone(),
    );
    let feeds = Feeds {
        snapshots: SnapshotFeed::on_demand(
            &watching,
            site.cluster.clone(),
            Needs::always(
                &[config.ips.as_slice(), &gateways].concat(),
                config.settings.mesh_service.clone(),
            ),
            cache.load().await,
            seams.clone(),
        ),
        // The gateway of this cluster runs in another pod. The sidecar measures its own tunnels.
        links: LinksFeed::from_receiver(watch::channel(Arc::default()).1),
        drills: DrillFeed::with_http_faults(&watching, &Interest::default(), seams.clone()),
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
    // Both families, unless the pod has only IPv4: then the node may not support IPv6.
    let any: IpAddr = match config.ips.iter().any(IpAddr::is_ipv6) {
        true => Ipv6Addr::UNSPECIFIED.into(),
        false => Ipv4Addr::UNSPECIFIED.into(),
    };
    let own = OwnConnections::default();
    let setup = Setup {
        subject: config.subject(),
        namespace: config.namespace.clone(),
        workload: Workload::of_pod(&config.pod, config.service_account.as_str(), &labels),
        labels,
        admin: SocketAddr::new(any, SIDECAR_ADMIN_PORT),
        way: Topology::OwnGateways {
            cluster: site.cluster.clone(),
            service: config.settings.mesh_service.clone(),
            addresses: gateways,
        },
        // The gateways of a cluster have thousands of tunnels to pods.
        profile: LinkProfile::WAN,
        own: Some(own.clone()),
        pod: config.ips.clone(),
        probed: config.probed(),
        gateways: None,
        site,
    };
    let (snapshots, drills) = (feeds.snapshots.clone(), feeds.drills.clone());
    let started = Core::start(setup, feeds, identity, seams.clone(), shutdown.clone()).await?;
    let Some((mut core, has_snapshot)) = started else {
        return Ok(());
    };
    let incoming = listen(
        "the port for incoming connections",
        SocketAddr::new(any, INBOUND_PORT),
        &seams,
    )
    .await?;
    let applications = Applications::new(&config, Arc::clone(&core.proxy), snapshots.clone(), &seams).await;
    core.accept(("inbound", incoming), ready(()), move |stream, client| {
        Ok(applications.called(&stream, client)?.serve(stream, client))
    });
    let outgoing = listen(
        "the port for outgoing connections",
        SocketAddr::new(any, OUTBOUND_PORT),
        &seams,
    )
    .await?;
    let counts = Arc::clone(&core.proxy.upstream).report_drains(watching.clone());
    core.supervisor.companion("drain reports", infallible(counts));
    core.supervisor.essential(
        "drill traffic",
        send_traffic(
            Sender::Sidecar(Arc::clone(&core.proxy)),
            drills,
            watching.clone(),
            POD_REQUEST_MAX,
        ),
    );
    let (destinations, proxy) = (Destinations::new(snapshots.clone(), own), Arc::clone(&core.proxy));
    core.accept(("outbound", outgoing), ready(()), move |stream, client| {
        let (destination, proxy) = (destinations.find(&stream, client)?, Arc::clone(&proxy));
        Ok(async move { proxy.serve(stream, client, destination.await).await })
    });
    core.supervisor
        .companion("cache", infallible(cache.keep(snapshots.receiver())));
    let confirming = confirmations::keep(
        snapshots.clone(),
        watching.clone(),
        config.namespace.clone(),
        config.pod.clone(),
    );
    core.supervisor.companion("confirmations", infallible(confirming));
    core.supervisor.companion("snapshot", async move {
        if snapshots.first().await.is_some() {
            has_snapshot.mark_ready();
        }
        std::future::pending().await
    });
    let observer = Arc::clone(&core.observer);
    core.supervisor.companion(
        "reports",
        infallible(reports::keep(
            Arc::clone(&observer),
            watching.clone(),
            seams.clone(),
        )),
    );
    let result = core.run().await;
    reports::send(&observer, &watching, &seams).await;
    result
}

/// The labels of the pod. Without them, its workload has the name of the pod, and its zone is that of the cluster.
async fn read_labels(config: &PodConfig, seams: &Seams) -> BTreeMap<String, String> {
    let text = seams.disk.read(&config.token.with_file_name("labels")).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the labels of the pod; metrics name the pod instead of its workload, and its zone is unknown");
        Vec::new()
    });
    labels(&String::from_utf8_lossy(&text))
}
