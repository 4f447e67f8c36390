//! The outcome of a story, as it is stored in `report.json`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::budget::Budget;
use crate::clock::ms;
use crate::cluster_observer::{Change, StateChange};
use crate::figures::{Event, Figures};
use crate::load::{Kind, Record};
use crate::resources::Series;
use crate::story::Story;

/// Width of a bar in the timeline, milliseconds.
pub const BUCKET_MS: u64 = 250;

/// The verdict over a story.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The story kept its budget, all checks passed, and the result is conclusive.
    Passed,
    /// The story exceeded its budget, or a check failed.
    Failed,
    /// The story kept its budget, but could not have exceeded it.
    Inconclusive,
    /// The harness could not complete the story.
    Broken,
}

/// A check besides the figures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The condition.
    pub what: String,
    /// Whether the condition holds.
    pub holds: bool,
    /// The observed value.
    pub found: String,
}

/// A bar of the timeline, with the requests and datagrams that ended in it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Bucket {
    /// Requests served, by cluster.
    pub served: BTreeMap<String, u32>,
    /// Requests that failed.
    pub failed: u32,
    /// Unanswered datagrams that were sent in this time.
    pub datagrams_lost: u32,
    /// Duration of the slowest successful HTTP request that started in this time.
    pub slowest_ms: f64,
}

/// A state over some time, for the timeline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Lasting {
    /// What has the state, such as `link aks-westeurope`.
    pub of: String,
    /// Time since the start of the story.
    pub from_ms: f64,
    /// End of the state.
    pub until_ms: f64,
    /// `up`, `suspect`, `down`, `alive`, `lost`, `unknown`.
    pub state: String,
}

/// The machine on which the story ran.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// Number of processors.
    pub cpus: u64,
    /// Load average over one minute before the story. If it is above `cpus`, the machine was busy and times are
    /// unreliable.
    pub load_before: f64,
    /// The load average after the story, including its own processes.
    pub load_after: f64,
}

impl Machine {
    /// The current state. `load_before` is the load average before the story.
    #[must_use]
    pub fn now(load_before: f64) -> Self {
        Self {
            cpus: std::thread::available_parallelism().map_or(0, |cpus| cpus.get() as u64),
            load_before,
            load_after: load_average(),
        }
    }
}

/// Load average over one minute. 0 if it cannot be read.
#[must_use]
pub fn load_average() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace()
        .next()
        .and_then(|first| first.parse().ok())
        .unwrap_or_default()
}

/// The outcome of one story.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StoryResult {
    /// Name of the story.
    pub story: String,
    /// Description of the story.
    pub title: String,
    /// The verdict.
    pub verdict: Verdict,
    /// The reasons, unless it passed.
    pub why: Vec<String>,
    /// The figures. None if the story is broken.
    pub figures: Option<Figures>,
    /// The error budget.
    pub budget: Budget,
    /// The other checks.
    pub checks: Vec<Check>,
    /// The events.
    pub marks: Vec<Event>,
    /// Bars of [`BUCKET_MS`].
    pub timeline: Vec<Bucket>,
    /// States of links and leases, as seen in the clients' cluster.
    pub states: Vec<Lasting>,
    /// Resource use of each process, if the story measures it.
    pub resources: Vec<Series>,
    /// Duration including the start of the processes, seconds.
    pub took_s: f64,
    /// The machine.
    pub machine: Machine,
}

impl StoryResult {
    /// The outcome of a story without results.
    #[must_use]
    pub fn failed(story: &Story, took: Duration, machine: Machine) -> Self {
        Self {
            story: story.name.to_owned(),
            title: story.title.to_owned(),
            verdict: Verdict::Broken,
            why: Vec::new(),
            figures: None,
            budget: story.budget,
            checks: Vec::new(),
            marks: Vec::new(),
            timeline: Vec::new(),
            states: Vec::new(),
            resources: Vec::new(),
            took_s: took.as_secs_f64(),
            machine,
        }
    }

    /// A summary in one line.
    #[must_use]
    pub fn line(&self) -> String {
        let verdict = format!("{:?}", self.verdict).to_lowercase();
        let Some(figures) = &self.figures else {
            return format!("{:<26} {verdict:<12} {}", self.story, self.why.join("; "));
        };
        let time = |p99: Option<f64>| p99.map_or("-".to_owned(), |p99| format!("{p99:.0} ms"));
        let mut line = format!(
            "{:<26} {verdict:<12} failover {:>7}  failed {} of {}, interrupted {}, stranded {}  stale {}  propagation {:>7}  datagrams lost {} of {}",
            self.story,
            time(figures.failover.map(|times| times.p99_ms)),
            figures.requests_failed,
            figures.requests_total,
            figures.requests_interrupted,
            figures.requests_stranded,
            figures.dns_stale,
            time(figures.propagation.map(|times| times.p99_ms)),
            figures.datagrams_lost + figures.datagrams_lost_to_failures,
            figures.datagrams_total,
        );
        if !self.why.is_empty() {
            line.push_str(&format!("\n    {}", self.why.join("\n    ")));
        }
        line
    }
}

/// The timeline of `record`.
#[must_use]
pub fn timeline(record: &Record) -> Vec<Bucket> {
    let bar = |at_us: u64| (at_us / (BUCKET_MS * 1000)) as usize;
    let last = record.samples.iter().map(|sample| bar(sample.ended_us)).max();
    let mut bars = vec![Bucket::default(); last.map_or(0, |last| last + 1)];

    for sample in &record.samples {
        let began = bar(sample.started_us);
        let ended = bar(sample.ended_us);

        match (sample.kind, sample.served_by()) {
            (Kind::Datagram, _) => bars[began].datagrams_lost += u32::from(sample.failed()),
            (_, None) => bars[ended].failed += 1,
            (kind, Some(cluster)) => {
                *bars[ended].served.entry(cluster.to_owned()).or_default() += 1;
                if kind != Kind::Flow {
                    let took = ms(sample.ended_us - sample.started_us);
                    bars[began].slowest_ms = bars[began].slowest_ms.max(took);
                }
            }
        }
    }
    bars
}

/// The states of each link and lease over time.
#[must_use]
pub fn states(state_changes: &[StateChange], end_us: u64) -> Vec<Lasting> {
    let mut lasting: Vec<Lasting> = Vec::new();
    for observed in state_changes {
        let (signal, state) = match observed.change {
            Change::Link(state) => ("link", state.as_str()),
            Change::Lease(lease) => ("lease", lease.as_str()),
            Change::Verdict(..) => continue,
        };
        let of = format!("{signal} {}", observed.cluster);
        let at_ms = ms(observed.at_us);
        if let Some(before) = lasting.iter_mut().rfind(|before| before.of == of) {
            before.until_ms = at_ms;
        }
        lasting.push(Lasting {
            of,
            from_ms: at_ms,
            until_ms: ms(end_us),
            state: state.to_owned(),
        });
    }
    lasting
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::LinkState;

    use super::*;
    use crate::load::Sample;

    #[test]
    fn bars_have_the_calls_that_ended_in_them() {
        let sample = Sample::new;
        let bars = timeline(&Record {
            samples: vec![
                sample(Kind::Gateway, 0, 260_000, Some("aks")),
                sample(Kind::Sidecar, 10_000, 20_000, Some("aks")),
                sample(Kind::Flow, 0, 300_000, None),
                sample(Kind::Datagram, 510_000, 2_510_000, None),
            ],
            names: vec![],
        });
        let served = |at: usize| bars[at].served.get("aks").copied().unwrap_or_default();
        assert_eq!((served(0), served(1)), (1, 1));
        assert_eq!((bars[0].failed, bars[1].failed), (0, 1));
        assert_eq!(bars[2].datagrams_lost, 1);
        assert_eq!((bars[0].slowest_ms, bars[1].slowest_ms), (260.0, 0.0));
    }

    #[test]
    fn states_last_until_the_next() {
        let link = |at_us, state| StateChange {
            at_us,
            cluster: "aks".to_owned(),
            change: Change::Link(state),
        };
        let found = states(&[link(1_000, LinkState::Up), link(5_000, LinkState::Down)], 9_000);
        let found: Vec<_> = found
            .iter()
            .map(|lasting| (lasting.state.as_str(), lasting.from_ms, lasting.until_ms))
            .collect();
        assert_eq!(found, [("up", 1.0, 5.0), ("down", 5.0, 9.0)]);
    }
}
