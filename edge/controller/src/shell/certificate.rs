//! The certificate by which edge pods know the controller. It is in their template, so no authority can give another process their tokens.

use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::version::TLS13;
use tombolo_clusterset::Namespace;
use tombolo_daemon::supervise::TaskError;
use tombolo_edge_rules::feed::SERVER_NAME;
use tombolo_kubernetes::api::well_known::EDGE_CONTROLLER;

use super::api::{CONFLICT, code};

const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";

/// The certificate of all replicas as PEM, and a server with it. The first replica creates it.
pub(super) async fn shared(
    client: &Client,
    namespace: &Namespace,
) -> Result<(String, TlsAcceptor), TaskError> {
    let secrets = Api::<Secret>::namespaced(client.clone(), namespace.as_str());
    let secret = match secrets.get_opt(EDGE_CONTROLLER).await? {
        Some(stored) => stored,
        None => match secrets.create(&PostParams::default(), &new_secret()?).await {
            Err(error) if code(&error) == Some(CONFLICT) => secrets.get(EDGE_CONTROLLER).await?,
            created => created?,
        },
    };
    let mut entries = secret.data.unwrap_or_default();
    let mut entry = |name| entries.remove(name).map(|bytes| bytes.0).unwrap_or_default();
    let certificate = entry(CERTIFICATE);
    let key = entry(KEY);
    let config = ServerConfig::builder_with_provider(default_provider().into())
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_single_cert(
            vec![CertificateDer::from_pem_slice(&certificate)?],
            PrivateKeyDer::from_pem_slice(&key)?,
        )?;
    Ok((String::from_utf8(certificate)?, Arc::new(config).into()))
}

/// The certificate is valid until the year 4096.
fn new_secret() -> Result<Secret, rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = CertificateParams::new([SERVER_NAME.to_owned()])?.self_signed(&key)?;
    let entries = [(CERTIFICATE, certificate.pem()), (KEY, key.serialize_pem())];
    Ok(Secret {
        metadata: ObjectMeta {
            name: Some(EDGE_CONTROLLER.to_owned()),
            ..ObjectMeta::default()
        },
        data: Some(
            entries
                .map(|(name, text)| (name.to_owned(), ByteString(text.into())))
                .into(),
        ),
        ..Secret::default()
    })
}
