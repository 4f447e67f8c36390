//! Follows the drills. While a drill silences this cluster, the server does not answer queries for `clusterset.local`, and does
//! not close idle connections. Queries that are forwarded to upstreams are still answered, because their names do not belong to
//! the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tombolo_clusterset::ClusterId;
use tombolo_daemon::seam::clock::{Clock, at};
use tombolo_daemon::shutdown::Shutdown;
use tombolo_wire::local::DrillFeed;

use crate::respond::Reply;

/// Whether a drill silences this cluster. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Silence(Arc<AtomicBool>);

impl Silence {
    pub(crate) fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Whether `reply` must not be sent now.
    pub(crate) fn suppresses(&self, reply: Reply) -> bool {
        self.is_on() && !matches!(reply, Reply::Forward(_))
    }

    pub(crate) fn set(&self, on: bool) {
        let changed = self.0.swap(on, Ordering::Relaxed) != on;
        if changed && on {
            tracing::info!(
                "a drill silences this cluster; queries for clusterset.local get no answer until it ends"
            );
        } else if changed {
            tracing::info!(
                "the drill no longer silences this cluster; queries for clusterset.local are answered again"
            );
        }
    }

    /// Updates the state from the running drill until the drain begins.
    pub(crate) async fn follow(
        self,
        feed: DrillFeed,
        here: ClusterId,
        clock: Arc<dyn Clock>,
        shutdown: Shutdown,
    ) {
        let mut drills = feed.receiver();
        loop {
            let drill = drills.borrow_and_update().clone();
            let now = clock.now();
            self.set(
                drill
                    .as_ref()
                    .is_some_and(|running| running.drill.silences(&here, running.age(now))),
            );
            let next = drill.and_then(|running| running.next_change(now));
            tokio::select! {
                () = shutdown.drain() => return,
                changed = drills.changed() => if changed.is_err() { return shutdown.drain().await },
                () = at(next) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::watch;
    use tokio::time::Instant;
    use tombolo_clusterset::operations::drill::{Drill, DrillId, DrillKind};
    use tombolo_daemon::seam::clock::HostClock;
    use tombolo_wire::local::RunningDrill;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silence_lasts_for_the_failure_phase_of_the_drill() {
        let here = ClusterId::parse("here").unwrap();
        let second = Duration::from_secs(1);
        let drill = Drill {
            id: DrillId(1),
            kind: DrillKind::ClusterDown,
            target: here.clone(),
            from: ClusterId::parse("there").unwrap(),
            service: "shop/checkout".parse().unwrap(),
            port: None,
            http_get: None,
            rate_per_second: 100,
            baseline: 5 * second,
            duration: 10 * second,
            recovery: 5 * second,
            real: false,
        };
        let running = RunningDrill {
            drill,
            began: Instant::now(),
            sends_traffic: true,
        };
        let (sender, receiver) = watch::channel(Some(running));
        let silence = Silence::default();
        let shutdown = Shutdown::new(second);
        let feed = DrillFeed::from_receiver(receiver);
        let following = tokio::spawn(silence.clone().follow(
            feed,
            here,
            Arc::new(HostClock),
            shutdown.clone(),
        ));
        for (after, expected) in [(4, false), (2, true), (8, true), (2, false)] {
            tokio::time::sleep(second * after).await;
            assert_eq!(silence.is_on(), expected);
        }
        silence.set(true);
        sender.send_replace(None);
        tokio::time::sleep(second).await;
        assert!(!silence.is_on());
        shutdown.begin(Instant::now());
        following.await.unwrap();
    }
}
