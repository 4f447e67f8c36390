//! The snapshot stream. The agent converts its snapshots to events, and its clients convert the events back to snapshots.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{Stream, unfold};
use tokio::sync::watch;
use tokio::time::Instant;
use tombolo_clusterset::model::snapshot::{Change, Delta, Interest, diff};
use tombolo_clusterset::{ClusterId, Snapshot};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::Clock;
use tonic::{Response, Status, Streaming};
use tracing::warn;

use super::events::{
    common_events, export_event, import_event, known_address_events, policy_events, service_event,
};
use super::needs::{Need, Needs};
use super::subscription::{Event, TaskGuard, follow};
use super::{AgentConnection, SnapshotFile};
use crate::convert::{InvalidField, SnapshotBatch, meta_of};
use crate::v1;

/// Maximum size in bytes of a message in a snapshot stream: an import with the slices of all exporting clusters. Brokers limit
/// the total size of all exports to half of this.
pub const SNAPSHOT_MESSAGE_MAX: usize = 256 << 20;

/// How long a new connection waits for details of its destination.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A process that restarts is back sooner. After this time, nothing waits for it.
const AWAY_AFTER: Duration = Duration::from_secs(5);

/// Follows the snapshots of the agent, and keeps the latest complete one.
#[derive(Debug, Clone)]
pub struct SnapshotFeed {
    newest: watch::Receiver<Option<Arc<Snapshot>>>,
    /// Since when the agent is not connected. None: it is.
    lost: watch::Receiver<Option<Instant>>,
    /// When the agent sent the last change. None if it has sent none.
    received: watch::Receiver<Option<Instant>>,
    /// None if the agent sends everything.
    needs: Option<Needs>,
    clock: Option<Arc<dyn Clock>>,
    tasks: Vec<Arc<TaskGuard>>,
}

impl SnapshotFeed {
    /// Subscribes to the agent of `cluster`. Must be called inside a tokio runtime.
    #[must_use]
    pub fn start(agent: &AgentConnection, cluster: ClusterId, interest: Interest, seams: Seams) -> Self {
        Self::subscribe(agent, cluster, &interest, None, seams)
    }

    /// Like [`start`](Self::start). With a `file`, it begins with the snapshot in there, and stores the later ones.
    pub async fn start_with_file(
        agent: &AgentConnection,
        cluster: ClusterId,
        interest: Interest,
        file: Option<SnapshotFile>,
        seams: Seams,
    ) -> Self {
        let Some(file) = file else {
            return Self::start(agent, cluster, interest, seams);
        };
        let mut feed = Self::subscribe(agent, cluster, &interest, file.load().await, seams);
        let storing = tokio::spawn(file.keep(feed.receiver()));
        feed.tasks.push(Arc::new(TaskGuard::new(&storing)));
        feed
    }

    /// Like [`start`](Self::start). It begins with the snapshot that an earlier process has `stored`.
    #[must_use]
    pub fn subscribe(
        agent: &AgentConnection,
        cluster: ClusterId,
        interest: &Interest,
        stored: Option<Arc<Snapshot>>,
        seams: Seams,
    ) -> Self {
        let client = agent.client().max_decoding_message_size(SNAPSHOT_MESSAGE_MAX);
        let request = v1::WatchSnapshotRequest::from(interest);
        let open = move || {
            let mut client = client.clone();
            let request = request.clone();
            async move { client.watch_snapshot(request).await }
        };
        Self::follow(cluster, None, stored, seams, open)
    }

    /// Subscribes for the sidecar of a pod, which gets only the Services in `needs`. `stored` is the snapshot that an earlier process has
    /// stored.
    #[must_use]
    pub fn on_demand(
        agent: &AgentConnection,
        cluster: ClusterId,
        needs: Needs,
        stored: Option<Arc<Snapshot>>,
        seams: Seams,
    ) -> Self {
        if let Some(stored) = &stored {
            needs.resume(stored);
        }

        let mesh = agent
            .mesh_client()
            .max_decoding_message_size(SNAPSHOT_MESSAGE_MAX);
        let asking = needs.clone();
        let open = move || {
            let mut mesh = mesh.clone();
            let needs = asking.clone();
            async move { mesh.watch_needed(needs.requests()).await }
        };
        Self::follow(cluster, Some(needs), stored, seams, open)
    }

    fn follow<Opened>(
        cluster: ClusterId,
        needs: Option<Needs>,
        stored: Option<Arc<Snapshot>>,
        seams: Seams,
        open: impl FnMut() -> Opened + Send + 'static,
    ) -> Self
    where
        Opened: Future<Output = Result<Response<Streaming<v1::SnapshotEvent>>, Status>> + Send,
    {
        let clock = Arc::clone(&seams.clock);
        let (sender, newest) = watch::channel(stored);
        let (connection, lost) = watch::channel(Some(clock.now()));
        let (receiving, received) = watch::channel(None);
        let answers = needs.clone();
        let now = Arc::clone(&clock);
        let task = tokio::spawn(async move {
            let mut batch = SnapshotBatch::new(cluster.clone());
            follow("snapshot", seams, open, |event| match event {
                Event::Opened => {
                    batch = SnapshotBatch::new(cluster.clone());
                    connection.send_replace(None);
                    true
                }
                Event::Message(event) => match batch.take(&event, log_invalid_entry) {
                    Ok(None) => true,
                    Ok(Some(snapshot)) => {
                        publish(&sender, snapshot, answers.is_some());
                        receiving.send_replace(Some(now.now()));
                        if let Some(needs) = &answers {
                            needs.answer(answered(&event));
                        }
                        true
                    }
                    Err(invalid) => {
                        warn!(%invalid, "the agent sent an invalid snapshot event; subscribing again");
                        false
                    }
                },
                Event::Lost => {
                    connection.send_replace(Some(now.now()));
                    mark_stale(&sender);
                    true
                }
            })
            .await;
        });
        Self {
            newest,
            lost,
            received,
            needs,
            clock: Some(clock),
            tasks: vec![Arc::new(TaskGuard::new(&task))],
        }
    }

    /// A feed whose values come from `newest`, for tests of the roles.
    #[must_use]
    pub fn from_receiver(newest: watch::Receiver<Option<Arc<Snapshot>>>) -> Self {
        Self {
            newest,
            lost: watch::channel(None).1,
            received: watch::channel(None).1,
            needs: None,
            clock: None,
            tasks: Vec::new(),
        }
    }

    /// The latest snapshot. None before the first one.
    #[must_use]
    pub fn current(&self) -> Option<Arc<Snapshot>> {
        self.newest.borrow().clone()
    }

    /// A receiver for all later snapshots. It may skip intermediate ones.
    #[must_use]
    pub fn receiver(&self) -> watch::Receiver<Option<Arc<Snapshot>>> {
        self.newest.clone()
    }

    /// Waits until the agent is not connected.
    pub async fn wait_until_disconnected(&self) {
        let mut lost = self.lost.clone();
        // An error means that the feed has ended, so it is not connected either.
        drop(lost.wait_for(Option::is_some).await);
    }

    /// Waits until the agent is connected.
    pub async fn wait_until_connected(&self) {
        if self.lost.clone().wait_for(Option::is_none).await.is_err() {
            std::future::pending().await
        }
    }

    /// Waits until the agent has been disconnected for longer than a restart takes.
    pub async fn wait_until_away(&self) {
        loop {
            self.wait_until_disconnected().await;
            if tokio::time::timeout(AWAY_AFTER, self.wait_until_connected())
                .await
                .is_err()
            {
                return;
            }
        }
    }

    /// For how long the agent has been disconnected. None while it is connected.
    #[must_use]
    pub fn disconnected_for(&self) -> Option<Duration> {
        Some(self.clock.as_ref()?.now().duration_since((*self.lost.borrow())?))
    }

    /// The time since the agent sent the last change. None if it has sent nothing to this process.
    #[must_use]
    pub fn unchanged_for(&self) -> Option<Duration> {
        Some(
            self.clock
                .as_ref()?
                .now()
                .duration_since((*self.received.borrow())?),
        )
    }

    /// Waits until the snapshot has what the agent knows about `need`. It does not wait long, and not at all while the agent has been away
    /// for some time.
    pub async fn know(&self, need: &Need) {
        let (Some(needs), Some(clock), Some(snapshot)) = (&self.needs, &self.clock, self.current()) else {
            return;
        };
        let is_away = |lost: Instant| clock.now().duration_since(lost) > AWAY_AFTER;
        if needs.ask(need, &snapshot) && !self.lost.borrow().is_some_and(is_away) {
            // Without an answer the caller continues with what it knows.
            let _ = tokio::time::timeout(ANSWER_TIMEOUT, needs.answered(need)).await;
        }
    }

    /// Waits for the first snapshot. None if the feed has ended.
    pub async fn first(&self) -> Option<Arc<Snapshot>> {
        let mut newest = self.newest.clone();
        newest
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|snapshot| snapshot.clone())
    }
}

/// The number of needs that a message takes into account.
fn answered(event: &v1::SnapshotEvent) -> usize {
    use v1::snapshot_event::Event::{Commit, InitDone};
    match &event.event {
        Some(InitDone(meta) | Commit(meta)) => usize::try_from(meta.needs).unwrap_or(usize::MAX),
        _ => 0,
    }
}

fn log_invalid_entry(invalid: InvalidField) {
    warn!(%invalid, "ignored an invalid entry in the agent's snapshot");
}

/// Replaces the current snapshot, unless `snapshot` is older. Versions never decrease, also not after a restart of the agent.
///
/// The sidecar of a pod `changes_agents`, and the next agent may have a lower revision of the same state. Only that agent knows the
/// current pods and policies. So such a sidecar uses its snapshot, but with the version and the trust that it already has.
fn publish(sender: &watch::Sender<Option<Arc<Snapshot>>>, mut snapshot: Arc<Snapshot>, changes_agents: bool) {
    sender.send_if_modified(|newest| {
        let position = |snapshot: &Snapshot| (snapshot.version.incarnation, snapshot.version.revision);
        if let Some(newer) = newest
            .as_ref()
            .filter(|newest| position(&snapshot) < position(newest))
        {
            if !changes_agents || snapshot.version.incarnation != newer.version.incarnation {
                warn!(version = ?snapshot.version, "the agent sent an older snapshot; keeping the newer one");
                return false;
            }
            let merged = Arc::make_mut(&mut snapshot);
            merged.version.revision = newer.version.revision;
            merged.roots.clone_from(&newer.roots);
            merged.denied.clone_from(&newer.denied);
            merged.foreign.clone_from(&newer.foreign);
        }
        *newest = Some(snapshot);
        true
    });
}

/// Marks the snapshot as not fresh when the agent is disconnected. It remains in use, but a lease that it reports as lost may
/// have been renewed since.
fn mark_stale(sender: &watch::Sender<Option<Arc<Snapshot>>>) {
    sender.send_if_modified(|newest| match newest {
        Some(snapshot) if snapshot.fresh => {
            Arc::make_mut(snapshot).fresh = false;
            true
        }
        _ => false,
    });
}

/// The events for a complete snapshot: Init, Apply*, InitDone. Only the imports in `interest` are included.
#[must_use]
pub fn snapshot_events(snapshot: &Snapshot, interest: &Interest) -> Vec<v1::SnapshotEvent> {
    let mut events = Vec::new();
    each_event(snapshot, interest, |event| events.push(event));
    events
}

/// Calls `take` for each of these events, so that not all of them are in memory at once.
pub(super) fn each_event(snapshot: &Snapshot, interest: &Interest, mut take: impl FnMut(v1::SnapshotEvent)) {
    use v1::snapshot_event::Event::{Init, InitDone};
    // The addresses are left out of the delta, because a copy of them would take a megabyte in each sidecar of a large mesh.
    let only_addresses = Snapshot {
        addresses: snapshot.addresses.clone(),
        ..Snapshot::empty(snapshot.cluster.clone())
    };
    // The trust settings are always sent, even if they are empty, because the client may have other ones.
    let delta = Delta {
        trust: Some(snapshot.trust()),
        ..diff(&only_addresses, snapshot)
    };
    take(Init(v1::SnapshotInit {}).into());
    changes(&delta, interest).for_each(&mut take);
    known_address_events(&snapshot.addresses).for_each(&mut take);
    take(InitDone(meta_of(snapshot)).into());
}

/// The events that change `old` into `new`: (Apply | Delete)*, Commit.
#[must_use]
pub fn snapshot_changes(old: &Snapshot, new: &Snapshot, interest: &Interest) -> Vec<v1::SnapshotEvent> {
    let mut events: Vec<_> = changes(&diff(old, new), interest).collect();
    events.push(v1::snapshot_event::Event::Commit(meta_of(new)).into());
    events
}

/// The stream of events for one client: first the complete snapshot, then the changes. A slow client skips intermediate
/// snapshots, but never sees a partial change. The stream ends when the sender of `snapshots` is dropped.
pub fn snapshot_stream(
    snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    interest: Interest,
) -> impl Stream<Item = v1::SnapshotEvent> {
    let follower = Follower {
        snapshots,
        interest,
        last: None,
        queue: VecDeque::new(),
    };
    unfold(follower, |mut follower| async move {
        let event = follower.next().await?;
        Some((event, follower))
    })
}

struct Follower {
    snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    interest: Interest,
    last: Option<Arc<Snapshot>>,
    queue: VecDeque<v1::SnapshotEvent>,
}

impl Follower {
    /// The next event. None if the sender was dropped.
    async fn next(&mut self) -> Option<v1::SnapshotEvent> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                return Some(event);
            }
            let newest = match &self.last {
                None => self.snapshots.wait_for(Option::is_some).await.ok()?.clone(),
                Some(_) => {
                    self.snapshots.changed().await.ok()?;
                    self.snapshots.borrow_and_update().clone()
                }
            };
            let Some(newest) = newest else { continue };
            self.queue = match &self.last {
                None => snapshot_events(&newest, &self.interest).into(),
                Some(last) => snapshot_changes(last, &newest, &self.interest).into(),
            };
            self.last = Some(newest);
        }
    }
}

fn changes<'a>(delta: &'a Delta, interest: &'a Interest) -> impl Iterator<Item = v1::SnapshotEvent> + 'a {
    let imports = delta.imports.iter();
    let imports = imports.filter(|change| interest.covers(change.key()));
    let has_services = interest.cluster_services || !interest.listeners.is_empty();
    let services = delta.services.iter().filter(move |_| has_services);
    let services = services.map(|change| match change {
        // The Service may have had the listener before.
        Change::Upsert(key, service) if !interest.covers_own(service) => {
            service_event(&Change::Remove(key.clone()))
        }
        change => service_event(change),
    });

    common_events(delta)
        .into_iter()
        .chain(imports.map(import_event))
        .chain(delta.exports.iter().map(export_event))
        .chain(services)
        .chain(policy_events(delta).filter(|_| interest.policies))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tombolo_clusterset::model::export::SessionAffinity;
    use tombolo_clusterset::{Import, ServiceKey, ServiceSpec, ServiceType};

    use super::*;
    use crate::convert::MAX_TEXT;

    fn import(key: &str) -> Arc<Import> {
        Arc::new(Import {
            key: ServiceKey::parse(key).unwrap(),
            spec: ServiceSpec {
                service_type: ServiceType::Headless,
                ports: Vec::new(),
                ip_families: Vec::new(),
                session_affinity: SessionAffinity::None,
                session_affinity_timeout_seconds: None,
                internal_traffic_policy: String::new(),
                traffic_distribution: String::new(),
                labels: BTreeMap::new(),
                annotations: BTreeMap::new(),
            },
            ips: Vec::new(),
            clusters: BTreeMap::new(),
            gateway_ports: BTreeMap::new(),
            has_detour: false,
            history: Default::default(),
            external_ips: Vec::new(),
        })
    }

    fn snapshot(local: u64, imports: &[&str]) -> Snapshot {
        let mut snapshot = Snapshot::empty(ClusterId::parse("here").unwrap());
        snapshot.version.local = local;
        snapshot.trust_domain = format!("demo-{local}");
        let imports = imports.iter().map(|key| import(key));
        snapshot.imports = imports.map(|import| (import.key.clone(), import)).collect();
        snapshot
    }

    #[test]
    fn snapshot_is_kept_but_not_fresh_without_agent() {
        let mut confirmed = snapshot(1, &["shop/a"]);
        confirmed.fresh = true;
        let (sender, newest) = watch::channel(None);
        mark_stale(&sender);
        assert!(newest.borrow().is_none());
        publish(&sender, Arc::new(confirmed.clone()), false);
        mark_stale(&sender);
        let left = newest.borrow().clone().unwrap();
        assert_eq!((left.fresh, &left.imports), (false, &confirmed.imports));
        publish(&sender, Arc::new(confirmed), false);
        assert!(
            newest.borrow().as_ref().unwrap().fresh,
            "the same snapshot is fresh again"
        );
    }

    #[test]
    fn a_pod_follows_an_agent_with_a_lower_revision_but_keeps_its_trust() {
        let at = |incarnation, revision, import, denied: &[[u8; 32]]| {
            let mut snapshot = snapshot(1, &[import]);
            snapshot.version.incarnation = incarnation;
            snapshot.version.revision = revision;
            snapshot.denied = denied.to_vec();
            Arc::new(snapshot)
        };
        let evicted = [[7; 32]];
        let known = at(1, 9, "shop/a", &evicted);
        for (changes_agents, sent, expected) in [
            (true, at(1, 8, "shop/b", &[]), at(1, 9, "shop/b", &evicted)),
            (true, at(1, 10, "shop/b", &[]), at(1, 10, "shop/b", &[])),
            (true, at(0, 0, "shop/b", &[]), Arc::clone(&known)),
            (false, at(1, 8, "shop/b", &[]), Arc::clone(&known)),
        ] {
            let (sender, newest) = watch::channel(Some(Arc::clone(&known)));
            publish(&sender, sent, changes_agents);
            assert_eq!(*newest.borrow(), Some(expected));
        }
    }

    fn expect_valid(invalid: InvalidField) {
        panic!("left out: {invalid}");
    }

    #[test]
    fn invalid_import_does_not_affect_other_entries() {
        let first = snapshot(1, &["shop/a", "shop/b"]);
        let mut second = snapshot(2, &["shop/a", "shop/b", "shop/c"]);
        second.denied = [[7; 32]].into();
        for key in ["shop/b", "shop/c"] {
            let mut long = import(key);
            let note = ("note".to_owned(), "x".repeat(MAX_TEXT + 1));
            Arc::make_mut(&mut long).spec.annotations = [note].into();
            second.imports.insert(long.key.clone(), long);
        }
        let mut batch = SnapshotBatch::new(first.cluster.clone());
        for event in snapshot_events(&first, &Interest::default()) {
            batch.take(&event, expect_valid).unwrap();
        }
        let mut left_out = 0;
        let mut read = None;
        for event in snapshot_changes(&first, &second, &Interest::default()) {
            read = batch.take(&event, |_| left_out += 1).unwrap();
        }
        let read = read.unwrap();
        assert_eq!((left_out, &read.denied), (2, &second.denied));
        assert_eq!(read.imports, first.imports, "existing entries are kept");
    }

    #[test]
    fn a_sidecar_has_a_service_of_the_cluster_while_that_leads_to_its_listener() {
        let mut served = tombolo_test_support::fixtures::snapshot();
        served.services = served.imports.clone();
        let key = ServiceKey::parse("shop/checkout").unwrap();
        let slice = &served.services[&key].clusters.values().next().unwrap().slices[0];
        let interest = Interest {
            listeners: [(slice.endpoints[0].address, slice.ports[0].port).into()].into(),
            ..Interest::default()
        };

        let mut moved = served.clone();
        moved.version.local += 1;
        moved.services.insert(key.clone(), import("shop/checkout"));

        let mut batch = SnapshotBatch::new(served.cluster.clone());
        let batches = [
            snapshot_events(&served, &interest),
            snapshot_changes(&served, &moved, &interest),
        ];
        let has_service = batches.map(|events| {
            let mut read = events
                .iter()
                .filter_map(|event| batch.take(event, expect_valid).unwrap());
            read.next().unwrap().services.contains_key(&key)
        });
        assert_eq!(has_service, [true, false]);
    }

    #[test]
    fn client_receives_only_the_imports_it_is_interested_in() {
        let shop = Interest {
            namespaces: ["shop".parse().unwrap()].into(),
            ..Interest::default()
        };
        let series = [
            snapshot(1, &["shop/a", "shop/b", "pay/c"]),
            snapshot(2, &["shop/b", "pay/c", "pay/d"]),
            snapshot(3, &["shop/b", "shop/e"]),
        ];
        for (interest, kept) in [(Interest::default(), ""), (shop, "shop/")] {
            let mut batch = SnapshotBatch::new(series[0].cluster.clone());
            let mut last: Option<&Snapshot> = None;
            for snapshot in &series {
                let events = match last {
                    None => snapshot_events(snapshot, &interest),
                    Some(last) => snapshot_changes(last, snapshot, &interest),
                };
                let mut read = events
                    .iter()
                    .filter_map(|event| batch.take(event, expect_valid).unwrap());
                let mut expected = snapshot.clone();
                let imports = snapshot.imports.clone().into_iter();
                expected.imports = imports
                    .filter(|(key, _)| key.to_string().starts_with(kept))
                    .collect();
                assert_eq!(read.next().as_deref(), Some(&expected));
                assert!(read.next().is_none(), "one snapshot per batch");
                last = Some(snapshot);
            }
        }
    }
}
