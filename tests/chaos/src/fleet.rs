//! The processes of a clusterset. They use normal configuration files, and are restarted after unexpected exits, as by
//! an init system.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{interval, sleep};

use crate::binaries::Binaries;
use crate::wide_area::Node;

/// Delay before a restart. (systemd's `RestartSec` is 100 ms; Kubernetes starts with 10 s.)
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// Interval of the checks for exited processes.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Interval of the checks for the exit of a stopped process.
const END_POLL: Duration = Duration::from_millis(5);

/// Timeout after SIGKILL, for busy machines.
const KILL_DEADLINE: Duration = Duration::from_secs(10);

/// A long-running role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// `tombolo broker`.
    Broker,
    /// `tombolo agent`.
    Agent,
    /// `tombolo gateway`.
    Gateway,
    /// `tombolo dns`.
    Dns,
    /// `tombolo sidecar`.
    Sidecar,
}

impl Role {
    /// Name of the command.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Broker => "broker",
            Self::Agent => "agent",
            Self::Gateway => "gateway",
            Self::Dns => "dns",
            Self::Sidecar => "sidecar",
        }
    }
}

/// A process: a role on a node.
pub type Id = (Node, Role);

/// How a process is started.
#[derive(Debug, Clone)]
pub struct Spec {
    /// The program, if it is not the usual one of the node.
    pub program: Option<PathBuf>,
    /// The configuration file.
    pub config: PathBuf,
    /// The log file, which is appended to.
    pub log: PathBuf,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
}

/// An unexpected exit of a process.
#[derive(Debug, Clone)]
pub struct UnexpectedExit {
    /// The process.
    pub id: Id,
    /// The time.
    pub at: Instant,
    /// The exit status.
    pub status: ExitStatus,
}

/// All processes of a clusterset. Clones share them.
#[derive(Debug, Clone)]
pub struct Fleet(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    binaries: Binaries,
    processes: Mutex<BTreeMap<Id, Process>>,
    unexpected_exits: Mutex<Vec<UnexpectedExit>>,
}

#[derive(Debug)]
struct Process {
    spec: Spec,
    child: Option<Child>,
    /// When to start the process if it does not run. None: it must stay stopped.
    start_at: Option<Instant>,
}

impl Fleet {
    /// No processes yet.
    #[must_use]
    pub fn new(binaries: &Binaries) -> Self {
        let fleet = Self(Arc::new(Inner {
            binaries: binaries.clone(),
            processes: Mutex::default(),
            unexpected_exits: Mutex::default(),
        }));
        tokio::spawn(fleet.clone().supervise());
        fleet
    }

    /// Starts a new process, or one that was killed or stopped.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(&self, id: Id, spec: Option<Spec>) -> Result<()> {
        let mut processes = self.processes();
        if let Some(spec) = spec {
            let process = Process {
                spec,
                child: None,
                start_at: None,
            };
            processes.insert(id, process);
        }
        let process = processes
            .get_mut(&id)
            .with_context(|| format!("no {} of {}", id.1.as_str(), id.0.name))?;
        process.start_at = Some(Instant::now());
        process.spawn(id, self.0.binaries.of(id.0))
    }

    /// The specification of `id`.
    #[must_use]
    pub fn spec(&self, id: Id) -> Option<Spec> {
        self.processes().get(&id).map(|process| process.spec.clone())
    }

    /// Kills the process, like a crash, and keeps it stopped.
    ///
    /// # Errors
    /// The process is not running or does not exit.
    pub async fn kill(&self, id: Id) -> Result<()> {
        self.end(id, Signal::SIGKILL, KILL_DEADLINE).await.map(drop)
    }

    /// Sends SIGTERM, waits for the exit, and keeps the process stopped. Returns the exit status and the duration.
    ///
    /// # Errors
    /// The process is not running or has not exited after `deadline`.
    pub async fn stop(&self, id: Id, deadline: Duration) -> Result<(ExitStatus, Duration)> {
        self.end(id, Signal::SIGTERM, deadline).await
    }

    /// Kills the process if it is running, and removes it.
    ///
    /// # Errors
    /// The process does not exit.
    pub async fn remove(&self, id: Id) -> Result<()> {
        if self.pids().contains_key(&id) {
            self.kill(id).await?;
        }
        self.processes().remove(&id);
        Ok(())
    }

    /// Kills and removes all processes. The processor time of a child counts for this process only once it was awaited.
    ///
    /// # Errors
    /// A process does not exit.
    pub async fn remove_all(&self) -> Result<()> {
        let all: Vec<Id> = self.processes().keys().copied().collect();
        for id in all {
            self.remove(id).await?;
        }
        Ok(())
    }

    async fn end(&self, id: Id, signal: Signal, deadline: Duration) -> Result<(ExitStatus, Duration)> {
        let began = Instant::now();
        let name = || format!("the {} of {}", id.1.as_str(), id.0.name);
        let mut child = {
            let mut processes = self.processes();
            let process = processes.get_mut(&id).with_context(|| format!("no {}", name()))?;
            process.start_at = None;
            process
                .child
                .take()
                .with_context(|| format!("{} is not running", name()))?
        };
        let pid = Pid::from_raw(i32::try_from(child.id()).context("a pid")?);
        kill(pid, signal).with_context(|| format!("cannot signal {}", name()))?;
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok((status, began.elapsed()));
            }
            if began.elapsed() > deadline {
                bail!(
                    "{} has not exited {} ms after {signal}",
                    name(),
                    deadline.as_millis()
                );
            }
            sleep(END_POLL).await;
        }
    }

    /// The process ids of all running processes.
    #[must_use]
    pub fn pids(&self) -> BTreeMap<Id, u32> {
        let processes = self.processes();
        let running = processes
            .iter()
            .filter_map(|(id, process)| Some((*id, process.child.as_ref()?.id())));
        running.collect()
    }

    /// All unexpected exits.
    #[must_use]
    pub fn unexpected_exits(&self) -> Vec<UnexpectedExit> {
        self.0
            .unexpected_exits
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    fn processes(&self) -> MutexGuard<'_, BTreeMap<Id, Process>> {
        self.0.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn supervise(self) {
        let mut ticks = interval(CHECK_INTERVAL);
        loop {
            ticks.tick().await;
            let now = Instant::now();
            for (id, process) in self.processes().iter_mut() {
                if let Some(status) = process.ended() {
                    process.start_at = Some(now + RESTART_DELAY);
                    let exit = UnexpectedExit {
                        id: *id,
                        at: now,
                        status,
                    };
                    self.0
                        .unexpected_exits
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .push(exit);
                }
                if process.child.is_none()
                    && process.start_at.is_some_and(|at| at <= now)
                    && let Err(error) = process.spawn(*id, self.0.binaries.of(id.0))
                {
                    eprintln!("{error:#}");
                }
            }
        }
    }
}

impl Process {
    fn spawn(&mut self, (node, role): Id, binary: &Path) -> Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.spec.log)
            .with_context(|| format!("cannot open {}", self.spec.log.display()))?;
        let child = Command::new("nsenter")
            .arg(format!("--net=/run/netns/{}", node.name))
            .arg("--")
            .arg(self.spec.program.as_deref().unwrap_or(binary))
            .args([role.as_str(), "--config"])
            .arg(&self.spec.config)
            .envs(self.spec.environment.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("cannot start `nsenter`, which is part of util-linux")?;
        self.child = Some(child);
        Ok(())
    }

    /// The exit status, once.
    fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok().flatten()?;
        self.child = None;
        Some(status)
    }
}

impl UnexpectedExit {
    /// A description.
    #[must_use]
    pub fn describe(&self) -> String {
        let (node, role) = self.id;
        let how = match (self.status.code(), self.status.signal()) {
            (Some(code), _) => format!("with code {code}"),
            (None, Some(signal)) => format!("by signal {signal}"),
            (None, None) => "for an unknown reason".to_owned(),
        };
        format!("the {} of {} ended {how}", role.as_str(), node.name)
    }
}
