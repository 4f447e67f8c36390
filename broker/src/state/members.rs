//! Members: joins, certificate renewals, publish epochs, leases, removal.

use bytes::Bytes;
use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::{ClusterId, ClusterView, Lease};
use tombolo_trust::{CLOCK_SKEW_MAX, Fingerprint};

use super::tokens::millis;
use super::{Entry, EntryKey, Refusal, State, Verdict};
use crate::command::{Command, Description, Issued, Join, Reply, StreamPosition};
use crate::limits::{CLUSTERS_MAX, GATEWAYS_MAX, KEYS_MAX};

/// A key for which the root signed an intermediate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IssuedKey {
    /// The intermediate's key.
    pub key: Fingerprint,
    /// The root that signed it.
    pub root: Fingerprint,
    /// When the intermediate expires, milliseconds since the Unix epoch.
    pub not_after_ms: u64,
}

/// A member of the clusterset.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    /// The data that other members see.
    pub view: ClusterView,
    /// Log index of its join. It identifies this membership: a cluster that joins again gets a new one.
    pub joined: u64,
    /// Newest trust revision that is in use in the whole cluster.
    pub trust_acked: u64,
    /// What in the cluster still uses an old root; empty if nothing does.
    pub lagging: String,
    /// Current epoch of its publisher. Writes with an older epoch are refused.
    pub publish_epoch: u64,
    /// Position of its last applied write. Writes before this position are refused.
    pub last_write: StreamPosition,
    /// Log index of the last reservation change. Streams opened before it must publish their full state again.
    pub resync: u64,
    /// Keys with an unexpired intermediate, the newest last.
    pub keys: Vec<IssuedKey>,
    /// The newest intermediate certificate, DER.
    pub intermediate: Bytes,
}

impl Member {
    /// Whether the record changes if the member states `platform`. A machine stays one until it joins again. Otherwise it could claim
    /// the trust that other members have in a Kubernetes cluster.
    #[must_use]
    pub fn takes_platform(&self, platform: Platform) -> bool {
        self.view
            .platform
            .is_none_or(|recorded| recorded != platform && recorded != Platform::Machine)
    }
}

/// Result of a successful join check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Admission {
    /// The cluster may join.
    Fresh,
    /// The same key has already joined with this token. It asks again because the answer got lost.
    Repeated {
        /// The certificate that was issued for the first request, DER.
        certificate: Bytes,
    },
}

impl State {
    /// Whether a cluster may join now. Brokers check this before they propose the join; the state machine checks it
    /// again.
    ///
    /// `now_ms` decides whether the token has expired. `unix_ms` is the clock of the broker that received the request; the
    /// cluster's clock is compared with it.
    ///
    /// # Errors
    /// The first reason to refuse the join.
    pub fn check_join(&self, join: &Join, now_ms: u64, unix_ms: u64) -> Result<Admission, Refusal> {
        let cluster = &join.cluster;
        let key = join.issued.key;
        let token = self.check_token(join.token, &join.hash, cluster, key, now_ms)?;
        if token.used_by.is_some() {
            let member = self.members.get(cluster);
            let newest = member.filter(|member| member.keys.last().is_some_and(|last| last.key == key));
            let member = newest.ok_or_else(|| Refusal::TokenUsed(join.token.to_string()))?;
            return Ok(Admission::Repeated {
                certificate: member.intermediate.clone(),
            });
        }
        check_description(cluster, &join.description, unix_ms)?;
        match self.members.get(cluster) {
            Some(_) if !join.replace => return Err(Refusal::DuplicateCluster(cluster.clone())),
            None if self.members.len() >= CLUSTERS_MAX => return Err(Refusal::TooManyClusters),
            _ => {}
        }
        self.check_key(key)?;
        Ok(Admission::Fresh)
    }

    fn check_key(&self, key: Fingerprint) -> Result<(), Refusal> {
        let denied = self
            .trust
            .iter()
            .flat_map(|trust| &trust.denied)
            .any(|denied| denied.key == key);
        if denied { Err(Refusal::KeyDenied) } else { Ok(()) }
    }
}

impl Entry<'_> {
    pub(super) fn join(&mut self, join: Join) -> Verdict {
        let admission = self.state.check_join(&join, self.state.clock_ms, self.unix_ms)?;
        let Join {
            token,
            cluster,
            description,
            platform,
            issued,
            ..
        } = join;
        if let Admission::Repeated { certificate } = admission {
            return Ok(Reply::Issued { certificate });
        }
        let replaced = self.state.members.remove(&cluster);
        // One above the epoch of the replaced member, so that its publish stream is superseded at once.
        let publish_epoch = replaced
            .as_ref()
            .map_or(self.state.epoch_floor, |old| old.publish_epoch + 1);
        // A rebuilt cluster stays drained until an operator undrains it.
        let settings = replaced
            .as_ref()
            .map(|old| (old.view.steering, old.view.labels.clone()));
        let declared = self.state.declared.get(&cluster);
        let (steering, labels) = settings
            .or_else(|| declared.map(|declared| (declared.steering(), declared.labels.clone())))
            .unwrap_or_default();
        let brings_labels = replaced.is_none() && !labels.is_empty();
        self.deny(&cluster, replaced.into_iter().flat_map(|old| old.keys));
        if let Some(token) = self.state.tokens.get_mut(&token) {
            token.used_by = Some(issued.key);
        }
        let member = Member {
            view: ClusterView {
                id: cluster.clone(),
                locality: description.locality,
                network: description.network,
                gateways: description.gateways,
                network_gateways: description.network_gateways,
                ingresses: description.ingresses,
                lease: Lease::Unknown,
                steering,
                labels,
                platform,
            },
            joined: self.index,
            trust_acked: 0,
            lagging: String::new(),
            publish_epoch,
            last_write: StreamPosition::default(),
            resync: 0,
            keys: vec![IssuedKey {
                key: issued.key,
                root: issued.root,
                not_after_ms: issued.not_after_ms,
            }],
            intermediate: issued.certificate.clone(),
        };
        self.state.members.insert(cluster.clone(), member);
        self.changed.insert(EntryKey::Member(cluster.clone()));
        if brings_labels {
            self.derive_grants();
        }
        Ok(Reply::Issued {
            certificate: issued.certificate,
        })
    }

    /// Issues another certificate for the membership that began at log index `joined`. A replaced membership gets
    /// none, even if its request is applied late.
    pub(super) fn renew(&mut self, cluster: &ClusterId, joined: u64, issued: Issued) -> Verdict {
        self.state.check_key(issued.key)?;
        let member = self.member(cluster)?;
        if joined != 0 && joined != member.joined {
            return Err(Refusal::NotAMember(cluster.clone()));
        }
        member.keys.retain(|known| known.key != issued.key);
        if member.keys.len() >= KEYS_MAX {
            return Err(Refusal::TooManyKeys(cluster.clone()));
        }
        member.keys.push(IssuedKey {
            key: issued.key,
            root: issued.root,
            not_after_ms: issued.not_after_ms,
        });
        member.intermediate = issued.certificate.clone();
        Ok(Reply::Issued {
            certificate: issued.certificate,
        })
    }

    /// Records the platform of the membership that began at log index `joined`.
    pub(super) fn set_platform(&mut self, cluster: &ClusterId, joined: u64, platform: Platform) -> Verdict {
        let member = self.member(cluster)?;
        if joined != member.joined {
            return Err(Refusal::NotAMember(cluster.clone()));
        }

        if member.takes_platform(platform) {
            member.view.platform = Some(platform);
            self.changed.insert(EntryKey::Member(cluster.clone()));
        }
        Ok(Reply::Done)
    }

    /// Removes a member that leaves or is evicted: its exports, its lease and the trust in its keys. Only a declared cluster keeps
    /// its settings. Grants are kept. Otherwise a cluster that joins again would offer restricted services to every cluster.
    pub(super) fn remove_member(&mut self, cluster: &ClusterId) -> Verdict {
        let member = self
            .state
            .members
            .remove(cluster)
            .ok_or_else(|| Refusal::NotAMember(cluster.clone()))?;
        // Above the last granted epoch, so that old streams of this cluster stay refused if it joins again.
        self.state.epoch_floor = self.state.epoch_floor.max(member.publish_epoch + 1);
        if let Some(declared) = self.state.declared.get_mut(cluster) {
            declared.copy_from(&member.view);
        }
        self.deny(cluster, member.keys);
        self.state.drains.remove(cluster);
        if !member.view.labels.is_empty() {
            self.derive_grants();
        }
        self.changed.insert(EntryKey::Member(cluster.clone()));
        let exports = self.remove_exports(|_, exporter| exporter == cluster);
        Ok(Reply::Removed { exports })
    }

    /// Opens a publish stream, unless the cluster has opened another one since the request.
    pub(super) fn open_stream(
        &mut self,
        cluster: &ClusterId,
        held: u64,
        known: u64,
        description: Description,
    ) -> Verdict {
        let index = self.index;
        let member = self.member(cluster)?;
        // Two streams opened in one log entry would have the same position.
        if held == 0 && known != member.publish_epoch || member.last_write.stream == index {
            return Err(Refusal::StaleWrite(cluster.clone()));
        }
        let granted = self.open_publish(cluster, held, description)?;
        self.member(cluster)?.last_write = StreamPosition {
            stream: index,
            write: 0,
        };
        Ok(granted)
    }

    /// Applies a write of a publish stream, unless the cluster has already made a later write.
    pub(super) fn in_stream(
        &mut self,
        cluster: &ClusterId,
        position: StreamPosition,
        command: Command,
    ) -> Verdict {
        let member = self.member(cluster)?;
        if position < member.last_write {
            return Err(Refusal::StaleWrite(cluster.clone()));
        }
        member.last_write = position;
        self.decide(command)
    }

    pub(super) fn open_publish(
        &mut self,
        cluster: &ClusterId,
        held: u64,
        description: Description,
    ) -> Verdict {
        check_description(cluster, &description, self.unix_ms)?;
        if held != 0 {
            self.check_epoch(cluster, held)?;
        }
        let member = self.member(cluster)?;
        let epoch = if held == 0 { member.publish_epoch + 1 } else { held };
        let before = (member.view.clone(), member.publish_epoch);
        member.publish_epoch = epoch;
        member.view.locality = description.locality;
        member.view.network = description.network;
        member.view.gateways = description.gateways;
        member.view.network_gateways = description.network_gateways;
        member.view.ingresses = description.ingresses;
        member.view.lease = Lease::Alive;
        if before != (member.view.clone(), epoch) {
            self.changed.insert(EntryKey::Member(cluster.clone()));
        }
        Ok(Reply::Granted { epoch })
    }

    pub(super) fn set_lease(&mut self, cluster: &ClusterId, lease: Lease) -> Verdict {
        let member = self.member(cluster)?;
        if member.view.lease != lease {
            member.view.lease = lease;
            self.changed.insert(EntryKey::Member(cluster.clone()));
        }
        Ok(Reply::Done)
    }

    /// Refuses an epoch that is not the current one.
    pub(super) fn check_epoch(&mut self, cluster: &ClusterId, epoch: u64) -> Result<(), Refusal> {
        let current = self.member(cluster)?.publish_epoch;
        if epoch == current {
            Ok(())
        } else {
            Err(Refusal::Superseded {
                cluster: cluster.clone(),
                held: epoch,
                current,
            })
        }
    }

    /// Deletes keys whose intermediates have expired on the slowest allowed clock.
    pub(super) fn expire_keys(&mut self) {
        let now = self.unix_ms;
        for member in self.state.members.values_mut() {
            member
                .keys
                .retain(|key| key.not_after_ms.saturating_add(millis(CLOCK_SKEW_MAX)) > now);
        }
        let Some(trust) = &mut self.state.trust else {
            return;
        };
        let before = trust.denied.len();
        trust.denied.retain(|denied| denied.until_ms > now);
        if trust.denied.len() != before {
            trust.revision = self.index;
            self.changed.insert(EntryKey::Trust);
        }
    }
}

fn check_description(cluster: &ClusterId, description: &Description, unix_ms: u64) -> Result<(), Refusal> {
    let gateways = description.gateways.len().max(description.network_gateways.len());
    if gateways > GATEWAYS_MAX {
        return Err(Refusal::TooManyGateways(cluster.clone(), gateways));
    }
    let theirs = description.unix_ms;
    let ours = unix_ms;
    if theirs.abs_diff(ours) > millis(CLOCK_SKEW_MAX) {
        let direction = if theirs > ours { "ahead of" } else { "behind" };
        return Err(Refusal::ClockSkew {
            cluster: cluster.clone(),
            seconds: theirs.abs_diff(ours) / 1000,
            direction,
        });
    }
    Ok(())
}
