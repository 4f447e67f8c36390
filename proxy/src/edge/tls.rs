//! Ends the TLS of clients.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tombolo_daemon::seam::net::Stream;
use tombolo_traffic::edge::{KeyPair, Listener, Protocol};
use tombolo_tunnel::ReadAhead;

use crate::codec::Version;
use crate::stream::of_tls;

/// Time limit for a handshake, so that slow clients do not hold connections.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

const HTTP2: &[u8] = b"h2";

/// The TLS settings of the listeners of one Gateway, by their keys. The second map is for listeners without HTTP.
#[derive(Debug, Default)]
pub(super) struct Certificates([BTreeMap<Vec<KeyPair>, Arc<ServerConfig>>; 2]);

impl Certificates {
    /// Checks the keys of each listener alone. Those in `old` keep their sessions.
    pub(super) fn load(listeners: &mut [Listener], old: Option<&Self>) -> Self {
        let mut new = Self::default();
        for listener in listeners
            .iter_mut()
            .filter(|one| one.protocol.ends_tls() && one.problem.is_none())
        {
            let known = new.of(listener).or_else(|| old?.of(listener)).cloned();
            match known.map_or_else(|| config(listener), Ok) {
                Ok(config) => drop(new.0[index(listener)].insert(listener.keys.clone(), config)),
                Err(problem) => listener.problem = Some(problem),
            }
        }
        new
    }

    /// Answers the handshake of a client. Returns the version of HTTP that it has chosen.
    pub(super) async fn accept(&self, listener: &Listener, stream: Stream) -> io::Result<(Stream, Version)> {
        let config = self.of(listener).ok_or(io::ErrorKind::NotFound)?;
        let handshake = TlsAcceptor::from(Arc::clone(config)).accept(ReadAhead::new(stream));
        let session = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        let version = match session.get_ref().1.alpn_protocol() {
            Some(HTTP2) => Version::Http2,
            _ => Version::Http1,
        };
        Ok((of_tls(session), version))
    }

    fn of(&self, listener: &Listener) -> Option<&Arc<ServerConfig>> {
        self.0[index(listener)].get(&listener.keys)
    }
}

fn index(listener: &Listener) -> usize {
    usize::from(listener.protocol != Protocol::Https)
}

fn config(listener: &Listener) -> Result<Arc<ServerConfig>, String> {
    let keys = listener.keys.iter().map(certified).collect::<Result<_, _>>()?;
    let builder =
        ServerConfig::builder_with_provider(default_provider().into()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    let mut config = builder
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Keys(keys)));
    if listener.protocol == Protocol::Https {
        config.alpn_protocols = [HTTP2, b"http/1.1", b"http/1.0"].map(<[u8]>::to_vec).into();
    }
    Ok(Arc::new(config))
}

/// An expired certificate is served, because its clients can tell the cause better than a closed port does.
fn certified(pair: &KeyPair) -> Result<Arc<CertifiedKey>, String> {
    let secret = &pair.secret;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pair.chain).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| format!("tls.crt of the Secret {secret} is not a certificate in PEM"))?;
    let key = PrivateKeyDer::from_pem_slice(&pair.key).map_err(|_| {
        format!("tls.key of the Secret {secret} is not a private key in PEM without a password")
    })?;
    let certified = CertifiedKey::from_der(chain, key, &default_provider());
    certified.map(Arc::new).map_err(|error| {
        format!("the Secret {secret} cannot be used ({error}); its key must belong to its first certificate")
    })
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
