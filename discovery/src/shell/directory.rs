//! The manifest directory. It is read at startup, after each change, and every [`RESCAN`] in case a notification is lost.

mod listing;
mod policy_file;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use prometheus_client::registry::Registry;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tombolo_clusterset::network::Network;
use tombolo_daemon::backoff::Backoff;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_daemon::supervise::TaskResult;

use self::listing::{Listing, list};
pub use self::policy_file::POLICIES_FILE;
use self::policy_file::PolicyFile;
use self::watcher::DirectoryWatcher;
use super::platform::{Attachment, Platform};
use crate::manifest::{MAX_FILE_BYTES, ManifestError, ManifestFile, Manifests, RememberedPolicies, read};
use crate::platform::PlatformEvent;

/// Interval of scans without a notification. The watcher can lose events when its queue overflows, and gets none on network file
/// systems.
pub const RESCAN: Duration = Duration::from_secs(30);

/// The directory is read when it has not changed for this long. Editors and tools write their files within this time.
const QUIET: Duration = Duration::from_millis(50);

/// The directory is read after this time at the latest, even if it keeps changing. An export must be visible within a second.
const QUIET_MAX: Duration = Duration::from_millis(250);

/// Most stored versions of an invalid file: the last valid one, and the latest invalid ones.
const MAX_VERSIONS: usize = 4;

/// How often a file is read that changes while it is read. After that, the next scan reads it again.
const READ_TRIES: u32 = 3;

/// Pause between these attempts.
const READ_PAUSE: Duration = Duration::from_millis(20);

/// Delays between attempts to read a directory after an error.
const RETRY_BASE: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// A directory of manifests as a platform. It assigns no addresses, and its agent is always the leader.
#[derive(Debug)]
pub struct Directory {
    /// The directory.
    pub manifests: PathBuf,
    /// The file in which the policies survive a restart.
    pub policies: PathBuf,
}

impl Platform for Directory {
    fn start(
        self: Box<Self>,
        attachment: Attachment,
        _: &mut Registry,
        seams: Seams,
        shutdown: Shutdown,
    ) -> BoxFuture<'static, TaskResult> {
        let Attachment {
            events,
            mut leadership,
            pods,
            ..
        } = attachment;
        Box::pin(async move {
            leadership.begin();
            let stored = PolicyFile::open(self.policies, seams.clone()).await;
            tokio::select! {
                () = shutdown.drain() => {}
                () = follow_and_store(self.manifests, stored, Some(pods), events, seams) => {}
            }
            Ok(())
        })
    }
}

/// Reads `directory` and sends its manifests after each change, until the receiver is closed. The policies are those that the agent
/// uses: for a manifest with errors, they come from its file `policies`, which is only read.
pub async fn follow(
    directory: PathBuf,
    policies: PathBuf,
    events: mpsc::Sender<PlatformEvent>,
    seams: Seams,
) {
    let stored = PolicyFile::open(policies, seams.clone()).await.read_only();
    follow_and_store(directory, stored, None, events, seams).await;
}

async fn follow_and_store(
    directory: PathBuf,
    mut stored: PolicyFile,
    pods: Option<watch::Sender<Option<Network>>>,
    events: mpsc::Sender<PlatformEvent>,
    seams: Seams,
) {
    let changed = Arc::new(Notify::new());
    let mut rng = seams.entropy.rng();
    let mut backoff = Backoff::full(RETRY_BASE, RETRY_MAX);
    let mut scanner = Scanner::default();
    loop {
        if scanner.known.is_none() {
            scanner.remembered = stored.policies();
        }
        let (scanned, next) = scan(directory.clone(), scanner, Arc::clone(&changed)).await;
        scanner = next;
        let (event, wait) = match scanned {
            Ok(None) => (None, RESCAN),
            Ok(Some(mut manifests)) => {
                backoff.reset();
                // A policy is stored before it applies.
                stored.store(&mut manifests).await;
                if let Some(pods) = &pods {
                    pods.send_replace(Some(Network::of_pods(manifests.pod_table())));
                }
                (Some(PlatformEvent::Manifests(manifests)), RESCAN)
            }
            Err(reason) => (Some(PlatformEvent::Unreadable { reason }), backoff.next(&mut rng)),
        };
        if let Some(event) = event
            && events.send(event).await.is_err()
        {
            return;
        }
        tokio::select! {
            () = events.closed() => return,
            _ = timeout(wait, changed.notified()) => wait_until_quiet(&changed, seams.clock.now()).await,
        }
    }
}

/// Waits until the directory has not changed for [`QUIET`], but at most [`QUIET_MAX`].
async fn wait_until_quiet(changed: &Notify, now: Instant) {
    let latest = now + QUIET_MAX;
    let quiet = async { while timeout(QUIET, changed.notified()).await.is_ok() {} };
    // In both cases, the directory must be read now.
    let _ = timeout_at(latest, quiet).await;
}

/// File metadata that differs between two versions of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    len: u64,
    modified: Option<SystemTime>,
    changed_ns: (i64, i64),
}

impl Stamp {
    fn of(metadata: &fs::Metadata) -> Self {
        Self {
            inode: metadata.ino(),
            len: metadata.len(),
            modified: metadata.modified().ok(),
            changed_ns: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }
}

/// What the scans of a directory remember.
#[derive(Debug, Default)]
struct Scanner {
    watcher: Option<DirectoryWatcher>,
    /// None before the first scan.
    known: Option<ScanState>,
    /// What an earlier process used of the files that have had errors ever since.
    remembered: RememberedPolicies,
}

/// The entries of the directory as of the last scan.
#[derive(Debug, Default)]
struct ScanState {
    files: BTreeMap<String, KnownFile>,
    skipped: Vec<ManifestError>,
}

#[derive(Debug)]
struct KnownFile {
    stamp: Option<Stamp>,
    file: ManifestFile,
    /// Earlier versions of a file that has errors now, latest first. The oldest one is valid, if there was a valid version.
    previous: Vec<ManifestFile>,
}

impl KnownFile {
    fn read(name: &str, path: &Path, old: Option<KnownFile>) -> Self {
        let (stamp, content) = read_consistent(path);
        let mut versions = Vec::new();
        if let Some(old) = old {
            versions = old.previous;
            if old.file.content != content {
                versions.insert(0, old.file);
            }
            if versions.len() > MAX_VERSIONS {
                versions.remove(MAX_VERSIONS - 1);
            }
        }
        Self {
            stamp,
            file: ManifestFile {
                name: name.to_owned(),
                content,
            },
            previous: versions,
        }
    }

    /// Whether the file was truncated. Many programs truncate a file before they write it. To withdraw its objects, delete the
    /// file.
    fn is_emptied(&self, had_policies: bool) -> bool {
        let is_empty = |file: &ManifestFile| matches!(&file.content, Ok(content) if content.is_empty());
        is_empty(&self.file) && (had_policies || !self.previous.iter().all(is_empty))
    }
}

async fn scan(
    directory: PathBuf,
    mut scanner: Scanner,
    changed: Arc<Notify>,
) -> (Result<Option<Manifests>, String>, Scanner) {
    let path = directory.display().to_string();
    let scanning = tokio::task::spawn_blocking(move || (scanner.scan(&directory, changed), scanner));
    match scanning.await {
        Ok(scanned) => scanned,
        Err(error) => (Err(format!("reading {path} failed: {error}")), Scanner::default()),
    }
}

impl Scanner {
    /// Reads the directory. Returns None if nothing has changed.
    fn scan(&mut self, directory: &Path, changed: Arc<Notify>) -> Result<Option<Manifests>, String> {
        // Watch before the scan, so that no change between them is missed.
        let is_watched = |watcher: &DirectoryWatcher| watcher.is_current(directory);
        if !self.watcher.as_ref().is_some_and(is_watched) {
            let started = DirectoryWatcher::start(directory, Arc::clone(&changed));
            self.watcher = started
                .inspect_err(|error| {
                    tracing::warn!(%error, directory = %directory.display(), "cannot watch the manifest directory; reading it every {} s", RESCAN.as_secs());
                })
                .ok();
        }
        let scanned = self.read_changes(directory);
        if self
            .watcher
            .as_ref()
            .is_some_and(|watcher| !watcher.is_current(directory))
        {
            // Another directory took its place in the meantime.
            changed.notify_one();
        }
        scanned
    }

    fn read_changes(&mut self, directory: &Path) -> Result<Option<Manifests>, String> {
        let Listing { files, skipped } = list(directory).map_err(|error| {
            format!(
                "cannot read the manifest directory {}: {error}; create it, or correct agent.manifests",
                directory.display()
            )
        })?;
        let mut changed = self.known.is_none();
        let before = self.known.take().unwrap_or_default();
        let mut old_files = before.files;
        changed |= before.skipped != skipped;
        let mut now = BTreeMap::new();
        for name in files {
            let path = directory.join(&name);
            let stamp = fs::metadata(&path).ok().map(|metadata| Stamp::of(&metadata));
            let entry = match old_files.remove(&name) {
                Some(same) if stamp.is_some() && same.stamp == stamp => same,
                old => {
                    changed = true;
                    KnownFile::read(&name, &path, old)
                }
            };
            now.insert(name, entry);
        }
        changed |= !old_files.is_empty();
        let manifests = changed.then(|| Manifests {
            skipped: skipped.clone(),
            ..parse_files(&mut now, &mut self.remembered)
        });
        self.known = Some(ScanState { files: now, skipped });
        Ok(manifests)
    }
}

/// Parses all files. For a file with errors, also uses its previous versions.
fn parse_files(files: &mut BTreeMap<String, KnownFile>, remembered: &mut RememberedPolicies) -> Manifests {
    let all: Vec<ManifestFile> = files.values().map(|known| known.file.clone()).collect();
    let mut manifests = read(&all);
    let mut invalid = BTreeSet::new();
    for (name, known) in files {
        let before_start = remembered.version_of(name);
        if known.is_emptied(before_start.is_some()) || manifests.has_errors(name) {
            let versions = known
                .previous
                .iter()
                .map(|version| read(std::slice::from_ref(version)));
            for version in versions.chain(before_start) {
                manifests.keep(name, version);
            }
            invalid.insert(name.as_str());
        } else {
            known.previous.clear();
        }
    }
    remembered.retain(|name| invalid.contains(name));
    manifests.with_label_exports()
}

/// Reads `directory` once.
///
/// # Errors
/// If the directory cannot be read. The errors of single files are in the result.
pub fn read_once(directory: &Path) -> io::Result<Manifests> {
    let (files, skipped) = read_files(directory)?;
    Ok(Manifests {
        skipped,
        ..read(&files).with_label_exports()
    })
}

/// The manifest files in `directory`, and what is not read there.
///
/// # Errors
/// If the directory cannot be read. The errors of single files are in the result.
pub fn read_files(directory: &Path) -> io::Result<(Vec<ManifestFile>, Vec<ManifestError>)> {
    let Listing { files, skipped } = list(directory)?;
    let file = |name: String| ManifestFile {
        content: read_consistent(&directory.join(&name)).1,
        name,
    };
    Ok((files.into_iter().map(file).collect(), skipped))
}

/// Reads a file until its metadata is the same before and after. If it keeps changing, returns the last content without a
/// stamp, so that the next scan reads the file again.
fn read_consistent(path: &Path) -> (Option<Stamp>, Result<Vec<u8>, String>) {
    let mut last = (None, Err("the file was deleted".to_owned()));
    for attempt in 0..READ_TRIES {
        if attempt > 0 {
            pause();
        }
        let before = fs::metadata(path).map(|metadata| Stamp::of(&metadata));
        let content = read_bounded(path);
        let after = fs::metadata(path).map(|metadata| Stamp::of(&metadata));
        match (before, content, after) {
            (Ok(before), Ok(content), Ok(after)) if before == after => return (Some(after), Ok(content)),
            (_, content, _) => last = (None, content.map_err(|error| error.to_string())),
        }
    }
    last
}

#[expect(
    clippy::disallowed_methods,
    reason = "runs on a blocking thread, where a plain sleep is correct"
)]
fn pause() {
    std::thread::sleep(READ_PAUSE);
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // One byte more than the limit, so that the parser can report the excess.
    fs::File::open(path)?
        .take(MAX_FILE_BYTES as u64 + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests;
