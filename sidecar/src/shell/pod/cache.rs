//! The last snapshot, in the pod's own memory file system. A sidecar that restarts while no agent answers begins with it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tombolo_clusterset::{ClusterId, Snapshot};
use tombolo_daemon::Seams;
use tombolo_wire::local::{SnapshotFeed, decode_snapshot, encode_snapshot};

const FILE: &str = "snapshot";

/// Shortest interval between two writes. After a restart, the agent sends what the file lacks.
const WRITE_EVERY: Duration = Duration::from_secs(10);

/// Largest file. The volume has 32 MiB, and the old file stays until the new one is complete.
const FILE_MAX: usize = 12 << 20;

/// The file with the snapshot of one sidecar.
#[derive(Debug, Clone)]
pub(super) struct Cache {
    path: PathBuf,
    cluster: ClusterId,
    seams: Seams,
}

impl Cache {
    pub(super) fn new(state: &Path, cluster: ClusterId, seams: Seams) -> Self {
        let path = state.join(FILE);
        Self { path, cluster, seams }
    }

    /// The stored snapshot. None in a new pod, and if the file cannot be used.
    pub(super) async fn load(&self) -> Option<Arc<Snapshot>> {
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
    pub(super) async fn keep(self, feed: SnapshotFeed) {
        let mut snapshots = feed.receiver();
        loop {
            if snapshots.changed().await.is_err() {
                return std::future::pending().await;
            }
            // Without a broker, no snapshot is fresh, but pods of this cluster still come and go.
            let snapshot = snapshots.borrow_and_update().clone();
            if let Some(snapshot) = snapshot {
                self.store(&snapshot).await;
                tokio::time::sleep(WRITE_EVERY).await;
            }
        }
    }

    async fn store(&self, snapshot: &Snapshot) {
        let bytes = encode_snapshot(snapshot);
        if bytes.len() > FILE_MAX {
            let size = bytes.len();
            return tracing::warn!(
                size,
                "the snapshot is too large to be stored; a restart needs an agent"
            );
        }
        if let Err(error) = self.seams.disk.write_atomic(&self.path, bytes).await {
            tracing::warn!(%error, "cannot store the snapshot; a restart needs an agent");
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;
    use tombolo_clusterset::snapshot::KnownAddress;
    use tombolo_test_support::fixtures;

    use super::*;

    #[tokio::test]
    async fn the_snapshot_of_an_earlier_release_can_be_read() {
        let dir = tempfile::tempdir().unwrap();
        let stored = tombolo_test_support::repository().join("tests/chaos/stored/51573a5-sidecar.bin");
        std::fs::copy(stored, dir.path().join(FILE)).unwrap();
        let cache = Cache::new(dir.path(), fixtures::cluster("home"), Seams::host());
        let snapshot = cache.load().await.unwrap();
        assert!(snapshot.imports.contains_key(&fixtures::key("shop/checkout")));
        assert!(snapshot.addresses[&std::net::IpAddr::from([10, 1, 0, 7])].has_sidecar);
    }

    #[tokio::test]
    async fn a_restarted_sidecar_has_the_last_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let mut snapshot = fixtures::snapshot();
        let known = KnownAddress {
            namespace: "shop".parse().unwrap(),
            has_sidecar: true,
        };
        snapshot.addresses.insert([10, 1, 0, 7].into(), Arc::new(known));
        let cache = Cache::new(dir.path(), snapshot.cluster.clone(), Seams::host());
        assert_eq!(cache.load().await, None);
        let (sender, receiver) = watch::channel(None);
        let keeping = tokio::spawn(cache.clone().keep(SnapshotFeed::from_receiver(receiver)));
        sender.send_replace(Some(Arc::new(snapshot.clone())));
        let stored = async {
            loop {
                match cache.load().await {
                    Some(stored) => return stored,
                    None => tokio::task::yield_now().await,
                }
            }
        };
        let stored = tokio::time::timeout(Duration::from_secs(30), stored)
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
}
