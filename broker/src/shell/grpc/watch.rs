//! One watch stream. It sends the full state or the missed changes first, and then each change that this broker
//! applies.

use std::collections::BTreeSet;
use std::iter::{once, once_with};
use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tombolo_clusterset::ClusterId;
use tombolo_trust::CertificateDer;
use tombolo_wire::v1;
use tombolo_wire::v1::watch_event::Event;
use tonic::Status;

use super::{Broker, check_chain};
use crate::limits::WATCHER_SEND_TIMEOUT;
use crate::send_rate;
use crate::shell::metrics::GaugeGuard;
use crate::state::{EntryKey, State};
use crate::watch_events::{EntryValue, all_keys, missed_changes};
use crate::watch_log::CatchUp;

/// Events go to the connection in groups of about this many bytes. One group waits for a slow watcher, and later changes of
/// an entry are combined.
const GROUP_BYTES: usize = 32 * 1024;

/// Key for counting watch streams: the cluster, or None for all operators.
pub(super) type Watcher = Option<ClusterId>;

/// Who watches, and what must stay valid for the stream to continue.
#[derive(Debug)]
pub(super) enum Authorization {
    /// A cluster's agent. The stream ends if the cluster leaves or joins again, because a new membership has another
    /// certificate.
    Member {
        /// The cluster.
        cluster: ClusterId,
        /// Log index of its join.
        joined: u64,
    },
    /// An operator. The stream ends if this certificate chain is no longer accepted.
    Operator(Arc<[CertificateDer<'static>]>),
}

pub(super) type Events = BoxStream<'static, Result<v1::WatchEvent, Status>>;

type EventGroup = Vec<Result<v1::WatchEvent, Status>>;

/// Starts the watch that `request` asks for.
pub(super) fn watch(
    broker: &Arc<Broker>,
    authorization: Authorization,
    request: v1::WatchRequest,
) -> Result<Events, Status> {
    let watcher = match &authorization {
        Authorization::Member { cluster, .. } => Some(cluster.clone()),
        Authorization::Operator(_) => None,
    };
    let place = broker.watchers.admit(watcher.clone()).map_err(|full| {
        Status::resource_exhausted(format!(
            "watch streams of this broker: {full}; watch another broker"
        ))
    })?;
    authorization.check(broker)?;
    let (events, receiver) = event_channel();
    let broker = Arc::clone(broker);
    tokio::spawn(async move {
        let _place = place;
        let _counted = GaugeGuard::new(&broker.metrics.watchers);
        let shutdown = broker.shutdown.clone();
        let sender = EventSender {
            broker,
            events: events.clone(),
            watcher,
        };
        let ended = tokio::select! {
            () = shutdown.drain() => Err(Status::unavailable("this broker is stopping; watch another")),
            () = events.closed() => return,
            ended = sender.run(authorization, request.incarnation, request.revision) => ended,
        };
        if let Err(status) = ended {
            // The watcher may have disconnected.
            let _ = events.try_send(vec![Err(status)]);
        }
    });
    Ok(receiver)
}

/// Sends the full state once, for `Operator.View`.
pub(super) fn full_state(broker: &Arc<Broker>) -> Events {
    let (events, receiver) = event_channel();
    let sender = EventSender {
        broker: Arc::clone(broker),
        events,
        watcher: None,
    };
    tokio::spawn(async move {
        // The caller may have disconnected.
        let _ = sender.send_full_state().await;
    });
    receiver
}

/// It has room for one group, and for the error that ends the stream.
fn event_channel() -> (mpsc::Sender<EventGroup>, Events) {
    let (sender, receiver) = mpsc::channel(2);
    (
        sender,
        ReceiverStream::new(receiver).flat_map(stream::iter).boxed(),
    )
}

impl Authorization {
    fn check(&self, broker: &Broker) -> Result<(), Status> {
        match self {
            Self::Member { cluster, joined } => {
                let now = broker.read(|state| state.members.get(cluster).map(|member| member.joined));
                (now == Some(*joined))
                    .then_some(())
                    .ok_or_else(|| not_a_member(cluster))
            }
            Self::Operator(chain) => check_chain(broker, chain),
        }
    }
}

pub(super) fn not_a_member(cluster: &ClusterId) -> Status {
    Status::permission_denied(format!(
        "cluster {cluster} is not a member of this clusterset any more; it left, was evicted or was replaced: join with a new token"
    ))
}

struct EventSender {
    broker: Arc<Broker>,
    events: mpsc::Sender<EventGroup>,
    watcher: Watcher,
}

/// The watcher has disconnected or reads too slowly.
struct WatcherGone;

impl EventSender {
    async fn run(self, authorization: Authorization, incarnation: u64, revision: u64) -> Result<(), Status> {
        let mut applied = self.broker.group.replica().applied();
        let mut ticker = tokio::time::interval(self.broker.group.timing().election_min);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut position = (incarnation, revision);
        let mut is_first = true;
        let mut sends = send_rate::NEW_WATCHER;
        loop {
            // The state is read when it can be sent, so that it is the newest.
            if self.until_room().await.is_err() {
                return Ok(());
            }
            // Mark the current index as seen before reading the state, so that no change is missed.
            applied.borrow_and_update();
            authorization.check(&self.broker)?;
            let (incarnation, revision) = position;
            let Ok(next) = self
                .send_changes(incarnation, revision, std::mem::take(&mut is_first))
                .await
            else {
                return Ok(());
            };
            position = next;
            let now = self.broker.seams.clock.now().into_std();
            sends.spend(now);
            let wait = sends.wait(now);
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
            tokio::select! {
                changed = applied.changed() => if changed.is_err() { return Ok(()) },
                // Also report regularly whether the state is fresh.
                _ = ticker.tick() => {}
            }
        }
    }

    /// Sends the changes after `position`, and returns the watcher's new position.
    async fn send_changes(
        &self,
        incarnation: u64,
        revision: u64,
        is_first: bool,
    ) -> Result<(u64, u64), WatcherGone> {
        let missed = self.broker.group.replica().read_changes(|state, changes| {
            if state.incarnation != incarnation {
                return None;
            }
            match missed_changes(state, changes, revision, is_first) {
                CatchUp::Compacted => None,
                CatchUp::Changes(keys) => Some((self.values(state, &keys), state.applied)),
            }
        });
        let Some((changed, applied)) = missed else {
            return self.send_full_state().await;
        };
        let base = (!is_first).then_some(revision);
        let events = changed.into_iter().map(|value| value.event_since(base, applied));
        let progress = once_with(|| Event::Progress(self.progress(incarnation, applied)));
        self.send(events.chain(progress)).await?;
        Ok((incarnation, applied))
    }

    async fn send_full_state(&self) -> Result<(u64, u64), WatcherGone> {
        let (incarnation, applied, all) = self.broker.read(|state| {
            (
                state.incarnation,
                state.applied,
                self.values(state, &all_keys(state)),
            )
        });
        let init = once(Event::Init(v1::WatchInit { incarnation }));
        let events = all.into_iter().map(|value| value.event(applied));
        let done = once_with(|| Event::InitDone(self.progress(incarnation, applied)));
        self.send(init.chain(events).chain(done)).await?;
        Ok((incarnation, applied))
    }

    fn values(&self, state: &State, keys: &BTreeSet<EntryKey>) -> Vec<EntryValue> {
        keys.iter()
            .filter_map(|key| EntryValue::of(state, key, self.watcher.as_ref()))
            .collect()
    }

    fn progress(&self, incarnation: u64, revision: u64) -> v1::WatchProgress {
        let fresh = self.broker.group.is_fresh(self.broker.seams.clock.now());
        v1::WatchProgress {
            incarnation,
            revision,
            fresh,
            unix_ms: self.broker.unix_ms(),
        }
    }

    async fn send(&self, mut events: impl Iterator<Item = Event>) -> Result<(), WatcherGone> {
        loop {
            let mut group = Vec::new();
            let mut bytes = 0;
            while bytes < GROUP_BYTES
                && let Some(event) = events.next()
            {
                let event = v1::WatchEvent { event: Some(event) };
                bytes += event.encoded_len();
                group.push(Ok(event));
            }
            if group.is_empty() {
                return Ok(());
            }

            self.until_room().await?;
            self.events.try_send(group).map_err(|_| WatcherGone)?;
        }
    }

    /// Waits until the connection has taken the last group.
    async fn until_room(&self) -> Result<(), WatcherGone> {
        match timeout(
            WATCHER_SEND_TIMEOUT,
            self.events.reserve_many(self.events.max_capacity()),
        )
        .await
        {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(WatcherGone),
        }
    }
}
