//! DNS queries while the clusterset changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::interval;
use tombolo_clusterset::Snapshot;

use super::names::RECORDS_WITH_PORT;
use super::{Names, Site, load, saturate};
use crate::bed::Effort;
use crate::row::{Goal, Peer, Row};
use crate::samples::in_turns;

/// Records that change each second.
const RECORDS_PER_SECOND: u32 = 1_000;

/// Snapshots per second. Agents receive changes in batches.
const SNAPSHOTS_PER_SECOND: u32 = 20;

/// Changed services per snapshot.
const SERVICES: u32 = RECORDS_PER_SECOND / RECORDS_WITH_PORT / SNAPSHOTS_PER_SECOND;

/// Compares Tombolo with and without changes. Queries are counted per CPU time of the server, because the changes are
/// made on the core of the load generator.
pub(super) fn row(site: &mut Site, effort: &Effort, runtime: &Runtime) -> Result<Row> {
    let questions = site.names.questions(false);
    let done = Arc::new(AtomicU32::new(0));
    let taken = in_turns(&mut [false, true], effort.rounds, |changing| {
        let changing = changing.then(|| {
            let changes = change(site.names, site.snapshots.clone(), Arc::clone(&done));
            runtime.spawn(changes)
        });
        let (_, cpu_us) = saturate(&site.servers[0], &questions, effort)?;
        if let Some(changing) = changing {
            changing.abort();
            let ended = runtime.block_on(changing);
            ensure!(
                ended.is_err_and(|error| error.is_cancelled()),
                "the changes stopped early"
            );
            wait_for_last_change(site, done.load(Ordering::Relaxed))?;
        }
        Ok(1e6 / cpu_us)
    })?;
    let mut samples = taken.into_iter().map(|turns| turns.into_iter().collect());
    let at_rest = Peer {
        name: "at rest",
        samples: samples.next().unwrap_or_default(),
    };
    Ok(Row {
        peers: vec![at_rest],
        goal: Goal::at_least(0.97, "at rest"),
        ..Row::new(
            format!(
                "queries a second of CPU while 1,000 records a second change, {}",
                site.size()
            ),
            "",
            samples.next().unwrap_or_default(),
        )
    })
}

/// Changes services until it is aborted. Returns only errors.
async fn change(
    names: Names,
    snapshots: watch::Sender<Option<Arc<Snapshot>>>,
    done: Arc<AtomicU32>,
) -> anyhow::Error {
    let mut ticks = interval(Duration::from_secs(1) / SNAPSHOTS_PER_SECOND);
    loop {
        ticks.tick().await;
        let Some(mut next) = snapshots.borrow().as_deref().cloned() else {
            return anyhow!("there is no snapshot to change");
        };
        for _ in 0..SERVICES {
            if let Err(error) = names.change(&mut next, done.fetch_add(1, Ordering::Relaxed)) {
                return error;
            }
        }
        snapshots.send_replace(Some(Arc::new(next)));
    }
}

/// Waits until the server's answers contain the last of `done` changes. A server that does not apply changes would seem
/// fast.
fn wait_for_last_change(site: &mut Site, done: u32) -> Result<()> {
    let last = done.checked_sub(1).context("nothing changed")?;
    let (packet, port) = site.names.changed(last);
    let server = &mut site.servers[0];
    server.process.until("the last change is answered", || {
        let answer = load::exchange(server.address, &packet)?;
        // The port is after the header, the question, the record header, the priority and the weight.
        let at = packet.len() + 12 + 4;
        let found = answer.get(at..at + 2);
        ensure!(
            found == Some(&port.to_be_bytes()[..]),
            "port {port} is not in {answer:?}"
        );
        Ok(())
    })
}
