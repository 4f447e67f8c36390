//! The environment of all measurements: cores, network, folders, the binary and the duration.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sched::{CloneFlags, CpuSet, sched_setaffinity, unshare};
use nix::unistd::{Pid, getegid, geteuid};
use tempfile::TempDir;
use tombolo_test_support::binary;

/// The core of the measured programs. Nothing else runs there.
pub(crate) const SERVER_CORE: usize = 0;

/// The core of this process and of all load generators.
pub(crate) const LOAD_CORE: usize = 1;

/// The MTU of an ordinary network. That of loopback is 65,536, which hides the cost of each packet.
const MTU: &str = "1500";

/// How long and how often to measure.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Effort {
    /// Number of measurements of each program. Two disturbed rounds do not change a median of five.
    pub(crate) rounds: usize,
    /// Duration of one measurement.
    pub(crate) turn: Duration,
    /// Clusters in the largest clusterset, without the last one, which has a real agent.
    pub(crate) clusters: u32,
    /// Sidecars in pods of one cluster.
    pub(crate) sidecars: u32,
}

impl Effort {
    /// For real measurements.
    pub(crate) const FULL: Effort = Effort {
        rounds: 5,
        turn: Duration::from_millis(500),
        clusters: 249,
        sidecars: 10_000,
    };

    /// To check that everything can be measured.
    pub(crate) const SMOKE: Effort = Effort {
        rounds: 1,
        turn: Duration::from_millis(200),
        clusters: 10,
        sidecars: 2_000,
    };
}

/// The folders and programs of a run.
#[derive(Debug)]
pub(crate) struct Bed {
    folder: TempDir,
    /// For data that programs sync to disk, because `folder` may be in memory.
    data: PathBuf,
    /// Logs of all programs. They are kept after the run.
    pub(crate) logs: PathBuf,
    /// The measured `tombolo` binary.
    pub(crate) tombolo: PathBuf,
}

impl Bed {
    /// Removes the logs and data of the previous run, and moves this process to [`LOAD_CORE`] and into its own
    /// network. Call it before any thread is started.
    pub(crate) fn prepare(out: &Path) -> Result<Bed> {
        let cores = std::thread::available_parallelism()?.get();
        ensure!(
            cores >= 2,
            "a benchmark needs two cores: one for the servers and one for the load"
        );
        let [logs, data] = ["logs", "data"].map(|name| out.join(name));
        for folder in [&logs, &data] {
            if folder.exists() {
                fs::remove_dir_all(folder).with_context(|| format!("cannot clear {}", folder.display()))?;
            }
            fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        }

        enter_own_network()
            .context("cannot make a network namespace; run as root, or allow user namespaces")?;

        let mut own = CpuSet::new();
        own.set(LOAD_CORE)?;
        sched_setaffinity(Pid::from_raw(0), &own).context("cannot pin this process to one core")?;
        Ok(Bed {
            folder: tempfile::Builder::new().prefix("tombolo-bench-").tempdir()?,
            data,
            logs,
            tombolo: binary(),
        })
    }

    /// A new folder for a program's files, with a path short enough for a socket. It is removed after the run.
    pub(crate) fn folder(&self, name: &str) -> Result<PathBuf> {
        create(name, self.folder.path())
    }

    /// A new folder on the disk of the repository, for programs that sync their writes. It is removed before the next
    /// run.
    pub(crate) fn disk_folder(&self, name: &str) -> Result<PathBuf> {
        create(name, &self.data)
    }
}

/// Moves this process into a new network namespace, whose loopback has the [`MTU`].
fn enter_own_network() -> Result<()> {
    let user = geteuid();
    let group = getegid();

    if !user.is_root() {
        unshare(CloneFlags::CLONE_NEWUSER)?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("0 {user} 1"))?;
        fs::write("/proc/self/gid_map", format!("0 {group} 1"))?;
    }
    unshare(CloneFlags::CLONE_NEWNET)?;

    let status = Command::new("ip")
        .args(["link", "set", "lo", "up", "mtu", MTU])
        .status()
        .context("cannot start `ip`; `make tools` installs it")?;
    ensure!(status.success(), "`ip link set` failed: {status}");
    Ok(())
}

/// Creates a folder with a unique name.
fn create(name: &str, within: &Path) -> Result<PathBuf> {
    let folder = tempfile::Builder::new()
        .prefix(&format!("{name}-"))
        .tempdir_in(within)
        .with_context(|| format!("cannot create a folder in {}", within.display()))?;
    Ok(folder.keep())
}
