//! The certificate authority of a cluster and the certificates that it issues.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};

/// A certificate or a key in PEM format, and its file.
#[derive(Debug, Clone)]
pub(crate) struct Pem {
    /// The PEM text.
    pub(crate) text: String,
    /// The file.
    pub(crate) path: PathBuf,
}

impl Pem {
    fn write(path: PathBuf, text: String) -> Result<Self> {
        fs::write(&path, &text)?;
        Ok(Self { text, path })
    }
}

/// A certificate with its key.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    /// The certificate.
    pub(crate) certificate: Pem,
    /// The key in PKCS#8 format.
    pub(crate) key: Pem,
}

/// The certificate authority of one cluster. All files are in one folder.
pub(crate) struct Authority {
    folder: PathBuf,
    issuer: CertifiedIssuer<'static, KeyPair>,
    /// The certificate and key of the authority.
    pub(crate) own: Identity,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority")
            .field("folder", &self.folder)
            .finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates an authority with its files in `folder`.
    ///
    /// # Errors
    /// If the folder cannot be written.
    pub(crate) fn new(folder: &Path) -> Result<Self> {
        fs::create_dir_all(folder)?;
        let mut params = with_subject("kubernetes-ca", None);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)?;
        let own = Identity {
            certificate: Pem::write(folder.join("ca.crt"), issuer.pem())?,
            key: Pem::write(folder.join("ca.key"), issuer.key().serialize_pem())?,
        };
        Ok(Self {
            folder: folder.to_owned(),
            issuer,
            own,
        })
    }

    /// Issues a client certificate for `user` in `group`.
    ///
    /// # Errors
    /// If its files cannot be written.
    pub(crate) fn client(&self, file: &str, user: &str, group: Option<&str>) -> Result<Identity> {
        let mut params = with_subject(user, group);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(file, &params)
    }

    /// Issues a server certificate for these names and addresses.
    ///
    /// # Errors
    /// If its files cannot be written, or a name is invalid.
    pub(crate) fn server(&self, file: &str, names: &[&str], addresses: &[IpAddr]) -> Result<Identity> {
        let mut params = with_subject(file, None);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        for name in names {
            params
                .subject_alt_names
                .push(SanType::DnsName((*name).try_into()?));
        }
        let addresses = addresses.iter().map(|address| SanType::IpAddress(*address));
        params.subject_alt_names.extend(addresses);
        self.issue(file, &params)
    }

    /// Creates a key pair for signing service account tokens: (private, public).
    ///
    /// # Errors
    /// If its files cannot be written.
    pub(crate) fn key_pair(&self, file: &str) -> Result<(Pem, Pem)> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((
            Pem::write(self.folder.join(format!("{file}.key")), key.serialize_pem())?,
            Pem::write(self.folder.join(format!("{file}.pub")), key.public_key_pem())?,
        ))
    }

    fn issue(&self, file: &str, params: &CertificateParams) -> Result<Identity> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(Identity {
            certificate: Pem::write(self.folder.join(format!("{file}.crt")), certificate.pem())?,
            key: Pem::write(self.folder.join(format!("{file}.key")), key.serialize_pem())?,
        })
    }
}

/// Kubernetes reads the user from the common name, and the group from the organisation.
fn with_subject(user: &str, group: Option<&str>) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::CommonName, user);
    if let Some(group) = group {
        params.distinguished_name.push(DnType::OrganizationName, group);
    }
    // Valid for any clock.
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2120, 1, 1);
    params
}
