//! Starts the edge of a cluster outside Kubernetes. It is a sidecar whose callers are the clients of Gateways.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use ipnet::IpNet;
use tokio::sync::watch;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::snapshot::Interest;
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::seam::clock::at;
use tombolo_daemon::supervise::{TaskResult, infallible};
use tombolo_daemon::{Role, Seams, Shutdown};
use tombolo_observability::workload::Workload;
use tombolo_proxy::edge::Edge;
use tombolo_proxy::listen::{Listeners, REBIND_AFTER};
use tombolo_traffic::edge::{Document, Gateway, gateways};
use tombolo_tunnel::{IdentityConfig, LocalIdentity};
use tombolo_wire::local::{DrillFeed, LinksFeed, SnapshotFeed};

use super::core::{Core, Feeds, Setup};
use super::run::{CACHE, Error};
use super::tap;
use crate::edge::{Addresses, Config, GatewayReport};
use crate::pools::Topology;

/// The addresses of the Gateways, below the data directory.
const ADDRESSES_FILE: &str = "gateways.json";

/// All objects for the edge, again after each change.
type Documents = BoxStream<'static, Vec<Document>>;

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
        drills: DrillFeed::start(&agent, seams.clone()),
    };
    let (namespace, account) = (section.identity.namespace, section.identity.name);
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
        Core::start(setup, feeds, identity, seams.clone(), shutdown.clone()).await?
    else {
        return Ok(());
    };
    core.supervisor.companion(
        "tap",
        tap::serve(socket, Arc::clone(&core.observer), seams.clone()),
    );
    let counts = Arc::clone(&core.proxy.upstream).report_drains(agent);
    core.supervisor.companion("drain reports", infallible(counts));
    let edge = Edge::new(
        Arc::clone(&core.proxy),
        tombolo_proxy::edge::Settings {
            trusted_proxies: section.trusted_proxies,
            proxy_protocol: section.proxy_protocol,
            gzip: section.gzip,
            send_timeout_seconds: section.send_timeout_seconds,
        },
    );
    let task = GatewayTask {
        listeners: edge.listeners(),
        edge,
        addresses,
        file,
        reports,
        is_serving,
        snapshots: snapshots.clone(),
        logged: BTreeSet::new(),
    };
    core.supervisor.essential("gateways", async move {
        // The backends and the access rules come with the first snapshot.
        tokio::select! {
            _ = snapshots.first() => task.run(documents, &shutdown, &seams).await,
            () = shutdown.drain() => Ok(()),
        }
    });
    core.run().await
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

/// The task that owns the sockets of the Gateways.
struct GatewayTask {
    edge: Arc<Edge>,
    listeners: Listeners,
    addresses: Addresses,
    /// Where the addresses are stored.
    file: PathBuf,
    reports: watch::Sender<Vec<GatewayReport>>,
    is_serving: Blocker,
    snapshots: SnapshotFeed,
    /// The present problems, each with its Gateway.
    logged: BTreeSet<(ServiceKey, String)>,
}

impl GatewayTask {
    async fn run(mut self, mut documents: Documents, shutdown: &Shutdown, seams: &Seams) -> TaskResult {
        let (mut served, mut rebind_at) = (Vec::new(), None);
        let mut snapshots = self.snapshots.receiver();
        loop {
            tokio::select! {
                () = shutdown.drain() => break,
                next = documents.next() => {
                    let next = next.ok_or("the manifests are no longer read")?;
                    let edge = Arc::clone(&self.edge);
                    let compile = move || {
                        let mut all = gateways(&next);
                        edge.set(&mut all);
                        all
                    };
                    served = tokio::task::spawn_blocking(compile).await?;
                }
                Ok(()) = snapshots.changed() => {
                    self.report(&served);
                    continue;
                }
                () = at(rebind_at) => {}
                () = self.listeners.ended() => {}
            }
            let before = self.addresses.clone();
            let all_bound = self.listeners.set(&self.addresses.sockets(&mut served)).await;
            if self.addresses != before
                && let Err(error) = seams
                    .disk
                    .write_atomic(&self.file, self.addresses.encode()?)
                    .await
            {
                tracing::warn!(%error, "cannot store the addresses of the Gateways; they may change at a restart");
            }
            rebind_at = (!all_bound).then(|| seams.clock.now() + REBIND_AFTER);
            self.report(&served);
            self.is_serving.mark_ready();
        }
        self.listeners.close().await;
        Ok(())
    }

    /// Publishes the state of the Gateways, and logs their new problems. It does not log missing backends, because a backend is often missing
    /// only for a moment.
    fn report(&mut self, gateways: &[Gateway]) {
        let statuses = self.listeners.statuses();
        let failure = |socket: &_| statuses.lock().get(socket)?.failure.clone();
        let (mut reports, mut problems) = (Vec::new(), BTreeSet::new());
        for gateway in gateways {
            let mut report = self.addresses.report(gateway, failure);
            let of_listeners = report.listeners.iter();
            let of_listeners = of_listeners
                .filter_map(|one| Some(format!("listener {}: {}", one.name, one.problem.as_ref()?)));
            let all = report.problems.iter().cloned().chain(of_listeners);
            problems.extend(all.map(|problem| (gateway.name.clone(), problem)));
            report.problems.extend(self.edge.missing_backends(gateway));
            reports.push(report);
        }
        for (gateway, problem) in problems.difference(&self.logged) {
            tracing::warn!(%gateway, problem, "a Gateway has a problem");
        }
        self.logged = problems;
        self.reports.send_replace(reports);
    }
}
