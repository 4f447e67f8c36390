//! The deterministic state machine: the same log gives the same state on every broker.
//!
//! [`apply`] takes one log entry and returns a [`Verdict`] for each of its commands. Nothing here reads a clock or
//! uses randomness. Time is the replicated clock, max(previous, leader's wall clock), and ids are log indexes.
//! Each topic has its own module. Changes are collected as [`EntryKey`]s for the watch log.

mod brokers;
mod clock;
mod declared;
mod drains;
mod drill_guard;
mod drill_history;
mod drills;
mod exports;
mod external;
mod foreign;
mod grants;
mod members;
mod operators;
pub mod refusal;
mod residency;
mod restore;
mod settings;
mod stored;
mod tokens;
mod trust;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tombolo_clusterset::model::policy::Grants;
use tombolo_clusterset::operations::drain::Drain;
use tombolo_clusterset::{ClusterId, DrillId, Label, Namespace, ServiceKey};
use tombolo_trust::{OperatorName, TokenId};

pub use brokers::Brokers;
pub use declared::DeclaredCluster;
pub use drills::{Drills, FinishedDrill, RunningDrill};
pub use exports::StoredExport;
pub use external::{ExternalRefusal, ExternalTrust};
pub use foreign::ForeignRecord;
pub use members::{Admission, IssuedKey, Member};
pub use operators::Standing;
pub use refusal::{Class, Refusal};
pub use restore::LastRestore;
pub use tokens::TokenRecord;
pub(crate) use tokens::millis;
pub use trust::{DeniedKey, Stage, Trust, truncated_lagging};

use crate::command::{Batch, Command, Reply};

/// Result of a command.
pub type Verdict = Result<Reply, Refusal>;

/// Key of an entry that watchers keep a copy of.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EntryKey {
    /// A member and its lease.
    Member(ClusterId),
    /// The export of a service by a cluster.
    Export(ServiceKey, ClusterId),
    /// The clusters that may import a service from a cluster.
    Grant(ServiceKey, ClusterId),
    /// The clusters that may import a service from any cluster. Each member gets it as a grant for its own export.
    ServiceGrant(ServiceKey),
    /// The clusters that may export from a namespace.
    Reservation(Namespace),
    /// The label by which a namespace is confined.
    Confinement(Namespace),
    /// Roots and denied keys.
    Trust,
    /// A running drill.
    Drill(DrillId),
    /// Addresses of the brokers, and their last restore.
    Brokers,
}

/// The replicated state of the broker group.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    /// Rises with each restore from a back-up. It is 0 until the clusterset is created.
    pub incarnation: u64,
    /// Name of the clusterset; None until it is created.
    pub clusterset: Option<Label>,
    /// The replicated clock, milliseconds since the Unix epoch.
    pub clock_ms: u64,
    /// Log index of the last entry that was applied.
    pub applied: u64,
    /// Higher than every publish epoch of removed members and earlier incarnations, so that a cluster name never gets
    /// the same epoch twice.
    pub epoch_floor: u64,
    /// Members by id.
    pub members: BTreeMap<ClusterId, Member>,
    /// Exports by service and cluster.
    pub exports: BTreeMap<ServiceKey, BTreeMap<ClusterId, Arc<StoredExport>>>,
    /// Number of endpoints in all exports.
    pub endpoints: usize,
    /// Total encoded size of all exports, bytes.
    pub bytes: usize,
    /// Join tokens, hashed.
    pub tokens: BTreeMap<TokenId, TokenRecord>,
    /// Explicit grants, and reservations. See [`State::may_import`].
    pub grants: Grants,
    /// The clusters that may import each service, whichever cluster exports it.
    pub service_grants: BTreeMap<ServiceKey, BTreeSet<ClusterId>>,
    /// The clusters that settings have named.
    pub declared: BTreeMap<ClusterId, DeclaredCluster>,
    /// Each join hash with each cluster that has had it, and the hashes that no cluster may get again.
    pub join_hashes: BTreeSet<TokenId>,
    /// The label by which each namespace is confined.
    pub confined: BTreeMap<Namespace, String>,
    /// The last drain of each member. At most one runs.
    pub drains: BTreeMap<ClusterId, Drain>,
    /// Roots and denied keys; None until the clusterset is created.
    pub trust: Option<Trust>,
    /// The running drill and the finished ones.
    pub drills: Drills,
    /// The brokers of the group.
    pub brokers: Brokers,
    /// The operators that were created or revoked.
    pub operators: BTreeMap<OperatorName, Standing>,
    /// What members must know about the last restore.
    pub last_restore: LastRestore,
}

/// Result of applying one log entry.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ApplyResult {
    /// One for each command, in order.
    pub verdicts: Vec<Verdict>,
    /// Entries that changed, each once.
    pub changed: Vec<EntryKey>,
}

/// A log entry while it is applied: the state, the log index, and the changes so far.
struct Entry<'a> {
    state: &'a mut State,
    index: u64,
    /// Clock of the broker that wrote the entry. Clocks of members are compared with it. The replicated clock is
    /// unsuitable, because it keeps the latest time of any past leader until it is corrected.
    unix_ms: u64,
    changed: BTreeSet<EntryKey>,
}

/// Applies the log entry at `index`.
pub fn apply(state: &mut State, index: u64, batch: Batch) -> ApplyResult {
    state.clock_ms = state.clock_ms.max(batch.unix_ms);
    state.applied = index;
    let mut entry = Entry {
        state,
        index,
        unix_ms: batch.unix_ms,
        changed: BTreeSet::new(),
    };
    entry.expire();
    let verdicts = batch
        .commands
        .into_iter()
        .map(|command| entry.decide(command))
        .collect();
    entry.continue_drain();
    ApplyResult {
        verdicts,
        changed: entry.changed.into_iter().collect(),
    }
}

impl Entry<'_> {
    fn decide(&mut self, command: Command) -> Verdict {
        if self.state.incarnation == 0 && !matches!(command, Command::CreateClusterset { .. }) {
            return Err(Refusal::ClustersetMissing);
        }
        match command {
            Command::CreateClusterset {
                clusterset,
                trust_domain,
                root,
                broker,
                addresses,
            } => self.create_clusterset(clusterset, trust_domain, root, broker, addresses),
            Command::CreateToken {
                id,
                hash,
                cluster,
                ttl_ms,
                creator,
            } => self.create_token(id, hash, cluster, ttl_ms, creator),
            Command::RevokeToken { id } => self.revoke_token(id),
            Command::Join(join) => self.join(*join),
            Command::Renew {
                cluster,
                joined,
                issued,
            } => self.renew(&cluster, joined, issued),
            Command::SetPlatform {
                cluster,
                joined,
                platform,
            } => self.set_platform(&cluster, joined, platform),
            Command::Leave { cluster } => self.remove_member(&cluster),
            Command::Evict { cluster } => self.evict(&cluster),
            Command::InStream {
                cluster,
                position,
                command,
            } => self.in_stream(&cluster, position, *command),
            Command::OpenStream {
                cluster,
                held,
                known,
                description,
            } => self.open_stream(&cluster, held, known, description),
            Command::OpenPublish {
                cluster,
                held,
                description,
            } => self.open_publish(&cluster, held, description),
            Command::Upsert { epoch, export } => self.upsert(epoch, *export),
            Command::Delete { cluster, epoch, key } => self.delete(&cluster, epoch, &key),
            Command::Retain { cluster, epoch, keys } => self.retain(&cluster, epoch, &keys),
            Command::TrustAck {
                cluster,
                epoch,
                revision,
                lagging,
            } => self.acknowledge_trust(&cluster, epoch, revision, lagging),
            Command::LoseLease { cluster } => self.set_lease(&cluster, tombolo_clusterset::Lease::Lost),
            Command::RegainLease { cluster } => self.set_lease(&cluster, tombolo_clusterset::Lease::Alive),
            Command::SetGrant {
                key,
                exporter,
                importers,
            } => self.set_grant(key, exporter, importers),
            Command::Reserve { namespace, clusters } => self.reserve(namespace, clusters),
            Command::AddBroker { id, addresses } => self.add_broker(id, addresses),
            Command::SetBrokerAddress { id, api, name } => self.set_broker_address(id, api, name),
            Command::RemoveBroker { id } => self.remove_broker(id),
            Command::AddOperator { name } => self.add_operator(name),
            Command::RevokeOperator { name, by } => self.revoke_operator(name, by),
            Command::External(change) => self.change_external_trust(change),
            Command::Rotate { step, force } => self.rotate(step, force),
            Command::StartDrill {
                drill,
                force,
                starter,
            } => self.start_drill(*drill, force, starter),
            Command::JudgeDrill { id, result } => self.judge_drill(id, result),
            Command::SkipDrill(record) => {
                self.record_drill(*record);
                Ok(Reply::Done)
            }
            Command::StopDrill { id } => self.stop_drill(id),
            Command::ReportDrill {
                cluster,
                drill,
                report,
            } => self.report_drill(&cluster, drill, report),
            Command::StartDrain {
                cluster,
                schedule,
                force,
            } => self.start_drain(cluster, schedule, force),
            Command::CancelDrain { cluster } => self.cancel_drain(&cluster),
            Command::CloseConnections { cluster, after } => self.close_connections(cluster, after),
            Command::ReportDrain { cluster, report } => self.report_drain(cluster, &report),
            Command::SetCluster { cluster, change } => self.set_cluster(cluster, change),
            Command::Confine { namespace, label } => self.confine(namespace, label),
            Command::Apply(settings) => self.apply_settings(&settings),
            Command::Settle(restrictions) => self.settle(restrictions),
            Command::Tick => Ok(Reply::Done),
            Command::CorrectClock { to_ms } => self.correct_clock(to_ms),
        }
    }

    fn create_clusterset(
        &mut self,
        clusterset: Label,
        trust_domain: tombolo_trust::TrustDomain,
        root: crate::command::RootRecord,
        broker: u64,
        addresses: crate::command::BrokerAddresses,
    ) -> Verdict {
        if self.state.incarnation != 0 {
            return Err(Refusal::ClustersetExists);
        }
        self.state.incarnation = 1;
        self.state.clusterset = Some(clusterset);
        self.state.trust = Some(Trust::new(trust_domain, root, self.index));
        self.state.brokers.active.insert(broker, addresses);
        self.changed.extend([EntryKey::Trust, EntryKey::Brokers]);
        Ok(Reply::Done)
    }

    /// Removes expired items. Keys expire by the current leader's clock, tokens and drills by the replicated one.
    fn expire(&mut self) {
        self.expire_tokens();
        self.expire_keys();
        self.expire_drill();
    }

    fn member(&mut self, cluster: &ClusterId) -> Result<&mut Member, Refusal> {
        self.state
            .members
            .get_mut(cluster)
            .ok_or_else(|| Refusal::NotAMember(cluster.clone()))
    }
}

impl State {
    /// When the next item expires. The leader then proposes a [`Command::Tick`].
    #[must_use]
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let drill = self.drills.running.as_ref().map(|running| running.expires_ms);
        let denied = self
            .trust
            .iter()
            .flat_map(|trust| trust.denied.iter().map(|key| key.until_ms));
        // The log records the end of an unused token, so that no correction of the clock revives it.
        let tokens = self.tokens.values().map(|token| {
            if token.used_by.is_none() && token.expires_ms > self.clock_ms {
                token.expires_ms
            } else {
                token.deletion_ms()
            }
        });
        drill
            .into_iter()
            .chain(self.next_drain_step_ms())
            .chain(denied)
            .chain(tokens)
            .min()
    }

    /// Starts a new incarnation after a restore: all tokens are void, no drill or drain runs, every member must open its publish
    /// stream again, and all leases are unknown.
    ///
    /// `now` is in seconds since the Unix epoch. It makes the incarnation unique, so that two restores of one back-up differ.
    pub fn begin_incarnation(&mut self, now: u64, broker: u64, addresses: crate::command::BrokerAddresses) {
        self.last_restore = LastRestore::from_backup(self);
        self.incarnation = now.max(self.incarnation + 1);
        self.tokens.clear();
        self.drills.running = None;
        self.roll_back_restored_drain();
        // The group starts again with one broker. All other ids are retired.
        self.brokers.restart(broker, addresses);
        // Epochs granted after the back-up are unknown here. The incarnation is a Unix time in seconds, which is
        // higher than all of them.
        self.epoch_floor = self.epoch_floor.max(self.incarnation);
        for member in self.members.values_mut() {
            member.publish_epoch = (member.publish_epoch + 1).max(self.incarnation);
            member.view.lease = tombolo_clusterset::Lease::Unknown;
        }
    }
}
