//! Where `tombolo ca install` gets a chain: from files, with the key in a Secret, or from cert-manager.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use tombolo_clusterset::Namespace;
use tombolo_install::istio::ROOT_NAMESPACE;
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_install::shell::authority::{IssuerRef, read_secret, request_certificate};
use tombolo_install::shell::cluster::Cluster;
use tombolo_trust::bundle::{keys_from_pem, request_to_pem};
use tombolo_trust::issue::certify;
use tombolo_trust::{CertificateDer, Serial, saved};
use tombolo_wire::v1;

use crate::args::InstallChain;
use crate::operator::BrokerConnector;
use crate::operator::external::{read_file, reply};

/// The entries of a Secret with the signing key, and those with certificates. Istio also reads the names of cert-manager.
const KEY_ENTRIES: [&str; 2] = ["ca-key.pem", "tls.key"];
const CERTIFICATE_ENTRIES: [&str; 5] = [
    "ca-cert.pem",
    "cert-chain.pem",
    "root-cert.pem",
    "tls.crt",
    "ca.crt",
];

/// cert-manager refuses shorter lifetimes.
const TTL_MIN: Duration = Duration::from_secs(3600);

type Certificates = Vec<CertificateDer<'static>>;

/// The signed certificate and its issuers, in any order.
pub(super) async fn certificates(connector: &BrokerConnector, args: &InstallChain) -> Result<Certificates> {
    let mut all = Vec::new();
    let Some(context) = &args.context else {
        for path in &args.chain {
            add(&mut all, &read_file(path)?, &path.display().to_string())?;
        }
        return Ok(all);
    };
    ensure!(args.ttl >= TTL_MIN, "--ttl is too short; use at least 1h");
    let request = signing_request(connector).await?;
    let cluster = Cluster::connect(context, args.kubeconfig.as_deref()).await?;
    let namespace = |default| args.namespace.as_ref().map_or(default, Namespace::as_str);
    if let Some(secret) = &args.secret {
        return sign(
            &cluster,
            namespace(ROOT_NAMESPACE),
            secret,
            &request.root,
            args.ttl,
        )
        .await;
    }
    let issuer = IssuerRef {
        namespace: namespace(DEFAULT_NAMESPACE),
        group: &args.issuer_group,
        kind: &args.issuer_kind,
        name: args.issuer.as_deref().unwrap_or_default(),
    };
    let answer = request_certificate(
        &cluster,
        issuer,
        &request_to_pem(&request.csr),
        args.ttl,
        args.timeout,
    )
    .await?;
    add(&mut all, &answer, "the answer of cert-manager")?;
    Ok(all)
}

/// Certifies the key of `root` with the CA in a Secret. The key of the CA stays in the memory of this command.
async fn sign(
    cluster: &Cluster,
    namespace: &str,
    name: &str,
    root: &[u8],
    ttl: Duration,
) -> Result<Certificates> {
    let entries = read_secret(cluster, namespace, name).await?;
    let secret = format!("the Secret {namespace}/{name}");
    let entry = |key: &'static str| Some((key, entries.get(key).filter(|bytes| !bytes.is_empty())?));
    let (key_name, key) = KEY_ENTRIES.into_iter().find_map(entry).with_context(|| {
        format!("{secret} has no ca-key.pem, so it cannot sign; let its CA sign the output of `tombolo ca request`")
    })?;
    let keys = keys_from_pem(saved::text(key).as_bytes())
        .with_context(|| format!("cannot use {key_name} of {secret}; the key must not be encrypted"))?;
    let mut all = Vec::new();
    for (key, bytes) in CERTIFICATE_ENTRIES.into_iter().filter_map(entry) {
        add(&mut all, bytes, &format!("{key} of {secret}"))?;
    }
    let serial = Serial::from_random(rand::random());
    let signed = certify(&root.into(), &all, &keys[0], serial, SystemTime::now(), ttl);
    all.push(signed.with_context(|| format!("cannot sign with {secret}"))?);
    Ok(all)
}

fn add(all: &mut Certificates, file: &[u8], name: &str) -> Result<()> {
    let found = saved::certificates(file).with_context(|| format!("cannot use {name}"))?;
    all.retain(|known| !found.contains(known));
    all.extend(found);
    Ok(())
}

pub(super) async fn signing_request(connector: &BrokerConnector) -> Result<v1::RequestChainReply> {
    reply(
        connector
            .connect()
            .await?
            .request_chain(v1::RequestChainRequest {})
            .await,
    )
}
