//! TLS from the edge to the application of a backend. It runs within whatever leads there, such as mTLS or a tunnel.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use tombolo_traffic::edge::{AltName, BackendTls};
use tombolo_tunnel::ReadAhead;
use webpki::EndEntityCert;

use super::Backend;
use crate::codec::Version;
use crate::stream::of_tls;

/// Time limit for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The next [`BackendClient::id`].
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// Opens TLS connections as one policy wants.
#[derive(Debug)]
pub(crate) struct BackendClient {
    /// Marks its connections, so that no request with another policy gets one. It is never 0.
    pub(crate) id: u64,
    name: ServerName<'static>,
    http1: Arc<ClientConfig>,
    http2: Arc<ClientConfig>,
}

impl BackendClient {
    /// It may read the authorities of the image, so it blocks.
    pub(crate) fn new(policy: &BackendTls) -> Result<Self, Error> {
        let roots = policy
            .authorities
            .as_ref()
            .map(|own| own.roots())
            .unwrap_or_else(|| {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                roots
            });
        let provider = Arc::new(default_provider());
        let hostname = policy.hostname.as_ref().to_owned();
        let verifier = Verifier {
            roots,
            names: match policy.names.is_empty() {
                true => vec![AltName::Hostname { hostname }],
                false => policy.names.clone(),
            },
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let config = match &policy.client {
            Some(pair) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&pair.0))))
            }
            None => builder.with_no_client_auth(),
        };
        let speaking = |protocol: &[u8]| {
            let mut config = config.clone();
            config.alpn_protocols = vec![protocol.to_vec()];
            Arc::new(config)
        };
        Ok(Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            name: ServerName::DnsName(policy.hostname.clone()),
            http1: speaking(b"http/1.1"),
            http2: speaking(b"h2"),
        })
    }

    /// There is no fallback to plain text.
    pub(crate) async fn connect(&self, backend: Backend, version: Version) -> io::Result<Backend> {
        let (stream, own) = backend.into_stream()?;
        let config = match version {
            Version::Http1 => &self.http1,
            Version::Http2 => &self.http2,
        };
        let handshake =
            TlsConnector::from(Arc::clone(config)).connect(self.name.clone(), ReadAhead::new(stream));
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        Ok(Backend::Connection(of_tls(stream), own))
    }
}

/// Checks a chain as usual, but accepts other names than the one in the handshake.
#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    /// The certificate needs one of them.
    names: Vec<AltName>,
    algorithms: WebPkiSupportedAlgorithms,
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
        match self.names.iter().any(|name| has_name(&certificate, name)) {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::NotValidForName.into()),
        }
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
