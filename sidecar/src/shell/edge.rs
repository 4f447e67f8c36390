//! Starts the edge of a cluster outside Kubernetes. It is a sidecar whose callers are the clients of Gateways.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::watch;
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
    let edge = Edge::new(Arc::clone(&core.proxy), section.trusted_proxies);
    let task = GatewayTask {
        listeners: edge.listeners(),
        edge,
        addresses: Addresses::new(section.range),
        reports,
        is_serving,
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

/// The task that owns the sockets of the Gateways.
struct GatewayTask {
    edge: Arc<Edge>,
    listeners: Listeners,
    addresses: Addresses,
    reports: watch::Sender<Vec<GatewayReport>>,
    is_serving: Blocker,
}

impl GatewayTask {
    async fn run(mut self, mut documents: Documents, shutdown: &Shutdown, seams: &Seams) -> TaskResult {
        let (mut served, mut rebind_at) = (Vec::new(), None);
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
                () = at(rebind_at) => {}
                () = self.listeners.ended() => {}
            }
            let all_bound = self.listeners.set(&self.addresses.sockets(&mut served)).await;
            rebind_at = (!all_bound).then(|| seams.clock.now() + REBIND_AFTER);
            self.report(&served);
            self.is_serving.mark_ready();
        }
        self.listeners.close().await;
        Ok(())
    }

    /// Publishes the state of the Gateways, and logs their new problems.
    fn report(&self, gateways: &[Gateway]) {
        let statuses = self.listeners.statuses();
        let failure = |socket: &_| statuses.lock().get(socket)?.failure.clone();
        let reports: Vec<_> = gateways
            .iter()
            .map(|gateway| self.addresses.report(gateway, failure))
            .collect();
        let old = self.reports.send_replace(reports.clone());
        for report in reports.iter().filter(|report| !old.contains(report)) {
            let of_listeners = report.listeners.iter().filter_map(|one| one.problem.as_ref());
            for problem in report.problems.iter().chain(of_listeners) {
                tracing::warn!(
                    namespace = report.namespace,
                    gateway = report.name,
                    problem,
                    "a Gateway has a problem"
                );
            }
        }
    }
}
