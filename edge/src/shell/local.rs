//! Starts the edge of a cluster outside Kubernetes. It is a sidecar whose callers are the clients of Gateways.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use ipnet::IpNet;
use tokio::sync::watch;
use tombolo_clusterset::model::snapshot::Interest;
use tombolo_daemon::supervise::infallible;
use tombolo_daemon::{Role, Seams, Shutdown};
use tombolo_edge_rules::Settings;
use tombolo_observability::workload::Workload;
use tombolo_proxy::edge::Edge;
use tombolo_sidecar_core::shell::core::{CACHE, Core, Feeds, Setup};
use tombolo_sidecar_core::shell::{drills, tap};
use tombolo_sidecar_core::topology::Topology;
use tombolo_tunnel::{IdentityConfig, LocalIdentity};
use tombolo_wire::local::{LinksFeed, SnapshotFeed};

use super::gateways::{Documents, GatewayTask};
use crate::Error;
use crate::config::Config;
use crate::placement::{Addresses, Placement};

/// The addresses of the Gateways, below the data directory.
const ADDRESSES_FILE: &str = "gateways.json";

/// Runs the edge until `shutdown` has drained. It is ready once it has an identity, a snapshot and its Gateways.
///
/// # Errors
/// [`Error`] if it cannot start, or if an essential task fails.
pub fn run(config: Config, documents: Documents, seams: Seams, shutdown: Shutdown) -> Role<Error> {
    Box::pin(serve(config, documents, seams, shutdown))
}

async fn serve(config: Config, documents: Documents, seams: Seams, shutdown: Shutdown) -> Result<(), Error> {
    let Config {
        site,
        section,
        profile,
    } = config;
    let agent = site.agent(&seams);
    let interest = Interest {
        policies: true,
        cluster_services: true,
        ..Interest::default()
    };
    let snapshots = SnapshotFeed::start(&agent, site.cluster.clone(), interest, seams.clone());
    let feeds = Feeds {
        snapshots: snapshots.clone(),
        links: LinksFeed::start(&site.gateway_socket(), seams.clone()),
        drills: drills::of_edge(&agent, &seams),
    };
    let namespace = section.identity.namespace;
    let account = section.identity.name;
    let subject = format!("ns/{namespace}/sa/{account}");
    let identity = IdentityConfig {
        cluster: site.cluster.clone(),
        subject: subject.clone(),
        agent: agent.clone(),
        token: None,
        cache_dir: site
            .data_dir
            .join(CACHE)
            .join(format!("edge-{namespace}-{account}")),
        snapshots: snapshots.receiver(),
    };
    let identity = LocalIdentity::start(identity, seams.clone(), shutdown.clone());
    let socket = tap::socket(&site.data_dir, section.admin);
    let file = site.data_dir.join(ADDRESSES_FILE);
    let addresses = stored_addresses(&file, section.range, &seams).await;
    let (reports, reported) = watch::channel(Vec::new());
    let setup = Setup {
        site,
        subject,
        namespace,
        workload: Workload::of_account(account.as_str()),
        labels: BTreeMap::new(),
        admin: section.admin,
        way: Topology::Local,
        profile,
        own: None,
        pod: Vec::new(),
        probed: [].into(),
        gateways: Some(reported),
    };
    let Some((mut core, is_serving)) =
        Core::start(setup, feeds, Box::pin(identity), seams.clone(), shutdown.clone()).await?
    else {
        return Ok(());
    };
    core.supervisor.companion(
        "tap",
        tap::serve(socket, Arc::clone(&core.observer), seams.clone()),
    );
    let keys = Arc::clone(&core.proxy.upstream).report_outdated_keys(agent.clone());
    core.supervisor.companion("outdated keys", infallible(keys));
    let counts = Arc::clone(&core.proxy.upstream).report_drains(agent);
    core.supervisor.companion("drain reports", infallible(counts));
    let edge = Edge::new(
        Arc::clone(&core.proxy),
        Settings {
            trusted_proxies: section.trusted_proxies,
            proxy_protocol: section.proxy_protocol,
            gzip: section.gzip,
            send_timeout_seconds: section.send_timeout_seconds,
            health_path: section.health_path,
        },
    );
    let task = GatewayTask::new(edge, Placement::Range(addresses, file), snapshots, reports);
    core.supervisor
        .essential("gateways", task.run(documents, is_serving, shutdown, seams));
    Ok(core.run().await?)
}

async fn stored_addresses(file: &Path, range: IpNet, seams: &Seams) -> Addresses {
    let read = seams
        .disk
        .read(file)
        .await
        .and_then(|bytes| Ok(Addresses::decode(range, &bytes)?));
    read.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, file = %file.display(), "cannot read the addresses of the Gateways; they may get other ones");
        }
        Addresses::new(range)
    })
}
