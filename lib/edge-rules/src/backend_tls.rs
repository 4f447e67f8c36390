//! BackendTLSPolicy: TLS from the edge to a backend.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rustls::pki_types::DnsName;
use serde::Deserialize;
use tombolo_clusterset::{ServiceKey, ServiceName};
use tombolo_traffic::keys::{AltName, BackendTls, KeyPair};
use tombolo_traffic_api::kinds::lenient;

use crate::document::{Document, GATEWAY_API};
use crate::references::{Index, Reference, References};
use crate::review::{Fault, PolicyReview};
use crate::secret::resolve_authorities;

/// A policy, or why calls to its backend must fail.
pub type BackendPolicy = Result<Arc<BackendTls>, String>;

/// The policy of each service and port name. An empty name stands for the other ports.
pub(crate) type BackendPolicies = BTreeMap<ServiceKey, BTreeMap<String, BackendPolicy>>;

/// The policies that name each service, the oldest first, each with the name of the port.
pub(crate) type Targets<'d> = BTreeMap<ServiceKey, Vec<(&'d str, &'d Document)>>;

#[derive(Debug, Deserialize)]
struct Spec {
    validation: Validation,
}

/// Unknown fields are refused, because a misspelt one would weaken the check.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Validation {
    hostname: String,
    #[serde(default)]
    ca_certificate_refs: Vec<Reference>,
    #[serde(rename = "wellKnownCACertificates")]
    well_known: Option<WellKnown>,
    #[serde(default)]
    subject_alt_names: Vec<AltName>,
}

#[derive(Debug, Deserialize)]
enum WellKnown {
    System,
}

pub(crate) fn targets<'d>(index: &Index<'d>) -> Targets<'d> {
    let mut all = Targets::new();
    for policy in index.all(GATEWAY_API, "BackendTLSPolicy") {
        // Calls must not go out in plain text because of a mistake in the target. Earlier versions of the kind had `targetRef`.
        for target in lenient::items(lenient::field(&policy.value()["spec"], "targetRefs")) {
            if let Some(name) = lenient::text(target, "name").and_then(|name| ServiceName::parse(name).ok()) {
                // No port has a number as its name.
                let port = target["sectionName"]
                    .as_str()
                    .filter(|name| name.parse::<u16>().is_err());
                let port = port.unwrap_or_default();
                let service = ServiceKey::new(policy.namespace.clone(), name);
                all.entry(service).or_default().push((port, policy));
            }
        }
    }
    all
}

/// The policies of `services`. The oldest one for a port counts. `client` is the certificate of the Gateway.
pub(crate) fn apply<'d>(
    services: &BTreeSet<&ServiceKey>,
    targets: &Targets<'d>,
    client: &Result<Option<KeyPair>, Fault>,
    references: &References<'d>,
) -> (BackendPolicies, Vec<PolicyReview>) {
    let mut applied = BackendPolicies::new();
    let mut reviews = Vec::<PolicyReview>::new();
    for (service, policies) in targets.iter().filter(|(service, _)| services.contains(service)) {
        let ports = applied.entry(service.clone()).or_default();
        for (port, policy) in policies {
            let mut review = PolicyReview {
                policy: references.uses(policy).clone(),
                refusal: None,
                unresolved: None,
            };
            let read = read(policy, references, &mut review.unresolved);
            review.refusal = read.as_ref().err().cloned();
            if ports.contains_key(*port) {
                let text = format!("an older policy has the same target in {service}");
                review.refusal = Some(Fault::new("Conflicted", text));
            } else {
                let complete = read.and_then(|tls| {
                    let client = client.clone()?;
                    Ok(Arc::new(BackendTls { client, ..tls }))
                });
                let complete = complete.map_err(|fault| format!("{policy}: {}", fault.text));
                ports.insert((*port).to_owned(), complete);
            }
            match reviews.iter_mut().find(|known| known.policy == review.policy) {
                Some(known) if review.refusal.is_some() => *known = review,
                Some(_) => {}
                None => reviews.push(review),
            }
        }
    }
    (applied, reviews)
}

fn read(
    policy: &Document,
    references: &References<'_>,
    unresolved: &mut Option<Fault>,
) -> Result<BackendTls, Fault> {
    let Spec { validation } = policy.spec().map_err(|text| Fault::new("Invalid", text))?;
    let hostname = DnsName::try_from(validation.hostname)
        .map_err(|_| Fault::new("Invalid", "validation.hostname is not a host name"))?;
    let named = &validation.ca_certificate_refs;
    let authorities = (validation.well_known.is_none() || !named.is_empty())
        .then(|| resolve_authorities(policy, named, references, "InvalidKind"));
    let authorities = authorities.transpose();
    Ok(BackendTls {
        hostname,
        authorities: authorities
            .map_err(|fault| unresolved.insert(fault).as_reason("NoValidCACertificate"))?,
        names: validation.subject_alt_names,
        client: None,
    })
}
