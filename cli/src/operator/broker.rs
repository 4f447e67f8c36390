//! gRPC connections to the brokers with an operator certificate.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use futures_util::future::join_all;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tombolo_daemon::address::HostPort;
use tombolo_daemon::lookup::resolve;
use tombolo_daemon::seam::Seams;
use tombolo_trust::shell::files::IdentityDir;
use tombolo_trust::{
    CertStore, CertificateDer, Permit, Subject, TrustError, TrustState, TrustStore, client_config,
    new_key_and_csr,
};
use tombolo_wire::v1;
use tombolo_wire::v1::operator_client::OperatorClient;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::args::GlobalOptions;
use crate::layout::Layout;

/// If a broker does not accept a connection in this time, the next one is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A broker whose name needs longer to resolve is tried after the others.
const QUICK_LOOKUP: Duration = Duration::from_secs(1);
/// Timeout of a single call. Streams have no timeout.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of the question whether a rotation runs. It allows for two round trips around the world.
const ROTATION_TIMEOUT: Duration = Duration::from_millis(700);
/// Interval between attempts to take a lock that another command holds.
const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// Largest gRPC message, bytes: a watch entry with the largest export fits.
const MAX_MESSAGE: usize = 16 << 20;

/// Addresses of the brokers, and the operator identity to use.
#[derive(Debug, Clone)]
pub(crate) struct BrokerConnector {
    /// Brokers are tried in this order.
    pub(crate) brokers: Vec<HostPort>,
    pub(crate) identity: PathBuf,
}

impl BrokerConnector {
    /// Uses `--broker` and `--identity`, or the data directory of a local clusterset.
    pub(crate) fn from_target(target: &GlobalOptions) -> Result<Self> {
        match (&target.broker, &target.identity) {
            (Some(broker), Some(identity)) => Ok(Self {
                brokers: vec![broker.clone()],
                identity: identity.clone(),
            }),
            (None, None) => {
                let layout = Layout::new(&target.data_dir);
                let identity = layout.operator();
                if !identity.is_dir() {
                    bail!(
                        "there is no clusterset in {}; start one with `tombolo up`, pass the right --data-dir, or pass --identity",
                        target.data_dir.display()
                    );
                }
                Ok(Self {
                    brokers: layout.broker_apis(),
                    identity,
                })
            }
            (Some(_), None) => {
                let identity = Layout::new(&target.data_dir).operator();
                if !identity.is_dir() {
                    bail!(
                        "--broker needs --identity: pass the folder with the operator's key.pem, cert.pem and roots.pem"
                    );
                }
                Ok(Self {
                    brokers: target.broker.iter().cloned().collect(),
                    identity,
                })
            }
            (None, Some(identity)) => Ok(Self {
                brokers: super::known_brokers::brokers(identity)?,
                identity: identity.clone(),
            }),
        }
    }

    /// The same identity with a single broker.
    pub(crate) fn for_broker(&self, broker: impl Into<HostPort>) -> Self {
        Self {
            brokers: vec![broker.into()],
            identity: self.identity.clone(),
        }
    }

    /// Connects to the first broker that accepts. Also renews the operator's certificate after half its
    /// lifetime and during a root rotation. An expired certificate, or one under a removed root, could not
    /// even renew itself.
    pub(crate) async fn connect(&self) -> Result<OperatorClient<Channel>> {
        let client = self.dial().await?;
        let renewed = if self.is_renewal_due() {
            self.renew_with(client.clone(), Self::is_renewal_due).await
        } else if has_rotation_begun(client.clone()).await {
            self.renew_with(client.clone(), |_| true).await
        } else {
            Ok(())
        };

        if let Err(error) = renewed {
            let message = format!(
                "cannot renew the operator certificate in {}: {error:#}",
                self.identity.display()
            );
            crate::output::warn(&message);
        }
        Ok(client)
    }

    fn is_renewal_due(&self) -> bool {
        let folder = IdentityDir::new(&self.identity);
        let rotates = folder.load_roots().is_ok_and(|roots| roots.len() > 1);
        folder.load().is_ok_and(|identity| {
            let validity = identity.validity();
            rotates || validity.renew_in(Seams::host().clock.wall(), 0).is_zero()
        })
    }

    async fn dial(&self) -> Result<OperatorClient<Channel>> {
        // Names that resolve slowly come last, so that the IP addresses help while DNS is silent.
        let quick = self
            .brokers
            .iter()
            .map(|broker| timeout(QUICK_LOOKUP, resolve(broker)));
        let mut lookups: Vec<_> = self.brokers.iter().zip(join_all(quick).await).collect();
        lookups.sort_by_key(|(_, lookup)| lookup.is_err());

        let mut failures = Vec::new();
        for (broker, lookup) in lookups {
            let addresses = match lookup {
                Ok(addresses) => addresses,
                Err(_) => resolve(broker).await,
            };
            match async { self.dial_any(addresses?).await }.await {
                Ok(channel) => return Ok(OperatorClient::new(channel).max_decoding_message_size(MAX_MESSAGE)),
                Err(error) => failures.push(format!("  {broker}: {error:#}")),
            }
        }
        Err(anyhow!("no broker can be reached:\n{}", failures.join("\n")))
    }

    /// Tries each IP address of one broker.
    async fn dial_any(&self, addresses: Vec<SocketAddr>) -> Result<Channel> {
        let mut failure = anyhow!("the name has no address");

        for address in addresses {
            failure = match timeout(CONNECT_TIMEOUT, connect(address, &self.identity)).await {
                Ok(Ok(channel)) => return Ok(channel),
                Ok(Err(error)) => error,
                Err(_) => anyhow!("no answer within {} s", CONNECT_TIMEOUT.as_secs()),
            };
        }
        Err(failure)
    }

    /// Renews the operator's certificate and roots in the identity folder. Needed during a root rotation, so
    /// that the operator does not lose access.
    pub(crate) async fn renew(&self) -> Result<()> {
        self.renew_with(self.dial().await?, |_| true).await
    }

    /// Renews the certificate if `due` still holds after taking the lock. Without the lock, two commands
    /// could store the key of one with the certificate of the other.
    async fn renew_with(&self, mut client: OperatorClient<Channel>, due: fn(&Self) -> bool) -> Result<()> {
        let _lock = timeout(CALL_TIMEOUT, lock_identity(&self.identity))
            .await
            .map_err(|_| {
                anyhow!(
                    "another command has been renewing the certificate in {} for {} s; wait for it to finish, then try again",
                    self.identity.display(),
                    CALL_TIMEOUT.as_secs()
                )
            })??;
        if !due(self) {
            return Ok(());
        }
        let folder = IdentityDir::new(&self.identity);
        let identity = folder.load()?;
        let Subject::Operator(name) = identity.id().subject() else {
            bail!(
                "{} holds the identity {}, which is not an operator",
                self.identity.display(),
                identity.id()
            );
        };
        let (key, csr) = new_key_and_csr()?;
        let request = v1::IssueCertificateRequest {
            subject: format!("operator/{name}"),
            csr: csr.to_vec().into(),
        };
        let reply = client
            .issue_certificate(request)
            .await
            .map_err(|status| status_error(&status))?
            .into_inner();
        let (leaf, roots) = certificate_and_roots(reply)?;
        // Save the roots first: with both roots, the old and the new certificate work if the process stops
        // here.
        folder.save_roots(&roots)?;
        folder.save(&[leaf], &key)?;
        Ok(())
    }
}

/// Whether the brokers have two roots. A command asks only once, and does not wait for brokers without a quorum.
async fn has_rotation_begun(mut client: OperatorClient<Channel>) -> bool {
    static HAS_ASKED: AtomicBool = AtomicBool::new(false);
    if HAS_ASKED.swap(true, Ordering::Relaxed) {
        return false;
    }

    let request = v1::RotateRootRequest {
        step: v1::rotate_root_request::Step::Status.into(),
        force: false,
    };
    // The command itself reports a broker that fails.
    let reply = timeout(ROTATION_TIMEOUT, client.rotate_root(request)).await;
    matches!(reply, Ok(Ok(reply)) if reply.get_ref().stage != "steady")
}

/// Waits for an exclusive lock on `folder`. The lock is released when the file is closed or the process
/// exits.
async fn lock_identity(folder: &Path) -> Result<File> {
    let lock = File::open(folder).with_context(|| format!("cannot open {}", folder.display()))?;
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(lock),
            Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_PAUSE).await,
            Err(TryLockError::Error(error)) => {
                return Err(error).with_context(|| format!("cannot lock {}", folder.display()));
            }
        }
    }
}

/// The signed certificate and the roots from a broker's reply. Fails if there are no roots.
pub(crate) fn certificate_and_roots(
    reply: v1::IssueCertificateReply,
) -> Result<(CertificateDer<'static>, Vec<CertificateDer<'static>>)> {
    let roots = reply.trust.map(|trust| trust.roots).unwrap_or_default();
    if roots.is_empty() {
        bail!("the broker sent a certificate without roots; upgrade the broker");
    }
    let roots = roots.into_iter().map(|root| root.to_vec().into()).collect();
    Ok((reply.certificate.to_vec().into(), roots))
}

/// The trust store and the certificate store of the identity folder.
fn trust_store(identity: &Path) -> Result<(Arc<TrustStore>, Arc<CertStore>)> {
    let folder = IdentityDir::new(identity);
    let identity = folder.load()?;
    let domain = identity.id().trust_domain().clone();
    let trust = TrustState::new(domain, folder.load_roots()?, BTreeSet::new(), 0)?;
    Ok((TrustStore::new(trust), CertStore::new(identity)))
}

async fn connect(broker: SocketAddr, identity: &Path) -> Result<Channel> {
    let (trust, certs) = trust_store(identity)?;
    let connector = TlsConnector::from(client_config(trust, certs, Permit::AnyBroker, &[b"h2"]));
    let network = Seams::host().network;
    let dial = tower::service_fn(move |_: Uri| {
        let connector = connector.clone();
        let network = network.clone();
        async move {
            let stream = network.dial(broker).await?;
            // The peer's SPIFFE id is verified, not its host name. TLS needs a server name anyway.
            let name = ServerName::IpAddress(broker.ip().into());
            connector
                .connect(name, stream)
                .await
                .map(TokioIo::new)
                .map_err(with_advice)
        }
    });
    let endpoint = Endpoint::from_static("http://broker.tombolo").connect_timeout(CONNECT_TIMEOUT);
    endpoint
        .connect_with_connector(dial)
        .await
        .map_err(|error| {
            // tonic wraps the cause in "transport error". Only the innermost cause helps the operator.
            let mut cause: &dyn std::error::Error = &error;
            while let Some(inner) = cause.source() {
                cause = inner;
            }
            anyhow!("{cause}")
        })
        .context("cannot connect")
}

/// rustls prints the reason for a refused certificate in its debug form.
fn with_advice(error: std::io::Error) -> std::io::Error {
    match tombolo_trust::refusal(&error) {
        Some(TrustError::UnknownRoot { .. }) => std::io::Error::other(
            "the operator's folder is of another clusterset, or has missed a root rotation; another operator can run `tombolo operator create`",
        ),
        Some(reason) => std::io::Error::other(reason.to_string()),
        None => error,
    }
}

/// The error message that the broker sent.
pub(crate) fn status_error(status: &tonic::Status) -> anyhow::Error {
    match (status.code(), status.message()) {
        (tonic::Code::Unimplemented, "") => {
            anyhow!("the broker is too old for this command; upgrade the brokers first")
        }
        (_, message) => anyhow!("{message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn identity_lock_is_exclusive() {
        let folder = tempfile::tempdir().expect("a folder");
        let first = lock_identity(folder.path()).await.expect("free");
        let mut second = std::pin::pin!(lock_identity(folder.path()));
        timeout(LOCK_PAUSE * 3, &mut second)
            .await
            .expect_err("the first one holds it");
        drop(first);
        second.await.expect("free again");
    }

    #[test]
    fn certificate_without_roots_is_rejected() {
        let reply = |roots: &[&'static [u8]]| v1::IssueCertificateReply {
            certificate: vec![1].into(),
            trust: Some(v1::TrustBundle {
                roots: roots.iter().map(|root| root.to_vec().into()).collect(),
                ..v1::TrustBundle::default()
            }),
        };
        let (leaf, roots) = certificate_and_roots(reply(&[&[2], &[3]])).expect("usable");
        assert_eq!((leaf.to_vec(), roots.len()), (vec![1], 2));
        certificate_and_roots(reply(&[])).expect_err("no roots");
        certificate_and_roots(v1::IssueCertificateReply::default()).expect_err("no trust");
    }
}
