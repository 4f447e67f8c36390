//! The processes of a clusterset. They use normal configuration files, and are restarted after unexpected exits, as by
//! an init system.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use tokio::time::{interval, sleep};

use crate::wide_area::Node;

/// Delay before a restart. (systemd's `RestartSec` is 100 ms; Kubernetes starts with 10 s.)
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// Interval of the checks for exited processes.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Interval of the checks for the exit of a stopped process.
const END_POLL: Duration = Duration::from_millis(5);

/// Timeout after SIGKILL, for busy machines.
const KILL_DEADLINE: Duration = Duration::from_secs(10);

/// A long-running process of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    Broker,
    Agent,
    Gateway,
    /// A second gateway. A load balancer sends each tunnel to one of the two.
    Replica,
    Dns,
    /// The sidecar of the clients.
    Sidecar,
    /// The sidecar of the servers.
    ServerSidecar,
    /// The ingress gateway.
    Edge,
}

impl Role {
    /// The command of `tombolo` that runs it.
    pub(crate) fn command(self) -> String {
        match self {
            Self::Replica => Self::Gateway.to_string(),
            Self::ServerSidecar => Self::Sidecar.to_string(),
            role => role.to_string(),
        }
    }

    /// The address of its admin server on `node`.
    pub(crate) fn admin(self, node: Node) -> SocketAddr {
        node.at(match self {
            Self::Broker => 7402,
            Self::Agent => 7412,
            Self::Gateway => 7422,
            Self::Replica => 7423,
            Self::Dns => 7432,
            Self::Sidecar => 7442,
            Self::ServerSidecar => 7444,
            Self::Edge => 7462,
        })
    }
}

impl fmt::Display for Role {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ServerSidecar => formatter.write_str("server-sidecar"),
            role => formatter.write_str(&format!("{role:?}").to_lowercase()),
        }
    }
}

/// A process: a role on a node.
pub type Id = (Node, Role);

/// How a process is started.
#[derive(Debug, Clone)]
pub struct Spec {
    /// The program and its arguments.
    pub words: Vec<OsString>,
    /// The log file, which is appended to.
    pub log: PathBuf,
    /// Additional environment variables.
    pub environment: Vec<(&'static str, OsString)>,
}

/// All processes of a clusterset. Clones share them.
#[derive(Debug, Clone)]
pub struct Fleet(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    processes: Mutex<BTreeMap<Id, Process>>,
    unexpected_exits: Mutex<Vec<(Id, ExitStatus)>>,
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
    pub(crate) fn new() -> Self {
        let fleet = Self(Arc::default());
        tokio::spawn(fleet.clone().supervise());
        fleet
    }

    /// Starts a new process.
    pub fn add(&self, id: Id, spec: Spec) -> Result<()> {
        let process = Process {
            spec,
            child: None,
            start_at: None,
        };
        self.0.processes.lock().insert(id, process);
        self.start(id)
    }

    /// Starts a process that was killed or stopped.
    pub fn start(&self, id: Id) -> Result<()> {
        let mut processes = self.0.processes.lock();
        let process = processes
            .get_mut(&id)
            .with_context(|| format!("{} is unknown", name(id)))?;

        process.start_at = Some(Instant::now());
        process.spawn(id.0)
    }

    /// Kills a process, and starts it again at once.
    pub async fn restart(&self, id: Id) -> Result<()> {
        self.kill(id).await?;
        self.start(id)
    }

    /// Pauses a process until [`Self::resume`].
    pub fn pause(&self, id: Id) -> Result<()> {
        self.signal(id, Signal::SIGSTOP)
    }

    /// Lets a paused process continue.
    pub fn resume(&self, id: Id) -> Result<()> {
        self.signal(id, Signal::SIGCONT)
    }

    /// Kills the process, like a crash, and keeps it stopped.
    pub async fn kill(&self, id: Id) -> Result<()> {
        self.end(id, Signal::SIGKILL, KILL_DEADLINE).await.map(drop)
    }

    /// Sends SIGTERM, waits for the exit, and keeps the process stopped. Returns the exit status and the duration.
    pub async fn stop(&self, id: Id, deadline: Duration) -> Result<(ExitStatus, Duration)> {
        self.end(id, Signal::SIGTERM, deadline).await
    }

    /// Kills the process if it is running, and removes it.
    pub async fn remove(&self, id: Id) -> Result<()> {
        if self.pids().contains_key(&id) {
            self.kill(id).await?;
        }
        self.0.processes.lock().remove(&id);
        Ok(())
    }

    /// Kills and removes all processes.
    pub async fn remove_all(&self) -> Result<()> {
        let all: Vec<Id> = self.0.processes.lock().keys().copied().collect();
        for id in all {
            self.remove(id).await?;
        }
        Ok(())
    }

    async fn end(&self, id: Id, signal: Signal, deadline: Duration) -> Result<(ExitStatus, Duration)> {
        let began = Instant::now();

        // The supervisor would take the exit for a crash, so it loses the process before the signal.
        let child = self.0.processes.lock().get_mut(&id).and_then(|process| {
            process.start_at = None;
            process.child.take()
        });
        let mut child = child.with_context(|| format!("{} is not running", name(id)))?;
        send(id, child.id(), signal)?;

        loop {
            if let Some(status) = child.try_wait()? {
                return Ok((status, began.elapsed()));
            }
            if began.elapsed() > deadline {
                bail!("{} has not exited {deadline:?} after {signal}", name(id));
            }
            sleep(END_POLL).await;
        }
    }

    fn signal(&self, id: Id, signal: Signal) -> Result<()> {
        send(id, self.pid(id)?, signal)
    }

    /// The process id of a running process.
    pub fn pid(&self, id: Id) -> Result<u32> {
        self.pids()
            .remove(&id)
            .with_context(|| format!("{} is not running", name(id)))
    }

    /// The process ids of all running processes.
    pub fn pids(&self) -> BTreeMap<Id, u32> {
        let processes = self.0.processes.lock();
        let running = processes
            .iter()
            .filter_map(|(id, process)| Some((*id, process.child.as_ref()?.id())));
        running.collect()
    }

    /// The processes that have ended by themselves.
    pub(crate) fn unexpected_exits(&self) -> Vec<(Id, ExitStatus)> {
        self.0.unexpected_exits.lock().clone()
    }

    async fn supervise(self) {
        let mut ticks = interval(CHECK_INTERVAL);
        loop {
            ticks.tick().await;
            let now = Instant::now();
            for (id, process) in self.0.processes.lock().iter_mut() {
                if let Some(status) = process.ended() {
                    process.start_at = Some(now + RESTART_DELAY);
                    self.0.unexpected_exits.lock().push((*id, status));
                }
                if process.child.is_none()
                    && process.start_at.is_some_and(|at| at <= now)
                    && let Err(error) = process.spawn(id.0)
                {
                    eprintln!("{error:#}");
                }
            }
        }
    }
}

impl Process {
    fn spawn(&mut self, node: Node) -> Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.spec.log)
            .with_context(|| format!("cannot open {}", self.spec.log.display()))?;
        let child = Command::new("nsenter")
            .arg(format!("--net=/run/netns/{}", node.name))
            .arg("--")
            .args(&self.spec.words)
            // Each role chooses its number of threads, as it does for users.
            .env_remove("TOMBOLO_WORKERS")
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

fn send(id: Id, pid: u32, signal: Signal) -> Result<()> {
    kill(Pid::from_raw(pid.try_into()?), signal).with_context(|| format!("cannot signal {}", name(id)))
}

fn name((node, role): Id) -> String {
    format!("the {role} of {}", node.name)
}
