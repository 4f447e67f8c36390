//! A broker. State machine, lease table and watch log are the product's code. The log, the streams and the periodic tasks
//! are simulated.

mod leader_tasks;
mod sessions;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tombolo_broker::command::{Batch, Command};
use tombolo_broker::lease::LeaseTable;
use tombolo_broker::state::{self, State};
use tombolo_broker::stored::{CommandResult, decode_batch, decode_state, encode_batch, encode_state};
use tombolo_broker::watch_log::WatchLog;
use tombolo_clusterset::ClusterId;
use tombolo_wire::v1;

use crate::environment::{Environment, Fact};
use crate::net::{Frame, Message, Node};
use crate::publishing::{Stream, StreamEnd};
use crate::raft::{HEARTBEAT, Raft, Ready};
use crate::watching::Watcher;

/// Lease term (`lan` profile).
pub const LEASE_TERM: Duration = Duration::from_secs(3);
/// Small, so that watchers need a full state in every run.
const WATCH_LOG_MAX: usize = 40;
/// Small, so that brokers install snapshots in every run.
const SNAPSHOT_EVERY: u64 = 30;
/// Time limit of a write (`broker::limits::PROPOSE_TIMEOUT`).
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A proposal without an answer is retried after this time, if it may be repeated.
const RETRY_AFTER: Duration = Duration::from_millis(400);
/// A silent stream is pinged after this time, and closed after twice this time (`broker::shell::run`).
const PING_AFTER: Duration = Duration::from_secs(5);
/// Interval of progress events on a watch stream without changes.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Stream(u64),
    Call { call: u64 },
    Forwarded { from: u64, proposal: u64 },
    LeaderTask,
}

#[derive(Debug)]
struct Proposal {
    origin: Origin,
    commands: Vec<Command>,
    until: Duration,
    retry_at: Duration,
    /// Index and term in this broker's log.
    position: Option<(u64, u64)>,
    /// Log index and outcomes, decided by another broker. They take effect once this broker has applied the index.
    forwarded_result: Option<(u64, Vec<CommandResult>)>,
}

#[derive(Debug)]
struct Session {
    agent: Node,
    cluster: ClusterId,
    joined: u64,
    stream: Stream,
    proposal: Option<u64>,
    watcher: Option<Watcher>,
    last_progress: (bool, Duration),
    last_received: Duration,
    pinged: bool,
}

/// One broker.
#[derive(Debug)]
pub struct Broker {
    /// Starts at 1.
    pub id: u64,
    /// Whether the process is running.
    pub is_up: bool,
    /// The replicated log.
    pub raft: Raft,
    /// The applied state.
    pub state: State,
    changes: WatchLog,
    leases: Option<LeaseTable>,
    sessions: BTreeMap<u64, Session>,
    proposals: BTreeMap<u64, Proposal>,
    counter: u64,
    leader_tasks_at: Duration,
    /// Error of its wall clock, in milliseconds.
    pub skew_ms: i64,
}

impl Broker {
    /// Creates a running broker of the group `voters`.
    #[must_use]
    pub fn new(id: u64, voters: Vec<u64>) -> Self {
        Self {
            id,
            is_up: true,
            raft: Raft::new(id, voters),
            state: State::default(),
            changes: WatchLog::new(WATCH_LOG_MAX, 0),
            leases: None,
            sessions: BTreeMap::new(),
            proposals: BTreeMap::new(),
            counter: 0,
            leader_tasks_at: Duration::ZERO,
            skew_ms: 0,
        }
    }

    fn node(&self) -> Node {
        Node::Broker(self.id)
    }

    /// Stops the process.
    pub fn crash(&mut self, env: &mut Environment) {
        env.note(format_args!("broker {} crashes", self.id));
        self.is_up = false;
        self.raft.crash(env);
        env.net.crash(self.node());
        self.state = State::default();
        self.changes = WatchLog::new(WATCH_LOG_MAX, 0);
        self.leases = None;
        self.sessions.clear();
        self.proposals.clear();
    }

    /// Starts the process again.
    pub fn restart(&mut self, env: &mut Environment) {
        env.note(format_args!("broker {} restarts", self.id));
        self.is_up = true;
        self.raft.restart(env);
        self.process_log(env);
    }

    /// Handles a datagram.
    pub fn receive(&mut self, from: Node, message: Message, env: &mut Environment) {
        match (message, from) {
            (Message::Raft(rpc), Node::Broker(from)) => self.raft.receive(from, rpc, env),
            (Message::Forward { proposal, commands }, Node::Broker(from)) => {
                let origin = Origin::Forwarded { from, proposal };
                let is_known = self.proposals.values().any(|known| known.origin == origin);
                if let (true, Ok(batch), false) = (self.raft.is_leader(), decode_batch(commands), is_known) {
                    self.propose(origin, batch.commands, env);
                }
            }
            (
                Message::ForwardReply {
                    proposal,
                    decided: Some((index, outcomes)),
                },
                _,
            ) => {
                if let (Ok(outcomes), Some(known)) = (
                    CommandResult::decode_all(outcomes),
                    self.proposals.get_mut(&proposal),
                ) {
                    known.forwarded_result = Some((index, outcomes));
                }
            }
            (Message::Renew { clusters }, _) => self.renew(clusters, env),
            (Message::Call { call, commands }, _) => {
                if let Ok(batch) = decode_batch(commands) {
                    self.propose(Origin::Call { call }, batch.commands, env);
                }
            }
            _ => {}
        }
        self.process_log(env);
    }

    /// Runs everything that is due.
    pub fn poll(&mut self, env: &mut Environment) {
        self.raft.poll(env);
        self.process_log(env);
        if self.leader_tasks_at <= env.now {
            self.leader_tasks_at = env.now + HEARTBEAT;
            self.leader_tasks(env);
        }
        self.retry_proposals(env);
        self.poll_sessions(env);
    }

    fn propose(&mut self, origin: Origin, commands: Vec<Command>, env: &mut Environment) {
        self.counter += 1;
        let until = env.now + PROPOSE_TIMEOUT;
        let proposal = Proposal {
            origin,
            commands,
            until,
            retry_at: env.now,
            position: None,
            forwarded_result: None,
        };
        let id = self.counter * 16 + self.id;
        if let Origin::Stream(conn) = origin
            && let Some(session) = self.sessions.get_mut(&conn)
        {
            session.proposal = Some(id);
        }
        self.proposals.insert(id, proposal);
        self.send_proposal(id, env);
    }

    fn send_proposal(&mut self, id: u64, env: &mut Environment) {
        let Some(proposal) = self.proposals.get_mut(&id) else {
            return;
        };
        let batch = Batch {
            unix_ms: env.wall_ms(self.skew_ms),
            commands: proposal.commands.clone(),
        };
        proposal.retry_at = env.now + RETRY_AFTER;
        if let Some(position) = self.raft.propose(encode_batch(&batch), env) {
            proposal.position = Some(position);
        } else if let Some(leader) = self.raft.leader().filter(|leader| *leader != self.id) {
            let message = Message::Forward {
                proposal: id,
                commands: encode_batch(&batch),
            };
            env.net
                .send(env.now, Node::Broker(self.id), Node::Broker(leader), message);
        }
    }

    /// Retries proposals whose forwarded_result was lost, like `broker::shell::raft::group`.
    fn retry_proposals(&mut self, env: &mut Environment) {
        let due: Vec<u64> = self
            .proposals
            .iter()
            .filter(|(_, p)| p.retry_at <= env.now && (p.forwarded_result.is_none() || p.until <= env.now))
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            let Some(proposal) = self.proposals.get_mut(&id) else {
                continue;
            };
            let may = proposal.commands.iter().all(Command::may_be_repeated);
            let waits = self.raft.is_leader()
                && proposal
                    .position
                    .is_some_and(|(_, term)| term == self.raft.term());
            let forwarded = matches!(proposal.origin, Origin::Forwarded { .. });
            if env.now >= proposal.until || (!waits && (forwarded || !may)) {
                let given_up = self.proposals.remove(&id);
                if let Some(Proposal {
                    origin: Origin::Stream(conn),
                    ..
                }) = given_up
                {
                    self.end_session(conn, StreamEnd { superseded: false }, env);
                }
            } else if waits {
                proposal.retry_at = env.now + RETRY_AFTER;
            } else {
                self.send_proposal(id, env);
            }
        }
    }

    /// Applies committed entries and answers finished proposals.
    fn process_log(&mut self, env: &mut Environment) {
        for ready in self.raft.take_ready() {
            match ready {
                Ready::Restore { index, snapshot } => self.restore(index, snapshot, env),
                Ready::Apply { index, entry } => {
                    let broker = self.id;
                    let term = entry.term;
                    let batch = entry.batch;
                    env.facts.push(Fact::Applied {
                        broker,
                        index,
                        term,
                        entry: batch.clone(),
                    });
                    self.apply(index, term, batch, env);
                }
            }
        }
        let applied = self.state.applied;
        let is_due = |_: &u64, p: &mut Proposal| {
            p.forwarded_result
                .as_ref()
                .is_some_and(|(index, _)| *index <= applied)
        };
        let due: Vec<Proposal> = self.proposals.extract_if(.., is_due).map(|(_, p)| p).collect();
        for mut proposal in due {
            if let Some((index, outcomes)) = proposal.forwarded_result.take() {
                self.finish(proposal, outcomes, index, env);
            }
        }
        if self.raft.entries_since_snapshot() >= SNAPSHOT_EVERY && self.state.applied > 0 {
            self.raft
                .compact(self.state.applied, Bytes::from(encode_state(&self.state)), env);
        }
    }

    fn restore(&mut self, index: u64, snapshot: Bytes, env: &mut Environment) {
        // If the snapshot cannot be decoded, the state stays old. An invariant then fails at the next entry.
        let Ok(state) = decode_state(snapshot) else { return };
        self.state = state;
        self.state.applied = index;
        self.changes = WatchLog::new(WATCH_LOG_MAX, index);
        env.note(format_args!("broker {} restores the state at {index}", self.id));
        env.facts.push(Fact::Restored {
            broker: self.id,
            index,
        });
    }

    fn apply(&mut self, index: u64, term: u64, batch: Option<Bytes>, env: &mut Environment) {
        let Some(Ok(batch)) = batch.map(decode_batch) else {
            self.state.applied = index;
            return;
        };
        let applied = state::apply(&mut self.state, index, batch);
        self.changes.push(index, applied.changed);
        let ids: Vec<u64> = self
            .proposals
            .iter()
            .filter(|(_, p)| p.position == Some((index, term)))
            .map(|(id, _)| *id)
            .collect();
        let outcomes: Vec<CommandResult> = applied.verdicts.into_iter().map(CommandResult::from).collect();
        for id in ids {
            if let Some(proposal) = self.proposals.remove(&id) {
                self.finish(proposal, outcomes.clone(), index, env);
            }
        }
    }

    fn finish(
        &mut self,
        proposal: Proposal,
        outcomes: Vec<CommandResult>,
        index: u64,
        env: &mut Environment,
    ) {
        let here = self.node();
        match proposal.origin {
            Origin::Stream(conn) => {
                let unix_ms = env.wall_ms(self.skew_ms);
                let Some(session) = self.sessions.get_mut(&conn) else {
                    return;
                };
                session.proposal = None;
                let first = session.stream.granted.is_none();
                match session.stream.replies(&self.state, outcomes, index, unix_ms) {
                    Ok(replies) => {
                        let granted = session.stream.granted.filter(|_| first).map(|(epoch, _)| {
                            let lease_term_ms = u64::try_from(LEASE_TERM.as_millis()).unwrap_or(u64::MAX);
                            let incarnation = self.state.incarnation;
                            v1::publish_reply::Reply::Granted(v1::PublishGranted {
                                is_intermediate_unknown: false,
                                epoch,
                                lease_term_ms,
                                incarnation,
                                has_renew_lease: true,
                            })
                        });
                        let cluster = session.cluster.clone();
                        let is_first = granted.is_some();
                        for reply in granted.into_iter().chain(replies) {
                            let bytes = v1::PublishReply { reply: Some(reply) }.encode_to_vec();
                            env.net
                                .send_frame(env.now, conn, here, Frame::PublishReply(bytes));
                        }
                        if is_first {
                            self.request_renewal(cluster, env);
                        }
                    }
                    Err(end) => self.end_session(conn, end, env),
                }
            }
            Origin::Call { call } => {
                let outcomes = CommandResult::encode_all(&outcomes);
                env.net
                    .send(env.now, here, Node::Operator, Message::Answer { call, outcomes });
            }
            Origin::Forwarded { from, proposal } => {
                let decided = Some((index, CommandResult::encode_all(&outcomes)));
                env.net.send(
                    env.now,
                    here,
                    Node::Broker(from),
                    Message::ForwardReply { proposal, decided },
                );
            }
            Origin::LeaderTask => {}
        }
    }

    /// Whether `cluster` has a stream to this broker.
    #[must_use]
    pub fn has_session(&self, cluster: &ClusterId) -> bool {
        self.sessions.values().any(|session| session.cluster == *cluster)
    }
}
