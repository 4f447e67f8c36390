//! A small Raft implementation for the replicated log of one broker.
//!
//! Replaces openraft and the log store, which need a runtime. The entries are the product's encoded batches. Call
//! [`Raft::take_ready`] after each call of [`Raft::receive`], [`Raft::propose`] or [`Raft::poll`].

mod leader;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;

use crate::disk::{Disk, Entry};
use crate::environment::Environment;
use crate::net::{Message, Node};

/// Interval of the leader's heartbeats.
pub const HEARTBEAT: Duration = Duration::from_millis(100);

/// A broker is fresh if a quorum has answered within this time. Also the shortest election timeout.
pub const FRESH_TIME: Duration = Duration::from_millis(500);

/// Longest election timeout.
const ELECTION_MAX_MS: u64 = 920;

/// Maximum number of entries in one message.
const APPEND_MAX: usize = 32;

/// A Raft message.
#[derive(Debug, Clone)]
pub enum Rpc {
    /// New entries after `previous` (index, term). May be empty, as a heartbeat.
    Append {
        term: u64,
        previous: (u64, u64),
        entries: Vec<Entry>,
        commit: u64,
        sent: Duration,
    },
    /// The answer to new entries. The log matches the leader's up to `matched`. None if it does not match.
    Appended {
        term: u64,
        matched: Option<u64>,
        last: u64,
        sent: Duration,
    },
    /// A request for a vote.
    Vote { term: u64, last: (u64, u64) },
    /// The answer to a request for a vote.
    Voted { term: u64, granted: bool },
    /// A snapshot at (index, term).
    Install {
        term: u64,
        at: (u64, u64),
        snapshot: Bytes,
        sent: Duration,
    },
}

#[derive(Debug)]
enum Role {
    Follower,
    Candidate {
        votes: BTreeSet<u64>,
    },
    Leader {
        peers: BTreeMap<u64, Peer>,
        heartbeat_at: Duration,
    },
}

#[derive(Debug, Clone, Default)]
struct Peer {
    next: u64,
    matched: u64,
    acked: Option<Duration>,
}

/// A task for the state machine.
#[derive(Debug)]
pub enum Ready {
    /// Restore this state.
    Restore { index: u64, snapshot: Bytes },
    /// Apply this entry.
    Apply { index: u64, entry: Entry },
}

/// The replicated log of one broker.
#[derive(Debug)]
pub struct Raft {
    id: u64,
    voters: Vec<u64>,
    disk: Disk,
    role: Role,
    leader: Option<u64>,
    leader_seen: Option<Duration>,
    election_at: Duration,
    commit: u64,
    delivered: u64,
    ready: Vec<Ready>,
    /// Messages that are sent after the next sync.
    outbox: Vec<(u64, Rpc)>,
}

impl Raft {
    /// Creates a follower with an empty disk.
    #[must_use]
    pub fn new(id: u64, voters: Vec<u64>) -> Self {
        Self {
            id,
            voters,
            disk: Disk::default(),
            role: Role::Follower,
            leader: None,
            leader_seen: None,
            election_at: Duration::from_millis(100 * id),
            commit: 0,
            delivered: 0,
            ready: Vec::new(),
            outbox: Vec::new(),
        }
    }

    /// Whether this broker believes to be the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    /// The leader that this broker knows.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.leader
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.disk.written.term
    }

    /// Whether a quorum has answered recently. A follower relies on its leader for this.
    #[must_use]
    pub fn is_fresh(&self, now: Duration) -> bool {
        // A broker that has applied no entry of this term may lack committed entries (Raft §8).
        if self.disk.written.term_at(self.delivered) != Some(self.term()) {
            return false;
        }
        let is_recent = |at: Duration| now.saturating_sub(at) <= FRESH_TIME;
        match &self.role {
            Role::Leader { peers, .. } => {
                let answered = peers
                    .values()
                    .filter(|peer| peer.acked.is_some_and(is_recent))
                    .count()
                    + 1;
                answered * 2 > self.voters.len()
            }
            Role::Follower | Role::Candidate { .. } => self.leader_seen.is_some_and(is_recent),
        }
    }

    /// Appends `batch` and returns its (index, term). Returns None if this broker is not the leader.
    pub fn propose(&mut self, batch: Bytes, env: &mut Environment) -> Option<(u64, u64)> {
        if !self.is_leader() {
            return None;
        }
        let term = self.term();
        let index = self.disk.append(Entry {
            term,
            batch: Some(batch),
        });
        self.start_sync(env);
        self.replicate(env);
        Some((index, term))
    }

    /// Stores a snapshot of the state at `index`.
    pub fn compact(&mut self, index: u64, snapshot: Bytes, env: &mut Environment) {
        self.disk.compact(index, snapshot);
        self.start_sync(env);
    }

    /// Number of entries since the last snapshot.
    #[must_use]
    pub fn entries_since_snapshot(&self) -> u64 {
        self.disk.written.last().0 - self.disk.written.snapshot_at.0
    }

    /// Returns the new tasks for the state machine.
    pub fn take_ready(&mut self) -> Vec<Ready> {
        std::mem::take(&mut self.ready)
    }

    /// Simulates a crash: see [`Disk::crash`].
    pub fn crash(&mut self, env: &mut Environment) {
        self.disk.crash(&mut env.rng);
        self.role = Role::Follower;
        self.leader = None;
        self.leader_seen = None;
        self.commit = 0;
        self.delivered = 0;
        self.ready.clear();
        self.outbox.clear();
    }

    /// Starts again from the content of the disk.
    pub fn restart(&mut self, env: &mut Environment) {
        let (index, _) = self.disk.written.snapshot_at;
        if let Some(snapshot) = self.disk.written.snapshot.clone() {
            self.ready.push(Ready::Restore { index, snapshot });
        }
        self.commit = index;
        self.delivered = index;
        self.reset_election_timer(env);
    }

    /// Runs everything that is due.
    pub fn poll(&mut self, env: &mut Environment) {
        self.end_sync(env);
        let is_heartbeat_due =
            matches!(&self.role, Role::Leader { heartbeat_at, .. } if *heartbeat_at <= env.now);
        if is_heartbeat_due {
            self.replicate(env);
        } else if !self.is_leader() && self.election_at <= env.now {
            self.start_election(env);
        }
    }

    /// Handles a message from broker `from`.
    pub fn receive(&mut self, from: u64, rpc: Rpc, env: &mut Environment) {
        let (Rpc::Append { term, .. }
        | Rpc::Appended { term, .. }
        | Rpc::Vote { term, .. }
        | Rpc::Voted { term, .. }
        | Rpc::Install { term, .. }) = &rpc;
        if *term > self.term() {
            self.disk.written.term = *term;
            self.disk.written.voted = None;
            self.role = Role::Follower;
            self.leader = None;
            self.start_sync(env);
        }
        let current = *term == self.term();
        match rpc {
            Rpc::Append {
                previous: (previous, previous_term),
                entries,
                commit,
                sent,
                ..
            } => {
                let matched = if current {
                    self.append_entries(from, previous, previous_term, entries, commit, env)
                } else {
                    None
                };
                let last = self.disk.written.last().0;
                self.outbox.push((
                    from,
                    Rpc::Appended {
                        term: self.term(),
                        matched,
                        last,
                        sent,
                    },
                ));
                self.start_sync(env);
            }
            Rpc::Install {
                at, snapshot, sent, ..
            } if current => {
                self.follow_leader(from, env);
                if at.0 > self.commit {
                    self.disk.install(at.0, at.1, snapshot.clone());
                    self.ready.push(Ready::Restore {
                        index: at.0,
                        snapshot,
                    });
                    self.commit = at.0;
                    self.delivered = at.0;
                }
                let matched = Some(at.0.min(self.disk.written.last().0));
                self.outbox.push((
                    from,
                    Rpc::Appended {
                        term: self.term(),
                        matched,
                        last: at.0,
                        sent,
                    },
                ));
                self.start_sync(env);
            }
            Rpc::Vote { last, .. } => {
                let written = &mut self.disk.written;
                let up_to_date = (last.1, last.0) >= {
                    let (index, term) = written.last();
                    (term, index)
                };
                let granted = current && up_to_date && written.voted.is_none_or(|voted| voted == from);
                if granted {
                    written.voted = Some(from);
                    self.reset_election_timer(env);
                }
                self.outbox.push((
                    from,
                    Rpc::Voted {
                        term: self.term(),
                        granted,
                    },
                ));
                self.start_sync(env);
            }
            Rpc::Voted { granted: true, .. } if current => {
                if let Role::Candidate { votes } = &mut self.role {
                    votes.insert(from);
                    if votes.len() * 2 > self.voters.len() {
                        self.become_leader(env);
                    }
                }
            }
            Rpc::Appended {
                matched, last, sent, ..
            } if current => self.on_appended(from, matched, last, sent, env),
            Rpc::Install { .. } | Rpc::Voted { .. } | Rpc::Appended { .. } => {}
        }
    }

    fn follow_leader(&mut self, leader: u64, env: &mut Environment) {
        self.role = Role::Follower;
        self.leader = Some(leader);
        self.leader_seen = Some(env.now);
        self.reset_election_timer(env);
    }

    fn append_entries(
        &mut self,
        from: u64,
        previous: u64,
        previous_term: u64,
        entries: Vec<Entry>,
        commit: u64,
        env: &mut Environment,
    ) -> Option<u64> {
        self.follow_leader(from, env);
        if !self.disk.written.contains(previous, previous_term) {
            return None;
        }
        let matched = previous + entries.len() as u64;
        self.disk.replace_after(previous, entries);
        self.commit_up_to(commit.min(matched));
        Some(matched)
    }

    fn commit_up_to(&mut self, commit: u64) {
        self.commit = self.commit.max(commit);
        while self.delivered < self.commit {
            let index = self.delivered + 1;
            let Some(entry) = self.disk.written.entry(index).cloned() else {
                return;
            };
            self.ready.push(Ready::Apply { index, entry });
            self.delivered = index;
        }
    }

    fn start_election(&mut self, env: &mut Environment) {
        self.disk.written.term += 1;
        self.disk.written.voted = Some(self.id);
        self.leader = None;
        self.role = Role::Candidate {
            votes: BTreeSet::from([self.id]),
        };
        let term = self.term();
        let last = self.disk.written.last();
        env.note(format_args!(
            "broker {} starts an election for term {term}",
            self.id
        ));
        for peer in self.peers() {
            self.outbox.push((peer, Rpc::Vote { term, last }));
        }
        self.reset_election_timer(env);
        self.start_sync(env);
    }

    /// Starts a sync, unless one is running.
    fn start_sync(&mut self, env: &mut Environment) {
        if self.disk.begin_sync(env) {
            env.net.wake(self.disk.sync_at(), Node::Broker(self.id));
        }
    }

    fn end_sync(&mut self, env: &mut Environment) {
        if !self.disk.end_sync(env) {
            return;
        }
        for (to, rpc) in std::mem::take(&mut self.outbox) {
            env.net.send(
                env.now,
                Node::Broker(self.id),
                Node::Broker(to),
                Message::Raft(rpc),
            );
        }
        self.update_commit();
    }

    fn reset_election_timer(&mut self, env: &mut Environment) {
        let least = u64::try_from(FRESH_TIME.as_millis()).unwrap_or(u64::MAX);
        self.election_at = env.now + Duration::from_millis(env.rng.random_range(least..=ELECTION_MAX_MS));
    }

    fn peers(&self) -> Vec<u64> {
        self.voters
            .iter()
            .copied()
            .filter(|voter| *voter != self.id)
            .collect()
    }
}
