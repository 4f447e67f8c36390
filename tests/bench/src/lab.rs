//! Measures in the lab of the tests: two clusters, and a link with delay and loss.
//!
//! The lab has its own network namespaces, so a child process measures. All programs share all cores.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Builder;
use tombolo_lab::{Lab, sandbox};

use crate::bed::{Bed, Effort, LOAD_CORE, SERVER_CORE};

/// A round in the lab takes seconds.
const ROUNDS_MAX: usize = 3;

const CHILD_LIMIT: Duration = Duration::from_secs(1200);

/// The file in which the child returns its figures.
const FIGURES: &str = "figures.json";

/// The arguments of the child process.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    folder: PathBuf,
    rounds: usize,
    millis: u64,
}

/// Runs this program with `command` in new namespaces, and returns its figures. Each measurement takes `time`.
pub(crate) fn run_child<T: DeserializeOwned>(
    command: &str,
    bed: &Bed,
    effort: &Effort,
    time: Duration,
) -> Result<T> {
    let folder = bed.folder("lab")?;
    let rounds = effort.rounds.min(ROUNDS_MAX).to_string();
    let millis = time.as_millis().to_string();
    let arguments = [command, &folder.to_string_lossy(), &rounds, &millis];

    let runtime = Builder::new_current_thread().enable_all().build()?;
    if let Some(why) = runtime.block_on(sandbox::run(&arguments, CHILD_LIMIT))? {
        bail!("`{command}` {why}");
    }

    Ok(serde_json::from_slice(&fs::read(folder.join(FIGURES))?)?)
}

/// The work of the child process. `measure` gets the lab, the number of rounds and the time of a measurement.
pub(crate) fn as_child<T: Serialize>(
    args: &Args,
    measure: impl AsyncFnOnce(Lab, usize, Duration) -> Result<T>,
) -> Result<()> {
    let mut cores = CpuSet::new();
    cores.set(SERVER_CORE)?;
    cores.set(LOAD_CORE)?;
    sched_setaffinity(Pid::from_raw(0), &cores).context("cannot use both cores")?;
    sandbox::prepare()?;

    let runtime = Builder::new_current_thread().enable_all().build()?;
    let figures = runtime.block_on(async {
        let lab = Lab::new(&args.folder, 1)?;
        measure(lab, args.rounds, Duration::from_millis(args.millis)).await
    })?;

    Ok(fs::write(
        args.folder.join(FIGURES),
        serde_json::to_vec(&figures)?,
    )?)
}
