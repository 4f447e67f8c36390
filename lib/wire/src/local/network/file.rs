//! The last network in a file. A gateway that restarts while no agent answers still applies its policies.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::watch;
use tombolo_clusterset::network::{Age, Network};
use tombolo_daemon::Seams;

use super::updates::{apply, updates};
use crate::v1;

const FILE: &str = "network";

/// Shortest interval between two writes, unless a policy changes.
const WRITE_EVERY: Duration = Duration::from_secs(10);

/// The same after a change of a policy. A sync from Git changes hundreds at once.
const WRITE_POLICIES_EVERY: Duration = Duration::from_secs(1);

/// The file with the network of one gateway.
#[derive(Debug, Clone)]
pub struct NetworkFile {
    path: PathBuf,
    seams: Seams,
}

impl NetworkFile {
    /// The file in `directory`.
    #[must_use]
    pub fn new(directory: &Path, seams: Seams) -> Self {
        Self {
            path: directory.join(FILE),
            seams,
        }
    }

    /// The stored network. None in a new pod, and if the file cannot be used.
    pub async fn load(&self) -> Option<Network> {
        let read = self.seams.disk.read(&self.path).await;

        match read.and_then(|bytes| decode(bytes.into())) {
            Ok(network) => Some(network),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%error, "cannot read the stored pods and NetworkPolicies; waiting for the agent");
                None
            }
        }
    }

    /// Stores each new network, until the feed ends.
    pub(super) async fn keep(self, mut networks: watch::Receiver<Option<Arc<Network>>>) {
        while networks.changed().await.is_ok() {
            let Some(network) = networks.borrow_and_update().clone() else {
                continue;
            };
            let policies = network.policies.clone();
            if let Err(error) = self.store(network).await {
                tracing::warn!(%error, "cannot store the pods and NetworkPolicies; a restart needs an agent");
            }

            tokio::time::sleep(WRITE_POLICIES_EVERY).await;
            let has_other_policies = |newest: &Option<Arc<Network>>| {
                newest
                    .as_ref()
                    .is_some_and(|newest| !newest.policies.ptr_eq(&policies))
            };
            let mut later = networks.clone();
            drop(tokio::time::timeout(WRITE_EVERY, later.wait_for(has_other_policies)).await);
        }
    }

    async fn store(&self, network: Arc<Network>) -> io::Result<()> {
        let bytes = self.seams.disk.blocking(move || encode(&network)).await?;
        self.seams.disk.write_atomic(&self.path, bytes).await
    }
}

fn encode(network: &Network) -> Vec<u8> {
    let updates = updates(&Network::default(), network);
    updates
        .iter()
        .flat_map(Message::encode_length_delimited_to_vec)
        .collect()
}

/// The file has no time, so its network counts as expired.
fn decode(mut bytes: Bytes) -> io::Result<Network> {
    let mut network = Network::default();

    loop {
        let update = v1::PodsUpdate::decode_length_delimited(&mut bytes)?;
        apply(&mut network, &update).map_err(io::Error::other)?;

        if !update.continues {
            network.age = Age::Expired;
            return Ok(network);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::updates::tests::network;
    use super::*;

    #[test]
    fn only_a_whole_file_is_read() {
        let stored = network(0..2_001, "shop/web");
        let bytes = Bytes::from(encode(&stored));
        let first = updates(&Network::default(), &stored)[0].encode_length_delimited_to_vec();

        let age = Age::Expired;
        assert_eq!(decode(bytes.clone()).unwrap(), Network { age, ..stored });
        for length in [0, first.len(), bytes.len() - 1] {
            assert!(decode(bytes.slice(..length)).is_err(), "{length}");
        }
    }
}
