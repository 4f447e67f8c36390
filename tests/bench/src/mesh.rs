//! Sidecars in the pods of a large cluster: two processes `mesh` on one core, simulated sidecars on the other.
//!
//! ```text
//! pods (a Deployment restarts) ─▶ simulated agent ─▶ 2 × mesh ─▶ fleet: 10,000 sidecars
//! ```

mod fleet;
mod pods;
mod sidecar;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};
use tombolo_clusterset::{ClusterId, Snapshot};

use self::fleet::Learned;
use self::pods::Pods;
use crate::admin::get;
use crate::bed::{Bed, Effort, SERVER_CORE};
use crate::process::{Process, pinned};
use crate::row::{Goal, Row};
use tombolo_lab::signer::Signer;
use tombolo_lab::simulated_agent;

/// Services of the cluster, and how many of them one sidecar calls.
const SERVICES: u32 = 1_000;
const CALLS: u32 = 100;

/// A tenth of all pods belongs to the Deployment that restarts, within a minute.
const PART: u32 = 10;
const RESTART: Duration = Duration::from_secs(60);
const STEP: Duration = Duration::from_millis(100);

/// Longest wait for all sidecars.
const DEADLINE: Duration = Duration::from_secs(180);

/// Runs all measurements.
pub(crate) fn run(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    runtime.block_on(measure(bed, effort.sidecars))
}

async fn measure(bed: &Bed, sidecars: u32) -> Result<Vec<Row>> {
    let signer = Arc::new(Signer::new(&ClusterId::parse("bench")?)?);
    let pods = Pods::new(&signer, SERVICES, sidecars, sidecars / PART);
    let learned = Arc::new(Learned::default());
    let (snapshots, newest) = watch::channel(None);
    let mut cluster = Cluster {
        pods,
        snapshots,
        learned: Arc::clone(&learned),
    };
    cluster.restart(0);

    let mut servers = Vec::new();
    let mut addresses = Vec::new();
    for number in 1..=2 {
        let folder = bed.folder("mesh")?;
        let socket = folder.join("mesh.sock");
        simulated_agent::serve(&socket, newest.clone(), Some(Arc::clone(&signer)), Arc::default()).await?;
        let listen = SocketAddr::from(([127, 71, 0, number], 7450));
        servers.push(start(bed, &folder, listen)?);
        addresses.push(listen);
    }
    let empty = memory_mib(&servers)?;
    let begun = Instant::now();
    let mut fleet = fleet::start(&signer, &addresses, sidecars, CALLS, SERVICES, &learned)?;
    wait(&mut fleet, "all sidecars are connected", || {
        learned.ready() == sidecars
    })
    .await?;
    let connected = begun.elapsed();
    let of_each = (memory_mib(&servers)? - empty) * 1024.0 / f64::from(sidecars);

    learned.take();
    let before = cpu(&servers)?;
    let begun = Instant::now();
    let steps = (RESTART.as_millis() / STEP.as_millis()) as usize;
    let replaced = |step: usize| (sidecars / PART) as usize * step / steps;
    let mut ticks = interval(STEP);
    for step in 0..steps {
        ticks.tick().await;
        cluster.restart(replaced(step + 1) - replaced(step));
    }
    let cores = (cpu(&servers)? - before).as_secs_f64() / begun.elapsed().as_secs_f64();
    wait(&mut fleet, "all callers have the last change", || {
        learned.is_current()
    })
    .await?;
    let took = learned.take();
    let slowest = took.iter().max().context("no sidecar has learned anything")?;

    let row = |figure: &str, unit, value: f64| {
        Row::new(
            format!("{figure}, {sidecars} sidecars"),
            unit,
            [value].into_iter().collect(),
        )
    };
    let restarted = sidecars / PART;
    let (memory, own_memory) = sidecar::memory_mib(bed, &signer, &addresses)?;
    Ok(vec![
        Row {
            goal: Goal::no_more_than(2.0),
            ..row(
                &format!(
                    "slowest way of a change to a caller while {restarted} pods restart within a minute"
                ),
                "s",
                slowest.as_secs_f64(),
            )
        },
        row("CPU of both processes meanwhile", "cores", cores),
        row(
            "all connect at once: until all have their Services",
            "s",
            connected.as_secs_f64(),
        ),
        row("memory of `mesh` for each sidecar", "KiB", of_each),
        Row {
            goal: Goal::no_more_than(15.0),
            ..Row::new(
                format!("memory of a sidecar that knows {CALLS} Services of {SERVICES}"),
                "MiB",
                [memory].into_iter().collect(),
            )
        },
        Row::new(
            "the part of it that the sidecars of a node cannot share",
            "MiB",
            [own_memory].into_iter().collect(),
        ),
    ])
}

/// The simulated cluster.
struct Cluster {
    pods: Pods,
    snapshots: watch::Sender<Option<Arc<Snapshot>>>,
    learned: Arc<Learned>,
}

impl Cluster {
    /// Replaces `count` pods of the Deployment.
    fn restart(&mut self, count: usize) {
        let snapshot = self.pods.restart(count);
        self.learned.publish();
        self.snapshots.send_replace(Some(Arc::new(snapshot)));
    }
}

/// Waits until `condition` holds. An ended sidecar is an error.
async fn wait(fleet: &mut JoinSet<Result<()>>, what: &str, condition: impl Fn() -> bool) -> Result<()> {
    let begun = Instant::now();
    while !condition() {
        ensure!(begun.elapsed() < DEADLINE, "{what}: not within {DEADLINE:?}");
        if let Ok(Some(ended)) = tokio::time::timeout(STEP, fleet.join_next()).await {
            ended??;
        }
    }
    Ok(())
}

fn memory_mib(servers: &[Process]) -> Result<f64> {
    servers.iter().map(Process::memory_mib).sum()
}

fn cpu(servers: &[Process]) -> Result<Duration> {
    servers.iter().map(Process::cpu).sum()
}

/// Starts `tombolo mesh` with its socket in `folder`.
fn start(bed: &Bed, folder: &Path, listen: SocketAddr) -> Result<Process> {
    let ip = listen.ip();
    let admin = SocketAddr::new(listen.ip(), 7452);
    let config = folder.join("cluster.toml");
    let text = format!(
        "cluster = \"bench\"\n\
         [agent]\nmanifests = \"manifests\"\nmesh_socket = \"{socket}\"\nvip_range = \"127.72.0.0/16\"\nadmin = \"{ip}:7412\"\n\
         [gateway]\nlisten = \"{ip}:7443\"\nadmin = \"{ip}:7422\"\n\
         [dns]\nlisten = \"{ip}:5353\"\nadmin = \"{ip}:7432\"\n\
         [mesh]\nlisten = \"{listen}\"\nadmin = \"{admin}\"\n",
        socket = folder.join("mesh.sock").display(),
    );
    std::fs::write(&config, text)?;
    let mut command = pinned(SERVER_CORE, &bed.tombolo);
    command.args(["mesh", "--config"]).arg(&config);
    let mut process = Process::start("mesh", command, &bed.logs)?;
    process.until("it is ready", || get(admin, "/readyz"))?;
    Ok(process)
}
