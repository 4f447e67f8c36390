//! Runs a story: starts a clusterset with steady traffic, runs the story's steps, and evaluates the records.

mod checks;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::sleep;

use crate::binaries::Binaries;
use crate::clock::Epoch;
use crate::cluster_observer::ClusterObserver;
use crate::figures::{Effect, Event, Evidence, Exempt, Figures};
use crate::fleet::Id;
use crate::load::{self, Recorder, Targets, Traffic};
use crate::outcome::{self, Check, Machine, Mark, Outcome, Verdict};
use crate::propagation::{ExportChange, Propagation};
use crate::resources::{Meter, Series};
use crate::services::SERVICES;
use crate::story::Story;
use crate::testbed::Testbed;
use crate::wide_area::{Faults, GKE, Node};

/// A clusterset with traffic, and the records of a story.
#[derive(Debug)]
pub struct Harness {
    /// The clusterset.
    pub testbed: Testbed,
    epoch: Epoch,
    targets: Targets,
    recorder: Recorder,
    traffic: Option<Traffic>,
    propagation: Propagation,
    cluster_observer: ClusterObserver,
    events: Vec<Event>,
    exempt: Vec<Exempt>,
    checks: Vec<Check>,
    /// Processes that may exit by themselves.
    expected_exits: Vec<Id>,
    /// The resource use of the processes, and the processes that the story restarts.
    meter: Option<(Meter, Vec<Id>)>,
    soak_for: Duration,
}

/// All results of a story.
#[derive(Debug)]
struct Recorded {
    figures: Figures,
    marks: Vec<Mark>,
    timeline: Vec<outcome::Bucket>,
    states: Vec<outcome::Lasting>,
    resources: Vec<Series>,
    checks: Vec<Check>,
}

impl Harness {
    /// Starts the clusterset of `story` in `root` and its traffic.
    ///
    /// # Errors
    /// Names what did not start.
    pub async fn start(story: &Story, root: &Path, binaries: &Binaries, soak_for: Duration) -> Result<Self> {
        let testbed = Testbed::start(root, binaries, story.needs).await?;
        let targets = load::targets(GKE, &SERVICES).await?;
        let epoch = Epoch::begin();
        let recorder = Recorder::default();
        let cluster_observer = ClusterObserver::start(GKE, &testbed.layout.data(GKE), epoch)?;
        let propagation = Propagation::start(testbed.layout.clone(), story.needs.pace, epoch)?;
        let traffic = Traffic::start(GKE, story.load, targets.clone(), epoch, recorder.clone())?;
        Ok(Self {
            testbed,
            epoch,
            targets,
            recorder,
            traffic: Some(traffic),
            propagation,
            cluster_observer,
            events: Vec::new(),
            exempt: Vec::new(),
            checks: Vec::new(),
            expected_exits: Vec::new(),
            meter: None,
            soak_for,
        })
    }

    /// Waits while the traffic continues.
    pub async fn wait(&self, time: Duration) {
        sleep(time).await;
    }

    /// Microseconds since the start of the traffic.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        self.epoch.now_us()
    }

    /// Records that a failure begins now.
    pub fn mark_failure(&mut self, what: impl Into<String>) -> u64 {
        self.event(Effect::Fails, what)
    }

    /// Records that the last failure is complete. Requests that were in flight until now may have been interrupted.
    fn failure_complete(&mut self) {
        let now = self.epoch.now_us();
        if let Some(event) = self.events.last_mut() {
            event.done_us = now;
        }
    }

    /// Kills a process and waits for its exit.
    ///
    /// # Errors
    /// The process is not running.
    pub async fn kill(&mut self, what: impl Into<String>, id: Id) -> Result<u64> {
        let at_us = self.mark_failure(what);
        self.testbed.fleet.kill(id).await?;
        self.failure_complete();
        Ok(at_us)
    }

    /// Records that a failure ends now.
    pub fn mark_recovery(&mut self, what: impl Into<String>) -> u64 {
        self.event(Effect::Heals, what)
    }

    /// Records another event.
    pub fn mark(&mut self, what: impl Into<String>) -> u64 {
        self.event(Effect::Notes, what)
    }

    fn event(&mut self, effect: Effect, what: impl Into<String>) -> u64 {
        let at_us = self.epoch.now_us();
        self.events.push(Event {
            at_us,
            done_us: at_us,
            effect,
            what: what.into(),
        });
        at_us
    }

    /// Applies `faults` to the network.
    ///
    /// # Errors
    /// The error of `nft`.
    pub fn apply_faults(&mut self, what: &str, faults: &Faults) -> Result<u64> {
        let at_us = self.mark_failure(what);
        self.testbed.network.impose(faults)?;
        self.failure_complete();
        Ok(at_us)
    }

    /// Removes all faults from the network.
    ///
    /// # Errors
    /// The error of `nft`.
    pub fn clear_faults(&mut self, what: &str) -> Result<u64> {
        self.testbed.network.impose(&Faults::none())?;
        Ok(self.mark_recovery(what))
    }

    /// Excludes exports from and to `node` from `from_us` until now. None: all exports.
    pub fn exempt_propagation(&mut self, from_us: u64, node: Option<Node>) {
        let until_us = self.epoch.now_us();
        self.exempt.push(Exempt {
            from_us,
            until_us,
            node: node.map(|node| node.name),
        });
    }

    /// Records a check.
    pub fn check(&mut self, what: impl Into<String>, holds: bool, found: impl Into<String>) {
        self.checks.push(Check {
            what: what.into(),
            holds,
            is_late: false,
            found: found.into(),
        });
    }

    /// Records the check that something has happened within `limit`.
    pub fn check_time(&mut self, what: &str, took: Duration, limit: Duration) {
        self.checks.push(Check {
            what: format!("{what} within {} s", limit.as_secs()),
            holds: took <= limit,
            is_late: took > limit,
            found: format!("after {} ms", took.as_millis()),
        });
    }

    /// Allows `id` to exit by itself.
    pub fn expect_exit(&mut self, id: Id) {
        self.expected_exits.push(id);
    }

    /// Length of a soak.
    #[must_use]
    pub fn soak_for(&self) -> Duration {
        self.soak_for
    }

    /// Number of temporary exports until now.
    #[must_use]
    pub fn exported(&self) -> u64 {
        self.propagation.exported()
    }

    /// Starts to measure the resource use of each process. At the end, the harness checks that it does not grow.
    /// `restarted` are the processes that the story restarts.
    pub fn measure_resources(&mut self, restarted: &[Id]) {
        let meter = Meter::start(
            self.testbed.fleet.clone(),
            self.testbed.layout.clone(),
            self.epoch,
        );
        self.meter = Some((meter, restarted.to_vec()));
    }

    /// The record of the clients until now.
    #[must_use]
    pub fn record(&self) -> load::Record {
        self.recorder.so_far()
    }

    /// The propagation of exports until now.
    #[must_use]
    pub fn exports(&self) -> Vec<ExportChange> {
        self.propagation.so_far()
    }

    /// Waits until all links are up, and records that.
    ///
    /// # Errors
    /// Names the missing links.
    pub async fn wait_for_links(&mut self) -> Result<Duration> {
        let took = self.testbed.wait_for_links().await?;
        self.mark("all links are up");
        Ok(took)
    }

    /// Stops the traffic and computes the results.
    async fn end(mut self, story: &Story) -> Result<Recorded> {
        if let Some(traffic) = self.traffic.take() {
            traffic.stop().await?;
        }
        let state_changes = self.cluster_observer.so_far();
        let end_us = self.epoch.now_us();
        self.check_processes();
        let resources = match &self.meter {
            Some((meter, restarted)) => meter.so_far(restarted),
            None => Vec::new(),
        };
        self.checks.extend(resources.iter().flat_map(Series::checks));
        if let Some((meter, _)) = &self.meter {
            self.checks.push(meter.was_read(&self.testbed.fleet, end_us));
        }
        let propagation = self.propagation.stop().await;
        let record = self.recorder.so_far();
        let figures = Figures::of(&Evidence {
            record: &record,
            events: &self.events,
            state_changes: &state_changes,
            propagation: &propagation,
            exempt: &self.exempt,
            targets: &self.targets,
            affected: story.affected,
            end_us,
        });
        Ok(Recorded {
            figures,
            marks: self
                .events
                .iter()
                .map(|event| Mark {
                    at_ms: crate::clock::ms(event.at_us),
                    effect: event.effect,
                    what: event.what.clone(),
                })
                .collect(),
            timeline: outcome::timeline(&record),
            states: outcome::states(&state_changes, end_us),
            resources,
            checks: self.checks,
        })
    }

    fn check_processes(&mut self) {
        let unexpected: Vec<String> = self
            .testbed
            .fleet
            .unexpected_exits()
            .iter()
            .filter(|death| !self.expected_exits.contains(&death.id))
            .map(|death| format!("{}: {}", death.describe(), self.testbed.log_tail(death.id)))
            .collect();
        self.check(
            "no process exited unexpectedly",
            unexpected.is_empty(),
            if unexpected.is_empty() {
                "none".to_owned()
            } else {
                unexpected.join("\n")
            },
        );
        let dropped = self.testbed.network.dropped();
        self.check(
            "the relay kept up",
            dropped == 0,
            format!("{dropped} packets dropped"),
        );
    }
}

/// Runs `story` and returns its outcome.
pub async fn run(story: &Story, root: &Path, binaries: &Binaries, soak_for: Duration) -> Outcome {
    let began = std::time::Instant::now();
    let load_before = outcome::load_average();
    let result = run_steps(story, root, binaries, soak_for).await;
    let machine = Machine::now(load_before);
    let mut outcome = Outcome::failed(story, began.elapsed(), machine);
    match result {
        Err(error) => outcome.why = vec![format!("{error:#}")],
        Ok((recorded, error)) => {
            let Recorded {
                figures,
                marks,
                timeline,
                states,
                resources,
                checks,
            } = recorded;
            (outcome.verdict, outcome.why) = evaluate(story, &figures, &checks);
            if let Some(error) = error {
                outcome.verdict = Verdict::Broken;
                outcome.why.insert(0, format!("{error:#}"));
            }
            outcome.is_only_late = outcome.verdict == Verdict::Failed
                && story
                    .budget
                    .without_time_limits()
                    .exceeded_by(&figures)
                    .is_empty()
                && checks.iter().all(|check| check.holds || check.is_late);
            outcome.figures = Some(figures);
            outcome.marks = marks;
            outcome.timeline = timeline;
            outcome.states = states;
            outcome.resources = resources;
            outcome.checks = checks;
        }
    }
    outcome
}

/// Returns the results, also if a step of the story failed, and the error of that step.
async fn run_steps(
    story: &Story,
    root: &Path,
    binaries: &Binaries,
    soak_for: Duration,
) -> Result<(Recorded, Option<anyhow::Error>)> {
    let mut harness = Harness::start(story, root, binaries, soak_for)
        .await
        .context("the clusterset does not start")?;
    let run = (story.run)(&mut harness).await;
    let fleet = harness.testbed.fleet.clone();
    let recorded = harness.end(story).await?;
    fleet.remove_all().await?;
    Ok((recorded, run.err()))
}

fn evaluate(story: &Story, figures: &Figures, checks: &[Check]) -> (Verdict, Vec<String>) {
    let mut why = story.budget.exceeded_by(figures);
    let failed = checks.iter().filter(|check| !check.holds);
    why.extend(failed.map(|check| format!("{}: {}", check.what, check.found)));
    if !why.is_empty() {
        return (Verdict::Failed, why);
    }
    let gaps = story.budget.gaps_in(figures);
    if gaps.is_empty() {
        (Verdict::Passed, gaps)
    } else {
        (Verdict::Inconclusive, gaps)
    }
}
