//! The commands about trust beyond the clusterset.

use bytes::Bytes;
use tombolo_clusterset::model::foreign::{ForeignDomain, ForeignId};
use tombolo_trust::Fingerprint;

/// A change of [`crate::state::ExternalTrust`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExternalChange {
    /// Stores or replaces the chain of a root.
    InstallChain {
        /// The key of the root.
        root: Fingerprint,
        /// The certificates, DER. The proposing broker has checked them.
        chain: Vec<Bytes>,
    },
    /// Removes the chains of all roots.
    UninstallChains,
    /// Trusts another domain, or replaces its bundle.
    AddDomain {
        /// Its name.
        domain: ForeignDomain,
        /// Its roots, DER. The proposing broker has checked them.
        roots: Vec<Bytes>,
        /// Where later roots come from.
        endpoint: Option<BundleEndpoint>,
    },
    /// Records what the endpoint of a domain has answered.
    RefreshDomain {
        /// Its name.
        domain: ForeignDomain,
        /// The revision of its record when the fetch began.
        based_on: u64,
        /// The roots, or why there was no usable answer.
        fetched: Result<Vec<Bytes>, String>,
    },
    /// Stops trusting a domain.
    RemoveDomain(ForeignDomain),
}

/// A server that publishes the bundle of a trust domain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BundleEndpoint {
    /// With TLS.
    pub url: String,
    /// The id that it must prove. None: it has a certificate from a public authority.
    pub id: Option<ForeignId>,
}
