//! Storage of the log, the vote and the committed index, in append-only files.
//!
//! ```text
//! LogStore ─▶ write loop ─▶ files ─▶ frame   (file layout, detection of damage)
//!     └──────── reads ────────┘  └─▶ contents (locations of the entries)
//! ```
//!
//! One task performs all writes in order. Each write appends to a file, syncs it, and is acknowledged afterwards.
//! Entries are readable from memory until then, so that a leader replicates them while it writes. Other reads access
//! the files directly; the data is almost always in the kernel's page cache.

pub mod contents;
mod files;
pub mod frame;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, RaftLogReader};
use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tombolo_daemon::seam::disk::Disk;

use self::files::{Shared, Writer};
use self::frame::Kind;
use super::types::{BrokerRaft, Entry, LogId, RAFT_FORMAT, Vote};
use crate::limits::APPEND_MAX_BYTES;
use crate::samples::Samples;

/// Writes that wait for the current one. Raft stops when there are more, so a leader whose disk hangs is replaced.
const WRITES_MAX: usize = 16;

/// Why the log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The content of a file is invalid.
    #[error("the log {path} is damaged ({reason}). A broker must not continue with a damaged log, because committed data could be lost: replace this broker. `tombolo broker remove --id ID` takes it out of the group, `tombolo broker add` adds it with an empty data_dir and a new id", path = path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is invalid.
        reason: String,
    },
    /// A newer build wrote it.
    #[error("the log {path} has format {found}, this build reads up to {RAFT_FORMAT}; upgrade this broker", path = path.display())]
    Format {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// A file cannot be opened, read or written.
    #[error("cannot open the log: {0}; check its owner and free space, and that no other broker uses it")]
    File(#[from] io::Error),
}

/// The log of one broker. Clones share it.
#[derive(Debug, Clone)]
pub struct LogStore {
    shared: Arc<RwLock<Shared>>,
    queue: Arc<Mutex<Queue>>,
    writes: mpsc::Sender<(Write, Waiter)>,
}

/// The writes that are not done yet.
#[derive(Debug, Default)]
struct Queue {
    /// Entries by index. They follow those in the files.
    entries: BTreeMap<u64, Entry>,
    /// When the current write began.
    began: Option<Instant>,
    /// So many that a busy moment does not look like a slow disk.
    durations: Samples<8>,
}

/// Who waits for a write.
enum Waiter {
    Caller(oneshot::Sender<io::Result<()>>),
    /// Raft waits for the entries up to this index.
    Raft(IOFlushed<BrokerRaft>, Option<u64>),
}

/// How fast the disk of the log is.
#[derive(Debug, Clone, Copy)]
pub struct WriteTimes {
    /// The shortest of the last writes.
    pub shortest: Option<Duration>,
    /// How long the current write has taken so far.
    pub current: Option<Duration>,
}

/// Completes when the log is closed.
pub type Closed = oneshot::Receiver<()>;

/// An atomic write.
#[derive(Debug)]
enum Write {
    /// Entries with their indexes.
    Append(Vec<(u64, Vec<u8>)>),
    /// Remove entries from this index on.
    Truncate(u64),
    /// Remove entries up to this index. The bytes are the encoded log id.
    Purge(u64, Vec<u8>),
    Vote(Vec<u8>),
}

impl LogStore {
    /// Opens or creates the log in `directory`, and reads it completely to check for damage. An interrupted write at
    /// the end ([`frame`]) is removed. The receiver completes when the last clone was dropped and the files are
    /// closed.
    ///
    /// # Errors
    /// [`OpenError`] names the file.
    pub async fn open(directory: &Path, disk: Arc<dyn Disk>) -> Result<(Self, Closed), OpenError> {
        let writer = Writer::open(directory, disk).await?;
        let shared = writer.shared();
        let (writes, incoming) = mpsc::channel(WRITES_MAX);
        let (closing, closed) = oneshot::channel();
        let queue = Arc::default();
        let writing = write_loop(writer, Arc::clone(&queue), incoming);
        tokio::spawn(async move {
            writing.await;
            // There may be no receiver any more.
            let _ = closing.send(());
        });

        Ok((
            Self {
                shared,
                queue,
                writes,
            },
            closed,
        ))
    }

    /// Creates the log of a broker that starts from a restored snapshot: no entries after `last`, and a vote of the
    /// same term.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn seed(
        directory: &Path,
        disk: Arc<dyn Disk>,
        last: &LogId,
        vote: &Vote,
    ) -> Result<(), OpenError> {
        let mut writer = Writer::open(directory, disk).await?;
        let purge = Write::Purge(last.index, postcard::to_vec(last).map_err(io::Error::other)?);
        let vote = Write::Vote(postcard::to_vec(vote).map_err(io::Error::other)?);
        execute(&mut writer, purge).await?;
        Ok(execute(&mut writer, vote).await?)
    }

    /// Whether the log was never written to.
    #[must_use]
    pub fn is_pristine(&self) -> bool {
        let contents = &self.shared.read().contents;
        contents.vote.is_none() && contents.purged.is_none() && contents.last_index().is_none()
    }

    /// Index and size in bytes of each entry, in order.
    #[must_use]
    pub fn sizes(&self) -> Vec<(u64, usize)> {
        let contents = &self.shared.read().contents;
        contents
            .indexed()
            .map(|(index, location)| (index, location.len))
            .collect()
    }

    /// How long writes take.
    #[must_use]
    pub fn write_times(&self) -> WriteTimes {
        let queue = self.queue.lock();
        WriteTimes {
            shortest: queue.durations.shortest(),
            current: queue.began.map(|began| began.elapsed()),
        }
    }

    async fn enqueue(&self, write: Write, waiter: Waiter) -> io::Result<()> {
        self.writes.send((write, waiter)).await.map_err(|_| task_gone())
    }

    async fn write(&self, write: Write) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.enqueue(write, Waiter::Caller(done)).await?;
        answer.await.map_err(|_| task_gone())?
    }

    /// The entries in `range`, up to `max_bytes`. There is at least one, so that replication makes progress.
    fn entries(&self, range: impl RangeBounds<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        // An entry leaves the queue after it is in a file, so the queue is read first.
        let unwritten: Vec<Entry> = {
            let queue = self.queue.lock();
            let wanted = queue.entries.iter().filter(|(index, _)| range.contains(index));
            wanted.map(|(_, entry)| entry.clone()).collect()
        };
        let end = unwritten
            .first()
            .map_or(range.end_bound(), |first| Bound::Excluded(&first.log_id.index));

        let mut bytes = 0;
        let mut fits = |len: usize| {
            let is_first = bytes == 0;
            bytes += len;
            is_first || bytes <= max_bytes
        };
        let locations: Vec<_> = {
            let shared = self.shared.read();
            let locations = shared.contents.locations((range.start_bound(), end));
            let locations = locations.take_while(|location| fits(location.len));
            locations
                .map(|location| (location, shared.file(location)))
                .collect()
        };

        let mut entries = Vec::with_capacity(locations.len());
        for (location, file) in locations {
            let mut encoded = vec![0; location.len];
            file.ok_or(io::ErrorKind::NotFound)?
                .read_at(location.offset, &mut encoded)?;
            entries.push(decode(&encoded)?);
        }
        entries.extend(unwritten.into_iter().take_while(|entry| fits(payload_len(entry))));
        Ok(entries)
    }
}

impl RaftLogReader<BrokerRaft> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        self.entries(range, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.entries(start..end, APPEND_MAX_BYTES)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let vote = self.shared.read().contents.vote.clone();
        vote.map(|vote| decode(&vote)).transpose()
    }
}

impl RaftLogStorage<BrokerRaft> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<BrokerRaft>> {
        let unwritten = self.queue.lock().entries.keys().next_back().copied();
        let (written, purged) = {
            let contents = &self.shared.read().contents;
            (contents.last_index(), contents.purged.clone())
        };

        let last_purged_log_id = purged.map(|(_, id)| decode(&id)).transpose()?;
        let last = match unwritten.or(written) {
            Some(index) => self.entries(index..=index, usize::MAX)?.pop(),
            None => None,
        };
        Ok(LogState {
            last_purged_log_id,
            last_log_id: last.map(|entry| entry.log_id).or(last_purged_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.write(Write::Vote(encode(vote)?)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // Only an optimization for restarts, so it is not synced. The next write includes it.
        self.shared.write().contents.committed = Some(encode(&committed)?);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let committed = self.shared.read().contents.committed.clone();
        let committed: Option<LogId> = committed.map_or(Ok(None), |committed| decode(&committed))?;

        // The other brokers can commit entries that this one has not written before its crash.
        Ok(committed.min(self.get_log_state().await?.last_log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<BrokerRaft>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut records = Vec::new();
        for entry in entries {
            records.push((entry.log_id.index, encode(&entry)?));
            self.queue.lock().entries.insert(entry.log_id.index, entry);
        }

        let last = records.last().map(|(index, _)| *index);
        self.enqueue(Write::Append(records), Waiter::Raft(callback, last))
            .await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.write(Write::Truncate(last.map_or(0, |last| last.index + 1)))
            .await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.write(Write::Purge(log_id.index, encode(&log_id)?)).await
    }
}

async fn write_loop(
    mut writer: Writer,
    queue: Arc<Mutex<Queue>>,
    mut incoming: mpsc::Receiver<(Write, Waiter)>,
) {
    while let Some((write, waiter)) = incoming.recv().await {
        let began = Instant::now();
        queue.lock().began = Some(began);
        let result = execute(&mut writer, write).await;

        let mut queue = queue.lock();
        queue.began = None;
        queue.durations.push(began.elapsed());
        match waiter {
            // The caller may have stopped waiting; the write is done anyway.
            Waiter::Caller(done) => _ = done.send(result),
            Waiter::Raft(callback, last) => {
                queue.entries.retain(|index, _| Some(*index) > last);
                drop(queue);
                callback.io_completed(result);
            }
        }
    }
    // Store the newest committed index, which no write has included yet.
    if let Err(error) = writer.append(Vec::new()).await {
        tracing::warn!(%error, "the log was not closed cleanly");
    }
}

async fn execute(writer: &mut Writer, write: Write) -> io::Result<()> {
    match write {
        Write::Append(entries) => {
            let records = entries
                .into_iter()
                .map(|(index, bytes)| (Kind::Entry, index, bytes));
            writer.append(records.collect()).await
        }
        Write::Truncate(from) => writer.append(vec![(Kind::Truncated, from, Vec::new())]).await,
        Write::Purge(through, id) => {
            writer.append(vec![(Kind::Purged, through, id)]).await?;
            writer.remove_unused_files().await
        }
        Write::Vote(vote) => {
            writer.append(vec![(Kind::Vote, 0, vote)]).await?;
            // Damage to the last frame looks like an interrupted write, and is silently removed. Losing an entry that
            // way only matters if a second broker fails, too. Losing a vote could elect two leaders. So write another
            // frame after each vote.
            writer.append(Vec::new()).await
        }
    }
}

fn payload_len(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(batch) => batch.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

fn task_gone() -> io::Error {
    io::Error::other("the log's task is gone")
}

fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    postcard::to_vec(value).map_err(io::Error::other)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(io::Error::other)
}
