//! Checks the certificates of clients.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use tombolo_traffic::edge::ClientCheck;

/// The check of the TLS library, with the exceptions of a listener. A client that shows a certificate must always have its key.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    usual: Arc<dyn ClientCertVerifier>,
    check: ClientCheck,
}

impl ClientVerifier {
    pub(crate) fn new(check: &ClientCheck) -> Result<Arc<Self>, Error> {
        let usual = check.authorities.client_verifier();
        let usual = usual.map_err(|error| Error::General(error.to_string()))?;

        Ok(Arc::new(Self {
            usual,
            check: check.clone(),
        }))
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.check.accepts_any
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.usual.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.check.accepts_any {
            return Ok(ClientCertVerified::assertion());
        }

        match self.usual.verify_client_cert(certificate, intermediates, now) {
            Err(error) if self.check.authorities.excuse(&error, certificate, now) => {
                Ok(ClientCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}
