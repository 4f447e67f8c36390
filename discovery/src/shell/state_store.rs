//! Stores the state of the clusterset in the platform, and loads it when no broker answers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tombolo_clusterset::{ClusterId, Snapshot};
use tombolo_daemon::backoff::Backoff;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::at;

use super::platform::StateStore;
use crate::cache::{self, CacheContents};
use crate::platform::ClusterProblem;
use crate::stored_state::{LastWrite, StoredState, has_same_access};
use crate::watched::ClustersetState;

/// How long an agent without a cache waits for a broker. A reachable one answers much faster. After this time the agent uses the stored
/// state, or serves only the services of its own cluster.
const BROKER_WAIT: Duration = Duration::from_secs(3);

/// How long a follower lets the leader store a change of access. It is shorter than [`BROKER_WAIT`], so a new pod finds the change.
const LEADER_WAIT: Duration = Duration::from_secs(1);

/// Attempts to load the state. The agent serves nothing meanwhile.
const LOAD_ATTEMPTS: u32 = 3;

/// Pause after a failed read or write, and the longest one. An eviction must be stored soon after the API server is back.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Waits for as long as a broker may need, then loads the stored state. None if there is no usable one.
pub(super) async fn load_unless_a_broker_answers(
    store: Option<Arc<dyn StateStore>>,
    cluster: ClusterId,
    trust_domain: String,
) -> Option<CacheContents> {
    sleep(BROKER_WAIT).await;
    let stored = load(store?.as_ref()).await?;
    if stored.version.trust_domain != trust_domain {
        tracing::warn!(
            stored.version.trust_domain,
            "the stored state belongs to another clusterset and is ignored"
        );
        return None;
    }
    let decoded = stored.decode(&cluster);
    let unusable = |error: &_| tracing::error!(%error, "the stored state of the clusterset cannot be used");
    decoded.inspect_err(unusable).ok()
}

/// Loads the stored state, without its exports, for an agent whose brokers were restored. None if there is no usable one.
///
/// It tries until it has an answer, because the state may have restrictions that the brokers have lost.
pub(super) async fn load_after_restore(
    store: Option<Arc<dyn StateStore>>,
    cluster: ClusterId,
    trust_domain: String,
) -> Option<CacheContents> {
    let store = store?;
    let members = loop {
        match store.load_members().await {
            Ok(members) => break members?,
            Err(error) => tracing::error!(error, "cannot load the stored restrictions; retrying"),
        }
        sleep(RETRY_AFTER).await;
    };

    let unusable = |error: &_| tracing::error!(%error, "the stored restrictions cannot be used");
    let stored = cache::decode(&cluster, &members).inspect_err(unusable).ok()?;
    (stored.watched.trust.trust_domain == trust_domain).then_some(stored)
}

async fn load(store: &dyn StateStore) -> Option<StoredState> {
    for attempt in 1..=LOAD_ATTEMPTS {
        match store.load().await {
            Ok(stored) => return stored,
            Err(error) => tracing::error!(error, attempt, "cannot load the stored state of the clusterset"),
        }
        sleep(RETRY_AFTER).await;
    }
    None
}

/// Stores the state. The leader stores all of it, and a follower the changes of access that the leader has missed.
#[derive(Debug)]
pub(super) struct StateWriter {
    pub(super) store: Arc<dyn StateStore>,
    pub(super) cluster: ClusterId,
    /// The latest state that came from a broker or from the cache.
    pub(super) states: watch::Receiver<Option<Arc<ClustersetState>>>,
    pub(super) snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    pub(super) problems: watch::Sender<Vec<ClusterProblem>>,
    pub(super) seams: Seams,
}

impl StateWriter {
    /// Runs until the agent ends. A write stops with the term, so that two replicas do not mix their parts.
    pub(super) async fn run(mut self, mut leading: watch::Receiver<Option<u64>>) {
        loop {
            let leads = leading.borrow_and_update().is_some();
            tokio::select! {
                biased;
                Ok(()) = leading.changed() => self.report(None),
                () = self.write_as(leads) => break,
            }
        }
        std::future::pending().await
    }

    async fn write_as(&mut self, leads: bool) {
        match leads {
            true => self.write_changes().await,
            false => self.write_missed_access().await,
        }
    }

    /// The leader may be gone, or may not have reached the brokers. New pods would then trust an evicted cluster again.
    async fn write_missed_access(&mut self) {
        let mut checked: Option<Arc<ClustersetState>> = None;
        let mut backoff = Backoff::full(RETRY_AFTER, RETRY_MAX);
        let mut rng = self.seams.entropy.rng();
        loop {
            let state = self.states.borrow_and_update().clone();
            let is_new = |state: &Arc<_>| {
                !checked
                    .as_ref()
                    .is_some_and(|checked| has_same_access(checked, state))
            };
            if let Some(state) = state.clone().filter(is_new) {
                sleep(LEADER_WAIT).await;
                if let Err(error) = self.write_members_if_missed(state).await {
                    tracing::warn!(error, "cannot store the members of the clusterset; retrying");
                    sleep(backoff.next(&mut rng)).await;
                    continue;
                }
                backoff.reset();
            }

            checked = state;
            if self.states.changed().await.is_err() {
                return;
            }
        }
    }

    async fn write_members_if_missed(&self, state: Arc<ClustersetState>) -> Result<(), String> {
        let stored = self.store.load().await?;
        if !stored.is_some_and(|stored| stored.lacks_access_of(&self.cluster, &state)) {
            return Ok(());
        }

        let confirmed = self
            .snapshots
            .borrow()
            .as_ref()
            .map(|snapshot| snapshot.confirmed_unix_ms);
        let encoded = self.encode(state, confirmed.unwrap_or_default()).await?;
        self.store.store_members(encoded).await
    }

    async fn write_changes(&mut self) {
        let mut last: Option<LastWrite> = None;
        let mut backoff = Backoff::full(RETRY_AFTER, RETRY_MAX);
        let mut rng = self.seams.entropy.rng();
        loop {
            let state = self.states.borrow_and_update().clone();
            let snapshot = self.snapshots.borrow_and_update().clone();
            let now = self.seams.clock.now().into_std();
            let due = state
                .as_ref()
                .zip(snapshot.as_ref())
                .and_then(|(state, snapshot)| match &last {
                    Some(last) => last.next_write(state, snapshot.fresh, now),
                    None => Some(now),
                });
            if let (Some(state), Some(snapshot)) = (state, snapshot)
                && due.is_some_and(|due| due <= now)
            {
                let written = self.write(Arc::clone(&state), snapshot.confirmed_unix_ms).await;
                self.report(written.as_ref().err());
                match written {
                    Ok(bytes) => {
                        backoff.reset();
                        last = Some(LastWrite::new(state, bytes, now));
                    }
                    Err(_) => sleep(backoff.next(&mut rng)).await,
                }
                continue;
            }
            let changed = tokio::select! {
                changed = self.states.changed() => changed,
                changed = self.snapshots.changed() => changed,
                () = at(due.map(Into::into)) => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Returns the size of the exports.
    async fn write(&self, state: Arc<ClustersetState>, confirmed_unix_ms: u64) -> Result<usize, String> {
        let stored = self.encode(state, confirmed_unix_ms).await?;
        let bytes = stored.exports.len();
        self.store.store(stored).await?;
        Ok(bytes)
    }

    async fn encode(
        &self,
        state: Arc<ClustersetState>,
        confirmed_unix_ms: u64,
    ) -> Result<StoredState, String> {
        let cluster = self.cluster.clone();
        let encode = move || StoredState::encode(&cluster, &state, confirmed_unix_ms);
        let stored = self.seams.disk.blocking(encode).await;
        stored.map_err(|error| error.to_string())
    }

    fn report(&self, error: Option<&String>) {
        let problems = Vec::from_iter(error.map(|error| ClusterProblem {
            message: format!("cannot store the state of the clusterset: {error}"),
            advice: "new pods of Tombolo need a broker until this is solved".to_owned(),
            is_warning: true,
        }));
        self.problems.send_if_modified(|known| {
            let changed = *known != problems;
            if let Some(error) = error.filter(|_| changed) {
                tracing::warn!(error, "cannot store the state of the clusterset; retrying");
            }
            *known = problems;
            changed
        });
    }
}
