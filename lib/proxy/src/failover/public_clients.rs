//! Keeps one client of an ingress gateway from moving the calls of the others. Pure.
//!
//! Anyone can abandon requests, or send some that fail. So only two failures in a row count for one client, unless the cluster
//! has stopped serving all clients.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::call_result::CallEnd;

/// Every failure counts once a cluster has served no call for this time.
const SILENCE_MIN: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct PublicClients {
    /// The clients of the last two failures.
    failing: [Option<IpAddr>; 2],
    /// When each cluster last served a call.
    answers: Vec<(ClusterId, Instant)>,
}

impl PublicClients {
    /// Whether the `end` of a call of `client` counts for `cluster`.
    pub(super) fn counts(&mut self, cluster: &ClusterId, client: IpAddr, end: CallEnd, now: Instant) -> bool {
        let answered = self
            .answers
            .iter_mut()
            .find(|(id, _)| id == cluster)
            .map(|(_, at)| at);

        if end.is_success() || end.is_rejection() {
            match answered {
                Some(at) => *at = now,
                None => self.answers.push((cluster.clone(), now)),
            }
            return true;
        }

        if self.failing == [Some(client); 2] {
            return answered.is_none_or(|at| now >= *at + SILENCE_MIN);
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
