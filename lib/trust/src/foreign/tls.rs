//! TLS 1.3 with a workload of another trust domain.

use std::sync::{Arc, OnceLock};

use rustls::{ClientConfig, Error, ServerConfig};
use rustls_pki_types::{CertificateDer, UnixTime};
use tombolo_clusterset::model::foreign::{ForeignBundles, ForeignId};

use super::{ForeignError, Proof, verify};
use crate::state::WallClock;
use crate::store::CertStore;
use crate::tls::{ChainCheck, client, client_builder, refuse, server_with};
use crate::verify::{Usage, system_time};

/// Verifies the peer of one handshake, and keeps the result.
#[derive(Debug)]
pub struct Verifier {
    bundles: ForeignBundles,
    /// The ids of which a server must prove one.
    servers: Arc<[ForeignId]>,
    clock: WallClock,
    verdict: OnceLock<Result<Proof, ForeignError>>,
}

impl Verifier {
    /// A verifier that accepts any client of a domain in `bundles`, and those `servers`.
    #[must_use]
    pub fn new(bundles: ForeignBundles, servers: Arc<[ForeignId]>, clock: WallClock) -> Arc<Self> {
        Arc::new(Self {
            bundles,
            servers,
            clock,
            verdict: OnceLock::new(),
        })
    }

    /// A server that presents `certs` and requires a certificate.
    #[must_use]
    pub fn server_config(self: &Arc<Self>, certs: Arc<CertStore>, alpn: &[&[u8]]) -> Arc<ServerConfig> {
        server_with(self.clone(), true, Some(self.clock.clone()), certs, alpn)
    }

    /// A client that presents `certs`, if there are any. It sends the name of the server, by which a proxy there may route.
    #[must_use]
    pub fn client_config(
        self: &Arc<Self>,
        certs: Option<Arc<CertStore>>,
        alpn: &[&[u8]],
    ) -> Arc<ClientConfig> {
        let builder = client_builder(self.clone(), Some(self.clock.clone()));
        let config = match certs {
            Some(certs) => builder.with_client_cert_resolver(certs),
            None => builder.with_no_client_auth(),
        };
        let mut config = client(config, alpn);
        Arc::make_mut(&mut config).enable_sni = true;
        config
    }

    /// The verdict about the peer's chain, if it has sent one. A proof counts only after the handshake has succeeded.
    #[must_use]
    pub fn verdict(&self) -> Option<&Result<Proof, ForeignError>> {
        self.verdict.get()
    }
}

impl ChainCheck for Verifier {
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        extra: &[CertificateDer<'_>],
        now: UnixTime,
        usage: Usage,
    ) -> Result<(), Error> {
        let verdict =
            verify(leaf, extra, &self.bundles, system_time(now), usage).and_then(|proof| {
                match usage == Usage::Client || self.servers.contains(&proof.id) {
                    true => Ok(proof),
                    false => Err(ForeignError::OtherServer(proof.id)),
                }
            });
        let refusal = verdict.as_ref().err().cloned();
        self.verdict
            .set(verdict)
            .map_err(|_| Error::General("a verifier serves one handshake".to_owned()))?;
        refusal.map_or(Ok(()), |error| Err(refuse(error)))
    }
}
