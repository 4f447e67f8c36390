//! `tombolo ca request`, `install`, `uninstall` and `bundle`: the chain from the user's CA.

use anyhow::{Result, ensure};
use serde::Serialize;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_trust::bundle::{certs_to_pem, request_to_pem};
use tombolo_trust::{cert, chain};
use tombolo_wire::v1;

use super::sources::{self, signing_request};
use crate::args::{Format, InstallChain};
use crate::operator::BrokerConnector;
use crate::operator::external::{certificates, reply};
use crate::operator::view::now_unix_ms;
use crate::output::{print, relative_time, warn};

/// An installed chain. JSON kind `chain`.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Chain {
    /// Fingerprint of the root that it certifies.
    root: String,
    /// Subject of the CA's root.
    pub(crate) authority: String,
    pub(crate) expires_unix_ms: u64,
}

/// JSON kinds `request` and `bundle`.
#[derive(Debug, Serialize)]
struct Pem {
    pem: String,
}

impl Chain {
    /// The chains of those roots that have one.
    pub(crate) fn all(roots: &[v1::CertifiedRoot]) -> Result<Vec<Self>> {
        roots
            .iter()
            .filter(|root| !root.chain.is_empty())
            .map(Self::of)
            .collect()
    }

    fn of(root: &v1::CertifiedRoot) -> Result<Self> {
        let summary = chain::summary(&certificates(&root.chain))?;
        Ok(Self {
            root: cert::fingerprint(&root.certificate.as_ref().into())?.to_string(),
            authority: summary.authority,
            expires_unix_ms: unix_ms(summary.not_after),
        })
    }

    pub(super) fn text(&self) -> String {
        format!(
            "the root {:.23} has a chain to '{}'; expiry: {}",
            self.root,
            self.authority,
            relative_time(self.expires_unix_ms)
        )
    }
}

pub(super) async fn request(connector: &BrokerConnector, format: Format) -> Result<()> {
    print_pem(
        format,
        "request",
        request_to_pem(&signing_request(connector).await?.csr),
    )
}

pub(super) async fn install(connector: &BrokerConnector, format: Format, args: &InstallChain) -> Result<()> {
    let given = sources::certificates(connector, args).await?;
    let request = v1::InstallChainRequest {
        certificates: given.iter().map(|der| der.to_vec().into()).collect(),
    };
    let installed = reply(connector.connect().await?.install_chain(request).await)?;
    print(format, "chain", &Chain::of(&installed)?, |chain| {
        format!(
            "{}\nnext: give the output of `tombolo ca bundle` to those who verify workloads",
            chain.text()
        )
    })
}

pub(super) async fn uninstall(connector: &BrokerConnector, format: Format) -> Result<()> {
    reply(
        connector
            .connect()
            .await?
            .uninstall_chains(v1::UninstallChainsRequest {})
            .await,
    )?;
    print(format, "chains", &Vec::<Chain>::new(), |_| {
        "the brokers have no chain; revoke its first certificate at your CA".to_owned()
    })
}

pub(super) async fn bundle(connector: &BrokerConnector, format: Format, own_roots: bool) -> Result<()> {
    let roots = reply(
        connector
            .connect()
            .await?
            .external_trust(v1::ExternalTrustRequest {})
            .await,
    )?
    .roots;
    ensure!(!roots.is_empty(), "the broker sent no roots; upgrade it");
    let mut ders = Vec::new();
    for root in &roots {
        if own_roots || root.chain.is_empty() {
            ders.push(&root.certificate);
            continue;
        }
        if Chain::of(root)?.expires_unix_ms < now_unix_ms() {
            warn("the chain from your CA has expired; renew it with `tombolo ca install`");
        }
        // The chains of a rotation share their issuers.
        ders.retain(|known| !root.chain.contains(known));
        ders.extend(&root.chain);
    }
    print_pem(format, "bundle", certs_to_pem(&certificates(&ders)))
}

fn print_pem(format: Format, kind: &'static str, pem: String) -> Result<()> {
    print(format, kind, &Pem { pem }, |value| {
        value.pem.trim_end().to_owned()
    })
}
