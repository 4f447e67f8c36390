//! The first process of the node agent's container. It starts the agent again after a crash.
//!
//! The kubelet would wait 10 s after the second crash, and then twice as long each time. All pods of the node would fail their probes
//! meanwhile.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;
use std::{fs, io};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};

/// The command of the keeper. Its arguments are those of the agent.
const COMMAND: &str = "keep-running";

/// The least time between two starts.
const START_EVERY: Duration = Duration::from_secs(1);

/// The exit code of a panic. Any other code means that the agent cannot work, and the kubelet must show that.
const PANIC: i32 = 101;

/// The capabilities that an agent needs, with their numbers.
const CAPABILITIES: [(&str, u32); 7] = [
    ("DAC_OVERRIDE", 1),
    ("KILL", 5),
    ("SETGID", 6),
    ("SETUID", 7),
    ("NET_ADMIN", 12),
    ("SYS_PTRACE", 19),
    ("SYS_ADMIN", 21),
];

/// Turns this process into a keeper if it is the first of its container.
///
/// # Errors
/// The container lacks a capability, or the program cannot be started.
pub fn enter() -> io::Result<()> {
    let status = fs::read_to_string("/proc/self/status")?;
    let held = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    let lacking = CAPABILITIES
        .iter()
        .filter(|(_, number)| held.unwrap_or(0) & (1 << number) == 0);
    let lacking = Vec::from_iter(lacking.map(|(name, _)| *name)).join(", ");
    if !lacking.is_empty() {
        return Err(io::Error::other(format!(
            "the container lacks the capabilities {lacking}; exempt the namespace of the node agents from the policy that removes them"
        )));
    }

    if std::process::id() != 1 {
        return Ok(());
    }
    Err(Command::new(std::env::current_exe()?)
        .args([COMMAND, "--"])
        .args(std::env::args_os().skip(1))
        .exec())
}

/// Runs this program with `arguments` until it ends without a crash.
///
/// # Errors
/// The program cannot be started.
pub async fn run(arguments: &[OsString]) -> io::Result<ExitCode> {
    let mut terminations = signal(SignalKind::terminate())?;
    let mut children = signal(SignalKind::child())?;
    let mut is_stopping = false;

    loop {
        let next_start = Instant::now() + START_EVERY;
        let mut command = Command::new(std::env::current_exe()?);
        let agent = command.args(arguments).spawn()?;
        let agent = Pid::from_raw(agent.id().cast_signed());

        let end = loop {
            tokio::select! {
                _ = children.recv() => if let Some(end) = reap(agent) { break end },
                _ = terminations.recv() => {
                    is_stopping = true;
                    kill(agent, Signal::SIGTERM)?;
                }
            }
        };
        match end {
            WaitStatus::Exited(_, code) if code != PANIC => {
                return Ok(u8::try_from(code).unwrap_or(1).into());
            }
            _ if is_stopping => return Ok(ExitCode::FAILURE),
            _ => tracing::error!(?end, "the node agent has crashed; starting it again"),
        }

        // Its proxies must free their ports. The signal reaches only the processes of this container.
        if std::process::id() == 1 {
            _ = kill(Pid::from_raw(-1), Signal::SIGKILL);
        }
        sleep_until(next_start).await;
    }
}

/// Collects all processes that have ended, also the proxies of a crashed agent. Returns how `agent` has ended.
fn reap(agent: Pid) -> Option<WaitStatus> {
    let ended = std::iter::from_fn(|| waitpid(None, Some(WaitPidFlag::WNOHANG)).ok());
    ended
        .take_while(|end| end.pid().is_some())
        .filter(|end| end.pid() == Some(agent))
        .last()
}
