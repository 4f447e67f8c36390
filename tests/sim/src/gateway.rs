//! The gateway and the DNS server of a cluster. Only the tunnels are simulated; everything else is the product's code.

mod flows;
mod paths;
mod pods;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use tombolo_clusterset::balance::dispatch::Dispatch;
use tombolo_clusterset::{
    ClusterId, Drill, LinkState, Locality, ServiceKey, Snapshot, VerdictTracker, Verdicts,
};
use tombolo_dns::zone::{Zone, ZoneBuilder};
use tombolo_pool::links::{Dial, LinkSettings, Links, PeerCluster};
use tombolo_proxy::upstream::Attempt;
use tombolo_tunnel::monitor::Monitor;
use tombolo_wire::convert::SnapshotBatch;
use tombolo_wire::local::{Interest, snapshot_changes, snapshot_events};
use tombolo_wire::v1;

use crate::agent::drill_age;
use crate::environment::{Environment, Fact};
use crate::mutant::Mutant;
use crate::net::{Message, Node};
use crate::tunnels::{Packet, Tunnel};

/// Time limit of a dial.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// A replaced tunnel is closed after this time. In the product, it is closed after its last flow.
const REPLACED_TUNNEL_LIFE: Duration = Duration::from_secs(1);
/// How long a request waits for a new tunnel, as in the product.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of flows that one gateway opens at once.
const FLOWS_MAX: usize = 64;

/// The state of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlowState {
    /// Waiting for an answer.
    Pending,
    /// A backend has accepted it.
    Connected,
    /// No backend has accepted it.
    Failed,
}

/// The state of a request to another cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    /// Sent through this tunnel.
    Sent(u64),
    /// Waiting for a tunnel until this time.
    Waiting(Duration),
}

#[derive(Debug)]
struct Flow {
    service: ServiceKey,
    port: u16,
    hops: Vec<Attempt>,
    dispatch: Dispatch,
    /// Requests without an answer, by hop.
    requests: BTreeMap<usize, Request>,
    outcome: FlowState,
}

/// The gateway and the DNS server of one cluster.
#[derive(Debug)]
pub struct Gateway {
    number: usize,
    cluster: ClusterId,
    from: Locality,
    /// Whether the processes are running.
    pub is_up: bool,
    /// The current snapshot from the agent.
    pub snapshot: Option<Arc<Snapshot>>,
    batch: SnapshotBatch,
    base: Option<Arc<Snapshot>>,
    /// The links to other clusters.
    pub links: Links,
    tunnels: BTreeMap<u64, Tunnel>,
    /// When each cluster was last heard in a tunnel that has closed since.
    heard_in_closed: BTreeMap<ClusterId, Duration>,
    dials: BTreeMap<u64, (Dial, Duration)>,
    monitors: BTreeMap<ClusterId, Monitor>,
    flows: BTreeMap<u64, Flow>,
    counter: u64,
    sends_hostnames: bool,
    drill: Option<(Drill, Instant)>,
    tracker: VerdictTracker,
    verdicts: Verdicts,
    zones: ZoneBuilder,
    /// The zone of the DNS server.
    pub zone: Zone,
}

impl Gateway {
    /// Creates the running gateway of cluster `number`.
    #[must_use]
    pub fn new(number: usize, cluster: ClusterId, from: Locality) -> Self {
        let zones = ZoneBuilder::new(&[], 1);
        Self {
            number,
            from,
            is_up: true,
            snapshot: None,
            batch: SnapshotBatch::new(cluster.clone()),
            base: None,
            links: Links::new(LinkSettings::default()),
            tunnels: BTreeMap::new(),
            heard_in_closed: BTreeMap::new(),
            monitors: BTreeMap::new(),
            dials: BTreeMap::new(),
            flows: BTreeMap::new(),
            counter: 0,
            sends_hostnames: true,
            drill: None,
            tracker: VerdictTracker::default(),
            verdicts: Verdicts::default(),
            zone: zones.unloaded(),
            zones,
            cluster,
        }
    }

    /// Stops the processes.
    pub fn crash(&mut self, env: &mut Environment) {
        env.note(format_args!("gateway {} crashes", self.number));
        let counter = self.counter;
        *self = Self::new(self.number, self.cluster.clone(), self.from.clone());
        // Tunnel numbers are never reused, like QUIC connection IDs.
        self.counter = counter;
        self.is_up = false;
    }

    /// Starts the processes.
    pub fn start(&mut self, env: &mut Environment) {
        env.note(format_args!("gateway {} starts", self.number));
        self.is_up = true;
    }

    /// Receives the agent's current snapshot and drill.
    pub fn update(
        &mut self,
        newest: Option<&Arc<Snapshot>>,
        drill: Option<&(Drill, Instant)>,
        env: &mut Environment,
    ) {
        let Some(newest) = newest.filter(|_| self.is_up) else {
            // The agent is down. The gateway keeps its snapshot, and later receives a full one.
            self.base = None;
            return;
        };
        self.drill = drill.cloned();
        if self.base.as_ref().is_some_and(|base| Arc::ptr_eq(base, newest)) {
            return;
        }
        let everything = Interest::default();
        let events = match &self.base {
            Some(base) => snapshot_changes(base, newest, &everything),
            None => snapshot_events(newest, &everything),
        };
        self.base = Some(Arc::clone(newest));
        let left_out = |invalid| panic!("the snapshot from the agent is invalid: {invalid}");
        for event in events {
            let bytes = event.encode_to_vec();
            let Ok(event) = v1::SnapshotEvent::decode(bytes.as_slice()) else {
                return;
            };
            if let Ok(Some(snapshot)) = self.batch.take(&event, left_out) {
                self.use_snapshot(snapshot, env);
            }
        }
    }

    fn use_snapshot(&mut self, snapshot: Arc<Snapshot>, env: &mut Environment) {
        self.sends_hostnames = !env.has(Mutant::PodByAddress);
        let before = self.snapshot.replace(snapshot);
        if env.has(Mutant::StaleSnapshot) && self.counter % 5 == 4 && before.is_some() {
            self.report_snapshot(env);
            self.snapshot = before;
        }
        self.report_snapshot(env);
        let Some(snapshot) = self.snapshot.clone() else {
            return;
        };
        let actions = self
            .links
            .set_targets(&PeerCluster::members(&snapshot), env.instant());
        self.run_actions(actions, env);
        self.zone = self.zones.build(&snapshot, &self.verdicts);
    }

    fn report_snapshot(&self, env: &mut Environment) {
        if let Some(snapshot) = self.snapshot.clone() {
            env.facts.push(Fact::SnapshotUsed {
                cluster: self.number,
                snapshot,
            });
        }
    }

    /// Runs everything that is due.
    pub fn poll(&mut self, env: &mut Environment) {
        if !self.is_up {
            return;
        }
        let actions = self.links.poll(env.instant());
        self.run_actions(actions, env);
        self.poll_tunnels(env);
        self.poll_flows(env);
        let Some(snapshot) = self.snapshot.clone() else {
            return;
        };
        let verdicts = self
            .tracker
            .observe(env.instant(), &snapshot, &self.link_states());
        if !verdicts.has_same_verdicts(&self.verdicts) {
            env.note(format_args!("dns {} has new verdicts", self.number));
            self.verdicts = verdicts;
            if !env.has(Mutant::StaleZone) {
                self.zone = self.zones.build(&snapshot, &self.verdicts);
            }
        }
        if let Some((drill, since)) = &self.drill {
            let age = drill_age(drill, *since, env);
            let mut others = snapshot.clusters.keys();
            if drill.silences(&self.cluster, age) || others.any(|other| drill.cuts(&self.cluster, other, age))
            {
                env.facts.push(Fact::DrillActive {
                    cluster: self.number,
                    drill: drill.id.0,
                });
            }
        }
    }

    /// The state of each link.
    #[must_use]
    pub fn link_states(&self) -> BTreeMap<ClusterId, LinkState> {
        self.links
            .links()
            .into_iter()
            .map(|(id, link)| (id, link.state))
            .collect()
    }

    fn is_cut(&self, peer: &ClusterId, env: &Environment) -> bool {
        self.drill
            .as_ref()
            .is_some_and(|(drill, since)| drill.cuts(&self.cluster, peer, drill_age(drill, *since, env)))
    }

    fn send(&self, peer: usize, cluster: &ClusterId, packet: Packet, env: &mut Environment) {
        if !self.is_cut(cluster, env) {
            env.net.send(
                env.now,
                Node::Gateway(self.number),
                Node::Gateway(peer),
                Message::Tunnel(packet),
            );
        }
    }
}

fn number_of(gateway: SocketAddr) -> Option<usize> {
    match gateway.ip() {
        IpAddr::V4(address) => Some(usize::from(address.octets()[2])),
        IpAddr::V6(_) => None,
    }
}
