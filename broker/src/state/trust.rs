//! Root certificates, their staged rotation, and denied keys.

use tombolo_clusterset::ClusterId;
use tombolo_trust::{CLOCK_SKEW_MAX, Fingerprint, TrustDomain};

use super::members::IssuedKey;
use super::tokens::millis;
use super::{Entry, EntryKey, ExternalTrust, Refusal, State, Verdict};
use crate::command::{Reply, RootRecord, RotationStep};
use crate::limits::LAGGING_MAX_BYTES;

/// Stage of the root rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
    /// One root is trusted.
    Steady,
    /// Two roots are trusted. The old one signs; the variant holds the new one.
    Staged(RootRecord),
    /// Two roots are trusted. The new one signs; the variant holds the old one.
    Switched(RootRecord),
}

impl Stage {
    /// The stage's name in `tombolo ca status`.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::Staged(_) => "staged",
            Self::Switched(_) => "switched",
        }
    }
}

/// The key of an intermediate that every verifier must reject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeniedKey {
    /// The key.
    pub key: Fingerprint,
    /// The cluster that owned it.
    pub cluster: ClusterId,
    /// When this entry is deleted, milliseconds since the Unix epoch. By then the intermediate has expired on every
    /// allowed clock.
    pub until_ms: u64,
}

/// Trust settings of the clusterset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trust {
    /// Set when the clusterset is created. Rotation does not change it.
    pub trust_domain: TrustDomain,
    /// The root that signs intermediates.
    pub signing: RootRecord,
    /// Whether a rotation is in progress.
    pub stage: Stage,
    /// Keys of clusters that were evicted, left, or were replaced.
    pub denied: Vec<DeniedKey>,
    /// The key of the last root that was dropped by force. Connections that rely on it end. A stored state may lack it, so
    /// it must decide no command.
    pub revoked_root: Option<Fingerprint>,
    /// Log index of the last change.
    pub revision: u64,
    /// Log index of the last rotation step. Members must acknowledge it before the next step.
    pub stepped: u64,
    /// Trust beyond the clusterset.
    pub external: ExternalTrust,
}

impl Trust {
    pub(super) fn new(trust_domain: TrustDomain, root: RootRecord, index: u64) -> Self {
        Self {
            trust_domain,
            signing: root,
            stage: Stage::Steady,
            denied: Vec::new(),
            revoked_root: None,
            revision: index,
            stepped: index,
            external: ExternalTrust::default(),
        }
    }

    /// All trusted roots, oldest first.
    #[must_use]
    pub fn roots(&self) -> Vec<&RootRecord> {
        match &self.stage {
            Stage::Steady => vec![&self.signing],
            Stage::Staged(new) => vec![&self.signing, new],
            Stage::Switched(old) => vec![old, &self.signing],
        }
    }
}

impl State {
    /// Members that block the next rotation step, each with the reason.
    #[must_use]
    pub fn lagging(&self) -> Vec<(ClusterId, String)> {
        let Some(trust) = &self.trust else {
            return Vec::new();
        };
        let reason = |member: &super::Member| match &trust.stage {
            Stage::Steady => None,
            _ if member.trust_acked < trust.stepped => Some(format!(
                "has acknowledged trust revision {} of {}",
                member.trust_acked, trust.stepped
            )),
            Stage::Staged(_) => None,
            Stage::Switched(old) => {
                // A chain from the old root expires with its intermediate, so only the newest intermediate matters.
                let on_old = member.keys.last().is_some_and(|key| key.root == old.key);
                let in_use = (!member.lagging.is_empty()).then(|| member.lagging.clone());
                if on_old {
                    Some("has an intermediate of the old root".to_owned())
                } else {
                    in_use
                }
            }
        };
        self.members
            .iter()
            .filter_map(|(id, member)| Some((id.clone(), reason(member)?)))
            .collect()
    }
}

impl Entry<'_> {
    pub(super) fn acknowledge_trust(
        &mut self,
        cluster: &ClusterId,
        epoch: u64,
        revision: u64,
        lagging: String,
    ) -> Verdict {
        self.check_epoch(cluster, epoch)?;
        let newest = self.state.trust.as_ref().map_or(0, |trust| trust.revision);
        if revision > newest {
            return Err(Refusal::UnknownTrustRevision {
                cluster: cluster.clone(),
                acked: revision,
                newest,
            });
        }
        let member = self.member(cluster)?;
        let lagging = truncated_lagging(&lagging).to_owned();
        if member.trust_acked != revision || member.lagging != lagging {
            member.trust_acked = revision;
            member.lagging = lagging;
            self.changed.insert(EntryKey::Member(cluster.clone()));
        }
        Ok(Reply::Done)
    }

    pub(super) fn rotate(&mut self, step: RotationStep, force: bool) -> Verdict {
        let lagging = self.state.lagging();
        let index = self.index;
        let Some(trust) = &mut self.state.trust else {
            return Err(Refusal::ClustersetMissing);
        };
        let wrong = |asked, next| {
            Err(Refusal::RotationStep {
                asked,
                stage: trust.stage.as_str(),
                next,
            })
        };
        let next = match (&trust.stage, step) {
            (Stage::Steady, RotationStep::Stage(new)) => Stage::Staged(new),
            (Stage::Staged(new), RotationStep::Switch) => {
                check_lagging("switched", &lagging, force)?;
                if !force {
                    trust.external.check_switch(&trust.signing.key, &new.key)?;
                }
                let old = std::mem::replace(&mut trust.signing, new.clone());
                Stage::Switched(old)
            }
            (Stage::Switched(old), RotationStep::Drop) => {
                check_lagging("dropped", &lagging, force)?;
                trust.external.chains.remove(&old.key);
                if force {
                    trust.revoked_root = Some(old.key);
                }
                Stage::Steady
            }
            (_, RotationStep::Stage(_)) => return wrong("staged", "finish that rotation first"),
            (Stage::Steady, RotationStep::Switch) => return wrong("switched", "stage a new root first"),
            (Stage::Switched(_), RotationStep::Switch) => return wrong("switched", "drop the old root next"),
            (Stage::Steady, RotationStep::Drop) => return wrong("dropped", "there is only one root"),
            (Stage::Staged(_), RotationStep::Drop) => {
                return wrong("dropped", "switch to the new root first");
            }
        };
        trust.stage = next;
        trust.revision = index;
        trust.stepped = index;
        self.changed.insert(EntryKey::Trust);
        Ok(Reply::Done)
    }

    /// Denies keys until their intermediates have expired on the slowest allowed clock.
    pub(super) fn deny(&mut self, cluster: &ClusterId, keys: impl IntoIterator<Item = IssuedKey>) {
        let now = self.unix_ms;
        let Some(trust) = &mut self.state.trust else {
            return;
        };
        for key in keys {
            let until_ms = key.not_after_ms.saturating_add(millis(CLOCK_SKEW_MAX));
            if until_ms <= now {
                continue;
            }
            trust.denied.push(DeniedKey {
                key: key.key,
                cluster: cluster.clone(),
                until_ms,
            });
            trust.revision = self.index;
            self.changed.insert(EntryKey::Trust);
        }
    }
}

/// `lagging` cut to [`LAGGING_MAX_BYTES`]. Brokers also cut it before they propose the command.
#[must_use]
pub fn truncated_lagging(lagging: &str) -> &str {
    let end = lagging.floor_char_boundary(LAGGING_MAX_BYTES);
    lagging.get(..end).unwrap_or_default()
}

fn check_lagging(asked: &'static str, lagging: &[(ClusterId, String)], force: bool) -> Result<(), Refusal> {
    if force || lagging.is_empty() {
        return Ok(());
    }
    let lagging = lagging
        .iter()
        .map(|(cluster, why)| format!("{cluster} {why}"))
        .collect::<Vec<_>>()
        .join(", ");
    Err(Refusal::RotationLags { asked, lagging })
}
