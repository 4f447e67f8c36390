//! The watch stream. Changes are applied in order, in complete batches.

use std::sync::Arc;

use tombolo_clusterset::ExportRecord;
use tombolo_wire::convert::InvalidField;
use tombolo_wire::v1;

use super::{Changes, ClustersetState, KeptRestrictions};

/// Most changes between two Progress events: every export of the largest clusterset (250 clusters, 10,000 services) once. The
/// agent leaves a broker that sends more.
pub const MAX_BATCH: usize = 100_000;

/// The result of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchStatus {
    /// The batch is not complete yet.
    Part,
    /// The batch is complete and was applied.
    Batch {
        /// The changed parts.
        changes: Changes,
        /// Whether the broker has a quorum.
        fresh: bool,
        /// The broker's clock, milliseconds since the Unix epoch.
        unix_ms: u64,
    },
}

/// Why the agent cannot follow the stream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The broker has an older state than this agent.
    #[error(
        "the broker has incarnation {incarnation}, revision {revision}; this agent already has {ours_incarnation}, {ours}; trying another broker"
    )]
    Behind {
        /// Its incarnation.
        incarnation: u64,
        /// Its revision.
        revision: u64,
        /// This agent's incarnation.
        ours_incarnation: u64,
        /// This agent's revision.
        ours: u64,
    },
    /// The deltas belong to another incarnation.
    #[error(
        "the broker sent changes for incarnation {found}, but this agent has incarnation {ours}; reconnecting"
    )]
    OtherIncarnation {
        /// Its incarnation.
        found: u64,
        /// This agent's incarnation.
        ours: u64,
    },
    /// Changed endpoints do not fit the export that this agent has. The next stream begins with the whole export.
    #[error("cannot apply a change ({0}); asking for the whole service")]
    Inapplicable(InvalidField),
    /// The batch has too many changes.
    #[error("the broker sent more than {MAX_BATCH} changes in one batch; trying another broker")]
    Unbounded,
    /// An event is empty or in the wrong order.
    #[error("protocol error in the broker's watch stream ({0}); trying another broker")]
    OutOfOrder(&'static str),
}

/// The current state, and the batch that is being received.
#[derive(Debug, Clone, Default)]
pub struct WatchState {
    current: ClustersetState,
    /// Log index up to which the stream was processed, with or without changes. Used only to resume; the cache does not store it.
    processed_revision: u64,
    /// The state is a stored one. Its exports may be older than its revision, so deltas cannot bring it up to date.
    is_stored: bool,
    fresh: bool,
    confirmed_unix_ms: u64,
    /// The state that earlier replicas have stored. It is not served, but the first full state keeps its restrictions.
    earlier: Option<ClustersetState>,
    staging: Option<ClustersetState>,
    pending: Vec<Change>,
    rejected: u64,
}

#[derive(Debug, Clone)]
enum Change {
    Apply(Box<v1::Entry>),
    Export(Arc<ExportRecord>),
    Delete(Box<v1::EntryKey>),
}

impl WatchState {
    /// Starts from the cached state. It is not fresh until a broker confirms it.
    #[must_use]
    pub fn restored(current: ClustersetState, confirmed_unix_ms: u64) -> Self {
        Self {
            processed_revision: current.revision,
            current,
            confirmed_unix_ms,
            ..Self::default()
        }
    }

    /// Uses a state that another replica has stored. A full state that is being received replaces it, unless that is older.
    pub fn use_stored(&mut self, state: ClustersetState, confirmed_unix_ms: u64) {
        self.processed_revision = state.revision;
        self.current = state;
        self.confirmed_unix_ms = confirmed_unix_ms;
        self.is_stored = true;
    }

    /// Compares the first full state with `earlier`, which other replicas have stored.
    pub fn continue_after(&mut self, earlier: ClustersetState) {
        self.earlier = Some(earlier);
    }

    /// Whether the state is exactly that of its revision, so that it may be cached and stored.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.current.incarnation != 0 && !self.is_stored
    }

    /// The latest complete state.
    #[must_use]
    pub fn current(&self) -> &ClustersetState {
        &self.current
    }

    /// Whether the state of leases can be trusted: a stream is open, and its broker has a quorum.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.fresh
    }

    /// When a broker last confirmed the state, by the broker's clock; 0 if never.
    #[must_use]
    pub fn confirmed_unix_ms(&self) -> u64 {
        self.confirmed_unix_ms
    }

    /// Number of invalid entries that were skipped.
    #[must_use]
    pub fn rejected(&self) -> u64 {
        self.rejected
    }

    /// Leaves out the roots that are older than all of `trusted`. A rotation has dropped them, and only brokers from an older
    /// back-up send them again.
    pub fn skip_dropped_roots(&mut self, trusted: &[Vec<u8>]) {
        let roots = &mut self.current.trust.roots;
        let oldest = roots.iter().position(|root| trusted.contains(root));
        roots.drain(..oldest.unwrap_or(0));
    }

    /// Where to resume: (incarnation, revision).
    #[must_use]
    pub fn resume_from(&self) -> (u64, u64) {
        match self.is_stored {
            true => (0, 0),
            false => (self.current.incarnation, self.processed_revision),
        }
    }

    /// The stream broke. Drops the incomplete batch and marks the state as not fresh. Returns whether it was fresh before.
    pub fn lost(&mut self) -> bool {
        self.staging = None;
        self.pending.clear();
        std::mem::take(&mut self.fresh)
    }

    /// Processes the next event of the stream.
    ///
    /// # Errors
    /// [`WatchError`]: the caller must close the stream and try another broker. An invalid entry is not an error: it is skipped
    /// and reported through `reject`.
    pub fn handle_event(
        &mut self,
        event: v1::WatchEvent,
        mut reject: impl FnMut(InvalidField),
    ) -> Result<BatchStatus, WatchError> {
        use v1::watch_event::Event;
        match event.event.ok_or(WatchError::OutOfOrder("an empty event"))? {
            Event::Init(init) => {
                self.pending.clear();
                self.staging = Some(ClustersetState {
                    incarnation: init.incarnation,
                    ..ClustersetState::default()
                });
                Ok(BatchStatus::Part)
            }
            Event::Apply(apply) => {
                let entry = apply
                    .decoded()
                    .map_err(|_| WatchError::OutOfOrder("an Apply with an invalid entry"))?;
                self.push(Change::Apply(Box::new(entry)), &mut reject)
            }
            Event::Endpoints(_) if self.staging.is_some() => {
                Err(WatchError::OutOfOrder("Endpoints before InitDone"))
            }
            Event::Endpoints(sent) => {
                let record = self
                    .current
                    .changed_export(sent)
                    .map_err(WatchError::Inapplicable)?;
                self.push(Change::Export(Arc::new(record)), &mut reject)
            }
            Event::Delete(delete) => {
                let key = delete
                    .key
                    .ok_or(WatchError::OutOfOrder("a Delete without a key"))?;
                self.push(Change::Delete(Box::new(key)), &mut reject)
            }
            Event::InitDone(done) => {
                let mut staged = self
                    .staging
                    .take()
                    .ok_or(WatchError::OutOfOrder("InitDone without Init"))?;
                let incarnation = done.incarnation;
                let revision = done.revision;
                let ours = (self.current.incarnation, self.processed_revision);
                if (incarnation, revision) < ours {
                    return Err(WatchError::Behind {
                        incarnation,
                        revision,
                        ours_incarnation: ours.0,
                        ours: ours.1,
                    });
                }
                staged.incarnation = incarnation;
                staged.revision = revision;
                let earlier = self.earlier.take();
                staged.kept = KeptRestrictions::after(earlier.as_ref().unwrap_or(&self.current), &staged);
                self.current = staged;
                self.is_stored = false;
                self.processed_revision = revision;
                let changes = Changes {
                    all: true,
                    any: true,
                    members: true,
                    drills: true,
                    brokers: true,
                    trust: true,
                    ..Changes::default()
                };
                Ok(self.confirm(changes, &done))
            }
            Event::Progress(progress) => {
                if self.staging.is_some() || self.is_stored {
                    return Err(WatchError::OutOfOrder("Progress before InitDone"));
                }
                if progress.incarnation != self.current.incarnation {
                    let found = progress.incarnation;
                    let ours = self.current.incarnation;
                    return Err(WatchError::OtherIncarnation { found, ours });
                }
                let mut changes = Changes::default();
                for change in std::mem::take(&mut self.pending) {
                    self.rejected += change.apply_to(&mut self.current, &mut changes, &mut reject);
                }
                self.processed_revision = self.processed_revision.max(progress.revision);
                if changes.any {
                    self.current.revision = self.processed_revision;

                    let mut kept = std::mem::take(&mut self.current.kept);
                    changes.all |= kept.release(&self.current);
                    self.current.kept = kept;
                }
                Ok(self.confirm(changes, &progress))
            }
        }
    }

    fn push(
        &mut self,
        change: Change,
        reject: &mut impl FnMut(InvalidField),
    ) -> Result<BatchStatus, WatchError> {
        match &mut self.staging {
            Some(staged) => self.rejected += change.apply_to(staged, &mut Changes::default(), reject),
            None if self.pending.len() >= MAX_BATCH => return Err(WatchError::Unbounded),
            None => self.pending.push(change),
        }
        Ok(BatchStatus::Part)
    }

    fn confirm(&mut self, changes: Changes, progress: &v1::WatchProgress) -> BatchStatus {
        self.fresh = progress.fresh;
        if progress.fresh {
            self.confirmed_unix_ms = self.confirmed_unix_ms.max(progress.unix_ms);
        }
        BatchStatus::Batch {
            changes,
            fresh: progress.fresh,
            unix_ms: progress.unix_ms,
        }
    }
}

impl Change {
    /// Applies the change to `state`. Returns the number of skipped entries (0 or 1).
    fn apply_to(
        self,
        state: &mut ClustersetState,
        changes: &mut Changes,
        reject: &mut impl FnMut(InvalidField),
    ) -> u64 {
        changes.any = true;
        let outcome = match self {
            Self::Apply(entry) => state.apply(&entry, changes),
            Self::Export(record) => {
                state.insert_export(record, changes);
                Ok(())
            }
            Self::Delete(key) => state.delete(&key, changes),
        };
        outcome.map_or_else(
            |invalid| {
                reject(invalid);
                1
            },
            |()| 0,
        )
    }
}
