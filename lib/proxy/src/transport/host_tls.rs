//! TLS to hosts outside the clusterset. Their certificates come from public authorities.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, ConfigBuilder, Error, RootCertStore, WantsVerifier,
};
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::ReadAhead;

use crate::codec::Version;
use crate::stream::of_tls;

/// Time limit for a handshake: a slow server far away needs a second.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The authorities that the image trusts. They are read when the first connection needs them.
#[derive(Debug, Default)]
pub(crate) struct Authorities(OnceCell<Configs>);

/// A configuration for each version of HTTP, and one without ALPN.
#[derive(Debug)]
pub(crate) struct Configs {
    http1: Arc<ClientConfig>,
    http2: Arc<ClientConfig>,
    other: Arc<ClientConfig>,
}

impl Authorities {
    /// Connects to a server that must prove `name`. There is no fallback to plain text.
    pub(crate) async fn connect(
        &self,
        stream: Stream,
        name: &str,
        version: Option<Version>,
    ) -> io::Result<Stream> {
        self.0
            .get_or_try_init(read)
            .await?
            .connect(stream, name, version)
            .await
    }
}

impl Configs {
    /// Runs the handshake with the server `name`.
    pub(crate) async fn connect(
        &self,
        stream: Stream,
        name: &str,
        version: Option<Version>,
    ) -> io::Result<Stream> {
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let config = match version {
            Some(Version::Http1) => &self.http1,
            Some(Version::Http2) => &self.http2,
            None => &self.other,
        };
        let handshake = TlsConnector::from(Arc::clone(config)).connect(name, ReadAhead::new(stream));
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake)
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
            .map_err(explain)?;
        if version == Some(Version::Http2) && stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return Err(io::Error::other("the server does not speak HTTP/2"));
        }

        Ok(of_tls(stream))
    }

    fn new(roots: RootCertStore) -> io::Result<Self> {
        let config = client_builder()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self::of(&config))
    }

    pub(crate) fn of(config: &ClientConfig) -> Self {
        let speaking = |protocol: &[u8]| {
            let mut config = config.clone();
            config.alpn_protocols = vec![protocol.to_vec()];
            Arc::new(config)
        };
        Self {
            http1: speaking(b"http/1.1"),
            http2: speaking(b"h2"),
            other: Arc::new(config.clone()),
        }
    }
}

/// Begins the configuration of a client, with TLS 1.2 and 1.3.
pub(crate) fn client_builder() -> io::Result<ConfigBuilder<ClientConfig, WantsVerifier>> {
    ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)
}

/// Names the fix for certificates that OpenSSL accepts and rustls does not.
fn explain(error: io::Error) -> io::Error {
    let cause = match certificate_error(&error) {
        Some(webpki::Error::CaUsedAsEndEntity) => {
            "the certificate of the server is that of an authority; issue it with `basicConstraints=CA:FALSE`"
        }
        Some(webpki::Error::UnsupportedCertVersion) => {
            "the certificate of the server has an X.509 version before 3; issue it with a subjectAltName"
        }
        _ => return error,
    };
    io::Error::new(error.kind(), cause)
}

/// The error of the certificate check, if rustls has no variant of its own for it.
fn certificate_error(error: &io::Error) -> Option<&webpki::Error> {
    match error.get_ref()?.downcast_ref::<Error>()? {
        Error::InvalidCertificate(CertificateError::Other(cause)) => cause.0.downcast_ref(),
        _ => None,
    }
}

async fn read() -> io::Result<Configs> {
    Configs::new(tokio::task::spawn_blocking(public_roots).await??)
}

/// Reads the authorities that the image trusts. It blocks.
pub(crate) fn public_roots() -> io::Result<RootCertStore> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(found.certs);
    if added == 0 {
        let reason = found.errors.first().map(ToString::to_string).unwrap_or_default();
        return Err(io::Error::other(format!(
            "the image has no certificates of authorities {reason}"
        )));
    }

    Ok(roots)
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedKey, IsCa, KeyPair, generate_simple_self_signed,
    };
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::ServerConfig;
    use tokio_rustls::rustls::pki_types::PrivateKeyDer;
    use tombolo_daemon::seam::net::{HostNetwork, Network};

    use super::*;

    /// Says hello over TLS to a server that has a certificate for `api.example` and speaks `protocol`.
    /// Returns what the server gets.
    async fn hello(name: &str, protocol: &str, http2: bool, trusted: bool) -> Result<String, String> {
        let made = generate_simple_self_signed(["api.example".to_owned()]).unwrap();
        hello_to(made, name, protocol, http2, trusted).await
    }

    async fn hello_to(
        made: CertifiedKey<KeyPair>,
        name: &str,
        protocol: &str,
        http2: bool,
        trusted: bool,
    ) -> Result<String, String> {
        let CertifiedKey { cert, signing_key } = made;
        let key = PrivateKeyDer::try_from(signing_key.serialize_der()).unwrap();
        let mut server = ServerConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![cert.der().clone()], key)
            .unwrap();
        server.alpn_protocols = protocol.split_terminator(' ').map(Into::into).collect();
        let listener = HostNetwork.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let served = tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = TlsAcceptor::from(Arc::new(server)).accept(stream).await.ok()?;
            let mut text = String::new();
            stream.read_to_string(&mut text).await.ok()?;
            Some(text)
        });
        let mut roots = RootCertStore::empty();
        if trusted {
            roots.add(cert.der().clone()).unwrap();
        }
        let authorities = Authorities(OnceCell::new_with(Some(Configs::new(roots).unwrap())));
        let stream = HostNetwork.dial(address).await.unwrap();
        let mut stream = authorities
            .connect(
                stream,
                name,
                Some(if http2 { Version::Http2 } else { Version::Http1 }),
            )
            .await
            .map_err(|error| error.to_string())?;
        stream.write_all(b"hello").await.unwrap();
        stream.shutdown().await.unwrap();
        Ok(served.await.unwrap().unwrap())
    }

    #[tokio::test]
    async fn a_server_with_the_certificate_of_an_authority_is_told_the_fix() {
        let mut params = CertificateParams::new(["api.example".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let signing_key = KeyPair::generate().unwrap();
        let cert = params.self_signed(&signing_key).unwrap();
        let said = hello_to(CertifiedKey { cert, signing_key }, "api.example", "", false, true).await;
        assert!(
            said.as_ref().is_err_and(|error| error.contains("CA:FALSE")),
            "{said:?}"
        );
    }

    #[tokio::test]
    async fn only_a_trusted_certificate_with_the_name_of_the_host_is_accepted() {
        let all = [
            ("api.example", "http/1.1", false, true, Ok("hello")),
            ("api.example", "h2", true, true, Ok("hello")),
            ("api.example", "", true, true, Err("does not speak HTTP/2")),
            (
                "other.example",
                "http/1.1",
                false,
                true,
                Err("not valid for name"),
            ),
            ("api.example", "http/1.1", false, false, Err("UnknownIssuer")),
        ];
        for (name, protocol, http2, trusted, expected) in all {
            let found = hello(name, protocol, http2, trusted).await;
            match (&found, expected) {
                (Ok(text), Ok(expected)) => assert_eq!(text, expected),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{error}"),
                _ => panic!("{name} {protocol} {trusted}: {found:?}"),
            }
        }
    }
}
