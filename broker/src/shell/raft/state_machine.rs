//! Raft's state machine. The applied state is in memory; snapshots and the log make it durable.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use parking_lot::RwLock;
use tokio::sync::watch;
use tombolo_daemon::seam::disk::Disk;

use super::types::{BrokerRaft, Entry, LogId, Outcomes, Snapshot, SnapshotMeta, StoredMembership};
use crate::limits::WATCH_LOG_MAX;
use crate::shell::sealed::{self, Kind};
use crate::state::{self, EntryKey, State};
use crate::stored::{CommandResult, decode_batch, decode_state, encode_state};
use crate::watch_log::WatchLog;

/// The group's Raft.
pub type Raft = openraft::Raft<BrokerRaft, StateMachine>;

/// The applied state, which all parts of a broker read. Only Raft writes it.
#[derive(Debug)]
pub struct Replica {
    inner: RwLock<Inner>,
    applied: watch::Sender<u64>,
    publish_rights: watch::Sender<u64>,
}

#[derive(Debug)]
struct Inner {
    state: State,
    changes: WatchLog,
    last: Option<LogId>,
    membership: StoredMembership,
}

impl Replica {
    fn new(state: State, last: Option<LogId>, membership: StoredMembership) -> Self {
        let applied = state.applied;
        let changes = WatchLog::new(WATCH_LOG_MAX, applied);
        let inner = RwLock::new(Inner {
            state,
            changes,
            last,
            membership,
        });
        Self {
            inner,
            applied: watch::Sender::new(applied),
            publish_rights: watch::Sender::new(applied),
        }
    }

    /// Reads the applied state. `read` runs under a lock, so it must be short.
    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.inner.read().state)
    }

    /// Reads the applied state together with the watch log.
    pub fn read_changes<T>(&self, read: impl FnOnce(&State, &WatchLog) -> T) -> T {
        let inner = self.inner.read();
        read(&inner.state, &inner.changes)
    }

    /// The term of the last applied entry.
    #[must_use]
    pub fn term(&self) -> Option<u64> {
        self.inner.read().last.map(|id| id.leader_id.term)
    }

    /// A receiver for the index of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// A receiver for the index of the last entry that changed a member or a reservation. Publish streams then check
    /// whether they may continue. Export changes are excluded, because they are frequent and would wake every stream
    /// for nothing.
    #[must_use]
    pub fn publish_rights(&self) -> watch::Receiver<u64> {
        self.publish_rights.subscribe()
    }

    fn apply(&self, entry: Entry) -> io::Result<Outcomes> {
        let log_id = entry.log_id;
        let batch = match &entry.payload {
            EntryPayload::Normal(encoded) => {
                // An unreadable batch must not be skipped, so this error stops the broker.
                let batch = decode_batch(encoded.0.clone());
                Some(batch.map_err(io::Error::other)?)
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        let mut inner = self.inner.write();
        inner.last = Some(log_id);
        if let EntryPayload::Membership(membership) = entry.payload {
            inner.membership = StoredMembership::new(Some(log_id), membership);
        }
        let Some(batch) = batch else {
            inner.state.applied = log_id.index;
            return Ok(Outcomes::default());
        };
        let applied = state::apply(&mut inner.state, log_id.index, batch);
        let may_change_rights =
            |key: &EntryKey| matches!(key, EntryKey::Member(_) | EntryKey::Reservation(_));
        let rights_changed = applied.changed.iter().any(may_change_rights);
        inner.changes.push(log_id.index, applied.changed);
        drop(inner);
        if rights_changed {
            self.publish_rights.send_replace(log_id.index);
        }
        Ok(Outcomes(
            applied.verdicts.into_iter().map(CommandResult::from).collect(),
        ))
    }

    fn replace(&self, state: State, meta: &SnapshotMeta) {
        let fresh = Self::new(state, meta.last_log_id, meta.last_membership.clone())
            .inner
            .into_inner();
        let mut inner = self.inner.write();
        *inner = fresh;
        let applied = inner.state.applied;
        drop(inner);
        self.applied.send_replace(applied);
        self.publish_rights.send_replace(applied);
    }
}

/// The state machine of one broker.
#[derive(Debug)]
pub struct StateMachine {
    replica: Arc<Replica>,
    snapshots: Snapshots,
}

impl StateMachine {
    /// Loads the newest snapshot in `directory`, or starts with an empty state. Raft then replays the log.
    ///
    /// # Errors
    /// If the directory or the snapshot cannot be read.
    pub async fn open(directory: &Path, disk: Arc<dyn Disk>) -> io::Result<(Self, Arc<Replica>)> {
        let snapshots = Snapshots {
            directory: directory.to_owned(),
            disk,
        };
        snapshots.disk.create_dir_all(directory).await?;
        let replica = match snapshots.newest().await? {
            Some((meta, body)) => {
                let state = decode_state(body).map_err(io::Error::other)?;
                Replica::new(state, meta.last_log_id, meta.last_membership)
            }
            None => Replica::new(State::default(), None, StoredMembership::default()),
        };
        let replica = Arc::new(replica);
        Ok((
            Self {
                replica: Arc::clone(&replica),
                snapshots,
            },
            replica,
        ))
    }
}

impl RaftStateMachine<BrokerRaft> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let inner = self.replica.inner.read();
        Ok((inner.last, inner.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<BrokerRaft>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let index = entry.log_id.index;
            let outcomes = self.replica.apply(entry)?;

            self.replica.applied.send_replace(index);
            if let Some(responder) = responder {
                responder.send(outcomes);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            replica: Arc::clone(&self.replica),
            snapshots: self.snapshots.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<()> {
        let state = decode_state(snapshot.clone()).map_err(io::Error::other)?;
        self.snapshots.write(meta, &snapshot).await?;
        self.replica.replace(state, meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let newest = self.snapshots.newest().await?;
        Ok(newest.map(|(meta, body)| Snapshot { meta, snapshot: body }))
    }
}

/// Builds snapshots while the state machine continues to run.
#[derive(Debug)]
pub struct Builder {
    replica: Arc<Replica>,
    snapshots: Snapshots,
}

impl RaftSnapshotBuilder<BrokerRaft> for Builder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (state, meta) = {
            let inner = self.replica.inner.read();
            (
                inner.state.clone(),
                snapshot_meta(inner.last, inner.membership.clone()),
            )
        };
        let encoding = self
            .snapshots
            .disk
            .blocking(move || Bytes::from(encode_state(&state)));
        let body = encoding.await?;
        self.snapshots.write(&meta, &body).await?;
        Ok(Snapshot { meta, snapshot: body })
    }
}

/// The metadata of a snapshot at `last`.
pub(crate) fn snapshot_meta(last: Option<LogId>, membership: StoredMembership) -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: last,
        last_membership: membership,
    }
}

/// Snapshot files named `<index>.snap`. Each is written atomically with a checksum. Only the newest is kept.
#[derive(Debug, Clone)]
pub(crate) struct Snapshots {
    pub(crate) directory: PathBuf,
    pub(crate) disk: Arc<dyn Disk>,
}

impl Snapshots {
    pub(crate) async fn write(&self, meta: &SnapshotMeta, body: &Bytes) -> io::Result<()> {
        let head = postcard::to_vec(meta).map_err(io::Error::other)?;
        let body = body.clone();
        let sealing = self
            .disk
            .blocking(move || sealed::seal(Kind::Snapshot, &head, &body));
        let sealed = sealing.await?;
        let name = format!("{:020}.snap", meta.last_log_id.map_or(0, |id| id.index));
        self.disk
            .write_atomic(&self.directory.join(&name), sealed)
            .await?;
        for older in self.names().await?.into_iter().filter(|found| *found < name) {
            self.disk.remove(&self.directory.join(older)).await?;
        }
        Ok(())
    }

    async fn newest(&self) -> io::Result<Option<(SnapshotMeta, Bytes)>> {
        let mut missed = None;
        let (path, bytes) = loop {
            let Some(name) = self.names().await?.pop() else {
                return Ok(None);
            };
            let path = self.directory.join(&name);
            match self.disk.read(&path).await {
                Ok(bytes) => break (path, bytes),
                // It was replaced by a newer snapshot in the meantime.
                Err(error) if error.kind() == io::ErrorKind::NotFound && missed.as_ref() != Some(&name) => {
                    missed = Some(name);
                }
                Err(error) => return Err(error),
            }
        };
        let opened = sealed::open(Kind::Snapshot, bytes.into());
        let (head, body) = opened.map_err(|broken| {
            io::Error::other(format!(
                "{}: {broken}. Remove this broker from the group and add it under a new id",
                path.display()
            ))
        })?;
        let meta = postcard::from_bytes(&head).map_err(io::Error::other)?;
        Ok(Some((meta, body)))
    }

    /// File names, oldest first.
    pub(crate) async fn names(&self) -> io::Result<Vec<String>> {
        let mut names = self.disk.list(&self.directory).await?;
        names.retain(|name| name.ends_with(".snap"));
        names.sort_unstable();
        Ok(names)
    }
}
