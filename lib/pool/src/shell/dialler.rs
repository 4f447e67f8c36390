//! Runs [`crate::links`]: dials tunnels, receives their events, and publishes the view.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use tokio::sync::{broadcast, mpsc};
use tokio::task::{JoinError, JoinSet};
use tombolo_clusterset::ClusterId;
use tombolo_daemon::seam::clock::at;
use tombolo_tunnel::{DialError, Endpoint, ResetReason, Tunnel, TunnelEvent};
use tracing::{debug, info};

use super::pool::Pool;
use super::view::{LinkTunnels, View};
use crate::links::{Action, Dial, LinkSettings, Links, PeerCluster, TunnelId, TunnelInfo, TunnelStatus};

/// Queue of events: two for each of 250 clusters. Their senders wait while it is full.
const EVENT_QUEUE: usize = 512;

/// How often open tunnels are checked for their flows, round trips and certificates.
const CHECK_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum Event {
    Dial(Dial, Result<Tunnel, DialError>),
    Tunnel(Tunnel, TunnelEvent),
}

/// What the owner of a dialler may want to count.
#[derive(Debug)]
pub enum Notice {
    /// A dial to this cluster has failed.
    DialFailure(ClusterId),
    /// This tunnel has closed.
    Closure(Tunnel),
}

/// Keeps the tunnels of a [`Pool`]. They stay open when it is dropped.
///
/// Call [`Dialler::update`] after [`Dialler::changed`], and after each other method that takes `&mut self`.
#[derive(Debug)]
pub struct Dialler {
    pool: Pool,
    endpoint: Endpoint,
    links: Links,
    tunnels: BTreeMap<TunnelId, Tunnel>,
    sender: mpsc::Sender<Event>,
    events: mpsc::Receiver<Event>,
    tasks: JoinSet<()>,
    rng: StdRng,
    update_at: Option<Instant>,
}

impl Dialler {
    /// No targets yet.
    #[must_use]
    pub fn new(pool: Pool, endpoint: Endpoint, settings: LinkSettings) -> Self {
        let (sender, events) = mpsc::channel(EVENT_QUEUE);

        Self {
            rng: pool.seams.entropy.rng(),
            pool,
            endpoint,
            links: Links::new(settings),
            tunnels: BTreeMap::new(),
            sender,
            events,
            tasks: JoinSet::new(),
            update_at: None,
        }
    }

    /// All open tunnels, also the retired ones.
    pub fn tunnels(&self) -> impl Iterator<Item = &Tunnel> {
        self.tunnels.values()
    }

    /// Sets the clusters and their gateways. The tunnels to other clusters are closed.
    pub fn set_targets(&mut self, targets: &BTreeMap<ClusterId, PeerCluster>) {
        let actions = self.links.set_targets(targets, self.now());
        self.act(actions);
    }

    /// Adds a tunnel that a gateway of another cluster has dialled.
    pub fn add_inbound(&mut self, tunnel: &Tunnel) {
        let info = self.add(tunnel);
        self.links.on_inbound(tunnel.cluster(), info, self.now());
    }

    /// Resolves when an update is due. Cancel-safe.
    ///
    /// # Errors
    /// A task has panicked.
    pub async fn changed(&mut self) -> Result<Vec<Notice>, JoinError> {
        let mut events = Vec::new();

        loop {
            tokio::select! {
                Some(ended) = self.tasks.join_next() => ended?,
                _ = self.events.recv_many(&mut events, EVENT_QUEUE) => break,
                () = self.pool.shortage.notified() => break,
                () = at(self.update_at.map(Into::into)) => break,
            }
        }

        Ok(events
            .into_iter()
            .filter_map(|event| self.on_event(event))
            .collect())
    }

    /// Dials and retires what is due, and publishes the result.
    pub fn update(&mut self) -> Arc<View> {
        let now = self.now();
        let old = self.pool.view();
        self.sample(&old, now);

        let actions = self.links.poll(now);
        self.act(actions);

        let check_at = (!self.tunnels.is_empty()).then(|| now + CHECK_EVERY);
        self.update_at = self.links.deadline(now).into_iter().chain(check_at).min();

        let view = Arc::new(self.view(&old));
        // Waiting flows ask for updates, so only a change may wake them.
        self.pool.views.send_if_modified(|current| {
            *current = Arc::clone(&view);
            !offers(&old).eq(offers(&view))
        });
        view
    }

    fn now(&self) -> Instant {
        self.pool.seams.clock.now().into_std()
    }

    fn sample(&mut self, view: &View, now: Instant) {
        let mut own: BTreeMap<&ClusterId, usize> = BTreeMap::new();
        for tunnel in self.tunnels.values() {
            tunnel.set_cadence(self.links.cadence(tunnel.cluster()));
            self.links
                .on_status(tunnel.cluster(), tunnel.id(), status(tunnel));
            self.links
                .on_demand(tunnel.cluster(), tunnel.id(), tunnel.peer_demand());
            *own.entry(tunnel.cluster()).or_default() += tunnel.own_flows();
        }

        for (cluster, link) in &view.clusters {
            let open = own.get(cluster).copied().unwrap_or_default();
            self.links.on_usage(cluster, link.arrivals.take_usage(open), now);
        }
    }

    fn view(&self, old: &View) -> View {
        let clusters = self.links.reports().into_iter().filter_map(|(id, report)| {
            let offer = self.links.offer(&id)?;
            let tunnels = offer
                .tunnels
                .iter()
                .filter_map(|id| self.tunnels.get(id).cloned());
            let arrivals = old.clusters.get(&id).map(|link| Arc::clone(&link.arrivals));

            let link = LinkTunnels {
                report,
                addresses: self.links.addresses(&id),
                tunnels: tunnels.collect(),
                offer,
                arrivals: arrivals.unwrap_or_default(),
            };
            Some((id, link))
        });

        View {
            links: Arc::new(self.links.links()),
            clusters: clusters.collect(),
        }
    }

    fn on_event(&mut self, event: Event) -> Option<Notice> {
        let now = self.now();

        match event {
            Event::Dial(dial, Ok(tunnel)) => {
                let info = self.add(&tunnel);
                let actions = self.links.on_dialled(&dial, info, now);
                self.act(actions);
            }
            Event::Dial(dial, Err(error)) => {
                debug!(cluster = %dial.cluster, address = %dial.address, %error, "dial failed");
                self.links
                    .on_dial_failed(&dial, error.to_string(), now, &mut self.rng);
                // A link works without UDP.
                return (!dial.is_for_datagrams).then_some(Notice::DialFailure(dial.cluster));
            }
            Event::Tunnel(tunnel, TunnelEvent::Closed { reason }) => {
                self.tunnels.remove(&tunnel.id());
                self.links
                    .on_closed(tunnel.cluster(), tunnel.id(), &reason, now, &mut self.rng);
                return Some(Notice::Closure(tunnel));
            }
            Event::Tunnel(tunnel, TunnelEvent::GoingAway { .. }) => {
                self.links.on_going_away(tunnel.cluster(), tunnel.id());
            }
            // The next update reads the state of each tunnel.
            Event::Tunnel(
                _,
                TunnelEvent::DemandChanged | TunnelEvent::HealthChanged | TunnelEvent::Pong { .. },
            ) => {}
        }

        None
    }

    fn add(&mut self, tunnel: &Tunnel) -> TunnelInfo {
        self.tunnels.insert(tunnel.id(), tunnel.clone());
        self.tasks.spawn(forward_events(
            tunnel.clone(),
            tunnel.events(),
            self.sender.clone(),
        ));

        let remote = tunnel.remote_addr();
        TunnelInfo {
            id: tunnel.id(),
            transport: tunnel.transport(),
            // Dual-stack sockets return IPv4-mapped addresses.
            remote: SocketAddr::new(remote.ip().to_canonical(), remote.port()),
            replica: tunnel.replica(),
            health: tunnel.health(),
        }
    }

    fn act(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Dial(dial) => {
                    self.tasks
                        .spawn(run_dial(self.endpoint.clone(), dial, self.sender.clone()));
                }
                Action::Retire { tunnel, reason } => {
                    if let Some(tunnel) = self.tunnels.get(&tunnel) {
                        debug!(cluster = %tunnel.cluster(), tunnel = tunnel.id(), reason, "tunnel retired");
                        tunnel.retire(reason);
                    }
                }
                Action::Demand { tunnel, demand } => {
                    if let Some(tunnel) = self.tunnels.get(&tunnel) {
                        tunnel.demand(demand);
                    }
                }
                Action::Close { tunnel, reason } => {
                    if let Some(tunnel) = self.tunnels.remove(&tunnel) {
                        info!(cluster = %tunnel.cluster(), tunnel = tunnel.id(), flows = tunnel.open_flows(), reason, "tunnel closed");
                        tunnel.close_as(ResetReason::Untrusted, reason);
                    }
                }
            }
        }
    }
}

/// What waiting flows depend on.
fn offers(view: &View) -> impl Iterator<Item = impl PartialEq> {
    view.clusters
        .iter()
        .map(|(id, link)| (id, &link.offer, link.report.state))
}

fn status(tunnel: &Tunnel) -> TunnelStatus {
    TunnelStatus {
        health: tunnel.health(),
        flows: tunnel.open_flows(),
        is_outdated: tunnel.is_outdated(),
    }
}

async fn run_dial(endpoint: Endpoint, dial: Dial, events: mpsc::Sender<Event>) {
    let result = endpoint.dial(dial.address, &dial.cluster, dial.transport).await;
    // An error means that the process is stopping.
    drop(events.send(Event::Dial(dial, result)).await);
}

/// Forwards the events of a tunnel until it is closed.
async fn forward_events(
    tunnel: Tunnel,
    mut received: broadcast::Receiver<TunnelEvent>,
    events: mpsc::Sender<Event>,
) {
    let mut is_offered = true;

    loop {
        // The event can have been sent before the subscription.
        let has_left = is_offered && !tunnel.is_usable();
        is_offered &= !has_left;

        let event = tokio::select! {
            biased;
            reason = tunnel.closed() => TunnelEvent::Closed { reason },
            () = std::future::ready(()), if has_left => TunnelEvent::GoingAway { reason: Arc::from("") },
            event = received.recv() => match event {
                Ok(TunnelEvent::Pong { .. }) => continue,
                Ok(event) => event,
                // Events were missed. `tunnel` holds the sender, so there is no other error.
                Err(_) => TunnelEvent::HealthChanged,
            },
        };

        let is_closed = matches!(event, TunnelEvent::Closed { .. });
        if events.send(Event::Tunnel(tunnel.clone(), event)).await.is_err() || is_closed {
            return;
        }
    }
}
