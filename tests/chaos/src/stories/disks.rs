//! Full and corrupt disks of brokers.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::sleep;
use tombolo_lab::fleet::Role;
use tombolo_lab::wide_area::{AKS, BROKERS, GKE};

use crate::harness::Harness;
use crate::story::{COOLDOWN, Needs, Story};

/// Size of the small disk: enough for the first log entries and a minute of writes.
const SMALL_DISK_MIB: u32 = 32;

/// Time until there is a new leader and agents have found it.
const RESUME: Duration = Duration::from_secs(5);

pub(super) const FULL: Story = Story {
    name: "disk-full",
    title: "the disk of the leading broker is full for 15 s",
    needs: Needs {
        small_disk: Some((BROKERS[0], SMALL_DISK_MIB)),
        ..Needs::USUAL
    },
    run: |harness| Box::pin(full(harness)),
    ..Story::USUAL
};

async fn full(harness: &mut Harness) -> Result<()> {
    let broker = (BROKERS[0], Role::Broker);
    let leader = harness.lab.leader(RESUME).await?;
    harness.check(
        "the first broker is the leader",
        leader == BROKERS[0],
        leader.name,
    );
    harness.expect_exit(broker);
    let filler = harness.lab.layout.data(BROKERS[0]).join("filler");
    let at = harness.mark_failure("the disk of broker-1 is full");
    fill(&filler)?;
    harness.check_writes_resume(AKS, GKE, RESUME).await?;
    harness.exempt_propagation(at, None);
    sleep(Duration::from_secs(15)).await;
    let back = harness.mark_recovery("the disk has free space again");
    fs::remove_file(&filler).with_context(|| format!("cannot remove {}", filler.display()))?;
    harness.lab.until_ready(broker).await?;
    harness.check_caught_up(BROKERS[0]).await?;
    harness.exempt_propagation(back, None);
    sleep(COOLDOWN).await;
    Ok(())
}

/// Writes until the disk is full.
fn fill(path: &std::path::Path) -> Result<()> {
    let mut file = File::create(path).with_context(|| format!("cannot create {}", path.display()))?;
    for block in [64 * 1024, 4 * 1024, 1] {
        let zeros = vec![0; block];
        while file.write_all(&zeros).is_ok() {}
    }
    Ok(())
}

pub(super) const CORRUPT: Story = Story {
    name: "corrupt-log",
    title: "a broker's log is corrupt; the broker refuses to start with a clear message, and the operator replaces it",
    run: |harness| Box::pin(corrupt(harness)),
    ..Story::USUAL
};

async fn corrupt(harness: &mut Harness) -> Result<()> {
    let node = BROKERS[2];
    let broker = (node, Role::Broker);
    let at = harness
        .kill("broker-3 is killed, and its log is damaged", broker)
        .await?;
    damage(&harness.lab.layout.data(node).join("log"))?;
    harness.expect_exit(broker);
    harness.mark("broker-3 is started");
    harness.lab.fleet.start(broker)?;
    sleep(Duration::from_secs(5)).await;
    let log = harness.lab.log_tail(broker);
    harness.check(
        "a broker with a damaged log does not start, and logs a solution",
        harness.lab.state(broker).await.is_err()
            && ["is damaged", "broker remove", "broker add"]
                .iter()
                .all(|words| log.contains(words)),
        log.lines().last().unwrap_or_default(),
    );
    harness.check_writes_resume(AKS, GKE, RESUME).await?;
    harness.exempt_propagation(at, None);

    // The operator's steps: a broker with a new disk gets a new id.
    let began = harness.mark("the operator replaces broker-3 with broker-4");
    harness.lab.fleet.remove(broker).await?;
    harness.lab.must("broker remove --id 3").await?;
    let folder = harness.lab.layout.node(node);
    fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    harness
        .lab
        .add_broker(node, 4, harness.lab.binaries.current())
        .await?;
    harness.check_caught_up(node).await?;
    harness.mark_recovery("broker-4 is ready");
    harness.exempt_propagation(began, None);
    sleep(COOLDOWN).await;
    Ok(())
}

/// Overwrites all but the first page of the last log file.
fn damage(log: &std::path::Path) -> Result<()> {
    const PAGE: u64 = 4096;
    let files = fs::read_dir(log).with_context(|| format!("cannot read {}", log.display()))?;
    let files = files.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
    let path = files.iter().max().context("the log has no files")?;
    let mut file = File::options()
        .write(true)
        .open(path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(PAGE))?;
    io::copy(&mut io::repeat(0xA5).take(length.saturating_sub(PAGE)), &mut file)?;
    file.sync_all().context("cannot sync")
}
