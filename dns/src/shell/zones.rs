//! Rebuilds the zone when the snapshot, the links or the servers of this machine change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use arc_swap::ArcSwap;
use tokio::sync::watch;
use tokio::time::sleep;
use tombolo_clusterset::Snapshot;
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::seam::clock::Clock;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_daemon::supervise::TaskResult;
use tombolo_wire::local::{LinkTable, LinksFeed, SnapshotFeed};

use super::metrics::Metrics;
use super::own_servers::is_taken;
use crate::taken::TakenPorts;
use crate::zone::{Zone, ZoneBuilder};
use tombolo_clusterset::peers::verdicts::{VerdictTracker, Verdicts};

/// Changes within this time are combined into one zone. It is short because a new export must be visible within a second, and
/// longer than the time between changes during a burst.
const COALESCE: Duration = Duration::from_millis(10);

/// Interval between updates of the zone's age metric.
const AGE_EVERY: Duration = Duration::from_secs(1);

/// How often the ports of all imports are checked for a server of this machine. The gateway tries them as often.
const REVIEW_EVERY: Duration = Duration::from_secs(2);

/// Publishes a new zone after each change.
pub(crate) struct ZoneUpdater {
    pub(crate) zone: Arc<ArcSwap<Zone>>,
    pub(crate) zones: ZoneBuilder,
    /// None if the addresses of imports are not on this machine.
    pub(crate) taken: Option<TakenPorts>,
    pub(crate) snapshots: SnapshotFeed,
    pub(crate) links: LinksFeed,
    pub(crate) blocker: Blocker,
    pub(crate) metrics: Metrics,
    pub(crate) clock: Arc<dyn Clock>,
}

impl ZoneUpdater {
    /// Runs until the drain begins. Zones are built on a blocking thread, because a large one takes milliseconds.
    pub(crate) async fn run(self, shutdown: Shutdown) -> TaskResult {
        let ZoneUpdater {
            zone,
            mut zones,
            mut taken,
            snapshots,
            links,
            blocker,
            metrics,
            clock,
        } = self;
        let mut snapshots = snapshots.receiver();
        let mut links = links.receiver();
        let mut tracker = VerdictTracker::default();
        let mut current: Option<(Arc<Snapshot>, Verdicts)> = None;
        // The previous zone. It is freed here, and not by the query thread that happens to release it last.
        let mut _previous: Option<Arc<Zone>> = None;
        let mut review_at = clock.now();
        loop {
            if let Some(taken) = &mut taken
                && clock.now() >= review_at
            {
                review_at = clock.now() + REVIEW_EVERY;
                current.take_if(|_| taken.review(is_taken));
            }

            let snapshot = snapshots.borrow_and_update().clone();
            let states = states(&mut links);
            let mut next_change_after = None;
            if let Some(snapshot) = snapshot {
                let verdicts = tracker.observe(clock.now().into_std(), &snapshot, &states);
                next_change_after = verdicts.next_change_after;
                let is_current = current.as_ref().is_some_and(|(old_snapshot, old_verdicts)| {
                    Arc::ptr_eq(old_snapshot, &snapshot) && old_verdicts.has_same_verdicts(&verdicts)
                });
                if !is_current {
                    let new_snapshot = match &mut taken {
                        Some(taken) => Arc::new(taken.filter(&snapshot, is_taken)),
                        None => snapshot.clone(),
                    };
                    let new_verdicts = verdicts.clone();
                    let (returned_zones, new_zone) = tokio::task::spawn_blocking(move || {
                        let new_zone = zones.build(&new_snapshot, &new_verdicts);
                        (zones, new_zone)
                    })
                    .await?;
                    zones = returned_zones;
                    tracing::debug!(version = ?snapshot.version, records = new_zone.records(), "new zone published");
                    metrics.zone_builds.inc();
                    metrics
                        .zone_records
                        .set(i64::try_from(new_zone.records()).unwrap_or(i64::MAX));
                    _previous = Some(zone.swap(Arc::new(new_zone)));
                    blocker.mark_ready();
                    current = Some((snapshot, verdicts));
                }
            }
            let next_review = taken
                .as_ref()
                .map(|_| review_at.saturating_duration_since(clock.now()));
            let next_change_after = next_change_after.into_iter().chain(next_review).min();
            if !wait(&shutdown, &mut snapshots, &mut links, next_change_after, || {
                let confirmed = current.as_ref().map(|(snapshot, _)| snapshot.confirmed_unix_ms);
                if let Some(confirmed) = confirmed.filter(|confirmed| *confirmed > 0) {
                    let now = clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
                    let age = now.saturating_sub(Duration::from_millis(confirmed)).as_secs();
                    metrics.zone_age.set(i64::try_from(age).unwrap_or(i64::MAX));
                }
            })
            .await
            {
                return Ok(());
            }
            sleep(COALESCE).await;
        }
    }
}

fn states(
    links: &mut watch::Receiver<Arc<LinkTable>>,
) -> BTreeMap<tombolo_clusterset::ClusterId, tombolo_clusterset::LinkState> {
    links
        .borrow_and_update()
        .iter()
        .map(|(cluster, report)| (cluster.clone(), report.state))
        .collect()
}

/// Waits until the zone may have to be rebuilt. Returns false when the drain begins.
async fn wait(
    shutdown: &Shutdown,
    snapshots: &mut watch::Receiver<Option<Arc<Snapshot>>>,
    links: &mut watch::Receiver<Arc<LinkTable>>,
    next_change_after: Option<Duration>,
    mut measure_age: impl FnMut(),
) -> bool {
    // A feed whose task was aborted gives no more changes, but the other feed may.
    let changed = async {
        tokio::select! {
            Ok(()) = snapshots.changed() => {}
            Ok(()) = links.changed() => {}
            else => std::future::pending().await,
        }
    };
    let verdict_change = async {
        match next_change_after {
            Some(after) => sleep(after).await,
            None => std::future::pending().await,
        }
    };
    let age_update = async {
        loop {
            measure_age();
            sleep(AGE_EVERY).await;
        }
    };
    tokio::select! {
        () = shutdown.drain() => false,
        () = changed => true,
        () = verdict_change => true,
        () = age_update => true,
    }
}
