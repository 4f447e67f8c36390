//! Terminates the TLS of clients.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{
    ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier,
};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{ALL_VERSIONS, CertificateError, Error, ServerConfig};
use tombolo_daemon::seam::net::Stream;
use tombolo_edge_rules::{Listener, ListenerTls, Protocol};
use tombolo_tunnel::ReadAhead;

use super::client_verifier::ClientVerifier;
use crate::codec::Version;
use crate::stream::of_tls;

/// Time limit for a handshake, so that slow clients do not hold connections.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

const HTTP2: &[u8] = b"h2";

/// The TLS settings of the listeners of one Gateway. The second map is for listeners without HTTP. Each has
/// sessions of its own, so that none is resumed under other settings.
#[derive(Debug, Default)]
pub(super) struct Certificates([HashMap<ListenerTls, Result<Arc<ServerConfig>, Error>>; 2]);

impl Certificates {
    /// The settings in `old` keep their sessions.
    pub(super) fn load(listeners: &[Listener], old: Option<&Self>) -> Self {
        let mut new = Self::default();
        for listener in listeners
            .iter()
            .filter(|one| one.protocol.ends_tls() && one.problem.is_none())
        {
            let known = || old?.of(listener).cloned();
            let place = new.0[index(listener)].entry(listener.tls.clone());
            place.or_insert_with(|| known().unwrap_or_else(|| build_config(listener)));
        }

        new
    }

    /// Answers the handshake of a client. Returns the version of HTTP that it has chosen.
    pub(super) async fn accept(&self, listener: &Listener, stream: Stream) -> io::Result<(Stream, Version)> {
        let config = self.of(listener).ok_or(io::ErrorKind::NotFound)?;
        let handshake =
            TlsAcceptor::from(config.clone().map_err(io::Error::other)?).accept(ReadAhead::new(stream));
        let session = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        let version = match session.get_ref().1.alpn_protocol() {
            Some(HTTP2) => Version::Http2,
            _ => Version::Http1,
        };

        Ok((of_tls(session), version))
    }

    fn of(&self, listener: &Listener) -> Option<&Result<Arc<ServerConfig>, Error>> {
        self.0[index(listener)].get(&listener.tls)
    }
}

/// Why a handshake was refused. None if the client has ended it, or speaks no TLS.
pub(super) fn refusal(error: &io::Error) -> Option<String> {
    let error: &Error = error.get_ref()?.downcast_ref()?;
    let advice = match error {
        Error::InvalidCertificate(CertificateError::Other(cause)) => match cause.0.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => {
                "; the certificate has an X.509 version before 3, so issue it again with an extension such as subjectAltName"
            }
            Some(webpki::Error::CaUsedAsEndEntity) => "; a certificate with CA:TRUE must itself be in ca.crt",
            _ => "",
        },
        Error::InvalidCertificate(_) => "",
        Error::PeerIncompatible(_) => {
            "; a client needs a version and a cipher of the listener, which has no TLS before 1.2 and no CBC"
        }
        _ => return None,
    };

    Some(format!("{error}{advice}"))
}

fn index(listener: &Listener) -> usize {
    usize::from(listener.protocol != Protocol::Https)
}

fn build_config(listener: &Listener) -> Result<Arc<ServerConfig>, Error> {
    let clients: Arc<dyn ClientCertVerifier> = match &listener.tls.clients {
        Some(check) => ClientVerifier::new(check)?,
        None => WebPkiClientVerifier::no_client_auth(),
    };

    let mut provider = default_provider();
    provider.cipher_suites.retain(|suite| {
        listener
            .tls
            .offer
            .includes(suite.version().version, suite.suite())
    });

    let mut versions = ALL_VERSIONS.to_vec();
    versions.retain(|version| {
        provider
            .cipher_suites
            .iter()
            .any(|suite| suite.version() == *version)
    });

    let keys = listener.tls.keys.iter().map(|pair| Arc::clone(&pair.certified));
    let mut config = ServerConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&versions)?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(Arc::new(Keys(keys.collect())));

    if listener.tls.clients.is_some() {
        // A resumed session skips the verifier, so it would outlive the client's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    if listener.protocol == Protocol::Https {
        config.alpn_protocols = [HTTP2, b"http/1.1", b"http/1.0"].map(<[u8]>::to_vec).into();
    }

    Ok(Arc::new(config))
}

/// The certificates of a listener.
#[derive(Debug)]
struct Keys(Vec<Arc<CertifiedKey>>);

impl ResolvesServerCert for Keys {
    /// Of the certificates that the client can check: the first one for its name, or else the first one.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello
            .server_name()
            .and_then(|name| ServerName::try_from(name).ok());
        let has_name = |key: &&Arc<CertifiedKey>| {
            let parsed = key
                .cert
                .first()
                .and_then(|first| ParsedCertificate::try_from(first).ok());
            parsed
                .zip(name.as_ref())
                .is_some_and(|(parsed, name)| verify_server_name(&parsed, name).is_ok())
        };

        let mut usable = self
            .0
            .iter()
            .filter(|one| one.key.choose_scheme(hello.signature_schemes()).is_some());

        usable.clone().find(has_name).or_else(|| usable.next()).cloned()
    }
}
