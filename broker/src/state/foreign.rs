//! The bundles of other trust domains.

use bytes::Bytes;
use tombolo_clusterset::model::foreign::ForeignDomain;

use super::{Entry, EntryKey, ExternalRefusal, Refusal, Trust, Verdict};
use crate::command::{BundleEndpoint, Reply};
use crate::limits::FOREIGN_DOMAINS_MAX;

/// A trusted domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignRecord {
    /// Its roots, DER.
    pub roots: Vec<Bytes>,
    /// Where the leader fetches them. None: an operator has passed a file.
    pub endpoint: Option<BundleEndpoint>,
    /// Why the last fetch failed. Empty if it did not.
    pub failure: String,
    /// Log index of the last change.
    pub revision: u64,
}

impl Entry<'_> {
    pub(super) fn add_domain(
        &mut self,
        domain: ForeignDomain,
        roots: Vec<Bytes>,
        endpoint: Option<BundleEndpoint>,
    ) -> Verdict {
        let revision = self.index;
        let trust = self.trust()?;
        let domains = &mut trust.external.domains;
        if domain.as_str() == trust.trust_domain.as_str() {
            return Err(ExternalRefusal::OwnDomain(domain).into());
        }
        if !domains.contains_key(&domain) && domains.len() >= FOREIGN_DOMAINS_MAX {
            return Err(ExternalRefusal::TooManyDomains.into());
        }
        let failure = String::new();
        domains.insert(
            domain,
            ForeignRecord {
                roots,
                endpoint,
                failure,
                revision,
            },
        );
        self.announce_bundles()
    }

    /// A result that comes after another change is dropped, so that it cannot bring back a domain or its old roots.
    pub(super) fn refresh_domain(
        &mut self,
        domain: &ForeignDomain,
        based_on: u64,
        fetched: Result<Vec<Bytes>, String>,
    ) -> Verdict {
        let index = self.index;
        let trust = self.trust()?;
        let Some(record) = trust
            .external
            .domains
            .get_mut(domain)
            .filter(|record| record.revision == based_on)
        else {
            return Ok(Reply::Done);
        };
        record.revision = index;
        record.failure = fetched.as_ref().err().cloned().unwrap_or_default();
        match fetched {
            Ok(roots) if roots != record.roots => {
                record.roots = roots;
                self.announce_bundles()
            }
            _ => Ok(Reply::Done),
        }
    }

    pub(super) fn remove_domain(&mut self, domain: ForeignDomain) -> Verdict {
        match self.trust()?.external.domains.remove(&domain) {
            Some(_) => self.announce_bundles(),
            None => Err(ExternalRefusal::UnknownDomain(domain).into()),
        }
    }

    fn announce_bundles(&mut self) -> Verdict {
        self.trust()?.revision = self.index;
        self.changed.insert(EntryKey::Trust);
        Ok(Reply::Done)
    }

    fn trust(&mut self) -> Result<&mut Trust, Refusal> {
        self.state.trust.as_mut().ok_or(Refusal::ClustersetMissing)
    }
}
