//! Keeps one client of an ingress gateway from moving the calls of the others. Pure.
//!
//! Anyone can abandon requests, or send some that fail. So only two failures in a row count for one client, while the cluster
//! serves other clients. All users behind one NAT are one client, and their failures must count.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::call_result::CallEnd;

/// Every failure counts once a cluster has served no other client for this time.
const SILENCE_MIN: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct PublicClients {
    /// The clients of the last two failures.
    failing: [Option<IpAddr>; 2],
    /// For each cluster, the last two clients that it has served, and when. The newer one comes first.
    served: BTreeMap<ClusterId, [Option<(IpAddr, Instant)>; 2]>,
}

impl PublicClients {
    /// Whether the `end` of a call of `client` counts for `cluster`.
    pub(super) fn counts(&mut self, cluster: &ClusterId, client: IpAddr, end: CallEnd, now: Instant) -> bool {
        if end.is_success() {
            let served = self.served.entry(cluster.clone()).or_default();
            let other = served.iter().flatten().find(|(known, _)| *known != client);
            *served = [Some((client, now)), other.copied()];
        }
        if end.is_success() || end.is_rejection() {
            return true;
        }

        if self.failing == [Some(client); 2] {
            let mut served = self.served.get(cluster).into_iter().flatten().flatten();
            return !served.any(|(other, at)| *other != client && now < *at + SILENCE_MIN);
        }
        self.failing = [Some(client), self.failing[0]];
        true
    }
}

#[cfg(test)]
mod tests {
    use super::CallEnd::Abandoned;
    use super::*;

    #[test]
    fn a_failing_client_counts_twice_while_others_get_answers() {
        // (second, client, end, whether it counts)
        let calls = [
            (0, 1, CallEnd::SUCCESS, true),
            (1, 2, Abandoned, true),
            (1, 2, Abandoned, true),
            (2, 2, Abandoned, false),
            (2, 2, CallEnd::answered(500), false),
            (2, 3, Abandoned, true),
            (3, 2, Abandoned, true),
            (3, 2, Abandoned, true),
            (3, 2, Abandoned, false),
            (6, 2, Abandoned, true),
            (7, 2, CallEnd::SUCCESS, true),
            (7, 2, Abandoned, true),
        ];
        let cluster = ClusterId::parse("west").unwrap();
        let start = Instant::now();
        let mut clients = PublicClients::default();

        for (second, client, end, expected) in calls {
            let now = start + Duration::from_secs(second);
            assert_eq!(
                clients.counts(&cluster, [192, 0, 2, client].into(), end, now),
                expected
            );
        }
    }
}
