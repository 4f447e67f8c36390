//! Checks the certificate of a server against the names that a policy lists.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tombolo_traffic::edge::AltName;
use webpki::EndEntityCert;

/// Checks a chain as usual, but accepts other names than the one in the handshake.
#[derive(Debug)]
pub(super) struct Verifier {
    roots: RootCertStore,
    /// The certificate needs one of them.
    names: Vec<AltName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(roots: RootCertStore, names: Vec<AltName>) -> Arc<Self> {
        let algorithms = default_provider().signature_verification_algorithms;
        Arc::new(Self {
            roots,
            names,
            algorithms,
        })
    }
}

fn has_name(certificate: &EndEntityCert<'_>, name: &AltName) -> bool {
    match name {
        AltName::Uri { uri } => certificate.valid_uri_names().any(|own| own == uri),
        AltName::Hostname { hostname } => match (
            hostname.strip_prefix("*."),
            ServerName::try_from(hostname.as_str()),
        ) {
            (Some(domain), _) => (certificate.valid_dns_names()).any(|own| {
                own.split_once('.')
                    .is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain))
            }),
            (None, Ok(name)) => certificate.verify_is_valid_for_subject_name(&name).is_ok(),
            (None, Err(_)) => false,
        },
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        let certificate = EndEntityCert::try_from(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        if self.names.iter().any(|name| has_name(&certificate, name)) {
            return Ok(ServerCertVerified::assertion());
        }
        // This error lists the names that the certificate has.
        let listed = self.names.iter().find_map(|name| match name {
            AltName::Hostname { hostname } => {
                verify_server_name(&parsed, &hostname.as_str().try_into().ok()?).err()
            }
            AltName::Uri { .. } => None,
        });
        Err(listed.unwrap_or(CertificateError::NotValidForName.into()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
