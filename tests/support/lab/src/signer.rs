//! Certificates of one cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::Result;
use tombolo_clusterset::ClusterId;
use tombolo_trust::issue::{INTERMEDIATE_TTL, LEAF_TTL};
use tombolo_trust::{
    CertStore, CertificateDer, Identity, Intermediate, Root, Serial, SpiffeId, TrustDomain, TrustState,
    TrustStore, new_key_and_csr,
};

/// The root and the intermediate certificate of a cluster.
#[derive(Debug)]
pub struct Signer {
    root: CertificateDer<'static>,
    intermediate: Intermediate,
}

impl Signer {
    /// Creates a root for a new clusterset with the cluster `id`.
    ///
    /// # Errors
    /// If a key cannot be made.
    pub fn new(id: &ClusterId) -> Result<Signer> {
        let now = SystemTime::now();
        let root = Root::create("bench", Serial::from_random([1; 16]), now)?;
        let (key, csr) = new_key_and_csr()?;
        let cert = root.issue_intermediate(&csr, id, Serial::from_random([2; 16]), now, INTERMEDIATE_TTL)?;
        Ok(Signer {
            root: root.cert().clone(),
            intermediate: Intermediate::load(cert, &key)?,
        })
    }

    /// The root certificate.
    #[must_use]
    pub fn root(&self) -> &CertificateDer<'static> {
        &self.root
    }

    /// The trust domain of the clusterset.
    #[must_use]
    pub fn trust_domain(&self) -> &TrustDomain {
        self.intermediate.trust_domain()
    }

    /// The cluster.
    #[must_use]
    pub fn cluster(&self) -> &ClusterId {
        self.intermediate.cluster()
    }

    /// The certificate chain for `subject`, such as `ns/shop/sa/web`.
    pub(crate) fn sign(&self, subject: &str, csr: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
        let domain = self.trust_domain();
        let cluster = self.intermediate.cluster();
        let id = SpiffeId::parse(&format!("spiffe://{domain}/cluster/{cluster}/{subject}"))?;
        let serial = Serial::from_random([3; 16]);
        let leaf = self
            .intermediate
            .issue_leaf(csr, &id, serial, SystemTime::now(), LEAF_TTL)?;
        Ok(vec![leaf, self.intermediate.cert().clone()])
    }

    /// The certificate of `subject`, and what it trusts.
    ///
    /// # Errors
    /// If `subject` is not valid.
    pub fn identity(&self, subject: &str) -> Result<(Arc<CertStore>, Arc<TrustStore>)> {
        let (key, csr) = new_key_and_csr()?;
        let identity = Identity::new(self.sign(subject, &csr)?, &key)?;
        let roots = vec![self.root.clone()];
        let trust = TrustState::new(self.trust_domain().clone(), roots, BTreeSet::new(), 1)?;
        Ok((CertStore::new(identity), TrustStore::new(trust)))
    }
}
