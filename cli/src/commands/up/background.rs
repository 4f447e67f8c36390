//! `up --detach` and `down`.

use std::fs::File;
use std::io::IsTerminal;
use std::path::Path;
use std::process::{Child, ExitCode};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::fs::{FlockOperation, flock};
use tokio::time::timeout;

use super::FOREGROUND_HINT;
use crate::args::{Format, GlobalOptions, Up};
use crate::interrupt::interrupted;
use crate::layout::Layout;
use crate::local::control::{self, Answer, Request};
use crate::local::directory::lock;
use crate::local::progress::STALL_LIMIT;
use crate::local::supervisor::POLL_INTERVAL;
use crate::output::print_line;

/// Starts `up` in the background and returns when it is ready.
pub(super) async fn detach(target: &GlobalOptions, args: &Up, layout: &Layout) -> Result<ExitCode> {
    drop(lock(layout)?);
    let log = layout.logs().join("up.log");
    let file = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
    // It gets the address of the dashboard, with its secret.
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    let mut command = std::process::Command::new(std::env::current_exe()?);
    command.args(["up", "--data-dir"]).arg(&target.data_dir);
    if let Some(clusters) = &args.clusters {
        command.arg("--clusters").arg(clusters);
    }
    command.arg("--brokers").arg(args.brokers.to_string());
    command.args(args.traffic.then_some("--traffic"));
    command
        .stdin(std::process::Stdio::null())
        .stdout(file.try_clone()?)
        .stderr(file);
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    let mut child = command
        .spawn()
        .context("cannot start `tombolo up` in the background")?;
    let watched = tokio::select! {
        watched = watch(&mut child, &log, layout) => watched,
        () = interrupted() => Err(anyhow::anyhow!("interrupted while starting")),
    };
    if watched.is_err() {
        stop_child(&mut child).await?;
    }
    watched
}

/// Stops an `up` whose start was aborted, and waits until it has exited.
async fn stop_child(child: &mut Child) -> Result<()> {
    if child.try_wait()?.is_none() {
        kill(Pid::from_raw(i32::try_from(child.id())?), Signal::SIGTERM)?;
    }
    while child.try_wait()?.is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Prints the output of the starting `up` until it is ready.
async fn watch(child: &mut Child, log: &Path, layout: &Layout) -> Result<ExitCode> {
    let mut shown = 0;
    loop {
        shown += show_new_lines(log, shown)?;
        if let Some(status) = child.try_wait()? {
            show_new_lines(log, shown)?;
            bail!(
                "`tombolo up` exited ({status}); see its output above and in {}",
                log.display()
            );
        }
        if let Ok(Answer::Status { ready: true, .. }) = control::ask(&layout.root, &Request::Status).await {
            show_new_lines(log, shown)?;
            print_line("The clusterset runs in the background. Stop it with `tombolo down`.")?;
            return Ok(ExitCode::SUCCESS);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Prints the complete lines in `log` after byte `from`. Returns the number of bytes printed.
fn show_new_lines(log: &Path, from: usize) -> Result<usize> {
    let text = std::fs::read_to_string(log).with_context(|| format!("cannot read {}", log.display()))?;
    let new = &text[from.min(text.len())..];
    let complete = new.rfind('\n').map_or(0, |stop_child| stop_child + 1);
    if complete > 0 {
        let foreground_only = |line: &&str| *line != FOREGROUND_HINT;
        let lines: Vec<&str> = new[..complete].lines().filter(foreground_only).collect();
        print_line(&lines.join("\n"))?;
    }
    Ok(complete)
}

/// Stops the `up` of the data directory and waits until it has exited.
pub(crate) async fn down(target: &GlobalOptions) -> Result<ExitCode> {
    let layout = Layout::new(&target.data_dir);
    control::ask(&layout.root, &Request::Down).await?;
    let path = layout.lock();
    let ended = async {
        loop {
            let file = File::options().write(true).open(&path)?;
            if flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok() {
                return anyhow::Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    timeout(STALL_LIMIT, ended)
        .await
        .with_context(|| format!("`tombolo up` has not exited; it still locks {}", path.display()))??;
    if target.output == Format::Table && std::io::stdout().is_terminal() {
        print_line("stopped")?;
    }
    Ok(ExitCode::SUCCESS)
}
