//! Fetches the keys of token issuers, and stores them for the next start.

mod download;
mod server;
mod verifier;

use std::path::PathBuf;

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::at;
use tombolo_traffic::token::fetched::{KeySets, KeySource};

pub(super) use self::server::KeyServer;
use crate::key_sets::{Issuers, KeySources, shown};
use crate::platform::ClusterProblem;

/// The last keys of each issuer, in the cluster's data directory.
pub(super) const KEYS_FILE: &str = "keys.json";

/// Issuers that are asked at the same time.
const PARALLEL: usize = 16;

#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    version: u32,
    key_sets: KeySets,
}

/// The task that fetches keys.
#[derive(Debug)]
pub(super) struct KeyFetcher {
    pub(super) file: PathBuf,
    /// The sources that policies name.
    pub(super) sources: watch::Receiver<KeySources>,
    /// The ids of those that lack the key of a token.
    pub(super) outdated: mpsc::Receiver<String>,
    pub(super) key_sets: watch::Sender<KeySets>,
    pub(super) problems: watch::Sender<Vec<ClusterProblem>>,
    pub(super) seams: Seams,
}

/// The keys that an earlier process has stored. Without them, the issuers are asked.
pub(super) async fn load(file: &std::path::Path, seams: &Seams) -> KeySets {
    let stored = match seams.disk.read(file).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return KeySets::new(),
        read => read.and_then(|bytes| Ok(serde_json::from_slice::<Stored>(&bytes)?)),
    };
    stored.map_or_else(
        |error| {
            tracing::warn!(file = %file.display(), %error, "cannot read the stored keys of token issuers; fetching them again");
            KeySets::new()
        },
        |stored| stored.key_sets,
    )
}

impl KeyFetcher {
    /// Runs until it is dropped.
    pub(super) async fn run(mut self) {
        let mut issuers = Issuers::new(self.key_sets.borrow().clone());
        let now = || self.seams.clock.now().into_std();
        loop {
            tokio::select! {
                Ok(()) = self.sources.changed() => issuers.want(&self.sources.borrow_and_update(), now()),
                Some(id) = self.outdated.recv() => {
                    issuers.hasten(&id, now());
                    continue;
                }
                () = at(issuers.next_at().map(Into::into)) => {}
            }
            self.publish(&issuers).await;
            let seams = &self.seams;
            let fetch = |source: KeySource| async move { (download::key_set(&source, seams).await, source) };
            let mut answers = stream::iter(issuers.due(now()))
                .map(fetch)
                .buffer_unordered(PARALLEL);
            while let Some((answer, source)) = answers.next().await {
                tracing::debug!(
                    url = shown(&source.url),
                    error = answer.as_ref().err(),
                    "asked a token issuer for its keys"
                );
                issuers.fetched(&source.id(), answer, now());
                self.publish(&issuers).await;
            }
        }
    }

    async fn publish(&self, issuers: &Issuers) {
        let problems = issuers.problems();
        for new in problems
            .iter()
            .filter(|problem| !self.problems.borrow().contains(problem))
        {
            tracing::warn!(advice = new.advice, "{}", new.message);
        }
        self.problems.send_replace(problems);
        let key_sets = issuers.key_sets();
        if *self.key_sets.borrow() == key_sets {
            return;
        }
        self.key_sets.send_replace(key_sets.clone());
        let written = async {
            let bytes = serde_json::to_vec(&Stored { version: 1, key_sets })?;
            self.seams.disk.write_atomic(&self.file, bytes).await
        };
        if let Err(error) = written.await {
            tracing::warn!(%error, "cannot store the keys of token issuers; they are fetched again after a restart");
        }
    }
}
