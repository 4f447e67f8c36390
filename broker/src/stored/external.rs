//! Encoding and decoding of the trust beyond the clusterset.

use bytes::Bytes;
use tombolo_clusterset::model::foreign::{ForeignDomain, ForeignNameError};
use tombolo_trust::Fingerprint;

use super::messages::change::Body;
use super::messages::{Chain, Change, Domain, External, Tick};
use super::records::load_fingerprint;
use super::{Corrupt, required};
use crate::command::{BundleEndpoint, ExternalChange};
use crate::state::{ExternalTrust, ForeignRecord};

impl From<&ExternalChange> for Change {
    fn from(change: &ExternalChange) -> Self {
        let body = match change {
            ExternalChange::InstallChain { root, chain } => Body::InstallChain(store_chain((root, chain))),
            ExternalChange::UninstallChains => Body::UninstallChains(Tick {}),
            ExternalChange::AddDomain {
                domain,
                roots,
                endpoint,
            } => Body::AddDomain(store_domain(domain, roots, endpoint.as_ref())),
            ExternalChange::RefreshDomain {
                domain,
                based_on,
                fetched,
            } => Body::RefreshDomain(Domain {
                failure: fetched.as_ref().err().cloned(),
                revision: *based_on,
                ..store_domain(domain, fetched.as_deref().unwrap_or_default(), None)
            }),
            ExternalChange::RemoveDomain(domain) => Body::RemoveDomain(domain.to_string()),
        };
        Self { body: Some(body) }
    }
}

impl TryFrom<Change> for ExternalChange {
    type Error = Corrupt;
    fn try_from(change: Change) -> Result<Self, Corrupt> {
        Ok(
            match required("change, or it is of a newer build", change.body)? {
                Body::InstallChain(chain) => {
                    let (root, chain) = load_chain(chain)?;
                    Self::InstallChain { root, chain }
                }
                Body::UninstallChains(Tick {}) => Self::UninstallChains,
                Body::AddDomain(domain) => {
                    let (domain, ForeignRecord { roots, endpoint, .. }) = load_domain(domain)?;
                    Self::AddDomain {
                        domain,
                        roots,
                        endpoint,
                    }
                }
                Body::RefreshDomain(domain) => Self::RefreshDomain {
                    domain: domain.name.parse()?,
                    based_on: domain.revision,
                    fetched: domain.failure.map_or(Ok(domain.roots), Err),
                },
                Body::RemoveDomain(domain) => Self::RemoveDomain(domain.parse()?),
            },
        )
    }
}

impl From<&ExternalTrust> for External {
    fn from(external: &ExternalTrust) -> Self {
        let domains = external.domains.iter().map(|(domain, record)| Domain {
            failure: Some(record.failure.clone()),
            revision: record.revision,
            ..store_domain(domain, &record.roots, record.endpoint.as_ref())
        });
        Self {
            chains: external.chains.iter().map(store_chain).collect(),
            domains: domains.collect(),
        }
    }
}

impl TryFrom<External> for ExternalTrust {
    type Error = Corrupt;
    fn try_from(external: External) -> Result<Self, Corrupt> {
        Ok(Self {
            chains: external
                .chains
                .into_iter()
                .map(load_chain)
                .collect::<Result<_, _>>()?,
            domains: external
                .domains
                .into_iter()
                .map(load_domain)
                .collect::<Result<_, _>>()?,
        })
    }
}

fn store_chain((root, certificates): (&Fingerprint, &Vec<Bytes>)) -> Chain {
    Chain {
        root: Bytes::copy_from_slice(root.as_bytes()),
        certificates: certificates.clone(),
    }
}

fn load_chain(chain: Chain) -> Result<(Fingerprint, Vec<Bytes>), Corrupt> {
    Ok((load_fingerprint("root", &chain.root)?, chain.certificates))
}

fn store_domain(domain: &ForeignDomain, roots: &[Bytes], endpoint: Option<&BundleEndpoint>) -> Domain {
    Domain {
        name: domain.to_string(),
        roots: roots.to_vec(),
        url: endpoint.map(|endpoint| endpoint.url.clone()),
        endpoint_id: endpoint
            .and_then(|endpoint| endpoint.id.as_ref())
            .map(ToString::to_string),
        ..Domain::default()
    }
}

fn load_domain(domain: Domain) -> Result<(ForeignDomain, ForeignRecord), Corrupt> {
    let id = domain.endpoint_id.map(|id| id.parse()).transpose()?;
    let record = ForeignRecord {
        roots: domain.roots,
        endpoint: domain.url.map(|url| BundleEndpoint { url, id }),
        failure: domain.failure.unwrap_or_default(),
        revision: domain.revision,
    };
    Ok((domain.name.parse()?, record))
}

impl From<ForeignNameError> for Corrupt {
    fn from(error: ForeignNameError) -> Self {
        Self::new("stored name", error)
    }
}
