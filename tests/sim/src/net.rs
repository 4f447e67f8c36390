//! The simulated network.
//!
//! Datagrams carry Raft messages, tunnel packets and operator calls. They can be delayed, lost or reordered. Streams carry
//! gRPC messages in order; loss only delays them. A path can be cut in one direction.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use crate::raft::Rpc;
use crate::tunnels::Packet;

/// A process in the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Node {
    /// A broker, by ID.
    Broker(u64),
    /// An agent, by cluster number.
    Agent(usize),
    /// A gateway with its DNS server, by cluster number.
    Gateway(usize),
    /// The operator's CLI.
    Operator,
}

/// The content of a datagram.
#[derive(Debug, Clone)]
pub enum Message {
    /// A Raft message between brokers.
    Raft(Rpc),
    /// A proposal for the leader: an encoded batch of commands.
    Forward { proposal: u64, commands: bytes::Bytes },
    /// The log index and the encoded outcomes of a proposal. None if the receiver is not the leader.
    ForwardReply {
        proposal: u64,
        decided: Option<(u64, bytes::Bytes)>,
    },
    /// Clusters whose leases a follower asks the leader to renew.
    Renew {
        clusters: Vec<tombolo_clusterset::ClusterId>,
    },
    /// A packet between gateways.
    Tunnel(Packet),
    /// A call from the operator.
    Call { call: u64, commands: bytes::Bytes },
    /// The encoded outcomes of a call.
    Answer { call: u64, outcomes: bytes::Bytes },
}

/// The content of a stream. Messages are encoded as in `broker.proto`.
#[derive(Debug, Clone)]
pub enum Frame {
    /// A `PublishRequest`.
    PublishRequest(Vec<u8>),
    /// A `PublishReply`.
    PublishReply(Vec<u8>),
    /// A `WatchRequest`.
    WatchRequest(Vec<u8>),
    /// A `WatchEvent`.
    WatchEvent(Vec<u8>),
    /// An HTTP/2 PING. `true` is a request, `false` an answer.
    Ping(bool),
    /// The end of the stream. `superseded` if a newer publisher has replaced this one.
    End { superseded: bool },
}

/// An event in the network.
#[derive(Debug)]
pub enum Event {
    /// A datagram arrives.
    Datagram { from: Node, to: Node, message: Message },
    /// A node is polled.
    Wake(Node),
}

/// A lost packet of a stream is sent again after this time.
const RETRANSMIT: Duration = Duration::from_millis(200);

#[derive(Debug)]
struct Conn {
    ends: [Node; 2],
    queues: [VecDeque<(Duration, Frame)>; 2],
}

/// The network.
#[derive(Debug)]
pub struct Net {
    rng: StdRng,
    sequence: u64,
    events: BTreeMap<(Duration, u64), Event>,
    conns: BTreeMap<u64, Conn>,
    cut: BTreeSet<(Node, Node)>,
    /// Lost datagrams per thousand.
    pub loss: u32,
    /// Maximum extra delay. It reorders datagrams.
    pub jitter: Duration,
}

impl Net {
    /// Creates a network without faults.
    #[must_use]
    pub fn new(rng: StdRng) -> Self {
        Self {
            rng,
            sequence: 0,
            events: BTreeMap::new(),
            conns: BTreeMap::new(),
            cut: BTreeSet::new(),
            loss: 0,
            jitter: Duration::from_millis(1),
        }
    }

    /// Cuts or restores the path from `from` to `to`.
    pub fn set_cut(&mut self, from: Node, to: Node, is_cut: bool) {
        if is_cut {
            self.cut.insert((from, to));
        } else {
            self.cut.remove(&(from, to));
        }
    }

    /// Ends all faults.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.loss = 0;
        self.jitter = Duration::from_millis(1);
    }

    /// Whether the path from `from` to `to` is cut.
    #[must_use]
    pub fn is_cut(&self, from: Node, to: Node) -> bool {
        self.cut.contains(&(from, to))
    }

    fn push(&mut self, at: Duration, event: Event) {
        self.sequence += 1;
        self.events.insert((at, self.sequence), event);
    }

    fn delay(&mut self, from: Node, to: Node) -> Duration {
        let base = match (from, to) {
            (Node::Broker(_), Node::Broker(_)) => 800,
            (Node::Gateway(a), Node::Gateway(b)) => 4_000 + 3_000 * (a + b) as u64,
            _ => 5_000,
        };
        let jitter = u64::try_from(self.jitter.as_micros()).unwrap_or(u64::MAX).max(1);
        Duration::from_micros(base + self.rng.random_range(0..jitter))
    }

    /// Sends a datagram at `now`.
    pub fn send(&mut self, now: Duration, from: Node, to: Node, message: Message) {
        let lost = self.rng.random_range(0..1000) < self.loss;
        let delay = self.delay(from, to);
        if !lost && !self.is_cut(from, to) {
            self.push(now + delay, Event::Datagram { from, to, message });
        }
    }

    /// Polls `node` at `at`.
    pub fn wake(&mut self, at: Duration, node: Node) {
        self.push(at, Event::Wake(node));
    }

    /// Removes and returns the next event until `until`.
    pub fn next_event(&mut self, until: Duration) -> Option<(Duration, Event)> {
        let first = self.events.first_entry()?;
        let at = first.key().0;
        (at <= until).then(|| (at, first.remove()))
    }

    /// Opens a stream between two nodes.
    pub fn connect(&mut self, client: Node, server: Node) -> u64 {
        self.sequence += 1;
        self.conns.insert(
            self.sequence,
            Conn {
                ends: [client, server],
                queues: Default::default(),
            },
        );
        self.sequence
    }

    /// Sends `frame` on the stream `conn`. `from` is the sender. Does nothing if the stream is closed.
    pub fn send_frame(&mut self, now: Duration, conn: u64, from: Node, frame: Frame) {
        let Some(ends) = self.conns.get(&conn).map(|conn| conn.ends) else {
            return;
        };
        let side = usize::from(ends[1] == from);
        let at = now + self.delay(from, ends[1 - side]);
        if let Some(conn) = self.conns.get_mut(&conn) {
            let after = conn.queues[side].back().map_or(at, |(last, _)| at.max(*last));
            conn.queues[side].push_back((after, frame));
        }
    }

    /// Closes all streams of `node`. The other ends are not told.
    pub fn crash(&mut self, node: Node) {
        self.conns.retain(|_, conn| !conn.ends.contains(&node));
    }

    /// Closes a stream. Frames in transit are lost.
    pub fn close(&mut self, conn: u64) {
        self.conns.remove(&conn);
    }

    /// Whether the stream is open.
    #[must_use]
    pub fn is_open(&self, conn: u64) -> bool {
        self.conns.contains_key(&conn)
    }

    /// Frames that have arrived by `now`: (stream, sender, receiver, frame).
    pub fn arrivals(&mut self, now: Duration) -> Vec<(u64, Node, Node, Frame)> {
        let mut arrived = Vec::new();
        for (id, conn) in &mut self.conns {
            for side in 0..2 {
                let from = conn.ends[side];
                let to = conn.ends[1 - side];
                let is_cut = self.cut.contains(&(from, to));
                while let Some((at, _)) = conn.queues[side].front_mut() {
                    if *at > now {
                        break;
                    }
                    // A lost frame is sent again, and delays all frames after it.
                    if is_cut || self.rng.random_range(0..1000) < self.loss {
                        *at = now + RETRANSMIT;
                        break;
                    }
                    if let Some((_, frame)) = conn.queues[side].pop_front() {
                        arrived.push((*id, from, to, frame));
                    }
                }
            }
        }
        arrived
    }
}
