//! Decides when an agent tells the brokers about its callers, and what.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tombolo_clusterset::{ClusterId, Drill, DrillId};

/// After this time, all callers have learnt of a change and have reported.
const SETTLE: Duration = Duration::from_millis(1_200);

/// The complete calls of a drill are reported for so long, in case a broker is away.
const REPEAT: Duration = Duration::from_secs(10);

/// The drained clusters, each with the id of the request to close its connections, or 0.
pub(crate) type Drained = BTreeMap<ClusterId, u64>;

/// What the next report is about.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Subjects {
    /// The drained clusters whose arrivals are complete.
    pub drained: Drained,
    /// A drill, and whether its calls are complete.
    pub drill: Option<(DrillId, bool)>,
}

/// What the agent has seen of drains and drills.
#[derive(Debug, Default)]
pub(crate) struct CallerNews {
    /// Since when each cluster is drained with this request.
    drained: BTreeMap<ClusterId, (u64, Instant)>,
    /// The newest drill, its patience, and the end of its failure.
    drill: Option<(DrillId, Duration, Instant)>,
}

impl CallerNews {
    /// `running` is the running drill with its start. None: there is nothing to report until one of the inputs changes.
    pub(crate) fn subjects(
        &mut self,
        drained: &Drained,
        running: Option<(&Drill, Instant)>,
        now: Instant,
    ) -> Option<Subjects> {
        self.drained
            .retain(|cluster, (request, _)| drained.get(cluster) == Some(request));
        for (cluster, request) in drained {
            self.drained.entry(cluster.clone()).or_insert((*request, now));
        }

        match (running, &mut self.drill) {
            (Some((drill, began)), _) => {
                self.drill = Some((
                    drill.id,
                    drill.patience(),
                    began + drill.baseline + drill.duration,
                ));
            }
            // The drill may have been stopped.
            (None, Some((_, _, end))) => *end = now.min(*end),
            (None, None) => {}
        }
        let drill = self.drill.and_then(|(id, patience, end)| {
            let complete_at = end + patience + SETTLE;
            (now < complete_at + REPEAT).then_some((id, now >= complete_at))
        });

        let settled = self
            .drained
            .iter()
            .filter(|(_, (_, since))| now >= *since + SETTLE);
        let subjects = Subjects {
            drained: settled
                .map(|(cluster, (request, _))| (cluster.clone(), *request))
                .collect(),
            drill,
        };
        (!self.drained.is_empty() || drill.is_some()).then_some(subjects)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test's time must start somewhere")]
mod tests {
    use tombolo_clusterset::DrillKind;

    use super::*;

    #[test]
    fn a_drained_cluster_is_reported_when_its_callers_had_time() {
        let west = ClusterId::parse("west").unwrap();
        let begin = Instant::now();
        let mut news = CallerNews::default();
        let mut reported = |request: Option<u64>, after| {
            let drained = request
                .map(|request| (west.clone(), request))
                .into_iter()
                .collect();
            let subjects = news.subjects(&drained, None, begin + after)?;
            Some(subjects.drained.into_values().collect::<Vec<_>>())
        };

        assert_eq!(reported(Some(0), Duration::ZERO), Some(vec![]));
        assert_eq!(reported(Some(0), SETTLE), Some(vec![0]));
        assert_eq!(reported(Some(9), SETTLE), Some(vec![]));
        assert_eq!(reported(Some(9), 2 * SETTLE), Some(vec![9]));
        assert_eq!(reported(None, 2 * SETTLE), None);
    }

    #[test]
    fn the_calls_of_a_stopped_drill_are_complete_soon() {
        let west = ClusterId::parse("west").unwrap();
        let drill = Drill {
            id: DrillId(3),
            kind: DrillKind::ServiceDown,
            target: west.clone(),
            from: west,
            service: "shop/web".parse().unwrap(),
            port: None,
            http_get: None,
            rate_per_second: 1,
            baseline: Duration::from_secs(2),
            duration: Duration::from_secs(600),
            recovery: Duration::ZERO,
            real: false,
        };
        let begin = Instant::now();
        let mut news = CallerNews::default();
        let mut is_complete = |is_running: bool, after| {
            let running = is_running.then_some((&drill, begin));
            Some(news.subjects(&Drained::new(), running, begin + after)?.drill?.1)
        };

        let complete = drill.patience() + SETTLE;
        assert_eq!(is_complete(true, Duration::ZERO), Some(false));
        assert_eq!(is_complete(false, Duration::ZERO), Some(false));
        assert_eq!(is_complete(false, complete), Some(true));
        assert_eq!(is_complete(false, complete + REPEAT), None);
    }
}
