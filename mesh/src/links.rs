//! Passes the links of the gateway on to the sidecars.
//!
//! The gateway reports new round trips every second. Sidecars are many, so they get a link only when its state changes, or rarely when
//! its round trip is far off. A link in an unknown state is left out.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use tokio::sync::watch;
use tombolo_clusterset::LinkState;
use tombolo_daemon::seam::clock::Clock;
use tombolo_wire::convert::LinkReport;
use tombolo_wire::local::LinkTable;
use tombolo_wire::v1;

/// Shortest interval between two reports. The first change leaves at once, and those that follow it closely leave together.
const REPORT_EVERY: Duration = Duration::from_millis(200);

/// How often round trips are corrected. The first one of a link is a single sample.
const CORRECT_EVERY: Duration = Duration::from_secs(60);

/// A round trip is corrected if it is off by more than this, and by more than a quarter.
const RTT_TOLERANCE: Duration = Duration::from_millis(5);

/// Keeps `reported` up to date with the links of the gateway.
pub(crate) async fn report(
    mut gateway: watch::Receiver<Arc<LinkTable>>,
    reported: watch::Sender<Arc<LinkTable>>,
    clock: Arc<dyn Clock>,
) {
    let mut corrected = clock.now();
    while gateway.changed().await.is_ok() {
        let corrects = clock.now() >= corrected + CORRECT_EVERY;
        if corrects {
            corrected = clock.now();
        }
        let next = next_report(&reported.borrow(), &gateway.borrow_and_update(), corrects);
        if next != **reported.borrow() {
            reported.send_replace(Arc::new(next));
            tokio::time::sleep(REPORT_EVERY).await;
        }
    }
    std::future::pending().await
}

/// The messages for one sidecar. A slow one skips reports, so nothing is queued.
pub(crate) fn changes(mut reported: watch::Receiver<Arc<LinkTable>>) -> impl Stream<Item = v1::LinkChanges> {
    reported.mark_changed();
    stream::unfold(
        (reported, Arc::<LinkTable>::default()),
        async |(mut reported, sent)| {
            reported.changed().await.ok()?;
            let next = Arc::clone(&reported.borrow_and_update());
            Some((difference(&sent, &next), (reported, next)))
        },
    )
}

fn next_report(last: &LinkTable, gateway: &LinkTable, corrects: bool) -> LinkTable {
    let is_outdated = |old: &LinkReport, new: &LinkReport| match (old.rtt, new.rtt) {
        _ if old.state != new.state => true,
        (Some(old), Some(new)) => corrects && old.abs_diff(new) > RTT_TOLERANCE.max(old.min(new) / 4),
        (None, measured) => measured.is_some(),
        (Some(_), None) => false,
    };
    let known = gateway.values().filter(|link| link.state != LinkState::Unknown);
    let report = |link: &LinkReport| {
        let kept = last.get(&link.cluster).filter(|old| !is_outdated(old, link));
        let report = LinkReport {
            load: Default::default(),
            reset_after: link.reset_after,
            cluster: link.cluster.clone(),
            state: link.state,
            rtt: kept.unwrap_or(link).rtt,
            transport: String::new(),
            peer: String::new(),
            reversed: false,
            reason: String::new(),
            relay: None,
        };
        (link.cluster.clone(), report)
    };
    known.map(report).collect()
}

fn difference(old: &LinkTable, new: &LinkTable) -> v1::LinkChanges {
    let changed = new.values().filter(|link| old.get(&link.cluster) != Some(link));
    let removed = old.keys().filter(|cluster| !new.contains_key(*cluster));
    v1::LinkChanges {
        changed: changed.map(v1::Link::from).collect(),
        removed: removed.map(ToString::to_string).collect(),
    }
}

#[cfg(test)]
mod tests {
    use LinkState::{Down, Unknown, Up};
    use tombolo_test_support::fixtures::cluster;

    use super::*;

    fn link(name: &str, state: LinkState, rtt_ms: Option<u64>) -> LinkReport {
        LinkReport {
            load: Default::default(),
            reset_after: Duration::from_secs(5),
            cluster: cluster(name),
            state,
            rtt: rtt_ms.map(Duration::from_millis),
            transport: "quic".to_owned(),
            peer: format!("10.0.0.1:{}", rtt_ms.unwrap_or_default()),
            reversed: false,
            reason: String::new(),
            relay: None,
        }
    }

    #[test]
    fn sidecars_hear_of_a_link_only_when_it_matters() {
        let table = |west| {
            LinkTable::from([link("east", Up, Some(9)), west].map(|link| (link.cluster.clone(), link)))
        };
        let mut last = next_report(&LinkTable::new(), &table(link("west", Unknown, None)), false);
        for (state, rtt_ms, corrects, expected) in [
            (Up, None, false, "west Up 0"),
            (Up, Some(80), false, "west Up 80"),
            (Up, Some(20), false, ""),
            (Up, Some(70), true, ""),
            (Up, Some(20), true, "west Up 20"),
            (Down, Some(21), false, "west Down 21"),
            (Unknown, Some(21), false, "no west"),
            (Unknown, None, true, ""),
        ] {
            let next = next_report(&last, &table(link("west", state, rtt_ms)), corrects);
            let sent = difference(&last, &next);
            let changed = sent
                .changed
                .iter()
                .map(|link| format!("{} {:?} {}", link.cluster, link.state(), link.rtt_us / 1_000));
            let removed = sent.removed.iter().map(|cluster| format!("no {cluster}"));
            assert_eq!(changed.chain(removed).collect::<String>(), expected);
            assert_eq!(next == last, expected.is_empty(), "{state:?} {rtt_ms:?}");
            last = next;
        }
    }
}
