//! The last snapshot in a file. A process that restarts while no agent answers begins with it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tombolo_clusterset::{ClusterId, Snapshot};
use tombolo_daemon::Seams;

use super::{decode_snapshot, encode_snapshot};

const FILE: &str = "snapshot";

/// Shortest interval between two writes, unless trust changes. After a restart, the agent sends what the file lacks.
const WRITE_EVERY: Duration = Duration::from_secs(10);

/// The file with the snapshot of one process.
#[derive(Debug, Clone)]
pub struct SnapshotFile {
    path: PathBuf,
    cluster: ClusterId,
    bytes_max: usize,
    seams: Seams,
}

impl SnapshotFile {
    /// The file in `directory`. A snapshot of more than `bytes_max` is not stored.
    #[must_use]
    pub fn new(directory: &Path, cluster: ClusterId, bytes_max: usize, seams: Seams) -> Self {
        Self {
            path: directory.join(FILE),
            cluster,
            bytes_max,
            seams,
        }
    }

    /// The stored snapshot. None in a new pod, and if the file cannot be used.
    pub async fn load(&self) -> Option<Arc<Snapshot>> {
        let bytes = match self.seams.disk.read(&self.path).await {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
            Err(error) => {
                tracing::warn!(%error, "cannot read the stored snapshot; waiting for the agent");
                return None;
            }
        };
        let reject = |invalid| tracing::warn!(%invalid, "ignored an invalid entry of the stored snapshot");
        let stored = decode_snapshot(self.cluster.clone(), &bytes, reject);
        let Some(mut snapshot) = stored else {
            tracing::warn!("the stored snapshot is incomplete; waiting for the agent");
            return None;
        };
        Arc::make_mut(&mut snapshot).fresh = false;
        Some(snapshot)
    }

    /// Stores each new snapshot, until the process ends.
    pub async fn keep(self, mut snapshots: watch::Receiver<Option<Arc<Snapshot>>>) {
        while snapshots.changed().await.is_ok() {
            // Without a broker, no snapshot is fresh, but pods of this cluster still come and go.
            let Some(snapshot) = snapshots.borrow_and_update().clone() else {
                continue;
            };
            let trust = snapshot.trust();
            self.store(snapshot).await;
            // An evicted cluster must not return after a restart.
            let has_other_trust = |newest: &Option<Arc<Snapshot>>| {
                newest.as_ref().is_some_and(|newest| newest.trust() != trust)
            };
            let mut later = snapshots.clone();
            drop(tokio::time::timeout(WRITE_EVERY, later.wait_for(has_other_trust)).await);
        }
        std::future::pending().await
    }

    async fn store(&self, snapshot: Arc<Snapshot>) {
        let stored = async {
            let bytes = self
                .seams
                .disk
                .blocking(move || encode_snapshot(&snapshot))
                .await?;
            if bytes.len() > self.bytes_max {
                let size = bytes.len();
                let limit = self.bytes_max;
                return Err(std::io::Error::other(format!(
                    "it has {size} bytes, and the limit is {limit}"
                )));
            }
            self.seams.disk.write_atomic(&self.path, bytes).await
        };
        if let Err(error) = stored.await {
            tracing::warn!(%error, "cannot store the snapshot; a restart needs an agent");
        }
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::snapshot::KnownAddress;
    use tombolo_test_support::fixtures;

    use super::*;

    #[tokio::test]
    async fn the_snapshot_of_an_earlier_release_can_be_read() {
        let dir = tempfile::tempdir().unwrap();
        let stored = tombolo_test_support::repository().join("tests/e2e/stored/51573a5-sidecar.bin");
        std::fs::copy(stored, dir.path().join(FILE)).unwrap();
        let cache = SnapshotFile::new(dir.path(), fixtures::cluster("home"), 1 << 20, Seams::host());
        let snapshot = cache.load().await.unwrap();
        assert!(snapshot.imports.contains_key(&fixtures::key("shop/checkout")));
        assert!(snapshot.addresses[&std::net::IpAddr::from([10, 1, 0, 7])].has_sidecar);
    }

    #[tokio::test]
    async fn a_restarted_process_has_the_last_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let mut snapshot = fixtures::snapshot();
        let known = KnownAddress {
            namespace: "shop".parse().unwrap(),
            has_sidecar: true,
        };
        snapshot.addresses.insert([10, 1, 0, 7].into(), Arc::new(known));
        let cache = SnapshotFile::new(dir.path(), snapshot.cluster.clone(), 1 << 20, Seams::host());
        assert_eq!(cache.load().await, None);
        let (sender, receiver) = watch::channel(None);
        let keeping = tokio::spawn(cache.clone().keep(receiver));
        sender.send_replace(Some(Arc::new(snapshot.clone())));
        let stored = async {
            loop {
                match cache.load().await {
                    Some(stored) => return stored,
                    None => tokio::task::yield_now().await,
                }
            }
        };
        let stored = tokio::time::timeout(Duration::from_secs(60), stored)
            .await
            .unwrap();
        snapshot.fresh = false;
        assert_eq!(*stored, snapshot);
        keeping.abort();

        let path = dir.path().join(FILE);
        let half = std::fs::read(&path).unwrap();
        std::fs::write(&path, &half[..half.len() / 2]).unwrap();
        assert_eq!(cache.load().await, None, "a damaged file counts as none");
    }

    /// The paused clock does not move while the disk works.
    #[tokio::test(start_paused = true)]
    async fn a_change_of_trust_is_stored_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let mut snapshot = fixtures::snapshot();
        let cache = SnapshotFile::new(dir.path(), snapshot.cluster.clone(), 1 << 20, Seams::host());
        let (sender, receiver) = watch::channel(None);
        let keeping = tokio::spawn(cache.clone().keep(receiver));
        for denied in [vec![], vec![[7; 32]]] {
            snapshot.denied.clone_from(&denied);
            sender.send_replace(Some(Arc::new(snapshot.clone())));
            let stored = async {
                while cache.load().await.is_none_or(|stored| stored.denied != denied) {
                    tokio::time::sleep(WRITE_EVERY / 100).await;
                }
            };
            tokio::time::timeout(WRITE_EVERY / 2, stored).await.unwrap();
        }
        keeping.abort();
    }
}
