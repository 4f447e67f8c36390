//! Tells the gateway about pods, NetworkPolicies and nodes. This does not pass the controller, because new flows wait for it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tombolo_clusterset::network::{Age, EXPIRES_AFTER, Network};
use tombolo_daemon::backoff::Backoff;
use tombolo_daemon::log_limit::LogLimit;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::at;

use crate::network::{Gateway, NetworkIndex};

/// First and longest delay before the pods are listed again. A list is expensive for the API server.
const RETRY_BASE: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(15);

/// The index that all watches change. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct SharedNetwork {
    index: Arc<Mutex<NetworkIndex>>,
    newest: watch::Sender<Option<Network>>,
}

impl SharedNetwork {
    pub(super) fn new(gateway: Gateway, newest: watch::Sender<Option<Network>>) -> Self {
        let index = Arc::new(Mutex::new(NetworkIndex::new(gateway)));
        Self { index, newest }
    }

    /// Changes the index, and passes its network on if that has changed.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut NetworkIndex) -> T) -> T {
        let mut index = self.index.lock();
        let result = change(&mut index);

        if let Some(network) = index.network() {
            self.newest.send_if_modified(|newest| {
                let is_new = newest.as_ref().is_none_or(|old| !old.is_same(&network));
                *newest = Some(network);
                is_new
            });
        }
        result
    }

    /// Watches the pods until the task is dropped. After an error, only a new list shows that they are current again.
    pub(super) async fn follow_pods(self, client: Client, config: watcher::Config, seams: Seams) {
        let mut backoff = Backoff::full(RETRY_BASE, RETRY_MAX);
        let mut rng = seams.entropy.rng();
        let mut follower = PodFollower {
            network: self,
            expires: None,
            warnings: LogLimit::default(),
            seams: seams.clone(),
        };
        let mut pause = Duration::ZERO;

        loop {
            let mut events = pin!(watcher(Api::<Pod>::all(client.clone()), config.clone()));
            follower.until(sleep(pause)).await;

            loop {
                match follower.until(events.try_next()).await {
                    Ok(Some(event)) => {
                        if matches!(event, Event::Apply(_) | Event::Delete(_)) {
                            backoff.reset();
                        }
                        follower.apply(&event);
                    }
                    Ok(None) => break,
                    Err(error) => {
                        tracing::debug!(%error, "the watch of the addresses of pods failed; retrying");
                        break;
                    }
                }
            }

            follower.network.change(|index| index.set_age(Age::Interrupted));
            follower.expires.get_or_insert(seams.clock.now() + EXPIRES_AFTER);
            pause = backoff.next(&mut rng);
        }
    }
}

struct PodFollower {
    network: SharedNetwork,
    /// Set while the watch is broken.
    expires: Option<Instant>,
    warnings: LogLimit,
    seams: Seams,
}

impl PodFollower {
    /// Runs `work`, and lets the network expire if its time comes meanwhile.
    async fn until<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);

        loop {
            tokio::select! {
                done = &mut work => return done,
                () = at(self.expires) => {
                    tracing::warn!("cannot watch pods, so addresses no longer prove accounts; check the API server and the permissions of the agent");
                    self.network.change(|index| index.set_age(Age::Expired));
                    self.expires = None;
                }
            }
        }
    }

    fn apply(&mut self, event: &Event<Pod>) {
        if matches!(event, Event::InitDone) {
            self.expires = None;
        }

        if let Err(reason) = self.network.change(|index| index.pod_event(event)) {
            self.warnings.write(self.seams.clock.now(), |suppressed| {
                tracing::warn!(reason, suppressed, "the gateway does not know a pod");
            });
        }
    }
}
