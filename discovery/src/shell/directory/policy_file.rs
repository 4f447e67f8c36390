//! The file with the policies that are in use.

use std::io;
use std::path::PathBuf;

use tombolo_daemon::seam::Seams;

use crate::manifest::{ManifestError, Manifests, RememberedPolicies};

/// Its name in the data directory.
pub const POLICIES_FILE: &str = "policies.json";

/// The file, and what it contains.
#[derive(Debug)]
pub(super) struct PolicyFile {
    path: PathBuf,
    seams: Seams,
    /// None if that is not known.
    content: Option<RememberedPolicies>,
    /// Whether another process writes it.
    is_read_only: bool,
}

impl PolicyFile {
    pub(super) async fn open(path: PathBuf, seams: Seams) -> Self {
        let content = match seams.disk.read(&path).await {
            Ok(bytes) => RememberedPolicies::decode(&bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(RememberedPolicies::default()),
            Err(error) => Err(error.to_string()),
        };
        let content = content.inspect_err(|error| {
            tracing::error!(error, file = %path.display(), "cannot read the stored policies; those in manifests with errors do not apply");
        });
        Self {
            content: content.ok(),
            path,
            seams,
            is_read_only: false,
        }
    }

    /// The same file for a process that keeps its changes in memory.
    pub(super) fn read_only(self) -> Self {
        Self {
            is_read_only: true,
            ..self
        }
    }

    pub(super) fn policies(&self) -> RememberedPolicies {
        self.content.clone().unwrap_or_default()
    }

    /// Stores the policies of `manifests` if they have changed. A failure becomes one of their errors.
    pub(super) async fn store(&mut self, manifests: &mut Manifests) {
        let policies = RememberedPolicies::of(manifests);
        if self.is_read_only || self.content.as_ref() == Some(&policies) {
            self.content = Some(policies);
            return;
        }

        let written = async { self.seams.disk.write_atomic(&self.path, policies.encode()?).await };
        match written.await {
            Ok(()) => self.content = Some(policies),
            Err(error) => manifests.errors.push(ManifestError {
                file: POLICIES_FILE.to_owned(),
                line: 0,
                reason: format!(
                    "cannot be written: {error}; after a restart, a manifest with errors loses its policies"
                ),
            }),
        }
    }
}
