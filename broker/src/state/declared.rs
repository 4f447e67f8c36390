//! Clusters that settings have named. Their settings exist before they join, and outlast their membership.
//!
//! A *join hash* acts like a token: one cluster can join with it once, within seven days. The brokers never accept a hash twice for one
//! id. So a repeated `apply` or a revert of the file cannot bring an evicted cluster back. An unused hash can move to another id, so that
//! a misspelt id needs no new secret.

use tombolo_clusterset::model::settings::JoinHash;
use tombolo_clusterset::model::steering::{ClusterLabels, Cost, DEFAULT_WEIGHT};
use tombolo_clusterset::{ClusterId, ClusterView, Steering};
use tombolo_trust::TokenId;

use super::tokens::millis;
use super::{Entry, Refusal, State, TokenRecord, Verdict};
use crate::command::Reply;
use crate::limits::TOKEN_TTL_MAX;

/// The settings of a cluster. While it is a member, its view has the current labels, weight and cost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredCluster {
    /// Its labels.
    pub labels: ClusterLabels,
    /// Its weight.
    pub weight: u16,
    /// Its cost.
    pub cost: Option<Cost>,
    /// The hash that was applied last. It may be used up.
    pub join_hash: Option<JoinHash>,
}

impl Default for DeclaredCluster {
    fn default() -> Self {
        Self {
            labels: ClusterLabels::new(),
            weight: DEFAULT_WEIGHT,
            cost: None,
            join_hash: None,
        }
    }
}

impl DeclaredCluster {
    /// Takes labels, weight and cost from a member.
    pub(super) fn copy_from(&mut self, member: &ClusterView) {
        self.labels.clone_from(&member.labels);
        self.weight = member.steering.weight;
        self.cost = member.steering.cost;
    }

    /// What the cluster has when it joins.
    pub(super) fn steering(&self) -> Steering {
        Steering {
            weight: self.weight,
            cost: self.cost,
            ..Steering::default()
        }
    }
}

impl State {
    /// Whether `cluster` can still join with `hash`.
    #[must_use]
    pub fn is_join_hash_open(&self, cluster: &ClusterId, hash: &JoinHash, now_ms: u64) -> bool {
        let token = self.check_token_holder(TokenId::of_hash(hash), &hash.0, cluster);
        token.is_ok_and(|token| token.used_by.is_none() && token.expires_ms > now_ms)
    }

    /// Whether `hash` is not used up, and `cluster` has never had it.
    pub(super) fn is_join_hash_new(&self, cluster: &ClusterId, hash: &JoinHash) -> bool {
        let ids = [TokenId::of_hash(hash), TokenId::of_hash_for(cluster, hash)];
        !ids.iter().any(|id| self.join_hashes.contains(id))
    }

    /// Words a `refusal` of a join with `hash` for an operator who has created no token.
    #[must_use]
    pub fn refusal_for_hash(&self, refusal: Refusal, cluster: &ClusterId, hash: &JoinHash) -> Refusal {
        let cluster = cluster.clone();

        match refusal {
            Refusal::TokenUnknown(_) | Refusal::TokenWrongCluster { .. }
                if self.is_join_hash_new(&cluster, hash) =>
            {
                Refusal::JoinHashUnknown(cluster)
            }
            Refusal::TokenWrongSecret(_) => Refusal::JoinHashUnknown(cluster),
            Refusal::TokenUnknown(_)
            | Refusal::TokenUsed(_)
            | Refusal::TokenExpired(..)
            | Refusal::TokenWrongCluster { .. } => Refusal::JoinHashSpent(cluster),
            Refusal::DuplicateCluster(_) => Refusal::JoinHashOfMember(cluster),
            other => other,
        }
    }
}

impl Entry<'_> {
    /// Revokes the cluster's earlier hash if that is unused.
    pub(super) fn set_join_hash(&mut self, cluster: &ClusterId, hash: Option<JoinHash>) {
        if self.state.declared.entry(cluster.clone()).or_default().join_hash == hash {
            return;
        }
        let declared = &self.state.declared;
        let holder = hash.and_then(|hash| declared.iter().find(|(_, other)| other.join_hash == Some(hash)));
        if let Some(holder) = holder.map(|(id, _)| id.clone()) {
            self.replace_join_hash(&holder, None);
        }
        self.replace_join_hash(cluster, hash);

        if let Some(hash) = hash.filter(|hash| self.state.is_join_hash_new(cluster, hash)) {
            let token = TokenRecord {
                cluster: cluster.clone(),
                hash: hash.0,
                expires_ms: self.state.clock_ms.saturating_add(millis(TOKEN_TTL_MAX)),
                used_by: None,
                creator: None,
            };
            self.state
                .join_hashes
                .insert(TokenId::of_hash_for(cluster, &hash));
            self.state.tokens.entry(TokenId::of_hash(&hash)).or_insert(token);
        }
    }

    fn replace_join_hash(&mut self, cluster: &ClusterId, hash: Option<JoinHash>) {
        self.revoke_join_hash(cluster, false);
        self.state.declared.entry(cluster.clone()).or_default().join_hash = hash;
    }

    /// Only an open hash can move to another id afterwards, unless its cluster `is_evicted`. A used hash keeps its token, so that a
    /// cluster whose answer got lost can ask again.
    fn revoke_join_hash(&mut self, cluster: &ClusterId, is_evicted: bool) {
        let state = &mut *self.state;
        let Some(hash) = state
            .declared
            .get(cluster)
            .and_then(|declared| declared.join_hash)
        else {
            return;
        };
        let is_open = state.is_join_hash_open(cluster, &hash, state.clock_ms);

        if is_open {
            state.tokens.remove(&TokenId::of_hash(&hash));
        }
        if is_evicted || !is_open {
            state.join_hashes.insert(TokenId::of_hash(&hash));
        }
    }

    /// Removes a member, and revokes its hash. Of a cluster that is no member, it removes the settings.
    pub(super) fn evict(&mut self, cluster: &ClusterId) -> Verdict {
        let is_member = self.state.members.contains_key(cluster);

        self.revoke_join_hash(cluster, is_member);
        if is_member || self.state.declared.remove(cluster).is_none() {
            return self.remove_member(cluster);
        }
        Ok(Reply::Done)
    }
}
