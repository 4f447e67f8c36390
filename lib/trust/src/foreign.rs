//! Workloads of other SPIFFE trust domains. Only sidecars use this, and only for the calls of their application.
//!
//! Nothing here returns a [`crate::SpiffeId`], and [`crate::verify_chain`] never sees these roots. So a foreign workload is never a
//! member, even if its SPIFFE ID looks like a member's.

mod bundle;
mod tls;

use std::time::SystemTime;

use rustls_pki_types::{CertificateDer, UnixTime};
use tombolo_clusterset::model::foreign::{ForeignBundles, ForeignDomain, ForeignId, ForeignNameError};
use webpki::{EndEntityCert, KeyUsage};

pub use self::bundle::{Bundle, BundleError};
pub use self::tls::Verifier;
use crate::cert::{self, CertError};
use crate::verify::Usage;

/// Most certificates after a leaf. It limits the work that a stranger can cause.
const INTERMEDIATES_MAX: usize = 6;

/// Why the chain of a foreign workload is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum ForeignError {
    #[error(transparent)]
    Cert(#[from] CertError),
    #[error(transparent)]
    Id(#[from] ForeignNameError),
    #[error("the trust domain {0} is not trusted; see `tombolo trust list`")]
    UnknownDomain(ForeignDomain),
    #[error("the bundle of {0} is empty or has expired; replace it with `tombolo trust add`")]
    NoRoot(ForeignDomain),
    #[error(
        "the certificate of {id} is not valid under the bundle of its domain ({reason}); see `tombolo trust list`, and check both clocks"
    )]
    Invalid { id: ForeignId, reason: String },
    #[error("the server is {0}, which is not the expected id")]
    OtherServer(ForeignId),
}

/// What a chain has proven.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    /// The id of the leaf.
    pub id: ForeignId,
    /// The root that has signed the chain.
    root: Vec<u8>,
}

impl Proof {
    /// Whether the root is still one of the id's domain. A connection may outlive its certificate, but not this.
    #[must_use]
    pub fn holds(&self, bundles: &ForeignBundles) -> bool {
        bundles
            .get(self.id.domain())
            .is_some_and(|roots| roots.contains(&self.root))
    }
}

/// Verifies an X509-SVID with the roots of the domain that it names (X509-SVID §5, SPIFFE Federation §4.2).
///
/// # Errors
/// [`ForeignError`].
pub fn verify(
    leaf: &CertificateDer<'_>,
    extra: &[CertificateDer<'_>],
    bundles: &ForeignBundles,
    now: SystemTime,
    usage: Usage,
) -> Result<Proof, ForeignError> {
    let parsed = cert::parse(leaf)?;
    let id: ForeignId = cert::only_uri(&parsed)?.parse()?;
    let roots = bundles
        .get(id.domain())
        .ok_or_else(|| ForeignError::UnknownDomain(id.domain().clone()))?;
    let invalid = |reason: &dyn ToString| ForeignError::Invalid {
        id: id.clone(),
        reason: reason.to_string(),
    };
    let key_usage = parsed.key_usage().map_err(|error| invalid(&error))?;
    if key_usage.is_some_and(|usage| usage.value.key_cert_sign() || usage.value.crl_sign()) {
        return Err(invalid(&"it may sign certificates"));
    }
    if extra.len() > INTERMEDIATES_MAX {
        return Err(invalid(&format!(
            "more than {INTERMEDIATES_MAX} certificates follow it"
        )));
    }
    // webpki does not look at the dates of a root.
    let roots = roots.iter().map(|root| CertificateDer::from(root.as_slice()));
    let roots: Vec<_> = roots.filter(|root| is_unexpired(root, now)).collect();
    if roots.is_empty() {
        return Err(ForeignError::NoRoot(id.domain().clone()));
    }
    let anchors = roots
        .iter()
        .map(webpki::anchor_from_trusted_cert)
        .collect::<Result<Vec<_>, _>>();
    let anchors = anchors.map_err(|error| invalid(&error))?;
    let usage = match usage {
        Usage::Client => KeyUsage::client_auth(),
        Usage::Server => KeyUsage::server_auth(),
    };
    let now = UnixTime::since_unix_epoch(now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default());
    let leaf = EndEntityCert::try_from(leaf).map_err(|error| invalid(&error))?;
    let path = leaf.verify_for_usage(
        webpki::ALL_VERIFICATION_ALGS,
        &anchors,
        extra,
        now,
        usage,
        None,
        None,
    );
    let path = path.map_err(|error| invalid(&error))?;
    let used = anchors
        .iter()
        .zip(&roots)
        .find(|(anchor, _)| *anchor == path.anchor());
    let root = used.ok_or_else(|| invalid(&"its root is unknown"))?.1.to_vec();
    Ok(Proof { id, root })
}

/// Whether `root` can still verify a chain.
#[must_use]
pub fn is_unexpired(root: &CertificateDer<'_>, now: SystemTime) -> bool {
    cert::validity(root).is_ok_and(|validity| now <= validity.not_after)
}

#[cfg(test)]
mod tests;
