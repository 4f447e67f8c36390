//! Findings about exports and imports that cannot be called. `status`, `explain` and `check` share them.

use std::collections::BTreeSet;

use tombolo_clusterset::mesh::SIDECAR_LABEL;
use tombolo_clusterset::model::capacity::Constraint;
use tombolo_clusterset::model::conditions::INVALID_ANNOTATION;
use tombolo_clusterset::model::policy::{
    END_TO_END_ANNOTATION, MTLS_ANNOTATION, MTLS_REQUIRED, ineffective_annotation, requires_end_to_end,
};
use tombolo_clusterset::{Export, ServiceKey, shortened_list};
use tombolo_wire::v1;

use crate::commands::get::is_partly_usable;
use crate::finding::{Finding, Severity};
use crate::operator::BrokerRecords;
use crate::operator::listeners::FailedListener;
use crate::operator::local::ObservedCluster;

/// Most findings of one kind. Further ones are only counted.
const FINDINGS_MAX: usize = 20;

const SEE_CONDITIONS: &str = "see `tombolo get exports` and `tombolo get imports`";

/// Maximum number of files in one finding.
const FILES_MAX: usize = 5;

/// Exports with a port that none of their endpoints serves, of all services or of one. It is a problem unless another cluster serves the service.
pub(crate) fn unserved_exports(records: &BrokerRecords, only: Option<&ServiceKey>) -> Vec<Finding> {
    let exports = records.exports.values().map(|record| &record.export);
    let exports: Vec<&Export> = exports
        .filter(|export| only.is_none_or(|key| *key == export.key))
        .collect();
    let mut served = BTreeSet::new();
    let mut unserved = Vec::new();
    for export in exports {
        let reasons = export.unserved();
        if reasons.is_empty() {
            served.insert(&export.key);
        }
        unserved.extend(reasons.into_iter().map(|reason| (export, reason)));
    }

    let is_asleep = |export: &Export| export.capacity.is_some_and(|one| one.usual == 0 && one.limit > 0);
    unserved.retain(|(export, _)| !(is_asleep(export) && served.contains(&export.key)));

    let findings = unserved.into_iter().map(|(export, reason)| {
        let about = export.cluster.as_str();
        let message = reason.message(&export.key);
        if served.contains(&export.key) {
            Finding::warning(about, message, reason.advice())
        } else {
            Finding::problem(about, message, reason.advice())
        }
    });
    limited(findings.collect(), "see `tombolo get exports`")
}

/// Exports with an annotation that should move calls but has no effect, or that their endpoints cannot fulfil.
pub(crate) fn ineffective_annotations(records: &BrokerRecords, only: Option<&ServiceKey>) -> Vec<Finding> {
    let exports = records.exports.values().map(|record| &record.export);
    let findings = exports
        .filter(|export| only.is_none_or(|key| *key == export.key))
        .filter_map(|export| {
            let (message, advice) = ineffective_annotation(&export.spec.annotations)
                .or_else(|| lacks_sidecars(export))
                .or_else(|| scaling_problem(export))?;
            Some(Finding::warning(
                format!("export {} in {}", export.key, export.cluster),
                message,
                advice,
            ))
        });
    limited(findings.collect(), "correct these first")
}

fn scaling_problem(export: &Export) -> Option<(String, &'static str)> {
    let capacity = export.capacity?;
    if capacity.constraint == Constraint::Setup {
        let message = "Tombolo cannot scale its workload".to_owned();
        return Some((message, "see the condition Scalable of its ServiceExport"));
    }
    capacity
        .deployer
        .map(|deployer| (deployer.warning(), deployer.remedy()))
}

fn lacks_sidecars(export: &Export) -> Option<(String, &'static str)> {
    let all_have_one = export
        .spec
        .annotations
        .get(MTLS_ANNOTATION)
        .is_some_and(|value| value == MTLS_REQUIRED);
    let endpoints = export.slices.iter().flat_map(|slice| &slice.endpoints);
    let count = endpoints
        .filter(|endpoint| !endpoint.labels.contains_key(SIDECAR_LABEL))
        .count();
    (requires_end_to_end(&export.spec) && !all_have_one && count > 0).then(|| {
        let message = format!("it has {END_TO_END_ANNOTATION}, so sidecars of other clusters do not call its endpoints without a sidecar ({count})");
        (message, "give these pods a sidecar, or remove the annotation")
    })
}

/// Ports of imports that the gateway or a sidecar of `cluster` cannot serve.
pub(crate) fn failed_listeners(cluster: &str, listeners: &[FailedListener]) -> Vec<Finding> {
    let finding = |listener: &FailedListener| {
        let FailedListener {
            role,
            service,
            port,
            protocol,
            failure,
        } = listener;
        let (cause, advice) = failure.split_once("; ").unwrap_or((failure, "see its log"));
        let message = format!("{service} cannot be called at port {port}/{protocol}: {cause}");
        Finding::problem(format!("{role} of {cluster}"), message, advice)
    };
    let findings = listeners.iter().map(finding).collect();
    limited(
        findings,
        "see `listeners` in the `/state` of the gateway and the sidecar",
    )
}

/// Exported ports of `observed` whose endpoints accept no connection. It is a problem unless another cluster exports the service.
pub(crate) fn refusing_ports(
    records: &BrokerRecords,
    observed: &ObservedCluster,
    only: Option<&ServiceKey>,
) -> Vec<Finding> {
    let findings = observed
        .refusing_ports
        .iter()
        .filter_map(|((service, port), reason)| {
            let finding = match records.exports_of(service).len() {
                _ if only.is_some_and(|only| only != service) => return None,
                0 => return None,
                1 => Finding::problem,
                _ => Finding::warning,
            };
            Some(finding(
                format!("export {service} in {}", observed.cluster),
                format!("the last connections to its port {port} have all failed: {reason}"),
                "check the targetPort of the Service, and that its pods listen there",
            ))
        });
    limited(
        findings.collect(),
        "see `refusing_ports` in the `/state` of the gateway",
    )
}

/// Why the agent of `observed` has not set up the import `key`.
pub(crate) fn import_obstacle<'o>(observed: &'o ObservedCluster, key: &ServiceKey) -> Option<&'o str> {
    let wanted = Some(key.into());
    let status = observed
        .inspect
        .imports
        .iter()
        .find(|status| status.key == wanted)?;

    let mut conditions = status.conditions.iter();
    let unready = conditions.find(|condition| condition.r#type == "Ready" && condition.status == "False")?;
    Some(&unready.message)
}

/// Exports and imports that the agent of `observed` reports as not ready, or as ready in part.
pub(crate) fn conditions(observed: &ObservedCluster, only: Option<&ServiceKey>) -> Vec<Finding> {
    let inspect = &observed.inspect;
    let exports = inspect.exports.iter().map(|status| ("export", status));
    let imports = inspect.imports.iter().map(|status| ("import", status));
    let findings = exports.chain(imports).filter_map(|(what, status)| {
        let key = ServiceKey::try_from(status.key.as_ref()?).ok()?;
        if only.is_some_and(|only| *only != key) {
            return None;
        }
        let about = format!("{what} {key} in {}", observed.cluster);
        let findings = status.conditions.iter().filter_map(|condition| {
            let (message, advice) = condition
                .message
                .split_once("; ")
                .unwrap_or((&condition.message, SEE_CONDITIONS));
            Some(Finding {
                severity: severity(what, condition)?,
                about: about.clone(),
                message: message.to_owned(),
                advice: advice.to_owned(),
            })
        });
        // A warning about an annotation must not hide that the brokers refuse the export.
        findings.min_by_key(|finding| finding.severity)
    });
    limited(findings.collect(), SEE_CONDITIONS)
}

/// How bad a condition of an `export` or `import` is. None if all is well.
fn severity(what: &str, condition: &v1::Condition) -> Option<Severity> {
    let is_partial = || what == "import" && is_partly_usable(&condition.r#type, &condition.message);
    match (condition.r#type.as_str(), condition.status.as_str()) {
        // A new export or import is pending for a moment.
        ("Ready", "False") if condition.reason == "Pending" => Some(Severity::Warning),
        ("Valid" | "Ready", "False") => Some(Severity::Problem),
        ("Ready", "True") if is_partial() => Some(Severity::Warning),
        ("Valid", "True") if condition.reason == INVALID_ANNOTATION => Some(Severity::Warning),
        _ => None,
    }
}

/// Manifests of `observed` that its agent does not use.
pub(crate) fn unused_manifests(observed: &ObservedCluster) -> Vec<Finding> {
    let inspect = &observed.inspect;
    let mut findings = Vec::new();
    if !inspect.manifest_errors.is_empty() {
        let count = inspect.manifest_errors.len();
        let message = format!("{count} of its manifests are invalid");
        findings.push(Finding::warning(
            observed.cluster.as_str(),
            message,
            "see `tombolo check`",
        ));
    }
    let skipped: Vec<&str> = inspect
        .skipped_files
        .iter()
        .map(|skipped| skipped.file.as_str())
        .collect();
    if !skipped.is_empty() {
        let message = format!(
            "files in its manifest directory are not read: {}",
            shortened_list(&skipped, FILES_MAX)
        );
        findings.push(Finding::warning(
            observed.cluster.as_str(),
            message,
            "see `tombolo check`",
        ));
    }
    findings
}

/// The first findings, and the number of all others.
pub(super) fn limited(mut findings: Vec<Finding>, advice: &str) -> Vec<Finding> {
    // Problems first. The sort is stable.
    findings.sort_by_key(|finding| finding.severity);
    let rest = findings.split_off(findings.len().min(FINDINGS_MAX));
    if let Some(first) = rest.first() {
        findings.push(Finding {
            severity: first.severity,
            about: first.about.clone(),
            message: format!("{}, and {} more like this", first.message, rest.len() - 1),
            advice: advice.to_owned(),
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::ExportRecord;

    use super::super::super::get::fixtures;
    use super::*;

    fn lines(findings: &[Finding]) -> Vec<String> {
        findings.iter().map(Finding::line).collect()
    }

    fn records(change: impl Fn(&mut ExportRecord)) -> BrokerRecords {
        let observed = fixtures::west();
        let mut records = BrokerRecords::from_agent(&observed.snapshot, &observed.inspect.records);
        records.exports.values_mut().for_each(change);
        records
    }

    #[test]
    fn export_without_endpoints_is_a_finding() {
        let without = |cluster: &'static str| {
            records(move |record| {
                if cluster.is_empty() || record.export.cluster.as_str() == cluster {
                    record.export.slices.clear();
                }
            })
        };
        assert_eq!(unserved_exports(&records(|_| {}), None), []);
        assert_eq!(
            lines(&unserved_exports(&without("east"), None)),
            ["warning: east: shop/checkout has no endpoints; start its pods, or write an EndpointSlice"],
            "west serves it"
        );
        assert_eq!(
            lines(&unserved_exports(&without(""), Some(&fixtures::key()))),
            [
                "problem: east: shop/checkout has no endpoints; start its pods, or write an EndpointSlice",
                "problem: west: shop/checkout has no endpoints; start its pods, or write an EndpointSlice",
            ]
        );
        let other = ServiceKey::parse("shop/other").expect("a key");
        assert_eq!(unserved_exports(&without(""), Some(&other)), []);
    }

    #[test]
    fn port_without_a_slice_is_a_finding() {
        let records = records(|record| record.export.slices[0].ports[0].name.clear());
        assert_eq!(
            lines(&unserved_exports(&records, None))[0],
            "problem: east: no slice of shop/checkout has port http (TCP); slice has an unnamed one: give it `name: http`"
        );
    }

    #[test]
    fn port_without_a_listener_is_a_finding() {
        let listener = |port| FailedListener {
            role: "gateway",
            service: fixtures::key(),
            port,
            protocol: "TCP".into(),
            failure: format!("cannot listen on 127.11.64.1:{port}: permission denied; use another one"),
        };
        let found = failed_listeners("west", &[listener(80)]);
        assert_eq!(
            lines(&found),
            [
                "problem: gateway of west: shop/checkout cannot be called at port 80/TCP: cannot listen on 127.11.64.1:80: permission denied; use another one"
            ]
        );
        let many: Vec<FailedListener> = (1..=30).map(listener).collect();
        let found = failed_listeners("west", &many);
        assert_eq!(found.len(), FINDINGS_MAX + 1);
        assert!(
            found[FINDINGS_MAX].message.ends_with(", and 9 more like this"),
            "{found:?}"
        );
    }

    #[test]
    fn unused_manifests_are_findings() {
        let mut observed = fixtures::west();
        let entry = |file: &str| v1::ManifestError {
            file: file.into(),
            ..Default::default()
        };
        observed.inspect.manifest_errors = vec![entry("a.yaml")];
        observed.inspect.skipped_files = vec![entry("SHOP.YAML"), entry("old")];
        assert_eq!(
            lines(&unused_manifests(&observed)),
            [
                "warning: west: 1 of its manifests are invalid; see `tombolo check`",
                "warning: west: files in its manifest directory are not read: SHOP.YAML, old; see `tombolo check`",
            ]
        );
    }

    #[test]
    fn exports_and_imports_that_are_not_ready_are_findings() {
        let mut observed = fixtures::west();
        let partly = v1::ExportStatus {
            key: Some((&fixtures::key()).into()),
            conditions: vec![fixtures::condition(
                "Ready",
                "True",
                "Ready",
                "only 64 of 77 endpoints; use fewer",
            )],
        };
        observed.inspect.imports.push(partly);
        assert_eq!(
            lines(&conditions(&observed, None)),
            [
                "problem: export shop/ghost in west: no Service of this name; see `tombolo get exports` and `tombolo get imports`",
                "warning: import shop/checkout in west: the range is exhausted; see `tombolo get exports` and `tombolo get imports`",
                "warning: import shop/checkout in west: only 64 of 77 endpoints; use fewer",
            ]
        );
    }
}
