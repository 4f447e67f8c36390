//! Operator calls about other trust domains: add and remove them.

use bytes::Bytes;
use tombolo_clusterset::model::foreign::{ForeignDomain, ForeignId, ForeignNameError};
use tombolo_clusterset::model::policy::Restriction;
use tombolo_trust::OperatorName;
use tombolo_trust::foreign::{Bundle, is_unexpired};
use tombolo_wire::v1;
use tonic::Status;
use tonic::transport::Uri;

use super::OperatorService;
use crate::command::{BundleEndpoint, Command, ExternalChange};
use crate::limits::BUNDLE_URL_MAX;
use crate::shell::bundles::{fetch, roots};
use crate::state::ForeignRecord;

impl OperatorService {
    /// Trusts a domain, or replaces its bundle. An endpoint must answer now, so that a mistake shows at once.
    pub(super) async fn trust_domain(
        &self,
        by: &OperatorName,
        request: v1::AddDomainRequest,
    ) -> Result<v1::TrustedDomain, Status> {
        let domain: ForeignDomain = request.domain.parse().map_err(invalid)?;
        let endpoint = endpoint(&domain, &request)?;
        let mut roots = match &endpoint {
            Some(BundleEndpoint { id: None, .. }) => Vec::new(),
            _ => roots(
                &Bundle::parse(&request.bundle, self.broker.seams.clock.wall())
                    .map_err(|error| Status::invalid_argument(error.to_string()))?,
            ),
        };
        if let Some(endpoint) = &endpoint {
            let advice = match endpoint.id {
                Some(_) => "check the URL, --endpoint-id and --bundle",
                None => "check the URL. A server with a SPIFFE certificate needs --endpoint-id and --bundle",
            };
            let fetched = fetch(endpoint, &roots, &self.broker.seams)
                .await
                .map_err(|failure| {
                    Status::failed_precondition(format!(
                        "the broker cannot fetch the bundle: {failure}; {advice}"
                    ))
                })?;
            roots = self::roots(&fetched);
        }
        if roots.is_empty() {
            return Err(Status::invalid_argument(
                "the bundle has no key with the use x509-svid; pass one with X.509 roots",
            ));
        }
        let now = self.broker.seams.clock.wall();
        if !roots.iter().any(|root| is_unexpired(&root.as_ref().into(), now)) {
            return Err(Status::invalid_argument(
                "all roots of the bundle have expired; ask the owner of the domain for a current one",
            ));
        }
        let added = described(&domain, &roots, endpoint.as_ref());
        let change = ExternalChange::AddDomain {
            domain,
            roots,
            endpoint,
        };
        self.broker.decide(Command::External(change)).await?;
        tracing::warn!(operator = %by, domain = added.domain, roots = added.roots.len(), "trust domain added");
        Ok(added)
    }

    pub(super) async fn distrust_domain(
        &self,
        by: &OperatorName,
        domain: &str,
    ) -> Result<v1::Committed, Status> {
        let removed: ForeignDomain = domain.parse().map_err(invalid)?;
        let change = ExternalChange::RemoveDomain(removed.clone());
        let committed = self.broker.commit(Command::External(change)).await?;
        self.broker.settle([Restriction::DomainRemoval(removed)]).await?;
        tracing::warn!(operator = %by, domain, "trust domain removed");
        Ok(committed)
    }
}

pub(super) fn listed((domain, record): (&ForeignDomain, &ForeignRecord)) -> v1::TrustedDomain {
    v1::TrustedDomain {
        failure: record.failure.clone(),
        ..described(domain, &record.roots, record.endpoint.as_ref())
    }
}

fn described(
    domain: &ForeignDomain,
    roots: &[Bytes],
    endpoint: Option<&BundleEndpoint>,
) -> v1::TrustedDomain {
    v1::TrustedDomain {
        domain: domain.to_string(),
        roots: roots.to_vec(),
        url: endpoint.map(|endpoint| endpoint.url.clone()).unwrap_or_default(),
        endpoint_id: endpoint
            .and_then(|endpoint| endpoint.id.as_ref())
            .map(ToString::to_string)
            .unwrap_or_default(),
        failure: String::new(),
    }
}

fn endpoint(
    domain: &ForeignDomain,
    request: &v1::AddDomainRequest,
) -> Result<Option<BundleEndpoint>, Status> {
    let v1::AddDomainRequest {
        url,
        endpoint_id,
        bundle,
        ..
    } = request;
    if url.is_empty() {
        return Ok(None);
    }
    let is_usable = |uri: Uri| {
        uri.scheme_str() == Some("https") && uri.authority().is_some_and(|host| !host.as_str().contains('@'))
    };
    if url.len() > BUNDLE_URL_MAX || !url.parse().is_ok_and(is_usable) {
        return Err(Status::invalid_argument(format!(
            "the URL must begin with https://, have no user or password, and be at most {BUNDLE_URL_MAX} bytes long"
        )));
    }
    let id: Option<ForeignId> = (!endpoint_id.is_empty())
        .then(|| endpoint_id.parse())
        .transpose()
        .map_err(invalid)?;
    match &id {
        Some(id) if id.domain() != domain => Err(Status::invalid_argument(format!(
            "the endpoint {id} is not of {domain}; pass an id of that domain"
        ))),
        None if !bundle.is_empty() => Err(Status::invalid_argument(
            "a bundle beside a URL only verifies an endpoint with a SPIFFE id; pass --endpoint-id, or no --bundle",
        )),
        _ => Ok(Some(BundleEndpoint { url: url.clone(), id })),
    }
}

fn invalid(error: ForeignNameError) -> Status {
    Status::invalid_argument(error.to_string())
}
