//! The broker's state machine under any sequence of commands.
//!
//! - A refused command changes nothing.
//! - A token admits one key. A publish epoch is granted once. A denied key stays denied.
//! - A watcher that only receives the reported changes has the same state.
//! - Replaying the encoded log, or decoding a snapshot, gives the same state.

mod follower;
mod requests;

use std::collections::{BTreeMap, BTreeSet};

use arbitrary::Unstructured;
use tombolo_broker::command::{Batch, Command, Reply};
use tombolo_broker::state::{ApplyResult, EntryKey, Refusal, State, apply};
use tombolo_broker::stored::{decode_batch, decode_state, encode_batch, encode_state};
use tombolo_broker::watch_log::{CatchUp, WatchLog};
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::operations::drill::DRILL_MAX;
use tombolo_trust::{Fingerprint, TokenId};

use self::follower::Follower;
use self::requests::Step;
use super::steps;
use crate::world::START;
use crate::{Target, world};

/// Three copies of a state with four clusters and four services: the current one, the previous one and the log.
pub const TARGET: Target = Target {
    name: "broker_state",
    run,
    input_max: 4 * 1024,
    memory_max: 16 << 20,
};

/// Small, so that changes are removed from the watch log.
const WATCH_LOG: usize = 8;

fn run(input: &[u8]) {
    let mut group = Group::new_clusterset();
    for Step { wait_ms, request } in steps(&mut Unstructured::new(input)) {
        group.now = group.now.saturating_add_signed(wait_ms.into());
        let command = group.command(request);
        group.decide(command);
    }
    group.check_encoding();
}

struct Group {
    state: State,
    now: u64,
    log: Vec<Batch>,
    follower: Follower,
    watch: WatchLog,
    history: Vec<(u64, EntryKey)>,
    /// The key that each token has admitted.
    joined: BTreeMap<TokenId, Fingerprint>,
    epochs: BTreeMap<ClusterId, u64>,
}

impl Group {
    fn new_clusterset() -> Self {
        let mut group = Self {
            state: State::default(),
            now: START,
            log: Vec::new(),
            follower: Follower::default(),
            watch: WatchLog::new(WATCH_LOG, 0),
            history: Vec::new(),
            joined: BTreeMap::new(),
            epochs: BTreeMap::new(),
        };
        group.decide(world::create_clusterset());
        group
    }

    fn decide(&mut self, command: Command) {
        // Expiry comes first, so that its effects are not attributed to the command.
        if self.state.incarnation != 0 {
            self.apply(Command::Tick).expect("the tick succeeds");
        }
        let before = self.state.clone();
        let verdict = self.apply(command.clone());
        match &verdict {
            Err(_) => {
                let mut now = self.state.clone();
                now.applied = before.applied;
                assert!(now == before, "a refused {command:?} changed the state");
            }
            Ok(reply) => self.check_success(&before, &command, reply),
        }
        self.check_state();
    }

    fn apply(&mut self, command: Command) -> Result<Reply, Refusal> {
        let index = self.state.applied + 1;
        let batch = Batch {
            unix_ms: self.now,
            commands: vec![command],
        };
        self.log.push(batch.clone());
        let ApplyResult {
            mut verdicts,
            changed,
        } = apply(&mut self.state, index, batch);
        let distinct: BTreeSet<&EntryKey> = changed.iter().collect();
        assert_eq!(distinct.len(), changed.len(), "each change is reported once");
        self.follower.take(&changed, &self.state);
        self.history
            .extend(changed.iter().map(|key| (index, key.clone())));
        self.watch.push(index, changed);
        assert_eq!(verdicts.len(), 1);
        verdicts.pop().expect("there is one result per command")
    }

    /// Checks that the command was allowed to succeed.
    fn check_success(&mut self, before: &State, command: &Command, reply: &Reply) {
        let denied = before.trust.iter().flat_map(|trust| &trust.denied);
        let denied: BTreeSet<Fingerprint> = denied.map(|denied| denied.key).collect();
        match (command, reply) {
            (Command::Join(join), _) => {
                assert_eq!(
                    join.hash, before.tokens[&join.token].hash,
                    "a join with a wrong secret succeeded"
                );
                assert_eq!(
                    join.cluster, before.tokens[&join.token].cluster,
                    "a join with another cluster's token succeeded"
                );
                let by = *self.joined.entry(join.token).or_insert(join.issued.key);
                assert_eq!(by, join.issued.key, "a token admits one key");
                assert!(
                    !denied.contains(&join.issued.key),
                    "a join with a denied key succeeded"
                );
            }
            (Command::RevokeToken { id }, _) => drop(self.joined.remove(id)),
            // A token ID can be used again after the token was removed. In the product, IDs are random.
            (Command::CreateToken { id, .. }, _) if self.state.tokens[id].used_by.is_none() => {
                self.joined.remove(id);
            }
            (Command::Renew { issued, .. }, _) => {
                assert!(!denied.contains(&issued.key), "a denied key was renewed")
            }
            (Command::OpenPublish { cluster, held, .. }, Reply::Granted { epoch }) => {
                let last = self.epochs.insert(cluster.clone(), *epoch).unwrap_or_default();
                assert!(
                    if *held == 0 {
                        *epoch > last
                    } else {
                        epoch == held && *epoch >= last
                    },
                    "{epoch} after {last}"
                );
            }
            (Command::Upsert { epoch, export }, _) => {
                assert_eq!(
                    before.members[&export.cluster].publish_epoch, *epoch,
                    "a superseded stream published an export"
                );
                assert!(before.grants.may_export(&export.key.namespace, &export.cluster));
            }
            _ => {}
        }
    }

    /// Checks the properties of every state.
    fn check_state(&self) {
        let state = &self.state;
        let endpoints = state.all_exports().flat_map(|record| &record.export.slices);
        assert_eq!(
            state.endpoints,
            endpoints.map(|slice| slice.endpoints.len()).sum::<usize>()
        );
        for (key, by_cluster) in &state.exports {
            assert!(!by_cluster.is_empty(), "{key} has no exporter");
            for (cluster, record) in by_cluster {
                assert!(
                    state.members.contains_key(cluster),
                    "{cluster} exports {key} but is not a member"
                );
                assert_eq!((&record.export.key, &record.export.cluster), (key, cluster));
                assert!(state.grants.may_export(&key.namespace, cluster));
            }
        }
        if let Some(running) = &state.drills.running {
            let most = u64::try_from(DRILL_MAX.as_millis()).expect("minutes");
            assert!(running.expires_ms > state.clock_ms && running.expires_ms <= state.clock_ms + most);
        }
        if let Some(expiry) = state.next_expiry_ms() {
            assert!(expiry > self.now, "an expired entry still exists");
        }
        self.follower.assert_equals(state);
        self.check_watch_log();
    }

    fn check_watch_log(&self) {
        let applied = self.state.applied;
        for revision in applied.saturating_sub(4)..=applied + 1 {
            let missed: BTreeSet<EntryKey> = self
                .history
                .iter()
                .rev()
                .take_while(|(at, _)| *at > revision)
                .map(|(_, key)| key.clone())
                .collect();
            match self.watch.since(revision, applied) {
                CatchUp::Changes(changes) => assert_eq!(changes, missed, "since {revision}"),
                CatchUp::Compacted => {
                    let after = self
                        .history
                        .iter()
                        .rev()
                        .take_while(|(at, _)| *at > revision)
                        .count();
                    assert!(
                        revision > applied || after > WATCH_LOG,
                        "revision {revision} of {applied} was removed too early"
                    );
                }
            }
        }
    }

    fn check_encoding(&self) {
        let mut replayed = State::default();
        for (index, batch) in (1..).zip(&self.log) {
            let stored = decode_batch(encode_batch(batch)).expect("the encoding is valid");
            assert_eq!(stored, *batch);
            apply(&mut replayed, index, stored);
        }
        assert!(replayed == self.state, "the replayed log gives another state");
        let restored = decode_state(encode_state(&self.state).into()).expect("the encoding is valid");
        assert!(restored == self.state, "the snapshot contains another state");
    }
}
