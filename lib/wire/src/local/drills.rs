//! The feed of the running drill. It ends a drill at its expiry, even without the agent.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{Stream, unfold};
use tokio::sync::watch;
use tokio::time::Instant;
use tombolo_clusterset::operations::drill::Drill;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::{Clock, at};
use tracing::warn;

use super::subscription::{Event, TaskGuard, follow};
use super::{AgentConnection, Interest};
use crate::v1;

/// A running drill. Each process times it with its own monotonic clock, from the moment it received it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningDrill {
    /// The drill.
    pub drill: Drill,
    /// Start of the drill on the clock of this process.
    pub began: Instant,
    /// Whether this process sends the traffic of the drill if it comes from this cluster. Only one of several gateways or sidecars
    /// does.
    pub sends_traffic: bool,
}

impl RunningDrill {
    /// Time since the start.
    #[must_use]
    pub fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.began)
    }

    /// Whether the drill has expired.
    #[must_use]
    pub fn is_over(&self, now: Instant) -> bool {
        self.age(now) >= self.drill.total()
    }

    /// When the failure next begins or ends.
    #[must_use]
    pub fn next_change(&self, now: Instant) -> Option<Instant> {
        let begins = self.began + self.drill.baseline;
        [begins, begins + self.drill.duration]
            .into_iter()
            .find(|at| *at > now)
    }
}

/// Follows the running drill. A drill ends at its expiry, even if the agent is not connected any more.
#[derive(Debug, Clone)]
pub struct DrillFeed {
    newest: watch::Receiver<Option<RunningDrill>>,
    _task: Arc<TaskGuard>,
}

impl DrillFeed {
    /// Subscribes to the agent. Must be called inside a tokio runtime.
    #[must_use]
    pub fn start(agent: &AgentConnection, seams: Seams) -> Self {
        Self::subscribe(agent, v1::WatchDrillsRequest::default(), seams)
    }

    /// Like [`Self::start`], for a sidecar that may call the services of `interest`. It also gets drills that inject faults into HTTP
    /// requests.
    #[must_use]
    pub fn with_http_faults(agent: &AgentConnection, interest: &Interest, seams: Seams) -> Self {
        let request = v1::WatchDrillsRequest {
            http_faults: true,
            namespaces: interest.namespaces.iter().map(ToString::to_string).collect(),
            services: interest.services.iter().map(Into::into).collect(),
        };
        Self::subscribe(agent, request, seams)
    }

    fn subscribe(agent: &AgentConnection, request: v1::WatchDrillsRequest, seams: Seams) -> Self {
        let (sender, newest) = watch::channel(None);
        let client = agent.client();
        let clock = seams.clock.clone();
        let task = tokio::spawn(async move {
            let open = || {
                let mut client = client.clone();
                let request = request.clone();
                async move { client.watch_drills(request).await }
            };
            let take = |event| {
                // Losing the stream does not end the drill; the expiry timer below does.
                if let Event::Message(update) = event {
                    sender.send_if_modified(|running| replace(running, running_drill(&update, clock.now())));
                }
                true
            };
            tokio::select! {
                () = follow("drills", seams, open, take) => {}
                () = expire(&sender) => {}
            }
        });
        Self {
            newest,
            _task: Arc::new(TaskGuard::new(&task)),
        }
    }

    /// A feed whose values come from `newest`, for tests of the roles.
    #[must_use]
    pub fn from_receiver(newest: watch::Receiver<Option<RunningDrill>>) -> Self {
        let idle = tokio::spawn(async {});
        Self {
            newest,
            _task: Arc::new(TaskGuard::new(&idle)),
        }
    }

    /// The running drill.
    #[must_use]
    pub fn current(&self) -> Option<RunningDrill> {
        self.newest.borrow().clone()
    }

    /// A receiver for all later states.
    #[must_use]
    pub fn receiver(&self) -> watch::Receiver<Option<RunningDrill>> {
        self.newest.clone()
    }
}

/// The stream of updates for one client: first the current state, then each change. `sends_traffic` decides whether the client
/// sends the traffic of a drill. None hides the drill from it.
pub fn drill_stream(
    mut drill: watch::Receiver<Option<RunningDrill>>,
    clock: Arc<dyn Clock>,
    sends_traffic: impl Fn(&Drill) -> Option<bool>,
) -> impl Stream<Item = v1::DrillsUpdate> {
    drill.mark_changed();
    unfold(
        (drill, clock, sends_traffic),
        |(mut drill, clock, sends_traffic)| async move {
            drill.changed().await.ok()?;
            let running = drill.borrow_and_update().clone();
            let update = running.and_then(|running| {
                let sends_traffic = sends_traffic(&running.drill)? && running.sends_traffic;
                Some(v1::DrillsUpdate {
                    drill: Some((&running.drill).into()),
                    age_ms: u64::try_from(running.age(clock.now()).as_millis()).unwrap_or(u64::MAX),
                    sent_elsewhere: !sends_traffic,
                })
            });
            Some((update.unwrap_or_default(), (drill, clock, sends_traffic)))
        },
    )
}

/// The drill of an update. None if it is invalid or has expired.
fn running_drill(update: &v1::DrillsUpdate, now: Instant) -> Option<RunningDrill> {
    let drill = match Drill::try_from(update.drill.as_ref()?) {
        Ok(drill) => drill,
        Err(invalid) => {
            warn!(%invalid, "ignored an invalid drill from the agent");
            return None;
        }
    };
    let age = Duration::from_millis(update.age_ms);
    let running = RunningDrill {
        drill,
        began: now.checked_sub(age).unwrap_or(now),
        sends_traffic: !update.sent_elsewhere,
    };
    (age < running.drill.total()).then_some(running)
}

/// Replaces the running drill by `next`. If it is the same drill, its original start time is kept, so that a reconnect cannot
/// prolong it.
fn replace(running: &mut Option<RunningDrill>, next: Option<RunningDrill>) -> bool {
    let same = match (&*running, &next) {
        (Some(running), Some(next)) => running.drill == next.drill,
        (None, None) => true,
        _ => false,
    };
    if !same {
        *running = next;
    }
    !same
}

/// Ends each drill at its expiry, as long as the feed exists.
async fn expire(sender: &watch::Sender<Option<RunningDrill>>) {
    let mut changes = sender.subscribe();
    loop {
        let ends = changes
            .borrow_and_update()
            .as_ref()
            .map(|running| running.began + running.drill.total());
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = at(ends) => {
                sender.send_if_modified(|running| running.take().is_some());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};
    use tombolo_clusterset::ClusterId;
    use tombolo_clusterset::operations::drill::{DrillId, DrillKind};
    use tombolo_daemon::seam::clock::HostClock;

    use super::*;

    fn running(began: Instant) -> RunningDrill {
        let cluster = |id| ClusterId::parse(id).expect("an id");
        let second = Duration::from_secs(1);
        RunningDrill {
            drill: Drill {
                id: DrillId(1),
                kind: DrillKind::ClusterDown,
                target: cluster("west"),
                from: cluster("east"),
                service: "shop/checkout".parse().expect("a service"),
                port: None,
                http_get: None,
                rate_per_second: 10,
                baseline: 2 * second,
                duration: 3 * second,
                recovery: second,
                real: false,
            },
            began,
            sends_traffic: true,
        }
    }

    #[test]
    fn a_client_gets_only_the_drills_and_the_traffic_that_are_its_own() {
        for (agent, client, expected) in [
            (true, Some(true), Some(true)),
            (true, Some(false), Some(false)),
            (false, Some(true), Some(false)),
            (true, None, None),
            (false, None, None),
        ] {
            let mut drill = running(Instant::now());
            drill.sends_traffic = agent;
            let (_sender, receiver) = watch::channel(Some(drill));
            let mut updates = Box::pin(drill_stream(receiver, Arc::new(HostClock), move |_| client));
            let update = updates
                .next()
                .now_or_never()
                .flatten()
                .expect("the current state");
            let sends = update.drill.is_some().then_some(!update.sent_elsewhere);
            assert_eq!(sends, expected, "agent {agent}, client {client:?}");
        }
    }

    #[test]
    fn next_change_is_the_start_or_end_of_the_failure() {
        let second = Duration::from_secs(1);
        let began = Instant::now();
        let running = running(began);
        for (at, next) in [(0, Some(2)), (2, Some(5)), (4, Some(5)), (5, None), (6, None)] {
            let next = next.map(|next| began + second * next);
            assert_eq!(running.next_change(began + second * at), next, "after {at} s");
        }
    }
}
