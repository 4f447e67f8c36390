//! A file of the data directory that is written beside the agent's loop. So a full or hanging disk delays only what needs it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::Clock;

use crate::platform::ClusterProblem;

/// How long the loop waits for a write, at least. On a slow disk it waits twice as long as the last write took.
const PATIENCE_MIN: Duration = Duration::from_secs(2);
const PATIENCE_MAX: Duration = Duration::from_secs(10);

/// A write that takes longer than this is reported as a problem.
const HANGS_AFTER: Duration = Duration::from_secs(5);

/// The pause before a failed write is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Why contents are not on disk yet. They are still written as soon as possible.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error("{0}")]
    Failed(String),
    #[error("the disk does not finish a write")]
    Hanging,
}

/// The loop's end of a file.
#[derive(Debug)]
pub(super) struct StoredFile {
    wanted: watch::Sender<Contents>,
    progress: watch::Receiver<Progress>,
    clock: Arc<dyn Clock>,
}

/// Writes the newest contents of one file.
pub(super) struct FileWriter {
    pub(super) path: PathBuf,
    pub(super) seams: Seams,
    pub(super) failures: Counter,
    /// Has one problem while the file cannot be written.
    pub(super) problems: watch::Sender<Vec<ClusterProblem>>,
    /// Runs after each write that has succeeded.
    pub(super) on_stored: Box<dyn Fn() + Send + Sync>,
}

#[derive(Debug, Clone, Default)]
struct Contents {
    version: u64,
    bytes: Vec<u8>,
}

#[derive(Debug, Default)]
struct Progress {
    stored_version: u64,
    /// When the current write began.
    began: Option<Instant>,
    /// How long the last write took, and why it failed.
    took: Duration,
    error: Option<String>,
}

impl StoredFile {
    /// Replaces the contents, and does not wait.
    pub(super) fn set(&self, bytes: Vec<u8>) {
        self.wanted.send_modify(|contents| {
            contents.version += 1;
            contents.bytes = bytes;
        });
    }

    /// Waits for a moment until the last contents are on disk. It does not wait for a disk that is known to be full or to hang.
    pub(super) async fn stored(&mut self) -> Result<(), StoreError> {
        let version = self.wanted.borrow().version;
        let deadline = {
            let progress = self.progress.borrow();
            let patience = (2 * progress.took).clamp(PATIENCE_MIN, PATIENCE_MAX);
            progress.began.unwrap_or_else(|| self.clock.now()) + patience
        };

        let is_decided = |progress: &Progress| progress.stored_version >= version || progress.error.is_some();
        match timeout_at(deadline, self.progress.wait_for(is_decided)).await {
            Ok(Ok(progress)) => progress
                .error
                .clone()
                .map_or(Ok(()), |error| Err(StoreError::Failed(error))),
            Ok(Err(_)) | Err(_) => Err(StoreError::Hanging),
        }
    }
}

impl FileWriter {
    /// Returns the loop's end, and the task that writes. The task never ends.
    pub(super) fn start(self) -> (StoredFile, impl Future<Output = ()> + Send) {
        let (wanted, contents) = watch::channel(Contents::default());
        let (reports, progress) = watch::channel(Progress::default());
        let clock = Arc::clone(&self.seams.clock);

        (
            StoredFile {
                wanted,
                progress,
                clock,
            },
            self.run(contents, reports),
        )
    }

    async fn run(self, mut wanted: watch::Receiver<Contents>, progress: watch::Sender<Progress>) {
        while wanted.changed().await.is_ok() {
            let Contents { version, bytes } = wanted.borrow_and_update().clone();
            let began = self.seams.clock.now();
            progress.send_modify(|progress| progress.began = Some(began));

            let error = self.write(bytes).await.err().map(|error| error.to_string());
            self.report(error.as_deref());
            progress.send_modify(|progress| {
                progress.stored_version = if error.is_none() {
                    version
                } else {
                    progress.stored_version
                };
                progress.began = None;
                progress.took = began.elapsed();
                progress.error.clone_from(&error);
            });

            if error.is_none() {
                (self.on_stored)();
                continue;
            }
            self.failures.inc();
            sleep(RETRY_AFTER).await;
            wanted.mark_changed();
        }
        std::future::pending().await
    }

    async fn write(&self, bytes: Vec<u8>) -> std::io::Result<()> {
        let mut writing = self.seams.disk.write_atomic(&self.path, bytes);
        if let Ok(result) = timeout(HANGS_AFTER, &mut writing).await {
            return result;
        }

        self.report(Some(&StoreError::Hanging.to_string()));
        writing.await
    }

    fn report(&self, error: Option<&str>) {
        let path = self.path.display();
        let name = self.path.file_name().unwrap_or_default().display();
        let problems = Vec::from_iter(error.map(|error| ClusterProblem {
            message: format!("its agent cannot store {name}: {error}"),
            advice: "new exports and new addresses may wait for this disk".to_owned(),
            is_warning: false,
        }));
        if *self.problems.borrow() == problems {
            return;
        }

        match error {
            Some(error) => tracing::error!(%path, error, "cannot store a file; retrying"),
            None => tracing::info!(%path, "the file is stored again"),
        }
        self.problems.send_replace(problems);
    }
}
