//! `tombolo trust`: other SPIFFE trust domains.

use anyhow::Result;
use serde::Serialize;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_trust::cert;
use tombolo_wire::v1;

use crate::args::{GlobalOptions, Trust};
use crate::operator::BrokerConnector;
use crate::operator::external::{certificates, external_trust, read_file, reply};
use crate::output::{print, relative_time, table};

/// A trusted domain. JSON kinds `domain` and `domains`.
#[derive(Debug, Serialize)]
pub(super) struct Domain {
    domain: String,
    /// Fingerprints of the keys of its roots.
    roots: Vec<String>,
    /// When its last root expires. Null if it has none.
    pub(super) expires_unix_ms: Option<u64>,
    pub(super) url: Option<String>,
    endpoint_id: Option<String>,
    /// Why the last fetch failed.
    pub(super) failure: Option<String>,
}

/// JSON kind `removed-domain`.
#[derive(Debug, Serialize)]
struct RemovedDomain {
    domain: String,
}

impl Domain {
    pub(super) fn of(trusted: v1::TrustedDomain) -> Result<Self> {
        let mut roots = Vec::new();
        let mut expires_unix_ms = None;
        for root in certificates(&trusted.roots) {
            roots.push(cert::fingerprint(&root)?.to_string());
            expires_unix_ms = expires_unix_ms.max(Some(unix_ms(cert::validity(&root)?.not_after)));
        }
        let given = |text: String| Some(text).filter(|text| !text.is_empty());
        Ok(Self {
            domain: trusted.domain,
            roots,
            expires_unix_ms,
            url: given(trusted.url),
            endpoint_id: given(trusted.endpoint_id),
            failure: given(trusted.failure),
        })
    }
}

pub(crate) async fn run(target: &GlobalOptions, command: Trust) -> Result<()> {
    let connector = BrokerConnector::from_target(target)?;
    match command {
        Trust::Add {
            domain,
            bundle,
            url,
            endpoint_id,
        } => {
            let request = v1::AddDomainRequest {
                domain: domain.to_string(),
                bundle: bundle
                    .as_deref()
                    .map(read_file)
                    .transpose()?
                    .unwrap_or_default()
                    .into(),
                url: url.unwrap_or_default(),
                endpoint_id: endpoint_id.map(|id| id.to_string()).unwrap_or_default(),
            };
            let added = Domain::of(reply(connector.connect().await?.add_domain(request).await)?)?;
            print(target.output, "domain", &added, |added| {
                format!(
                    "{}\nnext: name its ids in an AccessPolicy or a DestinationRule, and give its owner `tombolo ca bundle --own-roots`",
                    text(std::slice::from_ref(added))
                )
            })
        }
        Trust::List => {
            let domains = external_trust(&connector)
                .await?
                .domains
                .into_iter()
                .map(Domain::of);
            print(
                target.output,
                "domains",
                &domains.collect::<Result<Vec<_>>>()?,
                |all| text(all),
            )
        }
        Trust::Remove { domain } => {
            let domain = domain.to_string();
            let request = v1::RemoveDomainRequest {
                domain: domain.clone(),
            };
            reply(connector.connect().await?.remove_domain(request).await)?;
            print(
                target.output,
                "removed-domain",
                &RemovedDomain { domain },
                |removed| {
                    format!(
                        "{} is no longer trusted; sidecars close its connections",
                        removed.domain
                    )
                },
            )
        }
    }
}

fn text(domains: &[Domain]) -> String {
    if domains.is_empty() {
        return "no other trust domain is trusted; add one with `tombolo trust add`".to_owned();
    }
    let row = |one: &Domain| {
        [
            one.domain.clone(),
            one.roots.len().to_string(),
            one.expires_unix_ms.map(relative_time).unwrap_or_default(),
            one.url.clone().unwrap_or_else(|| "file".to_owned()),
            one.failure.clone().unwrap_or_default(),
        ]
    };
    table(
        ["DOMAIN", "ROOTS", "EXPIRES", "SOURCE", "FAILURE"],
        domains.iter().map(row),
    )
}
