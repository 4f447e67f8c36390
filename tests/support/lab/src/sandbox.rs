//! Runs each test in its own network, mount and process namespaces.
//!
//! Nothing from a test is visible outside, and nothing remains after it. The kernel kills all processes of the
//! namespace when the first one ends, and then removes the networks and mounts.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::command;

/// Directory in which `ip netns` keeps its namespaces. A new file system hides the host's directory.
const RUN: &str = "/run";

/// Runs this program with `args` in new namespaces, and waits for it.
///
/// The child is killed if this process ends. Returns the end of a sentence if the child failed or took longer than `limit`.
///
/// # Errors
/// The child cannot be started, or this process was interrupted.
pub async fn run(args: &[&str], limit: Duration) -> Result<Option<String>> {
    let mut sandboxed = Command::new("setpriv");
    sandboxed.args(["--pdeathsig", "KILL", "unshare"]);
    if !nix::unistd::geteuid().is_root() {
        // Root inside the namespaces, an ordinary user outside.
        sandboxed.args(["--user", "--map-root-user"]);
    }
    let mut child = sandboxed
        .args([
            "--net",
            "--mount",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
        ])
        .arg(std::env::current_exe().context("cannot find this program")?)
        .args(args)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .context("cannot start `setpriv`, which is part of util-linux")?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let ended = tokio::select! {
        ended = timeout(limit, child.wait()) => ended,
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("interrupted"),
    };
    Ok(match ended {
        Ok(status) if status.as_ref().is_ok_and(std::process::ExitStatus::success) => None,
        Ok(status) => Some(format!("has ended with {}", status?)),
        Err(_) => Some(format!("has not ended after {} s", limit.as_secs())),
    })
}

/// Checks that this process runs in the namespaces of [`run`], and that the machine has everything that the lab needs.
///
/// # Errors
/// Names what is missing, with a solution.
pub fn prepare() -> Result<()> {
    if std::process::id() != 1 {
        bail!("this is not the first process of a pid namespace; use `run`");
    }
    command::run("mount", &["-t", "tmpfs", "tmpfs", RUN])
        .context("cannot mount a new file system; run as root, or allow user namespaces")?;
    command::run("ip", &["netns", "add", "probe"])
        .context("cannot make a network namespace; run as root, or allow user namespaces")?;
    command::run("ip", &["netns", "delete", "probe"])?;
    command::set_table(None, "probe", "")
        .context("nftables does not work here; the kernel needs nf_tables")?;
    if !Path::new("/dev/net/tun").exists() {
        bail!("/dev/net/tun is missing, which the relay needs; run `modprobe tun`");
    }
    Ok(())
}
