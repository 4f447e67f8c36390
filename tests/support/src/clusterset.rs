//! Runs `tombolo up`, and commands against it.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use crate::addresses::Block;
use crate::isolated;
use crate::programs::{Running, binary, faketime, repository};
use crate::wait::{HANG_LIMIT, within};

/// `up` gives up by itself when its processes make no progress.
const READY_DEADLINE: Duration = Duration::from_secs(900);

/// The result of a command.
#[derive(Debug, Clone)]
pub struct Finished {
    /// Exit code, or -1 if a signal ended the command.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Finished {
    /// Parses standard output as JSON.
    ///
    /// # Panics
    /// If it is not JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("not JSON ({error}): {self:?}"))
    }
}

/// A clusterset with three brokers and three clusters. It is stopped and its files are deleted on drop.
#[derive(Debug)]
pub struct Clusterset {
    folder: TempDir,
    /// Environment variables of all processes.
    environment: Vec<(&'static str, String)>,
    up: Option<Child>,
    ready_after: Duration,
    addresses: Block,
}

impl Clusterset {
    /// Copies `clusters/local`, starts it, and waits until it is ready. It has the demo's addresses, so the test needs its own
    /// network namespace.
    ///
    /// # Panics
    /// If it does not become ready. The message contains the output of `up`.
    #[must_use]
    pub fn start() -> Self {
        let mut clusterset = Self::prepared();
        clusterset.up();
        clusterset
    }

    /// Copies `clusters/local`. The test can edit it before it calls [`Self::up`].
    #[must_use]
    pub fn prepared() -> Self {
        Self::new(Block::OF_DEMO)
    }

    /// Like [`Self::start`], at loopback addresses that nothing else uses. [`Self::relocate`] translates those of the demo.
    #[must_use]
    pub fn start_relocated() -> Self {
        let mut clusterset = Self::relocated();
        clusterset.up();
        clusterset
    }

    /// Like [`Self::start_relocated`], but does not start it.
    ///
    /// # Panics
    /// If its files cannot be written.
    #[must_use]
    pub fn relocated() -> Self {
        let clusterset = Self::new(Block::claim());

        // The other brokers follow the first one.
        let folder = clusterset.data_dir().join("brokers/1");
        let config = "id = 1\nbootstrap = true\nclusterset = 'demo'\ndata_dir = 'data'\nprofile = 'lan'\n\
            api = '127.10.0.1:7400'\npeer = '127.10.0.1:7401'\nadmin = '127.10.0.1:7402'\n";
        fs::create_dir_all(&folder).expect("the folder is created");
        fs::write(folder.join("broker.toml"), clusterset.relocate(config)).expect("written");

        clusterset
    }

    /// Replaces the demo's addresses in `text` by those of this clusterset.
    #[must_use]
    pub fn relocate(&self, text: &str) -> String {
        self.addresses.relocate(text)
    }

    /// What `of_demo` is in this clusterset.
    ///
    /// # Panics
    /// If it is no address with a port.
    #[must_use]
    pub fn address(&self, of_demo: &str) -> SocketAddr {
        self.relocate(of_demo).parse().expect("an address")
    }

    /// What the port `of_demo` is in this clusterset.
    #[must_use]
    pub fn port(&self, of_demo: u16) -> u16 {
        self.addresses.port(of_demo)
    }

    /// Writes a file of manifests, in which the demo's addresses are relocated. The agent never sees half of it.
    ///
    /// # Panics
    /// If it cannot be written.
    pub fn apply(&self, cluster: &str, name: &str, text: &str) {
        let unfinished = self.path("unfinished");
        let path = self.clusters().join(format!("{cluster}/manifests/{name}.yaml"));

        fs::write(&unfinished, self.relocate(text)).expect("written");
        fs::rename(unfinished, path).expect("moved");
    }

    /// Restores a clusterset that `release` stored in `tests/e2e/stored`. All processes start at `unix_seconds`.
    /// Does not start it.
    ///
    /// # Panics
    /// If the archive cannot be unpacked, or libfaketime is missing.
    #[must_use]
    pub fn stored_by(release: &str, unix_seconds: u64) -> Self {
        let mut clusterset = Self::prepared();
        let archive = repository().join(format!("tests/e2e/stored/{release}.tar.gz"));
        let mut unpack = Command::new("tar");
        unpack
            .arg("-xzf")
            .arg(archive)
            .arg("-C")
            .arg(clusterset.folder.path());
        assert!(unpack.status().expect("tar starts").success(), "{unpack:?}");
        let library = faketime();
        assert!(
            library.is_file(),
            "{} is missing; `make tools` installs it",
            library.display()
        );
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = since_epoch.expect("the system clock is valid").as_secs();
        let shift = i128::from(unix_seconds) - i128::from(now);
        clusterset.environment = vec![
            ("LD_PRELOAD", library.display().to_string()),
            ("FAKETIME", format!("{shift:+}")),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("NO_FAKE_STAT", "1".to_owned()),
        ];
        clusterset
    }

    fn new(addresses: Block) -> Self {
        let folder = tempfile::Builder::new()
            .prefix("tombolo-")
            .tempdir()
            .expect("the temporary folder is created");
        copy(
            &repository().join("clusters/local"),
            &folder.path().join("clusters"),
            &addresses,
        );
        Self {
            folder,
            environment: Vec::new(),
            up: None,
            ready_after: Duration::ZERO,
            addresses,
        }
    }

    /// Runs the process `role` of `cluster` from the program in `TOMBOLO_EARLIER_BIN`, until the result is dropped. `command` has the
    /// words that start it, such as `sidecar --workload shop/client`.
    ///
    /// # Panics
    /// If the variable is not set.
    #[must_use]
    pub fn run_last_release(&self, cluster: &str, role: &str, command: &str) -> Running {
        let program = std::env::var_os("TOMBOLO_EARLIER_BIN")
            .expect("TOMBOLO_EARLIER_BIN is the `tombolo` of the last release");
        self.kill(cluster, Some(role), Duration::from_mins(10));

        let config = self.clusters().join(cluster).join("cluster.toml");
        let data_dir = self.data_dir().join("clusters").join(cluster);
        let mut process = isolated(program);
        process.args(command.split(' ')).arg("--config").arg(config);
        Running::start(process.env("TOMBOLO_CLUSTER_DATA_DIR", data_dir))
    }

    /// Sets an environment variable of all processes that start from now on.
    pub fn set_variable(&mut self, name: &'static str, value: String) {
        self.environment.push((name, value));
    }

    /// Starts `up` again with the same data directory.
    ///
    /// # Panics
    /// If it does not become ready.
    pub fn up(&mut self) {
        self.up_with(&[]);
    }

    /// Like [`Self::up`], with further options.
    ///
    /// # Panics
    /// If it does not become ready.
    pub fn up_with(&mut self, options: &[&str]) {
        assert!(self.up.is_none(), "`up` is already running");
        let log = self.folder.path().join("up.log");
        let file = File::create(&log).expect("the log file is created");
        let began = Instant::now();
        let child = self
            .command(&["up", "--clusters", &self.clusters().to_string_lossy()])
            .args(options)
            .stdout(file.try_clone().expect("the log file is shared"))
            .stderr(file)
            .spawn()
            .expect("the binary starts");
        self.up = Some(child);
        within(READY_DEADLINE, "up is ready", || {
            let printed = fs::read_to_string(&log).unwrap_or_default();
            let ended = self.up.as_mut().and_then(|child| child.try_wait().ok().flatten());
            assert!(
                ended.is_none(),
                "`up` ended ({ended:?}):\n{printed}\n{}",
                self.logs()
            );
            if printed.contains("Ctrl-C stops everything") {
                Ok(())
            } else {
                Err(printed)
            }
        });
        self.ready_after = began.elapsed();
    }

    /// The time from the start of `up` until everything was ready.
    #[must_use]
    pub fn ready_after(&self) -> Duration {
        self.ready_after
    }

    /// The output of the last `up`.
    #[must_use]
    pub fn printed(&self) -> String {
        fs::read_to_string(self.folder.path().join("up.log")).unwrap_or_default()
    }

    /// The configuration, with one folder per cluster. Tests may edit the manifests.
    #[must_use]
    pub fn clusters(&self) -> PathBuf {
        self.folder.path().join("clusters")
    }

    /// The value of `--data-dir`.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// The path of a file for the test.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = isolated(binary());
        command
            .arg("--data-dir")
            .arg(self.data_dir())
            .args(args)
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null());
        command
    }

    /// Starts a `tombolo` command in the background. It is killed on drop.
    ///
    /// # Panics
    /// If the binary does not start.
    #[must_use]
    pub fn spawn(&self, args: &[&str]) -> Running {
        Running::start(&mut self.command(args))
    }

    /// Runs a `tombolo` command for this clusterset.
    #[must_use]
    pub fn tombolo(&self, args: &[&str]) -> Finished {
        let output = self.command(args).output().expect("the binary starts");
        Finished {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs a command with `-o json` and returns its output.
    ///
    /// # Panics
    /// If the command fails.
    #[must_use]
    pub fn json(&self, args: &[&str]) -> Value {
        let finished = self.tombolo(&[args, &["-o", "json"]].concat());
        assert_eq!(finished.code, 0, "{args:?}: {finished:?}");
        finished.json()
    }

    /// Kills the processes of `cluster` with SIGKILL, and keeps them stopped for `hold`. `broker-1` selects a broker; `role`
    /// selects one process of a cluster.
    ///
    /// # Panics
    /// If `up` refuses.
    pub fn kill(&self, cluster: &str, role: Option<&str>, hold: Duration) -> Value {
        let request = serde_json::json!({
            "op": "kill", "cluster": cluster, "role": role, "hold_ms": u64::try_from(hold.as_millis()).expect("short"),
        });
        let answer = self.ask_up(&request);
        assert_eq!(answer["answer"], "killed", "{answer}");
        answer
    }

    /// The process `role` of `cluster`. None while it does not run.
    ///
    /// # Panics
    /// If `up` does not answer.
    #[must_use]
    pub fn pid(&self, cluster: &str, role: &str) -> Option<Pid> {
        let status = self.ask_up(&serde_json::json!({ "op": "status" }));
        let mut processes = status["processes"].as_array()?.iter();
        let process = processes.find(|one| one["cluster"] == cluster && one["role"] == role)?;

        let pid = i32::try_from(process["pid"].as_i64()?).ok()?;
        (pid > 0).then(|| Pid::from_raw(pid))
    }

    fn ask_up(&self, request: &Value) -> Value {
        let mut stream = UnixStream::connect(self.data_dir().join("up.sock")).expect("up listens");
        writeln!(stream, "{request}").expect("up reads");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("up answers");
        serde_json::from_str(&answer).expect("JSON")
    }

    /// Stops `up` with SIGINT, waits for it, and returns its exit code.
    ///
    /// # Panics
    /// If it does not stop.
    pub fn stop(&mut self) -> i32 {
        let Some(mut child) = self.up.take() else { return 0 };
        let pid = Pid::from_raw(i32::try_from(child.id()).expect("the process ID is valid"));
        kill(pid, Signal::SIGINT).expect("`up` is running");
        let (status, _) = within(HANG_LIMIT, "up ends", || {
            child.try_wait().ok().flatten().ok_or("`up` is still running")
        });
        status.code().unwrap_or(-1)
    }

    /// The last lines of all logs, for error messages.
    #[must_use]
    pub fn logs(&self) -> String {
        let folder = self.data_dir().join("logs");
        let mut text = String::new();
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let log = fs::read_to_string(entry.path()).unwrap_or_default();
            let tail: Vec<&str> = log.lines().rev().take(12).collect();
            text.push_str(&format!("--- {}\n", entry.file_name().to_string_lossy()));
            text.extend(tail.into_iter().rev().map(|line| format!("{line}\n")));
        }
        text
    }

    /// The DNS server of a local cluster. Its address depends on the address block in cluster.toml.
    #[must_use]
    pub fn dns(&self, cluster: &str) -> SocketAddr {
        let block = match cluster {
            "aks-westeurope" => 11,
            "eks-us-east-1" => 12,
            "gke-us-central1" => 13,
            other => panic!("no local cluster '{other}'"),
        };
        self.address(&format!("127.{block}.0.10:5353"))
    }
}

impl Drop for Clusterset {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
        let Some(mut child) = self.up.take() else {
            // A failed test may have left an `up --detach`.
            if UnixStream::connect(self.data_dir().join("up.sock")).is_ok() {
                eprintln!("{:?}", self.tombolo(&["down"]));
            }
            return;
        };
        let pid = child.id().try_into().map(Pid::from_raw);
        if pid.is_ok_and(|pid| kill(pid, Signal::SIGTERM).is_ok()) && child.wait().is_err() {
            eprintln!("cannot wait for `up`");
        }
    }
}

fn copy(from: &Path, to: &Path, addresses: &Block) {
    fs::create_dir_all(to).expect("the folder is readable");
    for entry in fs::read_dir(from).unwrap_or_else(|error| panic!("{}: {error}", from.display())) {
        let path = entry.expect("the entry is readable").path();
        let target = to.join(path.file_name().expect("an entry has a name"));

        if path.is_file() {
            let text = fs::read_to_string(path).expect("the file is text");
            fs::write(target, addresses.relocate(&text)).expect("the file is copied");
        } else if !path.ends_with("data") {
            // A cluster that was started by hand has left its identity in `data`.
            copy(&path, &target, addresses);
        }
    }
}
