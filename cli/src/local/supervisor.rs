//! Supervises the processes of a local clusterset and restarts those that exit.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::join_all;
use nix::sys::signal::Signal;
use tokio::time::Instant;

use super::control::ProcessInfo;
use super::process::{Process, ProcessSpec};
use super::progress::{Progress, STALL_LIMIT};
use crate::operator::admin::is_ready;
use crate::output::warn;

/// Delay before the first restart. Each further restart doubles it, up to [`RESTART_MAX`].
const RESTART_BASE: Duration = Duration::from_millis(250);

const RESTART_MAX: Duration = Duration::from_secs(10);
/// A process that ran for this long is restarted after [`RESTART_BASE`] again.
const RESTART_RESET_AFTER: Duration = Duration::from_secs(30);
/// Interval for checking readiness and exits.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Order in which roles stop: traffic first, state last.
const STOP_ORDER: [&str; 7] = ["edge", "sidecar", "dns", "gateway", "backends", "agent", "broker"];

#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "there are only a few dozen, and most of them are running"
)]
enum State {
    Running {
        process: Process,
        since: Instant,
        delay: Duration,
    },
    /// The process is restarted at `at`.
    Waiting { at: Instant, delay: Duration },
}

/// Cluster and role.
type Key = (String, String);

#[derive(Debug)]
pub(crate) struct Supervisor {
    logs: PathBuf,
    specs: BTreeMap<Key, ProcessSpec>,
    states: BTreeMap<Key, State>,
}

impl Supervisor {
    pub(crate) fn new(logs: PathBuf) -> Self {
        Self {
            logs,
            specs: BTreeMap::new(),
            states: BTreeMap::new(),
        }
    }

    /// Starts a process.
    pub(crate) fn start(&mut self, spec: ProcessSpec) -> Result<()> {
        let key = (spec.cluster.clone(), spec.role.clone());
        let process = Process::start(spec.clone(), &self.logs)?;
        self.specs.insert(key.clone(), spec);
        self.states.insert(
            key,
            State::Running {
                process,
                since: Instant::now(),
                delay: RESTART_BASE,
            },
        );
        Ok(())
    }

    /// Waits until every process with an admin address has been ready, for as long as further ones become ready. The error lists
    /// the others, with the reason.
    pub(crate) async fn wait_ready(&mut self) -> Result<()> {
        let with_admin = |spec: &ProcessSpec| Some((spec.name(), spec.admin?));
        let mut waiting: Vec<_> = self.specs.values().filter_map(with_admin).collect();
        let mut progress = Progress::new(Instant::now());

        loop {
            self.fail_if_any_exited()?;

            let answers = join_all(waiting.iter().map(|(_, admin)| is_ready(*admin))).await;
            let mut reasons = Vec::new();
            for ((name, admin), answer) in std::mem::take(&mut waiting).into_iter().zip(answers) {
                if let Err(reason) = answer {
                    reasons.push(format!("  {name}: {reason}"));
                    waiting.push((name, admin));
                }
            }

            if waiting.is_empty() {
                return Ok(());
            }
            if progress.has_stalled(waiting.len(), Instant::now()) {
                bail!(
                    "no further process has become ready for {} s:\n{}\nlogs: {}",
                    STALL_LIMIT.as_secs(),
                    reasons.join("\n"),
                    self.logs.display()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if a process has exited. Used during the start; the error includes the end of the log.
    pub(crate) fn fail_if_any_exited(&mut self) -> Result<()> {
        for state in self.states.values_mut() {
            if let State::Running { process, .. } = state
                && let Some(status) = process.exit_status()
            {
                bail!(
                    "the {} exited ({status}):\n{}",
                    process.spec.name(),
                    process.log_tail()
                );
            }
        }
        Ok(())
    }

    /// Restarts processes that have exited. Call it every [`POLL_INTERVAL`].
    pub(crate) fn restart_exited(&mut self, now: Instant) {
        for (key, state) in &mut self.states {
            match state {
                State::Running {
                    process,
                    since,
                    delay,
                } => {
                    if let Some(status) = process.exit_status() {
                        let delay = if now - *since >= RESTART_RESET_AFTER {
                            RESTART_BASE
                        } else {
                            *delay
                        };
                        warn(&format!(
                            "the {} exited ({status}) and restarts in {} ms; logs: {}",
                            process.spec.name(),
                            delay.as_millis(),
                            self.logs.display()
                        ));
                        *state = State::Waiting {
                            at: now + delay,
                            delay,
                        };
                    }
                }
                State::Waiting { at, delay } if *at <= now => {
                    let next = (*delay * 2).min(RESTART_MAX);
                    match Process::start(self.specs[key].clone(), &self.logs) {
                        Ok(process) => {
                            *state = State::Running {
                                process,
                                since: now,
                                delay: next,
                            }
                        }
                        Err(error) => {
                            warn(&format!("{error:#}"));
                            *state = State::Waiting {
                                at: now + next,
                                delay: next,
                            };
                        }
                    }
                }
                State::Waiting { .. } => {}
            }
        }
    }

    /// Sends SIGKILL to all matching processes at once and restarts them after `hold`, or never. Processes
    /// that wait for a restart are delayed too. None if no process matches.
    pub(crate) async fn kill(
        &mut self,
        cluster: &str,
        role: Option<&str>,
        hold: Option<Duration>,
    ) -> Option<Vec<ProcessInfo>> {
        let matching = |key: &Key| key.0 == cluster && role.is_none_or(|role| role == key.1);
        let matching: Vec<Key> = self.specs.keys().filter(|key| matching(key)).cloned().collect();
        if matching.is_empty() {
            return None;
        }
        let mut killed = Vec::new();
        let mut ending = Vec::new();
        for key in matching {
            if let Some(State::Running { process, .. }) = self.states.remove(&key) {
                killed.push(info(&key, process.pid().unwrap_or(0)));
                process.signal(Signal::SIGKILL);
                ending.push(process);
            }
            match hold {
                Some(hold) => {
                    let at = Instant::now() + hold;
                    let delay = RESTART_BASE;
                    self.states.insert(key, State::Waiting { at, delay });
                }
                None => drop(self.specs.remove(&key)),
            }
        }
        join_all(ending.iter_mut().map(Process::kill)).await;
        Some(killed)
    }

    /// Restarts all waiting processes at the next [`Supervisor::restart_exited`].
    pub(crate) fn restart_waiting(&mut self) {
        for state in self.states.values_mut() {
            if let State::Waiting { at, .. } = state {
                *at = Instant::now();
            }
        }
    }

    /// Stops all processes, one role after the other, each role in all clusters at once.
    pub(crate) async fn stop(&mut self) {
        for role in STOP_ORDER {
            let stopping = self
                .states
                .iter_mut()
                .filter(|(key, _)| key.1 == role)
                .filter_map(|(_, state)| match state {
                    State::Running { process, .. } => Some(process.stop()),
                    State::Waiting { .. } => None,
                });
            join_all(stopping).await;
            self.states.retain(|key, _| key.1 != role);
        }
    }

    pub(crate) fn processes(&self) -> Vec<ProcessInfo> {
        let pid = |state: &State| match state {
            State::Running { process, .. } => process.pid().unwrap_or(0),
            State::Waiting { .. } => 0,
        };
        self.states
            .iter()
            .map(|(key, state)| info(key, pid(state)))
            .collect()
    }
}

fn info(key: &Key, pid: u32) -> ProcessInfo {
    ProcessInfo {
        cluster: key.0.clone(),
        role: key.1.clone(),
        pid,
    }
}
