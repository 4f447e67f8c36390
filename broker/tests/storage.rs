//! Tests of the log store and the state machine: openraft's test suite, restarts, and damaged files.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, RaftLogReader, StorageError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tombolo_broker::shell::raft::log_store::{Closed, LogStore, OpenError};
use tombolo_broker::shell::raft::state_machine::StateMachine;
use tombolo_broker::shell::raft::types::{BrokerRaft, EncodedBatch, Entry, LeaderId, LogId, Vote};
use tombolo_daemon::seam::disk::{Disk, HostDisk, RandomAccess, Work};
use tombolo_test_seams::MemoryDisk;

struct Builder;

impl StoreBuilder<BrokerRaft, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<BrokerRaft>> {
        let directory = TempDir::new().unwrap();
        let (log, _) = LogStore::open(&directory.path().join("log"), Arc::new(HostDisk))
            .await
            .unwrap();
        let (machine, _) = StateMachine::open(&directory.path().join("snapshots"), Arc::new(HostDisk))
            .await
            .unwrap();
        Ok((directory, log, machine))
    }
}

#[tokio::test]
async fn storage_passes_the_test_suite_of_openraft() {
    Suite::test_all(Builder).await.unwrap();
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 1 }, index)
}

async fn open(directory: &Path) -> (LogStore, Closed) {
    LogStore::open(&directory.join("log"), Arc::new(HostDisk))
        .await
        .unwrap()
}

fn blank(term: u64, index: u64) -> Entry {
    Entry {
        log_id: id(term, index),
        payload: EntryPayload::Blank,
    }
}

#[tokio::test]
async fn a_reopened_log_has_all_acknowledged_writes() {
    let directory = TempDir::new().unwrap();
    let (mut log, closed) = open(directory.path()).await;
    assert!(log.is_pristine());
    log.save_vote(&Vote::new_committed(3, 1)).await.unwrap();
    log.blocking_append((1..=10).map(|index| blank(2, index)))
        .await
        .unwrap();
    log.truncate_after(Some(id(2, 7))).await.unwrap();
    log.purge(id(2, 3)).await.unwrap();
    log.blocking_append([blank(3, 8)]).await.unwrap();
    drop(log);
    closed.await.unwrap();

    let (mut log, closed) = open(directory.path()).await;
    assert!(!log.is_pristine());
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(3, 1)));
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(id(2, 3)));
    assert_eq!(state.last_log_id, Some(id(3, 8)));
    let entries = log.try_get_log_entries(0..100).await.unwrap();
    let ids: Vec<_> = entries.iter().map(|entry| entry.log_id).collect();
    assert_eq!(ids, [id(2, 4), id(2, 5), id(2, 6), id(2, 7), id(3, 8)]);
    drop(log);
    closed.await.unwrap();
}

const LOG: &str = "/log";
const FILE: &str = "/log/00000000000000000001.log";

async fn file_of(disk: &MemoryDisk) -> Box<dyn RandomAccess> {
    disk.create_dir_all(Path::new(LOG)).await.unwrap();
    disk.open(Path::new(FILE)).await.unwrap()
}

/// Writes ten entries and a vote. Returns the stored data and the file, after a clean close or a crash.
async fn written(closes_cleanly: bool) -> (StoredLog, Vec<u8>) {
    let disk = Arc::new(MemoryDisk::new());
    let (mut log, closed) = LogStore::open(Path::new(LOG), disk.clone()).await.unwrap();
    for index in 1..=10 {
        log.blocking_append([blank(2, index)]).await.unwrap();
    }
    log.save_vote(&Vote::new_committed(3, 1)).await.unwrap();
    let stored = StoredLog::read(&mut log).await;
    if closes_cleanly {
        drop(log);
        closed.await.unwrap();
    } else {
        disk.crash();
    }
    let file = file_of(&disk).await;
    let mut bytes = vec![0; file.size().unwrap().try_into().unwrap()];
    file.read_at(0, &mut bytes).unwrap();
    (stored, bytes)
}

/// An entry with a quarter of a file's size.
fn large(index: u64) -> Entry {
    Entry {
        log_id: id(1, index),
        payload: EntryPayload::Normal(EncodedBatch(vec![1; 1024 * 1024].into())),
    }
}

#[tokio::test]
async fn log_files_are_deleted_when_their_entries_are_purged() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let (mut log, closed) = LogStore::open(Path::new(LOG), Arc::clone(&disk)).await.unwrap();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    for index in 1..=11 {
        log.blocking_append([large(index)]).await.unwrap();
    }
    assert_eq!(disk.list(Path::new(LOG)).await.unwrap().len(), 3);
    log.purge(id(1, 10)).await.unwrap();
    assert_eq!(disk.list(Path::new(LOG)).await.unwrap().len(), 1);
    let stored = StoredLog::read(&mut log).await;
    drop(log);
    closed.await.unwrap();
    let (mut log, closed) = LogStore::open(Path::new(LOG), Arc::clone(&disk)).await.unwrap();
    assert_eq!(StoredLog::read(&mut log).await, stored);
    assert_eq!(stored.entries, [large(11)]);
    assert_eq!(
        stored.vote,
        Some(Vote::new(1, 1)),
        "the vote was in a deleted file"
    );
    drop(log);
    closed.await.unwrap();

    for name in disk.list(Path::new(LOG)).await.unwrap() {
        disk.remove(&Path::new(LOG).join(name)).await.unwrap();
    }
    let (log, _) = LogStore::open(Path::new(LOG), disk).await.unwrap();
    assert!(log.is_pristine());
}

#[tokio::test]
async fn entries_are_readable_before_they_are_written() {
    let (mut log, _) = LogStore::open(Path::new(LOG), Arc::new(MemoryDisk::new()))
        .await
        .unwrap();
    log.blocking_append([blank(1, 1)]).await.unwrap();

    // The task that writes cannot run, because this one does not wait.
    log.append([large(2), blank(1, 3)], IOFlushed::noop())
        .await
        .unwrap();
    assert_eq!(log.sizes().len(), 1);

    let all = [blank(1, 1), large(2), blank(1, 3)];
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), all);
    assert_eq!(log.try_get_log_entries(3..4).await.unwrap(), all[2..]);
    assert_eq!(log.limited_get_log_entries(1, 4).await.unwrap(), all[..1]);
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(id(1, 3)));
}

#[tokio::test]
async fn committed_index_is_never_beyond_the_log() {
    let (mut log, _) = LogStore::open(Path::new(LOG), Arc::new(MemoryDisk::new()))
        .await
        .unwrap();
    log.blocking_append([blank(1, 1)]).await.unwrap();
    log.save_committed(Some(id(1, 3))).await.unwrap();

    assert_eq!(log.read_committed().await.unwrap(), Some(id(1, 1)));
}

/// A disk in memory that gets full once, after two sectors of a write.
#[derive(Debug, Default)]
struct Full {
    memory: MemoryDisk,
    is_full: Arc<AtomicBool>,
}

#[derive(Debug)]
struct FullFile(Box<dyn RandomAccess>, Arc<AtomicBool>);

impl RandomAccess for FullFile {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, out)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.1.swap(false, Ordering::Relaxed) {
            self.0.write_at(offset, &bytes[..2 * 512])?;
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0.write_at(offset, bytes)
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.0.set_size(size)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}

impl Disk for Full {
    fn read<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Vec<u8>>> {
        self.memory.read(path)
    }

    fn write_atomic<'a>(&'a self, path: &'a Path, bytes: Vec<u8>) -> BoxFuture<'a, io::Result<()>> {
        self.memory.write_atomic(path, bytes)
    }

    fn append<'a>(&'a self, path: &'a Path, bytes: Vec<u8>) -> BoxFuture<'a, io::Result<()>> {
        self.memory.append(path, bytes)
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.memory.remove(path)
    }

    fn list<'a>(&'a self, directory: &'a Path) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.memory.list(directory)
    }

    fn create_dir_all<'a>(&'a self, directory: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.memory.create_dir_all(directory)
    }

    fn open<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Box<dyn RandomAccess>>> {
        Box::pin(async move {
            let file = self.memory.open(path).await?;
            Ok(Box::new(FullFile(file, Arc::clone(&self.is_full))) as Box<dyn RandomAccess>)
        })
    }

    fn run(&self, work: Work) -> BoxFuture<'static, io::Result<()>> {
        self.memory.run(work)
    }
}

#[tokio::test]
async fn a_log_reopens_after_the_disk_was_full() {
    let disk = Arc::new(Full::default());
    let (mut log, closed) = LogStore::open(Path::new(LOG), disk.clone()).await.unwrap();
    log.blocking_append([blank(1, 1)]).await.unwrap();
    disk.is_full.store(true, Ordering::Relaxed);
    let refused = log.blocking_append([large(2)]).await.unwrap_err().to_string();
    assert!(
        refused.contains(FILE) && refused.contains("start the broker again"),
        "{refused}"
    );
    log.save_vote(&Vote::new(2, 1))
        .await
        .expect_err("after a failed write, the log needs a restart");
    drop(log);
    closed.await.unwrap();

    let (mut log, _) = LogStore::open(Path::new(LOG), disk).await.unwrap();
    assert_eq!(StoredLog::read(&mut log).await.entries, [blank(1, 1)]);
    log.blocking_append([large(2)]).await.unwrap();
}

#[tokio::test]
async fn acknowledged_writes_survive_a_power_loss_at_any_time() {
    let mut interrupted = 0;
    for seed in 0..200 {
        let mut rng = StdRng::seed_from_u64(seed);
        let disk = Arc::new(MemoryDisk::new());
        let mut acknowledged = StoredLog {
            vote: None,
            entries: Vec::new(),
        };
        for _ in 0..3 {
            let (mut log, _) = LogStore::open(Path::new(LOG), disk.clone()).await.unwrap();
            let reopened = StoredLog::read(&mut log).await;
            let kept = acknowledged.entries.len();
            assert!(reopened.vote >= acknowledged.vote, "seed {seed}");
            assert_eq!(reopened.entries[..kept], acknowledged.entries, "seed {seed}");
            interrupted += reopened.entries.len() - kept;
            acknowledged = reopened;
            disk.fail_after(rng.random_range(0..40));
            loop {
                let next = acknowledged.entries.len() as u64 + 1;
                let vote = Vote::new(next, 1);
                if log.save_vote(&vote).await.is_err() {
                    break;
                }
                acknowledged.vote = Some(vote);
                // Some entries take several sectors.
                let payload = EncodedBatch(vec![1; rng.random_range(0..2_000)].into());
                let entry = Entry {
                    log_id: id(next, next),
                    payload: EntryPayload::Normal(payload),
                };
                if log.blocking_append([entry.clone()]).await.is_err() {
                    break;
                }
                acknowledged.entries.push(entry);
            }
            disk.crash_torn(&mut rng);
        }
    }
    assert!(interrupted > 0, "some unacknowledged writes were complete");
}

#[derive(Debug, PartialEq)]
struct StoredLog {
    vote: Option<Vote>,
    entries: Vec<Entry>,
}

impl StoredLog {
    async fn read(log: &mut LogStore) -> Self {
        Self {
            vote: log.read_vote().await.unwrap(),
            entries: log.try_get_log_entries(..).await.unwrap(),
        }
    }
}

#[tokio::test]
async fn a_log_with_a_damaged_page_is_complete_or_refused() {
    const PAGE: usize = 4096;
    for closes_cleanly in [true, false] {
        let (stored, bytes) = written(closes_cleanly).await;
        assert_eq!(stored.entries.len(), 10);
        let mut refused = 0;
        let pages = (0..bytes.len()).step_by(PAGE);
        for (at, garbage) in pages.flat_map(|at| [(at, 0xA5), (at, 0)]) {
            let disk = Arc::new(MemoryDisk::new());
            let file = file_of(&disk).await;
            file.write_at(0, &bytes).unwrap();
            file.write_at(at as u64, &vec![garbage; PAGE.min(bytes.len() - at)])
                .unwrap();
            // An interrupted write may leave zeros to the end of the file.
            let looks_interrupted = garbage == 0 && at + PAGE >= bytes.len();
            match LogStore::open(Path::new(LOG), disk).await {
                Ok(_) if looks_interrupted => {}
                Ok((mut log, _)) => assert_eq!(StoredLog::read(&mut log).await, stored, "byte {at}"),
                Err(OpenError::Damaged { .. }) => refused += 1,
                Err(error) => panic!("byte {at}: {error}"),
            }
        }
        assert!(refused > 0, "garbage is detected as damage");
    }
}
