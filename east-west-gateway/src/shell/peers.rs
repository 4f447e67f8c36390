//! Keeps the tunnels to all other members, and publishes the links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;
use tombolo_daemon::supervise::TaskResult;
use tombolo_pool::links::{LACKS_BBR, PeerCluster};
use tombolo_pool::{Dialler, Notice, View};
use tombolo_proxy::upstream::Links;
use tombolo_tunnel::{Endpoint, Tunnel};
use tombolo_wire::convert::LinkReport;
use tombolo_wire::local::LinkTable;
use tracing::info;

use super::context::Context;
use super::load::LoadMeter;

/// Queue of tunnels that peers dialled: as many as handshakes can run at once over both transports.
pub(super) const INBOUND_QUEUE: usize = 2 * tombolo_tunnel::limits::HANDSHAKES_MAX;

/// How often the load is measured, and published together with the round trips. Other changes are published
/// at once.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// The task that owns the links.
pub(super) struct Peers {
    pub(super) context: Arc<Context>,
    pub(super) endpoint: Endpoint,
    pub(super) dialler: Dialler,
    pub(super) meter: LoadMeter,
    pub(super) inbound: mpsc::Receiver<Tunnel>,
    /// Shared with the local server, which keeps running during a drain.
    pub(super) reports: Arc<watch::Sender<Arc<LinkTable>>>,
    /// For the proxy.
    pub(super) links: watch::Sender<Arc<Links>>,
}

impl Peers {
    /// Runs until the drain of the tunnels begins. Those that are open then stay open for their flows.
    pub(super) async fn run(mut self) -> TaskResult {
        let context = Arc::clone(&self.context);
        let mut snapshots = context.snapshots.receiver();
        snapshots.mark_changed();

        let mut measurements = tokio::time::interval(MEASURE_INTERVAL);
        measurements.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            let mut is_measured = false;
            tokio::select! {
                () = self.endpoint.until_draining() => {}
                changed = snapshots.changed() => {
                    changed?;
                    if let Some(snapshot) = snapshots.borrow_and_update().clone() {
                        self.dialler.set_targets(&PeerCluster::members(&snapshot));
                    }
                }
                notices = self.dialler.changed() => self.count(notices?),
                Some(tunnel) = self.inbound.recv() => self.dialler.add_inbound(&tunnel),
                _ = measurements.tick() => {
                    self.meter.measure(self.dialler.tunnels(), &context.metrics, context.now());
                    is_measured = true;
                }
            }

            // A drain closes this gateway's tunnels. It must not report the other clusters as down.
            if self.endpoint.until_draining().now_or_never().is_some() {
                // Nor can it know that they stay up. In a gap of its own network, it would reset flows in favour of one of them.
                self.links.send_replace(Arc::default());
                return Ok(());
            }

            let view = self.dialler.update();
            if is_measured || !is_unchanged(&self.reports.borrow(), &view) {
                self.publish(&view);
            }
        }
    }

    fn count(&mut self, notices: Vec<Notice>) {
        let metrics = &self.context.metrics;

        for notice in notices {
            match notice {
                Notice::DialFailure(cluster) => metrics.dial_failed(&cluster),
                Notice::Closure(tunnel) => self.meter.on_closed(&tunnel, metrics),
            }
        }
    }

    fn publish(&mut self, view: &View) {
        let metrics = &self.context.metrics;
        let old = self.reports.borrow().clone();
        let mut reports = BTreeMap::new();

        for (id, link) in &view.clusters {
            let mut report = LinkReport {
                load: self.meter.load(id),
                ..link.report.clone()
            };
            // Only a link that is up has no reason.
            if report.reason.is_empty() && self.meter.lacks_bbr(id) {
                LACKS_BBR.clone_into(&mut report.reason);
            }
            if old.get(id).map(|old| old.state) != Some(report.state) {
                info!(cluster = %id, state = ?report.state, peer = report.peer, reason = report.reason, "link changed");
            }

            metrics.link(id, report.state, report.rtt);
            reports.insert(id.clone(), report);
        }

        for gone in old.keys().filter(|id| !reports.contains_key(*id)) {
            metrics.forget_link(gone);
            self.meter.forget(gone);
        }

        self.links.send_replace(Arc::clone(&view.links));
        self.reports.send_replace(Arc::new(reports));
    }
}

/// Whether `view` differs from the `old` reports at most in round trips, loads and loss.
fn is_unchanged(old: &LinkTable, view: &View) -> bool {
    fn essence(report: &LinkReport) -> impl PartialEq {
        let path = (&report.transport, &report.peer, report.reversed);
        let reason = if report.reason == LACKS_BBR {
            ""
        } else {
            &report.reason
        };
        (&report.cluster, report.state, reason, path)
    }

    let new = view.clusters.values().map(|link| essence(&link.report));
    old.values().map(essence).eq(new)
}
