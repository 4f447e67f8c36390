//! Back-up files, and restoring a clusterset from one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::Membership;
use tombolo_clusterset::{ClusterId, Label};
use tombolo_daemon::Seams;
use tombolo_trust::Root;
use tombolo_trust::shell::files::{FileError, IdentityDir, load_kek};

use super::authority::{Authority, AuthorityError};
use super::boot::{BootError, issue_broker, record_started, write_operator};
use super::config::Config;
use super::raft::log_store::LogStore;
use super::raft::state_machine::{Snapshots, snapshot_meta};
use super::raft::types::{Addresses, LeaderId, LogId, StoredMembership, Vote};
use super::sealed::{self, Kind, SealedError};
use crate::state::{State, Trust};
use crate::stored::{Corrupt, decode_state, encode_state};

/// Encodes a back-up file.
pub(super) fn seal_backup(taken_unix_ms: u64, state: &[u8]) -> Vec<u8> {
    sealed::seal(Kind::Backup, &taken_unix_ms.to_be_bytes(), state)
}

/// Result of a restore, and what the operator still has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The new incarnation.
    pub incarnation: u64,
    /// When the back-up was taken, milliseconds since the Unix epoch.
    pub taken_unix_ms: u64,
    /// Number of join tokens that became void.
    pub tokens_voided: usize,
    /// Brokers of the back-up that are not in the new group. Replace them with new brokers under new ids.
    pub brokers_dropped: Vec<u64>,
    /// Members in the back-up. A cluster that was evicted after the back-up is a member again and must be evicted
    /// again.
    pub members: Vec<ClusterId>,
    /// Directory of the operator's new identity.
    pub operator: PathBuf,
}

/// Why a restore failed. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The file cannot be read.
    #[error("cannot read the back-up {path}: {source}", path = path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The file is not a valid back-up.
    #[error("{path}: {source}", path = path.display())]
    SealedError {
        /// The file.
        path: PathBuf,
        /// Why.
        source: SealedError,
    },
    /// The state in the back-up cannot be decoded.
    #[error("{path}: {source}", path = path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Why.
        source: Corrupt,
    },
    /// The back-up contains no clusterset.
    #[error("{path} was taken before the clusterset was created; use a later back-up", path = path.display())]
    NoClusterset {
        /// The file.
        path: PathBuf,
    },
    /// The data directory is in use.
    #[error("{path} exists already; restore into an empty data_dir that holds only the kek file", path = path.display())]
    NotEmpty {
        /// The existing log or snapshot.
        path: PathBuf,
    },
    /// The id belonged to a removed broker.
    #[error("broker id {0} was removed from this group before; restore under a new id")]
    Retired(u64),
    /// The key-encryption key is missing, damaged or that of another group.
    #[error("{path} is not the key-encryption key of this back-up; put the `kek` of its brokers there. A new key cannot restore it", path = path.display())]
    Kek {
        /// The file.
        path: PathBuf,
    },
    /// The identity or certificate authority failed.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// Writing the snapshot failed.
    #[error("cannot write the restored state: {0}")]
    Write(String),
}

/// Creates the data_dir of a one-broker group from the back-up `file`. `config.data_dir` must contain the group's
/// `kek` file, and no log or snapshots. Start the broker afterwards with `bootstrap = false`.
///
/// # Errors
/// [`RestoreError`]
pub fn restore<'a>(
    file: &'a Path,
    config: &'a Config,
    seams: &'a Seams,
) -> BoxFuture<'a, Result<RestoreSummary, RestoreError>> {
    Box::pin(rebuild(file, config, seams))
}

/// What an installer must know about a back-up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupContents {
    /// Name of the clusterset.
    pub clusterset: Option<Label>,
    /// Ids of the brokers in its group.
    pub brokers: BTreeSet<u64>,
    /// Ids of the brokers that were removed.
    pub removed: BTreeSet<u64>,
}

/// Checks that the back-up `file` can be restored with the key-encryption key in the file `kek`.
///
/// # Errors
/// [`RestoreError`]
pub async fn inspect_backup(file: &Path, kek: &Path, seams: &Seams) -> Result<BackupContents, RestoreError> {
    let Backup { state, trust, .. } = read(file, seams).await?;
    root_of(&trust, kek, seams)?;

    Ok(BackupContents {
        clusterset: state.clusterset,
        brokers: state.brokers.active.into_keys().collect(),
        removed: state.brokers.retired,
    })
}

struct Backup {
    taken_unix_ms: u64,
    state: State,
    trust: Trust,
}

async fn read(file: &Path, seams: &Seams) -> Result<Backup, RestoreError> {
    let path = || file.to_owned();
    let bytes = seams
        .disk
        .read(file)
        .await
        .map_err(|source| RestoreError::Read { path: path(), source })?;

    let opened = sealed::open(Kind::Backup, bytes.into());
    let (head, body) = opened.map_err(|source| RestoreError::SealedError { path: path(), source })?;
    let broken = |_| RestoreError::SealedError {
        path: path(),
        source: SealedError::Damaged,
    };
    let taken_unix_ms = u64::from_be_bytes(head.as_ref().try_into().map_err(broken)?);

    let state = decode_state(body).map_err(|source| RestoreError::Corrupt { path: path(), source })?;
    let trust = state
        .trust
        .clone()
        .ok_or_else(|| RestoreError::NoClusterset { path: path() })?;
    Ok(Backup {
        taken_unix_ms,
        state,
        trust,
    })
}

fn root_of(trust: &Trust, kek: &Path, seams: &Seams) -> Result<Arc<Root>, RestoreError> {
    let wrong_key = || RestoreError::Kek { path: kek.to_owned() };
    let key = load_kek(kek).map_err(|error| match error {
        FileError::Missing { .. } | FileError::Kek { .. } => wrong_key(),
        other => BootError::from(other).into(),
    })?;

    let authority = Authority::new(key, Arc::clone(&seams.clock));
    authority.root(trust).map_err(|error| match error {
        AuthorityError::Wrap(_) => wrong_key(),
        other => BootError::from(other).into(),
    })
}

async fn rebuild(file: &Path, config: &Config, seams: &Seams) -> Result<RestoreSummary, RestoreError> {
    let Backup {
        taken_unix_ms,
        mut state,
        trust,
    } = read(file, seams).await?;
    if state.brokers.retired.contains(&config.id) {
        return Err(RestoreError::Retired(config.id));
    }
    if config.log_path().exists() {
        return Err(RestoreError::NotEmpty {
            path: config.log_path(),
        });
    }
    let directory = config.snapshots_path();
    let write = |error: &dyn std::fmt::Display| RestoreError::Write(error.to_string());
    seams
        .disk
        .create_dir_all(&directory)
        .await
        .map_err(|error| write(&error))?;
    let snapshots = Snapshots {
        directory,
        disk: Arc::clone(&seams.disk),
    };
    // The next start would load a left-over snapshot if its index is higher.
    let left_over = snapshots.names().await.map_err(|error| write(&error))?;
    if let Some(name) = left_over.last() {
        return Err(RestoreError::NotEmpty {
            path: snapshots.directory.join(name),
        });
    }

    let root = root_of(&trust, &config.kek_path(), seams)?;

    let tokens_voided = state.tokens.len();
    let brokers_dropped = state
        .brokers
        .active
        .keys()
        .copied()
        .filter(|id| *id != config.id)
        .collect();
    let now = seams
        .clock
        .wall()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    state.begin_incarnation(now, config.id, config.addresses());
    let operator = state.restore_operator().map_err(BootError::from)?;

    // One entry after the back-up, in a new term.
    let index = state.applied + 1;
    state.applied = index;
    let last = LogId::new(
        LeaderId {
            term: 1,
            node_id: config.id,
        },
        index,
    );
    let nodes = BTreeMap::from([(config.id, Addresses::from(&config.addresses()))]);
    let membership = Membership::new(vec![[config.id].into()], nodes).map_err(|error| write(&error))?;
    let meta = snapshot_meta(Some(last), StoredMembership::new(Some(last), membership));
    snapshots
        .write(&meta, &Bytes::from(encode_state(&state)))
        .await
        .map_err(|error| write(&error))?;
    LogStore::seed(
        &config.log_path(),
        Arc::clone(&seams.disk),
        &last,
        &Vote::new(1, config.id),
    )
    .await
    .map_err(BootError::from)?;
    write_operator(config, seams, &root, operator, &config.operator_path()).await?;
    issue_broker(config, seams, &root, &IdentityDir::new(config.identity_path()))?;
    record_started(config, seams)
        .await
        .map_err(|error| write(&error))?;
    Ok(RestoreSummary {
        incarnation: state.incarnation,
        taken_unix_ms,
        tokens_voided,
        brokers_dropped,
        members: state.members.keys().cloned().collect(),
        operator: config.operator_path(),
    })
}
