//! Certificates and keys of users.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use jiff::Timestamp;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

/// A certificate with its issuers and its key. An expired one is served, because its clients can tell the cause better than a closed port does.
#[derive(Clone)]
pub struct KeyPair {
    /// The certificates and the key.
    pub certified: Arc<CertifiedKey>,
    /// When the first certificate expires. None if that cannot be read.
    pub(crate) expires: Option<Timestamp>,
}

/// The certificates of authorities, and the lists of the certificates that they have revoked.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Authorities {
    /// Each in DER. There is at least one.
    pub(crate) certificates: Arc<[Vec<u8>]>,
    /// Each in DER, the newest first: the TLS library reads only the first list of an issuer.
    pub(crate) revocation_lists: Arc<[Vec<u8>]>,
}

impl Authorities {
    /// The certificates as roots of trust.
    #[must_use]
    pub fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            self.certificates
                .iter()
                .map(|der| CertificateDer::from(der.as_slice())),
        );
        roots
    }

    /// The certificate revocation lists (CRL).
    #[must_use]
    pub fn revocation_lists(&self) -> Vec<CertificateRevocationListDer<'static>> {
        self.revocation_lists.iter().cloned().map(Into::into).collect()
    }

    /// The check of clients. An authority without a list has revoked nothing, and a list still applies after its `nextUpdate`.
    ///
    /// # Errors
    /// The TLS library cannot read a list.
    pub fn client_verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
        WebPkiClientVerifier::builder_with_provider(self.roots().into(), default_provider().into())
            .with_crls(self.revocation_lists())
            .allow_unknown_revocation_status()
            .build()
    }

    /// Whether `error` is only that `certificate` is marked as an authority, although it is itself one of these, valid at `now` and not
    /// revoked. `openssl req -x509` makes such certificates, and the TLS library accepts none of a peer.
    #[must_use]
    pub fn excuse(&self, error: &rustls::Error, certificate: &[u8], now: UnixTime) -> bool {
        let rustls::Error::InvalidCertificate(CertificateError::Other(cause)) = error else {
            return false;
        };

        matches!(cause.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
            && self.certificates.iter().any(|own| own == certificate)
            && parse_x509_certificate(certificate)
                .is_ok_and(|(_, parsed)| is_current(&parsed, now) && !self.has_revoked(&parsed))
    }

    fn has_revoked(&self, certificate: &X509Certificate<'_>) -> bool {
        self.revocation_lists.iter().any(|der| {
            let Ok((_, list)) = parse_x509_crl(der) else {
                return true;
            };

            let mut revoked = list.iter_revoked_certificates();
            list.issuer().as_raw() == certificate.issuer().as_raw()
                && revoked.any(|one| *one.serial() == certificate.serial)
        })
    }
}

fn is_current(certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
    let validity = certificate.validity();
    let period = validity.not_before.timestamp()..=validity.not_after.timestamp();

    i64::try_from(now.as_secs()).is_ok_and(|now| period.contains(&now))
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
