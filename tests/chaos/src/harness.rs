//! Runs a story: starts a clusterset with steady traffic, runs the story's steps, and evaluates the records.

mod checks;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::sleep;
use tombolo_lab::fleet::Id;
use tombolo_lab::wide_area::{Fault, GKE, Node};
use tombolo_lab::{Lab, command};

use crate::clock::Epoch;
use crate::cluster_observer::ClusterObserver;
use crate::clusterset::clusterset;
use crate::figures::{Effect, Event, Evidence, Exempt, Figures};
use crate::load::{self, Owners, Traffic};
use crate::outcome::{self, Check, Machine, StoryResult, Verdict};
use crate::propagation::Propagation;
use crate::resources::{Meter, Series};
use crate::story::{BASELINE, Story};

/// A clusterset with traffic, and the records of a story.
#[derive(Debug)]
pub struct Harness {
    /// The clusterset.
    pub lab: Lab,
    epoch: Epoch,
    owners: Owners,
    traffic: Traffic,
    /// The temporary exports.
    pub propagation: Propagation,
    cluster_observer: ClusterObserver,
    events: Vec<Event>,
    exempt: Vec<Exempt>,
    checks: Vec<Check>,
    /// Processes that may exit by themselves.
    expected_exits: Vec<Id>,
    /// The resource use of the processes, and the processes that the story restarts.
    meter: Option<(Meter, Vec<Id>)>,
    /// Length of a soak.
    pub soak_for: Duration,
}

impl Harness {
    /// Starts the clusterset of `story` in `root` and its traffic.
    pub async fn start(story: &Story, root: &Path, soak_for: Duration) -> Result<Self> {
        let mut lab = Lab::new(root, 1)?;
        if let Some((broker, mib)) = story.needs.small_disk {
            let data = lab.layout.data(broker).display().to_string();
            command::run(
                "mount",
                &[
                    "--mkdir",
                    "-t",
                    "tmpfs",
                    "-o",
                    &format!("size={mib}m"),
                    "tmpfs",
                    &data,
                ],
            )?;
        }
        lab.start(clusterset(story.needs)).await?;

        let owners = load::owners(&lab).await?;
        let epoch = Epoch::begin();
        Ok(Self {
            cluster_observer: ClusterObserver::start(GKE, &lab.layout.data(GKE), epoch)?,
            propagation: Propagation::start(lab.layout.clone(), story.needs.export_rate, epoch),
            traffic: Traffic::start(&lab, story.load, epoch).await?,
            lab,
            epoch,
            owners,
            events: Vec::new(),
            exempt: Vec::new(),
            checks: Vec::new(),
            expected_exits: Vec::new(),
            meter: None,
            soak_for,
        })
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
    pub async fn kill(&mut self, what: impl Into<String>, id: Id) -> Result<u64> {
        let at_us = self.mark_failure(what);
        self.lab.fleet.kill(id).await?;
        self.failure_complete();
        Ok(at_us)
    }

    /// Starts a process that the story has ended, and records that.
    pub fn start_again(&mut self, id: Id) -> Result<()> {
        self.mark_recovery("it is started again");
        self.lab.fleet.start(id)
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
    pub fn apply_faults(&mut self, what: &str, faults: &[Fault]) -> Result<u64> {
        let at_us = self.mark_failure(what);
        self.lab.network.impose(faults)?;
        self.failure_complete();
        Ok(at_us)
    }

    /// Removes all faults from the network.
    pub fn clear_faults(&mut self, what: &str) -> Result<u64> {
        self.lab.network.impose(&[])?;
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
            found: found.into(),
        });
    }

    /// Records a check that holds if `found` is no error.
    pub fn check_result(&mut self, what: &str, found: Result<String>) {
        self.check(
            what,
            found.is_ok(),
            found.unwrap_or_else(|error| format!("{error:#}")),
        );
    }

    /// Records the check that something has happened within `limit`.
    pub fn check_time(&mut self, what: &str, took: Duration, limit: Duration) {
        let what = format!("{what} within {} s", limit.as_secs());
        self.check(what, took <= limit, format!("after {} ms", took.as_millis()));
    }

    /// Allows `id` to exit by itself.
    pub fn expect_exit(&mut self, id: Id) {
        self.expected_exits.push(id);
    }

    /// Starts to measure the resource use of each process. At the end, the harness checks that it does not grow.
    /// `restarted` are the processes that the story restarts.
    pub fn measure_resources(&mut self, restarted: &[Id]) {
        let meter = Meter::start(self.lab.fleet.clone(), self.lab.layout.clone(), self.epoch);
        self.meter = Some((meter, restarted.to_vec()));
    }

    /// Waits until all links are up, and records that.
    pub async fn wait_for_links(&mut self) -> Result<()> {
        self.lab.until_linked().await?;
        self.mark("all links are up");
        Ok(())
    }

    /// Stops the traffic, and fills `outcome` with the results.
    async fn end(mut self, story: &Story, outcome: &mut StoryResult) -> Result<()> {
        let record = self.traffic.stop().await?;
        let state_changes = self.cluster_observer.so_far();
        let end_us = self.epoch.now_us();

        self.checks.extend(lab_checks(&self.lab, &self.expected_exits));
        if let Some((meter, restarted)) = &self.meter {
            outcome.resources = meter.so_far(restarted);
            self.checks
                .extend(outcome.resources.iter().flat_map(Series::checks));
            self.checks.push(meter.was_read(&self.lab.fleet, end_us));
        }

        let figures = Figures::of(&Evidence {
            record: &record,
            events: &self.events,
            state_changes: &state_changes,
            propagation: &self.propagation.stop()?,
            exempt: &self.exempt,
            owners: &self.owners,
            affected: story.affected,
            end_us,
        });

        (outcome.verdict, outcome.why) = evaluate(story, &figures, &self.checks);
        outcome.figures = Some(figures);
        outcome.marks = self.events;
        outcome.timeline = outcome::timeline(&record);
        outcome.states = outcome::states(&state_changes, end_us);
        outcome.checks = self.checks;
        self.lab.fleet.remove_all().await
    }
}

/// Runs `story` and returns its outcome. That has the results also if a step of the story has failed.
pub async fn run(story: &Story, root: &Path, soak_for: Duration) -> StoryResult {
    let began = std::time::Instant::now();
    let mut outcome = StoryResult::failed(story, Duration::ZERO, Machine::now(outcome::load_average()));

    let result = async {
        let mut harness = Harness::start(story, root, soak_for)
            .await
            .context("the clusterset does not start")?;
        sleep(BASELINE).await;

        let steps = (story.run)(&mut harness).await;
        let ended = harness.end(story, &mut outcome).await;
        steps.and(ended)
    };
    if let Err(error) = result.await {
        outcome.verdict = Verdict::Broken;
        outcome.why.insert(0, format!("{error:#}"));
    }

    outcome.took_s = began.elapsed().as_secs_f64();
    outcome.machine.load_after = outcome::load_average();
    outcome
}

fn lab_checks(lab: &Lab, expected_exits: &[Id]) -> [Check; 2] {
    let exit = lab.check_processes(expected_exits).err();
    let dropped = lab.network.dropped();

    [
        Check {
            what: "no process exited unexpectedly".to_owned(),
            holds: exit.is_none(),
            found: exit.map_or("none".to_owned(), |exit| exit.to_string()),
        },
        Check {
            what: "the relay kept up".to_owned(),
            holds: dropped == 0,
            found: format!("{dropped} packets dropped"),
        },
    ]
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
