//! The process of one proxy. It reads what strangers send, so nothing that it writes is trusted.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use nix::sched::{CloneFlags, unshare};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};
use tokio_util::codec::{Framed, LinesCodec};
use tombolo_clusterset::mesh::node_mode::{NodePod, PlainConnection, ProxyCommand, ProxyEvent};
use tombolo_clusterset::mesh::{PROBES_VARIABLE, SETTINGS_VARIABLE};
use tombolo_daemon::log_limit::{LogBudget, Verdict};
use tombolo_daemon::telemetry::{FILTER_VARIABLE, FORMAT_VARIABLE};

use super::SETTINGS;
use super::listeners::Listeners;
use super::plan::Phase;
use super::store::PodFolder;
use crate::namespace::within;

/// A proxy with more memory is replaced. A limit on the container would end all proxies of the node at once.
const MEMORY_MAX_MIB: u64 = 512;

/// A proxy gets these variables of the agent, and no others.
const INHERITED_VARIABLES: [&str; 3] = [FILTER_VARIABLE, FORMAT_VARIABLE, "GLIBC_TUNABLES"];

/// Most plain connections in one check. The next check continues with the rest.
const CHECKED_MAX: usize = 1_000;

/// Longest event, bytes. It has room for [`CHECKED_MAX`] connections.
const EVENT_MAX: usize = 256 << 10;

/// A proxy that leaves so many checks unanswered hangs. They are 2 s apart, so the next proxy serves before the third failure of a
/// default liveness probe.
const UNANSWERED_MAX: u32 = 4;

/// A check does not count if the proxy has waited so long for a processor since the last one.
const STARVED: Duration = Duration::from_secs(1);

/// A proxy that reads no command for so long is stuck.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Longer lines of the log are split, bytes.
const LINE_MAX: u64 = 8 << 10;

/// Each output of a proxy may have so many lines at once, and then 100 in a second.
const LINES_AT_ONCE: u32 = 1_000;
const LINE_EVERY: Duration = Duration::from_millis(10);

/// The process is killed when this is dropped.
#[derive(Debug)]
pub(super) struct Proxy {
    pub(super) phase: Phase,
    pub(super) started: Instant,
    /// Whether it knows that its pod leaves.
    pub(super) is_leaving: bool,
    process: Child,
    control: Framed<UnixStream, LinesCodec>,
    is_checking: bool,
    checks: usize,
    unanswered: u32,
    /// Its wait for a processor so far, at the last check.
    waited: Duration,
    tolerates_until: Instant,
}

impl Proxy {
    pub(super) async fn start(
        pod: &NodePod,
        node: &str,
        namespace: &File,
        folder: &PodFolder,
        listeners: &Listeners,
    ) -> io::Result<Self> {
        let (control, of_child) = UnixStream::pair()?;
        listeners.send_to(&control).await?;

        let ips: Vec<String> = pod.ips.iter().map(ToString::to_string).collect();
        let inherited = INHERITED_VARIABLES.map(|name| Some((name, std::env::var_os(name)?)));
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("node-proxy")
            .arg(folder.files())
            .env_clear()
            .envs(inherited.into_iter().flatten())
            .env(SETTINGS_VARIABLE, fs::read_to_string(SETTINGS)?)
            .env(PROBES_VARIABLE, &pod.probes)
            .env("TOMBOLO_POD_NAME", &pod.name)
            .env("TOMBOLO_POD_NAMESPACE", &pod.namespace)
            .env("TOMBOLO_POD_IPS", ips.join(","))
            .env("TOMBOLO_SERVICE_ACCOUNT", &pod.account)
            .env("TOMBOLO_NODE_NAME", node)
            .stdin(OwnedFd::from(of_child.into_std()?))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);

        let runtime = Handle::current();
        let spawn = move || {
            let _runtime = runtime.enter();
            unshare(CloneFlags::CLONE_NEWPID)?;
            command.spawn()
        };
        let mut process = within(namespace, spawn).await??;

        // Both tasks end with the process.
        if let Some((calls, log)) = process.stdout.take().zip(process.stderr.take()) {
            let name = format!("{}/{}", pod.namespace, pod.name);
            tokio::spawn(copy_lines(name.clone(), calls, io::stdout()));
            tokio::spawn(copy_lines(name, log, io::stderr()));
        }

        Ok(Self {
            phase: Phase::Starting,
            started: Instant::now(),
            process,
            control: Framed::new(control, LinesCodec::new_with_max_length(EVENT_MAX)),
            is_leaving: false,
            is_checking: false,
            checks: 0,
            unanswered: 0,
            waited: Duration::ZERO,
            tolerates_until: Instant::now(),
        })
    }

    /// Cancel-safe. After an error, the proxy must be replaced.
    pub(super) async fn next_event(&mut self) -> io::Result<ProxyEvent> {
        let Some(Ok(line)) = self.control.next().await else {
            return Err(io::Error::other(
                "the proxy has ended; see the log of the node agent",
            ));
        };

        let event = serde_json::from_str(&line)?;
        match event {
            ProxyEvent::Ready if self.phase == Phase::Starting => self.phase = Phase::Ready,
            ProxyEvent::Denied(_) if self.is_checking => {
                self.is_checking = false;
                self.unanswered = 0;
            }
            _ => return Err(io::Error::other("the proxy has sent an unexpected message")),
        }
        Ok(event)
    }

    pub(super) async fn send(&mut self, command: &ProxyCommand) -> io::Result<()> {
        if let ProxyCommand::Tolerate(time) = command {
            self.tolerates_until = Instant::now() + *time;
        }
        let sent = timeout(SEND_TIMEOUT, self.control.send(serde_json::to_string(command)?)).await?;
        sent.map_err(io::Error::other)
    }

    /// Asks which of these connections the policies deny, unless the last answer is still to come.
    pub(super) async fn check(&mut self, plain: &BTreeSet<PlainConnection>) -> io::Result<()> {
        if self.is_checking {
            return Ok(());
        }
        self.is_checking = true;
        self.checks += 1;

        let first = self.checks % plain.len().div_ceil(CHECKED_MAX).max(1) * CHECKED_MAX;
        let part = plain.iter().skip(first).take(CHECKED_MAX).copied().collect();
        self.send(&ProxyCommand::Check(part)).await
    }

    pub(super) fn tolerates_plain_callers(&self) -> bool {
        Instant::now() < self.tolerates_until
    }

    /// Call it before each check. A busy proxy answers between two requests, so only a stopped, blocked or looping one fails.
    pub(super) fn check_answers(&mut self) -> io::Result<()> {
        if !self.is_checking {
            return Ok(());
        }

        let before = self.waited;
        self.waited = self.wait_for_processor().unwrap_or(before);
        self.unanswered += u32::from(self.waited.saturating_sub(before) < STARVED);
        match self.unanswered >= UNANSWERED_MAX {
            true => Err(io::Error::other("the proxy has stopped answering its node agent")),
            false => Ok(()),
        }
    }

    /// The second field of `schedstat`. The proxy does its work in its first thread.
    fn wait_for_processor(&self) -> Option<Duration> {
        let fields = fs::read_to_string(format!("/proc/{}/schedstat", self.process.id()?)).ok()?;
        fields.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
    }

    pub(super) fn has_exited(&mut self) -> bool {
        !matches!(self.process.try_wait(), Ok(None))
    }

    pub(super) fn check_memory(&self) -> io::Result<()> {
        let used_kib = || {
            let status = fs::read_to_string(format!("/proc/{}/status", self.process.id()?)).ok()?;
            let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
            line.trim().strip_suffix(" kB")?.parse::<u64>().ok()
        };

        match used_kib() > Some(MEMORY_MAX_MIB << 10) {
            true => Err(io::Error::other(format!(
                "the proxy has used more than {MEMORY_MAX_MIB} MiB; give the pod a sidecar"
            ))),
            false => Ok(()),
        }
    }
}

/// Writes each line as `[NAMESPACE/POD] LINE`.
async fn copy_lines(pod: String, from: impl AsyncRead + Unpin, mut to: impl Write) -> io::Result<()> {
    let mut from = BufReader::new(from);
    let mut budget = LogBudget::new(LINES_AT_ONCE, LINE_EVERY);
    let mut line = Vec::new();

    while (&mut from).take(LINE_MAX).read_until(b'\n', &mut line).await? > 0 {
        if let Verdict::Write { suppressed } = budget.admit(Instant::now()) {
            if suppressed > 0 {
                tracing::warn!(pod, suppressed, "left out lines of a proxy");
            }
            let text = String::from_utf8_lossy(&line).replace(char::is_control, " ");
            to.write_all(format!("[{pod}] {}\n", text.trim_end()).as_bytes())?;
        }
        line.clear();
    }
    Ok(())
}
