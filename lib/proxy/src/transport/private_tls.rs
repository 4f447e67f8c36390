//! TLS to hosts outside the clusterset with an authority, a client certificate or names that a
//! DestinationRule gives.
//!
//! A file that cannot be used fails the connection. No other trust takes its place.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tombolo_traffic::keys::{AltName, Authorities};
use tombolo_traffic::model::HostTrust;

use super::alt_names::Verifier;
use super::host_tls::{Configs, client_builder, public_roots};

/// How long the content of files is used. New connections then use a renewed certificate.
const FRESH: Duration = Duration::from_secs(60);

/// Maximum number of settings that are kept. With further ones, each connection reads its files.
const KEPT_MAX: usize = 256;

/// Largest file, bytes. The bundle of all public authorities has 220 KB.
const FILE_MAX: u64 = 1 << 20;

/// The configurations that were made from files.
#[derive(Debug, Default)]
pub(crate) struct PrivateConfigs(Mutex<BTreeMap<Arc<HostTrust>, Loaded>>);

/// When the files were read, and the result.
type Loaded = (Instant, Arc<Configs>);

impl PrivateConfigs {
    pub(crate) async fn of(&self, trust: &Arc<HostTrust>, now: Instant) -> io::Result<Arc<Configs>> {
        let is_fresh = |read: &Instant| now.saturating_duration_since(*read) < FRESH;
        if let Some((_, configs)) = self.0.lock().get(trust).filter(|(read, _)| is_fresh(read)) {
            return Ok(Arc::clone(configs));
        }

        let wanted = Arc::clone(trust);
        let configs = Arc::new(tokio::task::spawn_blocking(move || load(&wanted)).await??);
        let mut kept = self.0.lock();
        kept.retain(|_, (read, _)| is_fresh(read));
        if kept.len() < KEPT_MAX {
            kept.insert(Arc::clone(trust), (now, Arc::clone(&configs)));
        }

        Ok(configs)
    }
}

fn load(trust: &HostTrust) -> io::Result<Configs> {
    let names = names(trust)?;
    let verifier = match (&trust.keys.authorities, &trust.authorities) {
        (Some(own), _) => Verifier::of_authorities(own, names)?,
        (None, Some(path)) => Verifier::of_authorities(&authorities(path)?, names)?,
        (None, None) => Verifier::new(public_roots()?, names)?,
    };

    let builder = client_builder()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);

    let mut config = match (&trust.keys.client, &trust.client) {
        (Some(pair), _) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&pair.certified))))
        }
        (None, Some((chain, key))) => {
            // The error of the parser can quote the file.
            let private = PrivateKeyDer::from_pem_slice(&read(key)?)
                .map_err(|_| unusable(key, "it has no private key in PEM"))?;
            builder
                .with_client_auth_cert(certificates(chain)?, private)
                .map_err(|error| unusable(key, error))?
        }
        (None, None) => builder.with_no_client_auth(),
    };

    // A resumed session skips the verifier, so it would outlive its authority.
    if trust.keys.authorities.is_some() || trust.authorities.is_some() {
        config.resumption = Resumption::disabled();
    }

    Ok(Configs::of(&config))
}

/// The names of which the certificate of the server needs one. URIs and wildcards do not count.
fn names(trust: &HostTrust) -> io::Result<Vec<AltName>> {
    let hosts = trust
        .names
        .iter()
        .filter(|name| ServerName::try_from(name.as_str()).is_ok());
    let names: Vec<AltName> = hosts
        .cloned()
        .map(|hostname| AltName::Hostname { hostname })
        .collect();

    if names.is_empty() && !trust.names.is_empty() {
        return Err(io::Error::other(
            "subjectAltNames has no name of a host and no IP address",
        ));
    }
    Ok(names)
}

fn authorities(path: &str) -> io::Result<Authorities> {
    let certificates = certificates(path)?;
    for certificate in &certificates {
        let added = RootCertStore::empty().add(certificate.clone());
        added.map_err(|error| unusable(path, error))?;
    }

    Ok(Authorities {
        certificates: certificates.iter().map(|der| der.to_vec()).collect(),
        revocation_lists: Arc::default(),
    })
}

fn certificates(path: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let found: Option<Vec<_>> = CertificateDer::pem_slice_iter(&read(path)?)
        .map(Result::ok)
        .collect();
    found
        .filter(|found| !found.is_empty())
        .ok_or_else(|| unusable(path, "it has no certificates in PEM"))
}

fn read(path: &str) -> io::Result<Vec<u8>> {
    // Opening a pipe would block.
    let metadata = std::fs::metadata(path).map_err(|error| unusable(path, error))?;
    if !metadata.is_file() || metadata.len() > FILE_MAX {
        return Err(unusable(
            path,
            format!("it is not a regular file of at most {FILE_MAX} bytes"),
        ));
    }

    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_MAX).read_to_end(&mut bytes));
    read.map_err(|error| unusable(path, error))?;
    Ok(bytes)
}

fn unusable(path: &str, reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!(
        "the sidecar cannot use the file {}: {reason}",
        path.escape_default()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn files_are_read_again_and_a_lost_file_is_not_replaced_by_its_old_content() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ca.pem");
        let made = rcgen::generate_simple_self_signed(["api.example".to_owned()]).unwrap();
        std::fs::write(&path, made.cert.pem()).unwrap();
        let trust = Arc::new(HostTrust {
            authorities: Some(path.to_str().unwrap().into()),
            ..HostTrust::default()
        });
        let configs = PrivateConfigs::default();
        let now = tombolo_daemon::Seams::host().clock.now().into_std();
        let first = configs.of(&trust, now).await.unwrap();
        std::fs::write(&path, "a secret").unwrap();
        assert!(Arc::ptr_eq(
            &first,
            &configs.of(&trust, now + FRESH / 2).await.unwrap()
        ));
        let error = configs.of(&trust, now + FRESH).await.unwrap_err().to_string();
        assert!(
            error.ends_with("ca.pem: it has no certificates in PEM"),
            "{error}"
        );
    }
}
