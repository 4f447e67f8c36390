//! Runs [`crate::links`]: dials tunnels, receives their events, and publishes the links.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::task::JoinSet;
use tombolo_clusterset::ClusterId;
use tombolo_daemon::seam::clock::at;
use tombolo_daemon::supervise::TaskResult;
use tombolo_proxy::upstream::Links;
use tombolo_tunnel::{Endpoint, TransportChoice, Tunnel, TunnelEvent};
use tracing::{debug, info};

use super::context::{Context, LinkView};
use crate::links::{Action, Links as LinkTable, TunnelId, TunnelInfo};

/// Queue of tunnel events: a fifth of a second with 250 tunnels and ten answers a second each.
const EVENT_QUEUE: usize = 512;

/// Queue of tunnels that peers dialled: 250 clusters at once.
pub(super) const INBOUND_QUEUE: usize = 256;

/// How often tunnels are checked for old certificates. Certificates are renewed hours before they expire.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How often changes of only the RTT are published. RTTs order the candidates for a flow. Publishing 250 links ten
/// times a second would keep readers busy.
const RTT_PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Ping answers within this time are processed together. 250 peers send 2,500 answers a second, and each check covers
/// all links. The delay is small compared with the 300 ms after which a link is suspect.
const PONG_BATCH_TIME: Duration = Duration::from_millis(20);

/// How long flows may continue in a tunnel that was replaced.
const RETIRED_TUNNEL_LIFETIME: Duration = Duration::from_secs(24 * 3600);

enum Event {
    Dialled(ClusterId, SocketAddr, Tunnel),
    DialFailed(ClusterId, SocketAddr, String),
    Tunnel(ClusterId, TunnelId, TunnelEvent),
}

/// The task that owns the links.
pub(super) struct Peers {
    pub(super) context: Arc<Context>,
    pub(super) endpoint: Endpoint,
    pub(super) transport: TransportChoice,
    /// Timeout of a dial. QUIC repeats its first packet at growing intervals (RFC 9002 §6.2), so a new dial finds a
    /// restarted gateway sooner than an old handshake.
    pub(super) dial_timeout: Duration,
    pub(super) links: LinkTable,
    pub(super) inbound: mpsc::Receiver<Tunnel>,
    /// Shared with the local server, which keeps running during a drain.
    pub(super) view: Arc<watch::Sender<Arc<LinkView>>>,
    /// The links of `view`, for the proxy.
    pub(super) links_changed: watch::Sender<Arc<Links>>,
}

struct Running {
    peers: Peers,
    tunnels: BTreeMap<TunnelId, Tunnel>,
    events: mpsc::Sender<Event>,
    tasks: JoinSet<()>,
    rng: StdRng,
    published: Instant,
    /// When to check the links next.
    wake: Option<Instant>,
}

impl Peers {
    /// Runs until the drain begins. Tunnels that are open then stay open for their flows.
    pub(super) async fn run(self) -> TaskResult {
        let (events, mut incoming) = mpsc::channel(EVENT_QUEUE);
        let context = Arc::clone(&self.context);
        let mut snapshots = context.snapshots.receiver();
        let rng = context.seams.entropy.rng();
        let mut running = Running {
            published: context.now(),
            peers: self,
            tunnels: BTreeMap::new(),
            events,
            tasks: JoinSet::new(),
            rng,
            wake: None,
        };
        let mut renewals = tokio::time::interval(RENEWAL_CHECK_INTERVAL);
        snapshots.mark_changed();
        loop {
            let due = at(running.wake.map(Into::into));
            let mut update_now = tokio::select! {
                () = context.shutdown.drain() => return Ok(()),
                changed = snapshots.changed() => {
                    changed?;
                    if let Some(snapshot) = snapshots.borrow_and_update().clone() {
                        let actions = running.peers.links.set_members(&snapshot, context.now());
                        running.act(actions);
                    }
                    true
                }
                Some(event) = incoming.recv() => running.on_event(event),
                Some(tunnel) = running.peers.inbound.recv() => running.on_inbound(tunnel),
                Some(ended) = running.tasks.join_next() => {
                    ended?;
                    false
                }
                _ = renewals.tick() => running.renew(),
                () = due => true,
            };
            // Process all waiting events before timeouts are checked, because this process may have been paused.
            while let Ok(event) = incoming.try_recv() {
                update_now |= running.on_event(event);
            }
            if update_now {
                running.update();
            } else {
                running.update_soon();
            }
        }
    }
}

impl Running {
    fn now(&self) -> Instant {
        self.peers.context.now()
    }

    /// Checks the links, runs the actions that are due, and publishes the result.
    fn update(&mut self) {
        let now = self.now();
        let actions = self.peers.links.poll(now);
        self.act(actions);
        self.publish();
        self.wake = self.peers.links.deadline(now);
    }

    /// Ping answers are frequent, so they are processed in batches.
    fn update_soon(&mut self) {
        let soon = self.now() + PONG_BATCH_TIME;
        self.wake = Some(self.wake.map_or(soon, |wake| wake.min(soon)));
    }

    /// Processes an event. Returns whether the links must be checked at once.
    fn on_event(&mut self, event: Event) -> bool {
        let now = self.now();
        match event {
            Event::Dialled(cluster, address, tunnel) => {
                let info = self.add_tunnel(&tunnel);
                let actions = self.peers.links.on_dialled(&cluster, address, info, now);
                self.act(actions);
            }
            Event::DialFailed(cluster, address, reason) => {
                debug!(%cluster, %address, reason, "dial failed");
                self.peers.context.metrics.dial_failed(&cluster);
                self.peers
                    .links
                    .on_dial_failed(&cluster, address, reason, now, &mut self.rng);
            }
            Event::Tunnel(cluster, tunnel, TunnelEvent::Pong { rtt }) => {
                self.peers.links.on_pong(&cluster, tunnel, rtt, now);
                return false;
            }
            Event::Tunnel(cluster, tunnel, TunnelEvent::GoingAway { .. }) => {
                self.peers.links.on_going_away(&cluster, tunnel, now);
            }
            Event::Tunnel(cluster, tunnel, TunnelEvent::Closed { reason }) => {
                self.tunnels.remove(&tunnel);
                self.peers
                    .links
                    .on_closed(&cluster, tunnel, &reason, now, &mut self.rng);
            }
        }
        true
    }

    fn on_inbound(&mut self, tunnel: Tunnel) -> bool {
        let info = self.add_tunnel(&tunnel);
        let cluster = tunnel.cluster().clone();
        let now = self.now();
        self.peers.links.on_inbound(&cluster, info, now);
        true
    }

    /// Registers a tunnel and receives its events.
    fn add_tunnel(&mut self, tunnel: &Tunnel) -> TunnelInfo {
        self.tunnels.insert(tunnel.id(), tunnel.clone());
        self.tasks
            .spawn(forward_events(tunnel.clone(), self.events.clone()));
        let snapshot = self.peers.context.snapshots.current();
        let view = snapshot
            .as_ref()
            .and_then(|snapshot| snapshot.clusters.get(tunnel.cluster()));
        let gateways = view.map(|view| view.gateways_for(&self.peers.context.site.network).to_vec());
        self.peers
            .endpoint
            .keep_direct(tunnel, gateways.unwrap_or_default());
        TunnelInfo {
            id: tunnel.id(),
            transport: tunnel.transport().as_str(),
            remote: canonical(tunnel.remote_addr()),
        }
    }

    fn act(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Dial { cluster, address } => {
                    let (endpoint, how) = (
                        self.peers.endpoint.clone(),
                        (self.peers.transport, self.peers.dial_timeout),
                    );
                    self.tasks
                        .spawn(dial(endpoint, how, cluster, address, self.events.clone()));
                }
                Action::Retire { tunnel, reason } => {
                    if let Some(tunnel) = self.tunnels.get(&tunnel) {
                        debug!(cluster = %tunnel.cluster(), tunnel = tunnel.id(), reason, "tunnel retired");
                        tunnel.go_away(reason, RETIRED_TUNNEL_LIFETIME);
                    }
                }
                Action::Close { tunnel, reason } => {
                    if let Some(tunnel) = self.tunnels.remove(&tunnel) {
                        info!(cluster = %tunnel.cluster(), tunnel = tunnel.id(), flows = tunnel.open_flows(), reason, "tunnel closed");
                        tunnel.close(reason);
                    }
                }
            }
        }
    }

    fn renew(&mut self) -> bool {
        let now = self.now();
        let mut any = false;
        for tunnel in self
            .tunnels
            .values()
            .filter(|tunnel| tunnel.is_usable() && tunnel.is_outdated())
        {
            self.peers.links.on_outdated(tunnel.cluster(), tunnel.id(), now);
            any = true;
        }
        any
    }

    /// Publishes the links if something else than an RTT changed, or after [`RTT_PUBLISH_INTERVAL`].
    fn publish(&mut self) {
        let now = self.now();
        let reports = self.peers.links.reports();
        let ids: BTreeMap<ClusterId, Vec<TunnelId>> = reports
            .keys()
            .map(|id| (id.clone(), self.peers.links.tunnels(id)))
            .collect();
        let old = self.peers.view.borrow().clone();
        let without_rtt = |report: &tombolo_wire::convert::LinkReport| {
            (
                report.state,
                report.transport.clone(),
                report.peer.clone(),
                report.reversed,
                report.reason.clone(),
            )
        };
        let same_reports = reports.len() == old.reports.len()
            && reports.iter().all(|(id, new)| {
                old.reports
                    .get(id)
                    .is_some_and(|old| without_rtt(old) == without_rtt(new))
            });
        let same_tunnels = ids.iter().all(|(id, new)| {
            let old = old.tunnels.get(id).map(Vec::as_slice).unwrap_or_default();
            old.iter().map(Tunnel::id).eq(new.iter().copied())
        });
        let rtt_due = now.saturating_duration_since(self.published) >= RTT_PUBLISH_INTERVAL;
        if same_reports && same_tunnels && !rtt_due {
            return;
        }
        self.published = now;
        let metrics = &self.peers.context.metrics;
        for (id, report) in &reports {
            let before = old.reports.get(id).map(|report| report.state);
            if before != Some(report.state) {
                info!(cluster = %id, state = ?report.state, peer = report.peer, reason = report.reason, "link changed");
            }
            metrics.link(id, report.state, report.rtt);
        }
        let gone: BTreeSet<&ClusterId> = old
            .reports
            .keys()
            .filter(|id| !reports.contains_key(*id))
            .collect();
        for id in gone {
            metrics.forget_link(id);
        }
        let tunnels = ids.into_iter().map(|(id, ids)| {
            (
                id,
                ids.iter()
                    .filter_map(|id| self.tunnels.get(id).cloned())
                    .collect(),
            )
        });
        let links = Arc::new(self.peers.links.links());
        let view = LinkView {
            links: Arc::clone(&links),
            tunnels: tunnels.collect(),
            reports,
        };
        // Publish the tunnels first, so that a flow that sees a link Up finds its tunnel.
        self.peers.view.send_replace(Arc::new(view));
        self.peers.links_changed.send_replace(links);
    }
}

/// Converts an IPv4-mapped IPv6 address, as dual-stack sockets return it, to IPv4.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

async fn dial(
    endpoint: Endpoint,
    (transport, limit): (TransportChoice, Duration),
    cluster: ClusterId,
    address: SocketAddr,
    events: mpsc::Sender<Event>,
) {
    let event = match tokio::time::timeout(limit, endpoint.dial(address, &cluster, transport)).await {
        Ok(Ok(tunnel)) => Event::Dialled(cluster, address, tunnel),
        Ok(Err(error)) => Event::DialFailed(cluster, address, error.to_string()),
        Err(_) => {
            let reason = format!(
                "no answer from {address} within {} ms; is it running, and does its firewall allow this?",
                limit.as_millis()
            );
            Event::DialFailed(cluster, address, reason)
        }
    };
    // An error means that the process is stopping.
    drop(events.send(event).await);
}

/// Forwards the events of a tunnel until it is closed.
async fn forward_events(tunnel: Tunnel, events: mpsc::Sender<Event>) {
    let mut received = tunnel.events();
    let (cluster, id) = (tunnel.cluster().clone(), tunnel.id());
    loop {
        let event = tokio::select! {
            biased;
            reason = tunnel.closed() => TunnelEvent::Closed { reason },
            event = received.recv() => match event {
                Ok(event) => event,
                // Missed ping answers are followed by others.
                Err(broadcast::error::RecvError::Lagged(_)) => continue,
                Err(broadcast::error::RecvError::Closed) => TunnelEvent::Closed { reason: Arc::from("the tunnel's task ended") },
            },
        };
        let is_closed = matches!(event, TunnelEvent::Closed { .. });
        if events
            .send(Event::Tunnel(cluster.clone(), id, event))
            .await
            .is_err()
            || is_closed
        {
            return;
        }
    }
}
