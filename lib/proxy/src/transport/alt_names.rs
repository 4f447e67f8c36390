//! Checks the certificate of a server against the names that a policy lists.

use std::io;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tombolo_traffic::keys::{AltName, Authorities};
use webpki::EndEntityCert;

/// Checks a chain as usual, but accepts other names than the one in the handshake.
#[derive(Debug)]
pub(crate) struct Verifier {
    /// Checks the signatures of handshakes, and without `own` also chains.
    usual: Arc<WebPkiServerVerifier>,
    /// For `own`. Made at the first handshake, and again when an authority has expired.
    chains: ArcSwapOption<ChainVerifiers>,
    /// Those that a policy names. A server may show one of their certificates itself.
    own: Option<Authorities>,
    /// The certificate needs one of them. Empty: the name in the handshake.
    names: Vec<AltName>,
}

/// Checks chains against the authorities that have not expired.
#[derive(Debug)]
struct ChainVerifiers {
    /// One for each order of the revocation lists. Empty if no authority is left.
    all: Vec<Arc<WebPkiServerVerifier>>,
    /// The last second in which they hold, since the Unix epoch.
    until: u64,
}

impl Verifier {
    pub(crate) fn new(roots: RootCertStore, names: Vec<AltName>) -> io::Result<Arc<Self>> {
        Self::build(roots, None, names)
    }

    /// Also applies the revocation lists of `authorities`, and their expiry.
    pub(crate) fn of_authorities(authorities: &Authorities, names: Vec<AltName>) -> io::Result<Arc<Self>> {
        Self::build(authorities.roots_at(None), Some(authorities), names)
    }

    fn build(roots: RootCertStore, own: Option<&Authorities>, names: Vec<AltName>) -> io::Result<Arc<Self>> {
        let lists = own.map(Authorities::revocation_lists).unwrap_or_default();

        Ok(Arc::new(Self {
            usual: chain_verifier(Arc::new(roots), lists).map_err(io::Error::other)?,
            chains: ArcSwapOption::empty(),
            own: own.cloned(),
            names,
        }))
    }

    fn chains(&self, own: &Authorities, now: UnixTime) -> Result<Arc<ChainVerifiers>, Error> {
        if let Some(known) = self
            .chains
            .load_full()
            .filter(|known| now.as_secs() <= known.until)
        {
            return Ok(known);
        }

        let roots = Arc::new(own.roots_at(Some(now)));
        let orders = own.list_orders().into_iter().filter(|_| !roots.is_empty());
        let all: Result<_, _> = orders
            .map(|lists| chain_verifier(Arc::clone(&roots), lists))
            .collect();
        let chains = Arc::new(ChainVerifiers {
            all: all.map_err(|error| Error::General(error.to_string()))?,
            until: own.next_expiry(now).unwrap_or(u64::MAX),
        });

        self.chains.store(Some(Arc::clone(&chains)));
        Ok(chains)
    }
}

fn chain_verifier(
    roots: Arc<RootCertStore>,
    lists: Vec<CertificateRevocationListDer<'static>>,
) -> Result<Arc<WebPkiServerVerifier>, VerifierBuilderError> {
    WebPkiServerVerifier::builder_with_provider(roots, default_provider().into())
        .with_crls(lists)
        .allow_unknown_revocation_status()
        .build()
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
        server_name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chains = self.own.as_ref().map(|own| self.chains(own, now)).transpose()?;
        let verifiers = chains
            .as_ref()
            .map_or(std::slice::from_ref(&self.usual), |chains| &chains.all);

        let mut verdict = Err(CertificateError::Expired.into());
        for verifier in verifiers {
            verdict = verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp, now);
            if !verdict.as_ref().is_err_and(Authorities::may_be_of_namesake) {
                break;
            }
        }

        // The library checks the name last, so an error about the name means that the chain is valid.
        match verdict {
            Ok(_)
            | Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => {}
            Err(error)
                if self
                    .own
                    .as_ref()
                    .is_some_and(|own| own.excuse(&error, end_entity, now)) => {}
            Err(error) => return Err(error),
        }

        let parsed = ParsedCertificate::try_from(end_entity)?;
        if self.names.is_empty() {
            return verify_server_name(&parsed, server_name).map(|()| ServerCertVerified::assertion());
        }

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

#[cfg(test)]
mod tests;
