//! Certificates and keys of users.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use jiff::Timestamp;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, DnsName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertRevocationListError, CertificateError, RootCertStore};
use serde::Deserialize;
use x509_parser::certificate::X509Certificate;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

/// A certificate with its issuers and its key. An expired one is served, because its clients can tell the cause better than a closed port does.
#[derive(Clone)]
pub struct KeyPair {
    /// The certificates and the key.
    pub certified: Arc<CertifiedKey>,
    /// When the first certificate expires. None if that cannot be read.
    pub expires: Option<Timestamp>,
}

/// The certificates of authorities, and the lists of the certificates that they have revoked.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Authorities {
    /// Each in DER. There is at least one.
    pub certificates: Arc<[Vec<u8>]>,
    /// Each in DER, the newest first: the TLS library reads only the first list of an issuer.
    pub revocation_lists: Arc<[Vec<u8>]>,
}

/// Which certificates clients need.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClientCheck {
    /// One of them must have signed it.
    pub authorities: Authorities,
    /// Whether clients without such a certificate get in too.
    pub accepts_any: bool,
}

/// How the edge checks a backend, and what it shows to it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct BackendTls {
    /// The name in the handshake. Without `names`, the certificate must have it.
    pub hostname: DnsName<'static>,
    /// None: those of the image.
    pub authorities: Option<Authorities>,
    /// The certificate must have one of these.
    pub names: Vec<AltName>,
    /// The certificate of the Gateway.
    pub client: Option<KeyPair>,
}

/// A name in a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Deserialize)]
#[serde(tag = "type", deny_unknown_fields)]
pub enum AltName {
    /// A host.
    Hostname {
        /// It may begin with `*.`.
        hostname: String,
    },
    /// A URI, such as a SPIFFE id.
    #[serde(rename = "URI")]
    Uri {
        /// The whole URI.
        uri: String,
    },
}

impl Authorities {
    /// Reads certificates in PEM. An error is the rest of a sentence about the text.
    pub fn of_pem(text: &str) -> Result<Self, String> {
        let mut certificates = Vec::new();
        for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
            let certificate = certificate.map_err(|error| format!("is not PEM: {error}"))?;
            certificates.push(certificate.to_vec());

            let added = RootCertStore::empty().add(certificate);
            added.map_err(|error| format!("has a certificate that cannot be used: {error}"))?;
        }
        if certificates.is_empty() {
            return Err("has no certificate in PEM".to_owned());
        }

        Ok(Self {
            certificates: certificates.into(),
            revocation_lists: Arc::default(),
        })
    }

    /// The certificates as roots of trust. The TLS library asks no list about a root, so revoked intermediates are left out here.
    /// With `now`, expired ones are left out too. So are those that a left-out one has issued.
    #[must_use]
    pub fn roots_at(&self, now: Option<UnixTime>) -> RootCertStore {
        let parsed = self.certificates.iter();
        let parsed = parsed.map(|der| (der, parse_x509_certificate(der).ok().map(|(_, parsed)| parsed)));
        let is_withdrawn = |one: &X509Certificate<'_>| {
            now.is_some_and(|now| has_expired(one, now)) || !is_self_issued(one) && self.has_revoked(one)
        };
        let (mut withdrawn, mut trusted): (Vec<_>, Vec<_>) =
            parsed.partition(|(_, one)| one.as_ref().is_some_and(is_withdrawn));

        while let Some((_, Some(issuer))) = withdrawn.pop() {
            let name = issuer.subject().as_raw();
            // A renewed authority has the name of the old one.
            if trusted
                .iter()
                .flat_map(|(_, one)| one)
                .all(|one| one.subject().as_raw() != name)
            {
                withdrawn.extend(trusted.extract_if(.., |(_, one)| {
                    one.as_ref().is_some_and(|one| one.issuer().as_raw() == name)
                }));
            }
        }

        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            trusted
                .iter()
                .map(|(der, _)| CertificateDer::from(der.as_slice())),
        );
        roots
    }

    /// The first time from `now` on at which a certificate expires, in seconds since the Unix epoch. None if all have expired.
    #[must_use]
    pub fn next_expiry(&self, now: UnixTime) -> Option<u64> {
        let ends = self.certificates.iter().filter_map(|der| {
            let (_, parsed) = parse_x509_certificate(der).ok()?;
            u64::try_from(parsed.validity().not_after.timestamp()).ok()
        });
        ends.filter(|end| *end >= now.as_secs()).min()
    }

    /// The certificate revocation lists (CRL).
    #[must_use]
    pub fn revocation_lists(&self) -> Vec<CertificateRevocationListDer<'static>> {
        self.revocation_lists.iter().cloned().map(Into::into).collect()
    }

    /// The orders in which to give the lists to the TLS library. It reads only the first list with the name of an issuer, and fails if a
    /// namesake has signed that one. So try the next order after a [wrong signature](Self::may_be_of_namesake).
    #[must_use]
    pub fn list_orders(&self) -> Vec<Vec<CertificateRevocationListDer<'static>>> {
        /// Each order needs a copy of all lists.
        const ORDERS_MAX: usize = 8;
        let has_namesakes = |der: &[u8]| {
            let subjects = self
                .certificates
                .iter()
                .filter_map(|der| parse_x509_certificate(der).ok());
            parse_x509_crl(der).is_ok_and(|(_, list)| {
                subjects
                    .filter(|(_, one)| one.subject().as_raw() == list.issuer().as_raw())
                    .count()
                    > 1
            })
        };

        let firsts = (1..self.revocation_lists.len()).filter(|at| has_namesakes(&self.revocation_lists[*at]));
        let others = firsts.map(|at| {
            let mut lists = self.revocation_lists();
            lists[..=at].rotate_right(1);
            lists
        });
        [self.revocation_lists()]
            .into_iter()
            .chain(others)
            .take(ORDERS_MAX)
            .collect()
    }

    /// Whether `error` may only mean that the TLS library has read the list of another authority with the same name.
    #[must_use]
    pub fn may_be_of_namesake(error: &rustls::Error) -> bool {
        matches!(
            error,
            rustls::Error::InvalidCertificate(CertificateError::BadSignature)
                | rustls::Error::InvalidCertRevocationList(CertRevocationListError::BadSignature)
        )
    }

    /// The check of clients, for each of the [orders](Self::list_orders). An authority without a list has revoked nothing, and a list still
    /// applies after its `nextUpdate`. With `now`, expired authorities do not count.
    ///
    /// # Errors
    /// The TLS library cannot read a list, or no authority is left.
    pub fn client_verifiers(
        &self,
        now: Option<UnixTime>,
    ) -> Result<Vec<Arc<dyn ClientCertVerifier>>, VerifierBuilderError> {
        let roots = Arc::new(self.roots_at(now));
        let verifier = |lists| {
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), default_provider().into())
                .with_crls(lists)
                .allow_unknown_revocation_status()
                .build()
        };

        self.list_orders().into_iter().map(verifier).collect()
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

fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

fn has_expired(certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
    i64::try_from(now.as_secs()).is_ok_and(|now| certificate.validity().not_after.timestamp() < now)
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
