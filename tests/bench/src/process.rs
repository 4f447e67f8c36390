//! Measured programs. Each runs on given cores, has a log file, and is measured through /proc.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tombolo_test_support::try_within;

/// Timeout for the start of a program. Some servers read 100,000 names on a busy machine.
const READY_DEADLINE: Duration = Duration::from_secs(60);

/// Timeout for the exit of killed processes.
const GONE_DEADLINE: Duration = Duration::from_secs(10);

/// Unit of CPU times in /proc (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// Log lines in error messages.
const LOG_TAIL_LINES: usize = 20;

/// A command for `program` on the cores of `list` (`0`, `0,1`). The program is killed when the thread that started it
/// ends. Every program gets the settings of glibc that Tombolo's image has.
pub(crate) fn pinned(list: impl ToString, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "taskset", "-c", &list.to_string()]);
    command
        .arg(program)
        .env("GLIBC_TUNABLES", tombolo_image::GLIBC_TUNABLES);
    command
}

/// A running program with its child processes. Dropping the value kills them.
#[derive(Debug)]
pub(crate) struct Process {
    name: String,
    log: PathBuf,
    child: Child,
}

impl Process {
    /// Starts `command` from [`pinned`]. Its output is appended to `<name>.log` in `logs`.
    pub(crate) fn start(name: &str, mut command: Command, logs: &Path) -> Result<Process> {
        let log = logs.join(format!("{name}.log"));
        let file = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .with_context(|| format!("cannot write {}", log.display()))?;
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("cannot start {name}: {command:?}"))?;
        Ok(Process {
            name: name.to_owned(),
            log,
            child,
        })
    }

    /// Waits until `probe` succeeds. If the program exits first, the error contains the end of its log.
    pub(crate) fn until<T>(&mut self, what: &str, mut probe: impl FnMut() -> Result<T>) -> Result<T> {
        let looked = try_within(READY_DEADLINE, what, || match self.child.try_wait() {
            Ok(None) => probe().map(Ok).map_err(|error| format!("{error:#}")),
            Ok(Some(status)) => Ok(Err(anyhow!("the program exited: {status}"))),
            Err(error) => Ok(Err(error.into())),
        });
        let found = looked.map_err(anyhow::Error::msg).and_then(|(found, _)| found);
        found.with_context(|| format!("{}: {what}\n{}", self.name, self.log_tail()))
    }

    /// The process id.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// User and system CPU time until now, of the program and its descendants. The precision is 10 ms per process.
    pub(crate) fn cpu(&self) -> Result<Duration> {
        let ticks: u64 = self.process_tree()?.values().map(|stat| stat.ticks).sum();
        Ok(Duration::from_secs_f64(ticks as f64 / TICKS_PER_SECOND))
    }

    /// CPU time of each thread until now. The precision is 1 ns, but threads that have ended are missing.
    pub(crate) fn thread_times(&self) -> Result<ThreadTimes> {
        thread_times(self.id())
    }

    /// Memory of the program and its descendants, MiB. Shared pages count once (`Pss`).
    pub(crate) fn memory_mib(&self) -> Result<f64> {
        self.rolled_up_mib("Pss:")
    }

    /// The part of [`Self::memory_mib`] that a second process of the same program cannot share.
    pub(crate) fn own_memory_mib(&self) -> Result<f64> {
        self.rolled_up_mib("Pss_Anon:")
    }

    fn rolled_up_mib(&self, field: &str) -> Result<f64> {
        let mut kib = 0;
        for pid in self.process_tree()?.keys() {
            let path = format!("/proc/{pid}/smaps_rollup");
            let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
            let line = text.lines().find_map(|line| line.strip_prefix(field));
            let figure = line.and_then(|rest| rest.split_whitespace().next());
            kib += figure
                .with_context(|| format!("{path} has no {field}"))?
                .parse::<u64>()?;
        }
        Ok(kib as f64 / 1024.0)
    }

    /// Sends a signal to the program.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        let pid = Pid::from_raw(i32::try_from(self.id())?);
        kill(pid, signal).with_context(|| format!("cannot signal {}", self.name))
    }

    /// The last lines of the log.
    fn log_tail(&self) -> String {
        let text = fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }

    /// The program and its descendants, by process id.
    fn process_tree(&self) -> Result<BTreeMap<u32, Stat>> {
        let mut others = BTreeMap::new();
        for entry in fs::read_dir("/proc")? {
            let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            // Ignore processes that exit meanwhile.
            if let Some(stat) = fs::read_to_string(format!("/proc/{pid}/stat"))
                .ok()
                .and_then(|text| Stat::parse(&text))
            {
                others.insert(pid, stat);
            }
        }
        let own = others
            .remove(&self.id())
            .with_context(|| format!("{} is gone", self.name))?;
        let mut process_tree = BTreeMap::from([(self.id(), own)]);
        loop {
            let found: Vec<u32> = others
                .iter()
                .filter(|(_, stat)| process_tree.contains_key(&stat.parent))
                .map(|(pid, _)| *pid)
                .collect();
            if found.is_empty() {
                return Ok(process_tree);
            }
            process_tree.extend(found.into_iter().filter_map(|pid| others.remove_entry(&pid)));
        }
    }
}

impl Process {
    /// Kills all processes and waits for their exit, because the next program may need their ports.
    pub(crate) fn end(&mut self) -> Result<()> {
        let process_tree: Vec<u32> = self.process_tree().unwrap_or_default().into_keys().collect();
        for pid in process_tree.iter().filter_map(|pid| i32::try_from(*pid).ok()) {
            // The process may have exited already.
            let _gone = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        self.child.wait()?;
        let gone = try_within(GONE_DEADLINE, "all processes have exited", || match process_tree
            .iter()
            .find(|pid| is_running(**pid))
        {
            Some(pid) => Err(format!("process {pid} still runs")),
            None => Ok(()),
        });
        gone.map(drop).map_err(anyhow::Error::msg)
    }
}

/// The CPU time of threads, by their folders.
pub(crate) type ThreadTimes = BTreeMap<PathBuf, Duration>;

/// The CPU time of each thread of the process `pid` until now.
pub(crate) fn thread_times(pid: u32) -> Result<ThreadTimes> {
    let mut times = BTreeMap::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = thread?.path();
        // Ignore threads that end meanwhile.
        if let Ok(text) = fs::read_to_string(thread.join("schedstat")) {
            let nanos = text.split_whitespace().next().unwrap_or_default().parse()?;
            times.insert(thread, Duration::from_nanos(nanos));
        }
    }
    ensure!(!times.is_empty(), "the kernel has no /proc/PID/schedstat");
    Ok(times)
}

/// The time between two readings. A thread that has ended in between does not lower it.
pub(crate) fn spent(before: &ThreadTimes, after: &ThreadTimes) -> Duration {
    let earlier = |thread| before.get(thread).copied().unwrap_or_default();
    after
        .iter()
        .map(|(thread, time)| time.saturating_sub(earlier(thread)))
        .sum()
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("{}: {error}", self.name);
        }
    }
}

/// Whether a process exists and is not a zombie.
fn is_running(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.is_ok_and(|stat| Stat::parse(&stat).is_some_and(|stat| stat.state != 'Z'))
}

/// The used fields of `/proc/<pid>/stat` (proc_pid_stat(5)).
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    /// `Z` is a zombie.
    state: char,
    parent: u32,
    /// CPU time of the process and of the children it has waited for.
    ticks: u64,
}

impl Stat {
    fn parse(text: &str) -> Option<Stat> {
        // The name is in brackets and may contain brackets.
        let (_, rest) = text.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        let ticks = fields.get(11..15)?.iter().map(|field| field.parse::<u64>().ok());
        Some(Stat {
            state: fields.first()?.chars().next()?,
            parent: fields.get(1)?.parse().ok()?,
            ticks: ticks.sum::<Option<u64>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn the_fields_after_the_name_are_parsed() {
        let text = "42 (a) b (c)) S 7 42 42 0 -1 4194560 9 0 0 0 100 20 3 4 20 0 1 0 5 1 1";
        let expected = Stat {
            state: 'S',
            parent: 7,
            ticks: 127,
        };
        assert_eq!(Stat::parse(text), Some(expected));
        assert_eq!(Stat::parse("42 (a) S 7"), None);
    }

    #[test]
    #[ignore = "needs setpriv and taskset; `make system` runs it"]
    fn child_processes_are_measured_and_killed() {
        let logs = tempfile::tempdir().unwrap();
        let mut command = pinned(0, "sh");
        command.args(["-c", "sh -c 'echo $$; while :; do :; done' & wait"]);
        let mut process = Process::start("busy", command, logs.path()).unwrap();
        let inner = process.until("the inner one runs", || {
            let text = fs::read_to_string(logs.path().join("busy.log"))?;
            Ok(text.trim().parse::<u32>()?)
        });
        let inner = inner.unwrap();
        process
            .until("its CPU time counts", || match has_used_cpu(inner) {
                true => Ok(()),
                false => bail!("not yet"),
            })
            .unwrap();
        assert!(process.cpu().unwrap() > Duration::ZERO);
        assert!(process.memory_mib().unwrap() > 0.1);
        drop(process);
        assert!(!is_running(inner));
    }

    fn has_used_cpu(pid: u32) -> bool {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        Stat::parse(&stat).is_some_and(|stat| stat.ticks > 0)
    }

    #[test]
    #[ignore = "needs setpriv and taskset; `make system` runs it"]
    fn the_error_for_an_early_exit_has_the_log() {
        let logs = tempfile::tempdir().unwrap();
        let mut command = pinned(0, "sh");
        command.args(["-c", "echo no such zone; exit 3"]);
        let mut process = Process::start("early", command, logs.path()).unwrap();
        let refused = process.until("it answers", || -> Result<()> { bail!("no answer") });
        let text = format!("{:#}", refused.unwrap_err());
        assert!(
            text.contains("no such zone") && text.contains("exit status: 3"),
            "{text}"
        );
    }
}
