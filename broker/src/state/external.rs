//! Trust beyond the clusterset: the chains from its roots to the user's CA, and other trust domains.

use std::collections::BTreeMap;

use bytes::Bytes;
use tombolo_clusterset::model::foreign::ForeignDomain;
use tombolo_trust::Fingerprint;

use super::{Class, Entry, ForeignRecord, Refusal, Verdict};
use crate::command::{ExternalChange, Reply};

/// What connects the clusterset with other authorities.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExternalTrust {
    /// The certificates that lead from the key of a trusted root to the user's CA, DER. Members never get them.
    pub chains: BTreeMap<Fingerprint, Vec<Bytes>>,
    /// The other trust domains.
    pub domains: BTreeMap<ForeignDomain, ForeignRecord>,
}

/// Why a change of the external trust was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum ExternalRefusal {
    #[error("the chain is for a root that was dropped; let the CA sign a new `tombolo ca request`")]
    RootDropped,
    #[error(
        "the new root has no chain from your CA, so others could not verify workloads; run `tombolo ca install` first, or force it"
    )]
    ChainMissing,
    #[error("{0} is the trust domain of this clusterset; name the other one")]
    OwnDomain(ForeignDomain),
    #[error("the trust domain {0} is not trusted; see `tombolo trust list`")]
    UnknownDomain(ForeignDomain),
    #[error("{most} other domains are trusted, the maximum; remove one with `tombolo trust remove`", most = crate::limits::FOREIGN_DOMAINS_MAX)]
    TooManyDomains,
}

impl ExternalRefusal {
    pub(super) fn class(&self) -> Class {
        match self {
            Self::RootDropped | Self::ChainMissing => Class::Precondition,
            Self::OwnDomain(_) => Class::Invalid,
            Self::UnknownDomain(_) => Class::NotFound,
            Self::TooManyDomains => Class::Exhausted,
        }
    }
}

impl ExternalTrust {
    /// Whether there is no chain and no other trust domain.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Fails if the root `new` would lose the place below the user's CA that `old` has.
    pub(super) fn check_switch(&self, old: &Fingerprint, new: &Fingerprint) -> Result<(), ExternalRefusal> {
        match self.chains.contains_key(old) && !self.chains.contains_key(new) {
            true => Err(ExternalRefusal::ChainMissing),
            false => Ok(()),
        }
    }
}

impl Entry<'_> {
    pub(super) fn change_external_trust(&mut self, change: ExternalChange) -> Verdict {
        let trust = self.state.trust.as_mut().ok_or(Refusal::ClustersetMissing)?;
        match change {
            ExternalChange::InstallChain { root, chain } => {
                if trust.roots().iter().all(|trusted| trusted.key != root) {
                    return Err(ExternalRefusal::RootDropped.into());
                }
                trust.external.chains.insert(root, chain);
            }
            ExternalChange::UninstallChains => trust.external.chains.clear(),
            ExternalChange::AddDomain {
                domain,
                roots,
                endpoint,
            } => return self.add_domain(domain, roots, endpoint),
            ExternalChange::RefreshDomain {
                domain,
                based_on,
                fetched,
            } => return self.refresh_domain(&domain, based_on, fetched),
            ExternalChange::RemoveDomain(domain) => return self.remove_domain(domain),
        }
        Ok(Reply::Done)
    }
}
