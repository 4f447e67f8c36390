//! Gives each new flow a tunnel, as [`crate::choice`] decides.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::sync::{Notify, watch};
use tokio::time::timeout_at;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_daemon::Seams;
use tombolo_tunnel::limits::{DIAL_TIMEOUT, HEAD_START};
use tombolo_tunnel::{Transport, Tunnel};

use super::view::{Arrivals, LinkTunnels, View};
use crate::choice::{self, Candidate, Occupancy};
use crate::links::Prospect;

/// There is no tunnel to a cluster.
#[derive(Debug, thiserror::Error)]
#[error("no tunnel to {cluster}: {reason}")]
pub struct NoTunnel {
    /// The cluster.
    pub cluster: ClusterId,
    /// Why there is none.
    pub reason: String,
}

/// What a new flow needs.
#[derive(Clone, Copy)]
pub struct Request<'r> {
    /// The cluster at the other end of the tunnel.
    pub cluster: &'r ClusterId,
    /// The protocol of the flow.
    pub protocol: Protocol,
    /// The ids of the tunnels that it has tried.
    pub tried: &'r BTreeSet<u64>,
    /// How long it waits for a tunnel that was lost.
    pub wait: Duration,
    /// Runs when it begins to wait for a further tunnel of a link that works.
    pub on_delay: &'r (dyn Fn() + Sync),
}

/// The tunnels of a process. Clones share them.
#[derive(Debug, Clone)]
pub struct Pool {
    pub(super) views: watch::Sender<Arc<View>>,
    /// Wakes the dialler.
    pub(super) shortage: Arc<Notify>,
    pub(super) seams: Seams,
}

/// The best tunnel now, and how long a flow waits for a better one.
struct Choice<'v> {
    tunnel: Option<&'v Tunnel>,
    wait: Duration,
}

/// Counts a flow that waits.
struct Waiter(Arc<Arrivals>);

impl Pool {
    /// It is empty until a [`crate::Dialler`] runs.
    #[must_use]
    pub fn new(seams: Seams) -> Self {
        Self {
            views: watch::Sender::default(),
            shortage: Arc::default(),
            seams,
        }
    }

    /// The newest view.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.views.borrow())
    }

    /// The best tunnel for a new flow. Cancel-safe.
    ///
    /// # Errors
    /// [`NoTunnel`] has the state of the link.
    pub async fn next(&self, request: Request<'_>) -> Result<Tunnel, NoTunnel> {
        let mut views = self.views.subscribe();
        let began = self.seams.clock.now();
        let mut waiter: Option<Waiter> = None;

        loop {
            let view = Arc::clone(&views.borrow_and_update());
            let link = view.clusters.get(request.cluster);
            let choice = match link {
                Some(link) => self.choose(&view, link, request, waiter.is_some()),
                None => Choice {
                    tunnel: None,
                    wait: request.wait,
                },
            };

            let until = began + choice.wait;
            if choice.wait.is_zero() || self.seams.clock.now() >= until {
                return choice
                    .tunnel
                    .cloned()
                    .ok_or_else(|| no_tunnel(link, request.cluster));
            }

            if let Some(link) = link.filter(|_| waiter.is_none()) {
                waiter = Some(Waiter::new(&link.arrivals));
                self.shortage.notify_one();
                if choice.tunnel.is_some() {
                    (request.on_delay)();
                }
            }

            // The next pass looks at the time. `self` holds the sender.
            drop(timeout_at(until, views.changed()).await);
        }
    }

    /// A tunnel for a flow that the replicas in `asked` have not connected. None if `cluster` has no other.
    #[must_use]
    pub fn other_replica(&self, cluster: &ClusterId, asked: &BTreeSet<u64>) -> Option<Tunnel> {
        let view = self.view();
        let link = view.clusters.get(cluster)?;

        let others = link
            .tunnels
            .iter()
            .take(link.offer.preferred)
            .filter(|tunnel| !asked.contains(&tunnel.replica()) && !tunnel.is_full());
        let others = self.without_failing(link, others.collect());
        others
            .into_iter()
            .min_by_key(|tunnel| tunnel.own_flows())
            .cloned()
    }

    /// Whether one of these replicas of `cluster` has connected a flow `since` then.
    #[must_use]
    pub fn has_connected(&self, cluster: &ClusterId, replicas: &BTreeSet<u64>, since: Instant) -> bool {
        self.view().clusters.get(cluster).is_some_and(|link| {
            let results = link.arrivals.replicas.lock();
            replicas
                .iter()
                .any(|replica| results.has_connected(*replica, since))
        })
    }

    /// The peer of `tunnel` has connected a flow, which the replicas in `failed` had got before.
    pub fn on_connected(&self, tunnel: &Tunnel, failed: &BTreeSet<u64>) {
        let view = self.view();
        let Some(link) = view.clusters.get(tunnel.cluster()) else {
            return;
        };

        let now = self.seams.clock.now().into_std();
        let mut results = link.arrivals.replicas.lock();
        for other in failed {
            results.on_failure(*other, now);
        }
        results.on_success(tunnel.replica(), now);
    }

    /// Leaves out the tunnels to replicas that do not reach the pods, unless no other remains.
    fn without_failing<'t>(&self, link: &LinkTunnels, mut tunnels: Vec<&'t Tunnel>) -> Vec<&'t Tunnel> {
        let now = self.seams.clock.now().into_std();
        let results = link.arrivals.replicas.lock();
        let works = |tunnel: &&Tunnel| !results.is_avoided(tunnel.replica(), now);

        if tunnels.iter().any(works) {
            tunnels.retain(works);
        }
        tunnels
    }

    fn choose<'v>(
        &self,
        view: &View,
        link: &'v LinkTunnels,
        request: Request<'_>,
        has_waited: bool,
    ) -> Choice<'v> {
        let is_new = |tunnel: &&Tunnel| !request.tried.contains(&tunnel.id());
        if request.protocol == Protocol::Udp {
            link.arrivals.has_datagrams.store(true, Ordering::Relaxed);

            if let Some(choice) = choose_for_datagrams(link, is_new) {
                return choice;
            }
        }

        let preferred = &link.tunnels[..link.offer.preferred.min(link.tunnels.len())];
        let open: usize = preferred.iter().map(Tunnel::own_flows).sum();
        let occupancy = Occupancy {
            tunnels: link.offer.size,
            flows: open + link.arrivals.waiting.load(Ordering::Relaxed) + usize::from(!has_waited),
        };
        link.arrivals.peak.fetch_max(occupancy.flows, Ordering::Relaxed);

        let limit = link.offer.limit;
        let is_short = link.offer.can_grow && occupancy.tunnels < limit.wanted(occupancy.flows);
        if is_short && !has_waited {
            self.shortage.notify_one();
        }

        let with_room: Vec<&Tunnel> = preferred
            .iter()
            .filter(is_new)
            .filter(|tunnel| !tunnel.is_full())
            .collect();
        let with_room = self.without_failing(link, with_room);
        let candidates: Vec<Candidate> = with_room.iter().map(|tunnel| candidate(tunnel)).collect();
        let turn = link.arrivals.count.fetch_add(1, Ordering::Relaxed);
        let Some(best) = choice::choose(&candidates, turn) else {
            return self.choose_last_resort(link, request, occupancy);
        };

        let waits = is_short
            && choice::should_wait(limit, occupancy, candidates[best])
            && !choice::is_failing_over(view.links.values());
        Choice {
            tunnel: Some(with_room[best]),
            wait: if waits { limit.wait() } else { Duration::ZERO },
        }
    }

    /// The best tunnels are full, were tried, or do not exist.
    fn choose_last_resort<'v>(
        &self,
        link: &'v LinkTunnels,
        request: Request<'_>,
        occupancy: Occupancy,
    ) -> Choice<'v> {
        let untried = link
            .tunnels
            .iter()
            .filter(|tunnel| !request.tried.contains(&tunnel.id()));
        let tunnel = untried.min_by_key(|tunnel| tunnel.is_full());

        let is_refused = tunnel.is_none() && link.tunnels.iter().any(Tunnel::is_usable);
        if is_refused && !link.arrivals.is_refused.swap(true, Ordering::Relaxed) {
            self.shortage.notify_one();
        }

        let can_grow = occupancy.tunnels < link.offer.limit.wanted(occupancy.flows);
        let wait = match (tunnel, link.offer.prospect) {
            (Some(tunnel), _) if tunnel.is_full() && can_grow => DIAL_TIMEOUT,
            (Some(_), _) => Duration::ZERO,
            (None, Prospect::FirstDial) => DIAL_TIMEOUT,
            (None, Prospect::Unreachable) if request.tried.is_empty() => Duration::ZERO,
            (None, Prospect::Redial | Prospect::Unreachable) => request.wait,
        };
        Choice { tunnel, wait }
    }
}

/// The QUIC tunnel of a link whose other flows take TCP. None: a UDP flow chooses like these.
fn choose_for_datagrams(link: &LinkTunnels, is_new: impl Fn(&&Tunnel) -> bool) -> Option<Choice<'_>> {
    let best = link.tunnels.iter().find(&is_new);
    best.filter(|best| best.transport() == Transport::H2)?;

    let is_quic = |tunnel: &&Tunnel| tunnel.transport() == Transport::Quic && !tunnel.is_silent();
    match link.tunnels.iter().filter(is_quic).find(is_new) {
        Some(tunnel) => Some(Choice {
            tunnel: Some(tunnel),
            wait: Duration::ZERO,
        }),
        // The flow cannot move later, so it waits also for a lost packet of the handshake.
        None => link.offer.expects_quic.then(|| Choice {
            tunnel: best,
            wait: link.offer.limit.wait() + HEAD_START,
        }),
    }
}

fn candidate(tunnel: &Tunnel) -> Candidate {
    Candidate {
        replica: tunnel.replica(),
        flows: tunnel.own_flows(),
        is_busy: tunnel.is_busy(),
    }
}

fn no_tunnel(link: Option<&LinkTunnels>, cluster: &ClusterId) -> NoTunnel {
    let reason = match link.map(|link| link.report.reason.as_str()) {
        None => "the cluster is not a member of the clusterset",
        Some("") => "no gateway accepts the flow",
        Some(reason) => reason,
    };

    NoTunnel {
        cluster: cluster.clone(),
        reason: reason.to_owned(),
    }
}

impl Waiter {
    fn new(arrivals: &Arc<Arrivals>) -> Self {
        arrivals.waiting.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(arrivals))
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

impl fmt::Debug for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request")
            .field("cluster", self.cluster)
            .finish_non_exhaustive()
    }
}
