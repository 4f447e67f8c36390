//! The commands about trust beyond the clusterset.

use bytes::Bytes;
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
}
