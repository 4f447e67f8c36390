//! Counted calls as text and JSON, for drains and drills.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use tombolo_clusterset::model::call_result::CallClass;
use tombolo_clusterset::operations::evidence::Tally;
use tombolo_clusterset::{ClusterId, shortened_list};

/// Most clusters in one line.
const NAMED_MAX: usize = 10;

/// Reports arrive at uneven times, so a shorter step has no rate.
const RATE_TIME_MIN: Duration = Duration::from_secs(1);

/// The limit of every verdict about connections.
pub(super) const BLINDNESS: &str = "Tombolo cannot see errors inside these connections";

/// The calls of one step of a drain, or of one phase of a drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Counts {
    pub(super) requests: u64,
    /// Tombolo has not read their content.
    pub(super) connections: u64,
    /// Those with the outcome `failed`.
    failures: u64,
    /// The calls with each outcome.
    outcomes: BTreeMap<&'static str, u64>,
    /// The calls that each cluster has served.
    served: BTreeMap<String, u64>,
    /// Null if the time is not known.
    calls_per_minute: Option<u64>,
    /// The mean time to the answer of the successful calls; null if none was measured.
    latency_ms: Option<u64>,
}

impl Counts {
    pub(super) fn of(tally: &Tally) -> Self {
        Self::during(tally, Duration::from_millis(tally.elapsed_ms))
    }

    pub(super) fn during(tally: &Tally, time: Duration) -> Self {
        let per_minute = (u128::from(tally.total.calls) * 60_000)
            .checked_div(time.as_millis())
            .filter(|_| time >= RATE_TIME_MIN);
        let outcomes = CallClass::UNSUCCESSFUL.into_iter().chain([CallClass::Success]);
        let served = tally.served.iter();

        Self {
            requests: tally.requests,
            connections: tally.total.calls.saturating_sub(tally.requests),
            failures: tally.total.failures,
            outcomes: outcomes
                .map(|outcome| (outcome.as_str(), tally.total.of(outcome)))
                .collect(),
            served: served.map(|(id, calls)| (id.to_string(), *calls)).collect(),
            calls_per_minute: per_minute.and_then(|calls| calls.try_into().ok()),
            latency_ms: tally.total.latency.mean_ms(),
        }
    }

    pub(super) fn calls(&self) -> u64 {
        self.requests.saturating_add(self.connections)
    }

    pub(super) fn has_timeouts(&self) -> bool {
        self.outcomes.get(CallClass::Silence.as_str()) > Some(&0)
    }

    /// The share of `first` comes first, also if it has served nothing.
    pub(super) fn line(&self, first: &ClusterId) -> String {
        if self.calls() == 0 {
            return "no calls".to_owned();
        }

        let outcomes = CallClass::UNSUCCESSFUL.into_iter().filter_map(|outcome| {
            let calls = self.outcomes.get(outcome.as_str()).copied().unwrap_or(0);
            (calls > 0 || outcome == CallClass::Failure).then(|| format!("{calls} {}", outcome.predicate()))
        });

        let mut served = self.served.clone();
        let all = served.values().map(|calls| *calls as f64).sum::<f64>().max(1.0);
        let own = (first.to_string(), served.remove(first.as_str()).unwrap_or(0));
        let share =
            |(cluster, calls): (String, u64)| format!("{cluster} {:.0} %", calls as f64 * 100.0 / all);
        let shares: Vec<String> = [own].into_iter().chain(served).map(share).collect();

        format!(
            "{} calls, {}; served by {}{}",
            self.calls(),
            outcomes.collect::<Vec<_>>().join(", "),
            shortened_list(&shares, NAMED_MAX),
            self.speed()
        )
    }

    fn speed(&self) -> String {
        let rate = self
            .calls_per_minute
            .map(|calls| format!("; {:.1} calls/s", calls as f64 / 60.0));
        let latency = self.latency_ms.map(|ms| format!("; mean {ms} ms"));

        rate.into_iter().chain(latency).collect()
    }
}

/// What a verdict about the calls in `judged` rests on.
pub(super) fn evidence<'c>(judged: impl Iterator<Item = &'c Counts> + Clone) -> String {
    let requests: u64 = judged.clone().map(|counts| counts.requests).sum();
    let connections: u64 = judged.map(|counts| counts.connections).sum();
    let blind = match connections {
        0 => String::new(),
        _ => format!("; {BLINDNESS}"),
    };

    format!(
        "evidence: the status of {requests} HTTP requests, and whether {connections} connections were accepted{blind}"
    )
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::operations::evidence::Count;

    use super::*;

    #[test]
    fn a_line_names_each_outcome_that_occurred() {
        let [west, east] = ["west", "east"].map(|name| ClusterId::parse(name).expect("valid"));
        let tally = Tally {
            total: Count {
                calls: 10,
                not_found: 4,
                ..Count::default()
            },
            served: [(east, 10)].into(),
            ..Tally::default()
        };

        assert_eq!(
            Counts::of(&tally).line(&west),
            "10 calls, 0 failed, 4 got 404; served by west 0 %, east 100 %"
        );
        assert_eq!(Counts::of(&Tally::default()).line(&west), "no calls");
    }
}
