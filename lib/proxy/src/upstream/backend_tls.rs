//! TLS from the edge to the application of a backend. The connection below it can use mTLS or a tunnel.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tombolo_traffic::keys::{AltName, BackendTls};

use super::Backend;
use crate::codec::Version;
use crate::transport::alt_names::Verifier;
use crate::transport::host_tls::{Configs, client_builder, public_roots};

/// The next [`BackendClient::id`].
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// Opens TLS connections as one policy wants.
#[derive(Debug)]
pub(crate) struct BackendClient {
    /// Marks its connections, so that no request with another policy gets one. It is never 0.
    pub(crate) id: u64,
    name: String,
    configs: Configs,
}

impl BackendClient {
    /// It may read the authorities of the image, so it blocks.
    pub(crate) fn new(policy: &BackendTls) -> io::Result<Self> {
        let name = policy.hostname.as_ref().to_owned();
        let names = if policy.names.is_empty() {
            vec![AltName::Hostname {
                hostname: name.clone(),
            }]
        } else {
            policy.names.clone()
        };
        let verifier = match &policy.authorities {
            Some(own) => Verifier::of_authorities(own, names)?,
            None => Verifier::new(public_roots()?, names)?,
        };

        let builder = client_builder()?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &policy.client {
            Some(pair) => builder
                .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&pair.certified)))),
            None => builder.with_no_client_auth(),
        };
        // A resumed session skips the verifier, so it would outlive its authority.
        if policy.authorities.is_some() {
            config.resumption = Resumption::disabled();
        }

        Ok(Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            name,
            configs: Configs::of(&config),
        })
    }

    /// There is no fallback to plain text.
    pub(crate) async fn connect(&self, backend: Backend, version: Version) -> io::Result<Backend> {
        let (stream, own) = backend.into_stream()?;
        let encrypted = self.configs.connect(stream, &self.name, Some(version)).await?;
        Ok(Backend::Connection(encrypted, own))
    }
}
