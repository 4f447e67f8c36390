//! The state of the clusterset as the platform stores it, for new replicas that reach no broker.
//!
//! It has two parts in the format of the [`cache`]. The small one is written first, so a write that stops halfway never hides an
//! eviction or a grant.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tombolo_clusterset::ClusterId;

use crate::cache::{self, CacheContents, CacheError, CacheHeader};
use crate::watched::ClustersetState;

/// Interval between two writes of changed exports, for each MiB that they have.
const INTERVAL_PER_MIB: Duration = Duration::from_secs(60);

/// Longest interval. The loss of the brokers causes a write too, so this matters only if all replicas end at the same moment.
const INTERVAL_MAX: Duration = Duration::from_secs(600);

/// A stored state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredState {
    /// Which state it is.
    pub version: StateVersion,
    /// Members, trust and grants.
    pub members: Vec<u8>,
    /// The exports of all clusters. They may be older than `members`.
    pub exports: Vec<u8>,
}

/// Names a state of a clusterset.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct StateVersion {
    /// Trust domain of the clusterset.
    pub trust_domain: String,
    /// Incarnation of the clusterset.
    pub incarnation: u64,
    /// Log index of the last change.
    pub revision: u64,
}

impl StateVersion {
    /// Whether this is a later state of the same clusterset.
    #[must_use]
    pub fn is_newer_than(&self, other: &Self) -> bool {
        self.trust_domain == other.trust_domain
            && (self.incarnation, self.revision) > (other.incarnation, other.revision)
    }
}

impl StoredState {
    /// Encodes the state that `cluster` knows.
    #[must_use]
    pub fn encode(cluster: &ClusterId, state: &ClustersetState, confirmed_unix_ms: u64) -> Self {
        let header = CacheHeader {
            cluster,
            confirmed_unix_ms,
            local: 0,
            proven: &BTreeSet::new(),
            outages: &[],
        };
        let mut members = state.clone();
        let exports = ClustersetState {
            records: std::mem::take(&mut members.records),
            ..ClustersetState::default()
        };
        Self {
            version: StateVersion {
                trust_domain: state.trust.trust_domain.clone(),
                incarnation: state.incarnation,
                revision: state.revision,
            },
            members: cache::encode(&header, &members),
            exports: cache::encode(&header, &exports),
        }
    }

    /// Decodes the state of `cluster`. It has no exports of former members. It has no roots either: those come from the identity, which
    /// fewer users can change.
    ///
    /// # Errors
    /// If a part is damaged or belongs to another cluster.
    pub fn decode(&self, cluster: &ClusterId) -> Result<CacheContents, CacheError> {
        let mut cached = cache::decode(cluster, &self.members)?;
        let state = &mut cached.watched;
        state.trust.roots.clear();
        state.records = cache::decode(cluster, &self.exports)?.watched.records;
        state.records.retain(|_, exports| {
            exports.retain(|exporter, _| state.members.contains_key(exporter));
            !exports.is_empty()
        });
        Ok(cached)
    }

    /// Whether `state` has newer members, trust or grants. False after a restore, because the leader must store the exports too.
    #[must_use]
    pub fn lacks_access_of(&self, cluster: &ClusterId, state: &ClustersetState) -> bool {
        let is_older = self.version.trust_domain == state.trust.trust_domain
            && self.version.incarnation == state.incarnation
            && self.version.revision < state.revision;

        is_older
            && !cache::decode(cluster, &self.members)
                .is_ok_and(|stored| has_same_access(&stored.watched, state))
    }
}

/// Whether two states have the same members, trust and grants.
#[must_use]
pub fn has_same_access(one: &ClustersetState, other: &ClustersetState) -> bool {
    let members = |state: &ClustersetState| {
        Vec::from_iter(
            state
                .members
                .values()
                .map(|member| (member.id.clone(), member.platform)),
        )
    };

    one.trust == other.trust
        && one.grants == other.grants
        && one.kept == other.kept
        && members(one) == members(other)
}

/// The last state that this replica has stored.
#[derive(Debug)]
pub struct LastWrite {
    state: Arc<ClustersetState>,
    next_routine_write: Instant,
}

impl LastWrite {
    /// `state` was stored with `bytes` of exports.
    #[must_use]
    pub fn new(state: Arc<ClustersetState>, bytes: usize, now: Instant) -> Self {
        let mib = u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
        Self {
            state,
            next_routine_write: now + INTERVAL_PER_MIB.saturating_mul(mib.max(1)).min(INTERVAL_MAX),
        }
    }

    /// When `state` must be stored. None if it is stored. Without brokers, the state does not change any more.
    #[must_use]
    pub fn next_write(&self, state: &ClustersetState, has_brokers: bool, now: Instant) -> Option<Instant> {
        let stored = &*self.state;
        if (stored.incarnation, stored.revision) == (state.incarnation, state.revision) {
            return None;
        }
        Some(match has_same_access(stored, state) && has_brokers {
            true => self.next_routine_write,
            false => now,
        })
    }
}

#[cfg(test)]
mod tests {
    use tombolo_test_support::fixtures::cluster;

    use super::*;

    fn state(revision: u64) -> ClustersetState {
        let mut state = ClustersetState {
            incarnation: 1,
            revision,
            ..ClustersetState::default()
        };
        state.trust.trust_domain = "demo-aaaa2222".to_owned();
        state.trust.roots = vec![vec![1, 2, 3]];
        state
    }

    #[test]
    fn only_changed_exports_can_wait() {
        let now = Instant::now();
        let mut evicted = state(6);
        evicted.trust.denied.push([7; 32]);
        let mut reserved = state(6);
        let namespace = "shop".parse().unwrap();
        reserved
            .grants
            .reserved
            .insert(namespace, [cluster("east")].into());
        let minutes = |count: u64| Some(now + Duration::from_secs(60 * count));
        for (bytes, state, has_brokers, expected) in [
            (100, state(5), true, None),
            (100, state(5), false, None),
            (100, state(6), true, minutes(1)),
            (3 << 20, state(6), true, minutes(3)),
            (90 << 20, state(6), true, minutes(10)),
            (100, state(6), false, minutes(0)),
            (100, evicted, true, minutes(0)),
            (100, reserved, true, minutes(0)),
        ] {
            let last = LastWrite::new(Arc::new(self::state(5)), bytes, now);
            assert_eq!(last.next_write(&state, has_brokers, now), expected, "{state:?}");
        }
    }

    #[test]
    fn a_follower_adds_only_newer_access_of_the_same_incarnation() {
        let here = cluster("here");
        let stored = StoredState::encode(&here, &state(5), 1);
        let evicted = |revision, incarnation| {
            let mut state = state(revision);
            state.incarnation = incarnation;
            state.trust.denied.push([7; 32]);
            state
        };
        let mut foreign = evicted(6, 1);
        foreign.trust.trust_domain = "other-aaaa2222".to_owned();

        for (state, expected) in [
            (evicted(6, 1), true),
            (state(6), false),
            (evicted(4, 1), false),
            (evicted(6, 2), false),
            (foreign, false),
        ] {
            assert_eq!(stored.lacks_access_of(&here, &state), expected, "{state:?}");
        }
    }

    #[test]
    fn newer_members_go_with_older_exports_and_without_roots() {
        let here = cluster("here");
        let mut later = state(9);
        later.trust.denied.push([7; 32]);
        let halfway = StoredState {
            exports: StoredState::encode(&here, &state(5), 1).exports,
            ..StoredState::encode(&here, &later, 2)
        };
        let decoded = halfway.decode(&here).unwrap().watched;
        later.trust.roots.clear();
        assert_eq!(decoded, later);
        assert!(halfway.decode(&cluster("there")).is_err());
    }
}
