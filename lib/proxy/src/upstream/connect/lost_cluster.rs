//! What happens to open connections when another cluster falls silent. They are reset early only if that
//! gains something.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tombolo_clusterset::model::endpoint::Readiness;
use tombolo_clusterset::{ClusterId, LinkState, ServiceType, Snapshot};
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::liveness::{Patience, RESET_AFTER, SILENCE_MAX};

use super::link;
use crate::callee::PortId;
use crate::stream::{Reads, revocable};
use crate::upstream::{Links, Places, Upstream};

/// How often a direct connection is checked while its link is down.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// The silence after which a link is down.
const DOWN_AFTER: Duration = tombolo_clusterset::LinkProfile::LAN.down_after;

/// Returns a function that tells whether a new connection to `port` could be served in `places`, without the
/// gateways of `silent`.
pub(super) fn alternative(
    upstream: &Upstream,
    port: &PortId,
    places: Places,
    silent: &ClusterId,
) -> impl Fn() -> bool + Send + Sync + use<> {
    let snapshots = upstream.process.snapshots.receiver();
    let links = upstream.links.clone();
    let port = port.clone();
    let silent = silent.clone();

    move || {
        let snapshot = snapshots.borrow().clone();
        let links = links.borrow().clone();
        snapshot.is_some_and(|snapshot| has_alternative(&snapshot, &links, &port, &places, &silent))
    }
}

fn has_alternative(
    snapshot: &Snapshot,
    links: &Links,
    port: &PortId,
    places: &Places,
    silent: &ClusterId,
) -> bool {
    let Some((import, port)) = port.find(snapshot) else {
        return false;
    };

    // The client of a headless service has chosen its pod.
    if import.spec.service_type == ServiceType::Headless {
        return false;
    }

    let here = &snapshot.cluster;
    let is_reachable = |cluster: &ClusterId| {
        // The gateways of this cluster are the way to all others.
        cluster == here
            || (silent != here && cluster != silent && link(links, cluster).state == LinkState::Up)
    };
    let is_place = |cluster| places.as_ref().is_none_or(|places| places.contains(cluster));
    let reachable = import
        .clusters
        .iter()
        .filter(|(cluster, _)| is_place(*cluster) && is_reachable(cluster));

    reachable
        .flat_map(|(_, imported)| imported.endpoints(port, None))
        .any(|(endpoint, _)| endpoint.readiness == Readiness::Ready)
}

/// Applies the rules of tunnels to a direct connection into `cluster`. The link of the gateways takes the
/// place of pings.
pub(super) fn until_cluster_is_lost(
    upstream: &Upstream,
    port: &PortId,
    places: Places,
    cluster: &ClusterId,
    stream: Stream,
) -> Stream {
    let links = upstream.links.clone();
    let has_alternative = alternative(upstream, port, places, cluster);
    let cluster = cluster.clone();

    revocable(
        stream,
        "the link to the cluster of the endpoint is down; see `tombolo get links`",
        |reads: Reads| async move { until_lost(links, &cluster, || reads.count(), has_alternative).await },
    )
}

/// Resolves when the link has been down for too long, and the count of `reads` has not changed meanwhile.
async fn until_lost(
    mut links: watch::Receiver<Arc<Links>>,
    cluster: &ClusterId,
    reads: impl Fn() -> u64,
    has_alternative: impl Fn() -> bool,
) {
    let is_down = |links: &Arc<Links>| link(links, cluster).state == LinkState::Down;

    while links.wait_for(is_down).await.is_ok() {
        let mut checks = interval(CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        checks.reset();
        let reset_after = link(&links.borrow(), cluster).reset_after.unwrap_or(RESET_AFTER);
        let reads_before = reads();
        let mut silence = DOWN_AFTER;
        let mut patience = Patience::default();

        loop {
            checks.tick().await;
            if !is_down(&links.borrow()) || reads() != reads_before {
                break;
            }

            silence += CHECK_EVERY;
            if silence >= SILENCE_MAX
                || patience.runs_out(silence, reset_after, CHECK_EVERY, &has_alternative)
            {
                return;
            }
        }
    }

    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use tokio::time::timeout;
    use tombolo_clusterset::Link;

    use super::*;

    /// Each step has the state of the link, whether the connection receives, and its length in seconds.
    /// Returns the step in which the connection is reset.
    async fn reset_in(
        has_alternative: bool,
        reset_after: Option<Duration>,
        steps: &[(LinkState, bool, f32)],
    ) -> Option<usize> {
        let cluster: ClusterId = "west".parse().unwrap();
        let (sender, links) = watch::channel(Arc::default());
        let receives = Cell::new(false);
        let count = Cell::new(0);
        let reads = || {
            count.set(count.get() + u64::from(receives.get()));
            count.get()
        };
        let mut lost = pin!(until_lost(links, &cluster, reads, || has_alternative));

        for (at, (state, is_receiving, seconds)) in steps.iter().enumerate() {
            let link = Link {
                state: *state,
                reset_after,
                ..Link::default()
            };
            sender.send_replace(Arc::new([(cluster.clone(), link)].into()));
            receives.set(*is_receiving);

            if timeout(Duration::from_secs_f32(*seconds), &mut lost)
                .await
                .is_ok()
            {
                return Some(at);
            }
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn a_direct_connection_is_reset_when_that_gains_something() {
        use LinkState::{Down, Up};

        let flapping = [
            (Down, false, 3.5),
            (Up, false, 60.0),
            (Down, false, 3.5),
            (Down, false, 1.0),
        ];
        assert_eq!(reset_in(true, None, &flapping).await, Some(3));
        assert_eq!(
            reset_in(false, None, &[(Down, false, 118.0), (Down, false, 2.0)]).await,
            Some(1)
        );
        assert_eq!(reset_in(true, None, &[(Down, true, 600.0)]).await, None);

        let setting = Some(Duration::from_secs(30));
        assert_eq!(
            reset_in(true, setting, &[(Down, false, 28.0), (Down, false, 2.0)]).await,
            Some(1)
        );
    }
}
