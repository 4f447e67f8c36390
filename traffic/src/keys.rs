//! Certificates and keys of users.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use jiff::Timestamp;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

/// A certificate with its issuers and its key. An expired one is served, because its clients can tell the cause better than a closed port does.
#[derive(Clone)]
pub struct KeyPair {
    /// The certificates and the key.
    pub certified: Arc<CertifiedKey>,
    /// When the first certificate expires. None if that cannot be read.
    pub(crate) expires: Option<Timestamp>,
}

/// The certificates of authorities, each in DER. There is at least one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Authorities(pub(crate) Arc<[Vec<u8>]>);

impl Authorities {
    /// The certificates as roots of trust.
    #[must_use]
    pub fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.0.iter().map(|der| CertificateDer::from(der.as_slice())));
        roots
    }
}

/// The key belongs to the certificate, so the certificates decide.
impl PartialEq for KeyPair {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.certified, &other.certified) || self.certified.cert == other.certified.cert
    }
}

impl Eq for KeyPair {}

impl Ord for KeyPair {
    fn cmp(&self, other: &Self) -> Ordering {
        let [own, others] = [self, other].map(|pair| pair.certified.cert.iter().map(AsRef::<[u8]>::as_ref));
        own.cmp(others)
    }
}

impl PartialOrd for KeyPair {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl std::hash::Hash for KeyPair {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        // A certificate ends with its signature.
        let first = self.certified.cert.first();
        first.and_then(|der| der.last_chunk::<16>()).hash(state);
    }
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyPair").finish_non_exhaustive()
    }
}
