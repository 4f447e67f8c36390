//! The certificate of the webhook that adds sidecars to pods.
//!
//! The API server trusts this single certificate, because the webhook's configuration contains it. So there is no authority that
//! signs or renews it, and changes of the clusterset's roots do not matter.

use std::fmt;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use tombolo_clusterset::mesh::MESH_SERVICE;

/// Keys of a Secret of type `kubernetes.io/tls`.
pub(crate) const CERTIFICATE_KEY: &str = "tls.crt";
pub(crate) const PRIVATE_KEY: &str = "tls.key";

/// Where the webhook gets its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WebhookKey {
    /// The objects contain it. The installer must be able to read it back, or each run would replace it.
    Given(WebhookCertificate),
    /// A pod makes it, so that rendered manifests are always the same and have no secret.
    MadeInCluster,
}

/// A certificate and its private key, as PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct WebhookCertificate {
    pub(crate) certificate: String,
    pub(crate) key: String,
}

impl fmt::Debug for WebhookCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookCertificate").finish_non_exhaustive()
    }
}

impl WebhookCertificate {
    /// Makes a certificate for the webhook in `namespace`. It never expires.
    ///
    /// # Errors
    /// If the cryptographic library fails.
    pub fn new(namespace: &str) -> Result<Self, Error> {
        let mut parameters = CertificateParams::new([format!("{MESH_SERVICE}.{namespace}.svc")])?;
        parameters.distinguished_name = DistinguishedName::new();
        parameters
            .distinguished_name
            .push(DnType::CommonName, MESH_SERVICE);
        // The last second of 9999 means that there is no expiry (RFC 5280 §4.1.2.5).
        parameters.not_after = date_time_ymd(9999, 12, 31) + Duration::from_secs(24 * 60 * 60 - 1);
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Go accepts no server without it.
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok(Self {
            certificate: parameters.self_signed(&key)?.pem(),
            key: key.serialize_pem(),
        })
    }

    /// The certificate in an installation's Secret. None if it is incomplete.
    #[must_use]
    pub fn stored(secret: &Secret) -> Option<Self> {
        let text = |key: &str| {
            let bytes = secret.data.as_ref()?.get(key)?;
            String::from_utf8(bytes.0.clone())
                .ok()
                .filter(|text| !text.is_empty())
        };
        Some(Self {
            certificate: text(CERTIFICATE_KEY)?,
            key: text(PRIVATE_KEY)?,
        })
    }
}
