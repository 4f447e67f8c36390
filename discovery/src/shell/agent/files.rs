//! The files that the agent's loop stores.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::watch;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::supervise::{Supervisor, infallible};

use super::{CACHE_FILE, EXPORT_IDENTITIES_FILE, VIPS_FILE};
use crate::platform::ClusterProblem;
use crate::shell::identity::{ClusterIdentity, membership_path};
use crate::shell::metrics::Metrics;
use crate::shell::stored_file::{FileWriter, StoredFile};

/// The files of the loop.
#[derive(Debug)]
pub(in crate::shell) struct Files {
    pub(super) cache: StoredFile,
    pub(super) vips: StoredFile,
    pub(super) export_identities: StoredFile,
    pub(super) membership: StoredFile,
}

impl Files {
    /// Starts a writer for each file. Also returns their problems.
    pub(in crate::shell) fn start(
        data_dir: &Path,
        identity: Arc<ClusterIdentity>,
        tasks: &mut Supervisor,
        metrics: &Metrics,
        seams: &Seams,
    ) -> (Self, Vec<watch::Receiver<Vec<ClusterProblem>>>) {
        let mut all_problems = Vec::new();
        let mut start = |path: PathBuf, on_stored: Box<dyn Fn() + Send + Sync>| {
            let problems = watch::Sender::default();
            all_problems.push(problems.subscribe());
            let writer = FileWriter {
                path,
                seams: seams.clone(),
                failures: metrics.store_failures.clone(),
                problems,
                on_stored,
            };

            let (file, writing) = writer.start();
            tasks.companion("file-writer", infallible(writing));
            file
        };

        let files = Self {
            cache: start(data_dir.join(CACHE_FILE), Box::new(|| ())),
            vips: start(data_dir.join(VIPS_FILE), Box::new(|| ())),
            export_identities: start(data_dir.join(EXPORT_IDENTITIES_FILE), Box::new(|| ())),
            membership: start(
                membership_path(data_dir),
                Box::new(move || identity.record_change()),
            ),
        };
        (files, all_problems)
    }
}
