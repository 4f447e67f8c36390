//! Follows the addresses of all pods for the gateway. This watch does not pass the controller, because new flows wait for it.

use std::pin::pin;
use std::time::Duration;

use futures_util::TryStreamExt;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tombolo_clusterset::model::pods::{POD_ADDRESSES_MAX, PodIndex, PodTable, STALE_PODS_MAX};
use tombolo_daemon::backoff::Backoff;
use tombolo_daemon::log_limit::LogLimit;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::at;
use tombolo_discovery::manifest::PodManifest;

use super::watches::{PAGE_SIZE, PODS_WITH_ADDRESS, WATCH_SECONDS};

/// First and longest delay before the pods are listed again. A list is expensive for the API server.
const RETRY_BASE: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(15);

/// The fields of a pod that are kept. The environment of its containers is not among them.
#[derive(Debug, Clone, Deserialize)]
struct Pod {
    metadata: ObjectMeta,
    #[serde(flatten)]
    rest: PodManifest,
}

impl k8s_openapi::Resource for Pod {
    const API_VERSION: &'static str = "v1";
    const GROUP: &'static str = "";
    const KIND: &'static str = "Pod";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "pods";
    type Scope = NamespaceResourceScope;
}

impl k8s_openapi::Metadata for Pod {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// Keeps `table` up to date until the task is dropped.
///
/// After an error, only a new list shows that the table is current again. If none comes within [`STALE_PODS_MAX`], the table is emptied.
pub(super) async fn follow(client: Client, table: watch::Sender<Option<PodTable>>, seams: Seams) {
    let mut follower = Follower {
        table,
        index: PodIndex::default(),
        expires: None,
        warnings: LogLimit::default(),
        seams: seams.clone(),
    };
    let mut backoff = Backoff::full(RETRY_BASE, RETRY_MAX);
    let mut rng = seams.entropy.rng();
    let config = watcher::Config::default()
        .timeout(WATCH_SECONDS)
        .page_size(PAGE_SIZE)
        .fields(PODS_WITH_ADDRESS);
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
                    follower.apply(event);
                }
                Ok(None) => break,
                Err(error) => {
                    tracing::debug!(%error, "the watch of the addresses of pods failed; retrying");
                    break;
                }
            }
        }
        follower.expires.get_or_insert(seams.clock.now() + STALE_PODS_MAX);
        pause = backoff.next(&mut rng);
    }
}

struct Follower {
    table: watch::Sender<Option<PodTable>>,
    index: PodIndex,
    /// Set while the watch is broken.
    expires: Option<Instant>,
    warnings: LogLimit,
    seams: Seams,
}

impl Follower {
    /// Runs `work`, and empties the table if it expires meanwhile.
    async fn until<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return done,
                () = at(self.expires) => {
                    tracing::warn!("cannot watch pods, so clients are not named by their address; check the API server and the permissions of the agent");
                    self.table.send_replace(Some(PodTable::new()));
                    self.expires = None;
                }
            }
        }
    }

    fn apply(&mut self, event: Event<Pod>) {
        match event {
            Event::Init => return self.index = PodIndex::default(),
            Event::InitApply(pod) => return self.set(&pod, true),
            Event::InitDone => self.expires = None,
            Event::Apply(pod) => self.set(&pod, true),
            Event::Delete(pod) => self.set(&pod, false),
        }
        self.table.send_if_modified(|table| {
            let old = table.replace(self.index.table().clone());
            old.is_none_or(|old| !old.ptr_eq(self.index.table()))
        });
    }

    fn set(&mut self, Pod { metadata, rest }: &Pod, exists: bool) {
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        let id = format!("{namespace}/{}", metadata.name.as_deref().unwrap_or_default());
        let warn = |reason: &str| {
            self.warnings.write(self.seams.clock.now(), |suppressed| {
                tracing::warn!(
                    pod = id,
                    reason,
                    suppressed,
                    "the pod is not named by its address"
                );
            });
        };
        let pod = rest.addressed(namespace, metadata.deletion_timestamp.is_some());
        let pod = pod.inspect_err(|reason| warn(reason)).unwrap_or_default();
        if !self.index.set(&id, pod.filter(|_| exists)) {
            warn(&format!(
                "the pods of the cluster have more than {POD_ADDRESSES_MAX} addresses"
            ));
        }
    }
}
