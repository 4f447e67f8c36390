//! The errors that end the agent.

use std::path::PathBuf;

use tombolo_daemon::supervise::SuperviseError;
use tombolo_daemon::uds::UdsError;

use super::identity;

/// Why the agent cannot start, or why it stopped.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum Error {
    #[error(transparent)]
    Identity(#[from] identity::Error),
    #[error("cannot use {path}: {source}; check its owner, its mode and free space", path = path.display())]
    Disk { path: PathBuf, source: std::io::Error },
    #[error("{path} cannot be read ({reason}); it stores assigned addresses or export UIDs: restore it from a backup, or move it away to assign new ones", path = path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("admin server: {0}")]
    Admin(std::io::Error),
    #[error(transparent)]
    Socket(#[from] UdsError),
    #[error(transparent)]
    Died(#[from] SuperviseError),
}
