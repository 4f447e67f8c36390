//! Checks the manifests of a cluster with the parser of the agent.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;

use serde_json::Value;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::policy::ineffective_annotation;
use tombolo_clusterset::model::priority::PRIORITY_ANNOTATION;
use tombolo_clusterset::model::remote_calls::REMOTE_CALLS_ANNOTATION;
use tombolo_clusterset::model::unserved::unserved;
use tombolo_discovery::manifest::{Manifests, PolicyManifest, ServiceKind};
use tombolo_discovery::shell::directory::read_once;
use tombolo_edge_rules::{Document, Gateway, gateways, strays};
use tombolo_install::istio::ROOT_NAMESPACE;
use tombolo_install::meshed::coverage::{self, Backend};
use tombolo_traffic::ObjectName;
use tombolo_traffic_api::Object;
use tombolo_traffic_tools::canary::{self, Route};

use super::{Findings, policies};

/// Returns the manifests. None if the folder cannot be read.
pub(super) fn check(
    cluster: &ClusterId,
    folder: &Path,
    has_edge: bool,
    findings: &mut Findings,
) -> Option<Manifests> {
    findings.record_check(format!("manifests of {cluster}"));
    match read_once(folder) {
        Ok(mut manifests) => {
            if has_edge {
                manifests.leave_to_edge();
            }
            check_documents(folder, &manifests, findings);
            Some(manifests)
        }
        Err(error) => {
            findings.problem(
                folder.display().to_string(),
                format!("cannot be read ({error})"),
                "correct agent.manifests, or create the folder",
            );
            None
        }
    }
}

pub(super) fn check_documents(folder: &Path, manifests: &Manifests, findings: &mut Findings) {
    let location = |file: &str, line: u32| format!("{}:{line}", folder.join(file).display());
    for error in &manifests.errors {
        let mut policies = manifests.policies.values();
        let denies = policies.any(|policy| {
            policy.problem.is_some() && (&policy.file, policy.line) == (&error.file, error.line)
        });
        let advice = if denies {
            "an agent that has read a valid version keeps that one"
        } else {
            "the agent ignores this document"
        };
        policies::report_mistakes(
            &location(&error.file, error.line),
            &error.reason,
            advice,
            findings,
        );
    }
    for skipped in &manifests.skipped {
        findings.warning(
            folder.join(&skipped.file).display().to_string(),
            format!("is not read: {}", skipped.reason),
            "put manifests into .yaml, .yml or .json files directly in the folder, and other files elsewhere",
        );
    }
    policies::check_ignored(manifests, &location, findings);
    check_endpoints(folder, manifests, findings);
    check_annotations(folder, manifests, findings);
    policies::check(manifests, &location, findings);
    check_coverage(folder, manifests, findings);
    check_gateways(folder, manifests, findings);
    check_canaries(folder, manifests, findings);
    for key in manifests
        .exports
        .keys()
        .filter(|key| !manifests.services.contains_key(*key))
    {
        findings.problem(
            described(folder),
            format!("ServiceExport {key} has no matching Service"),
            "add the Service, or delete the ServiceExport",
        );
    }
    for key in manifests
        .slices
        .keys()
        .filter(|key| !manifests.services.contains_key(*key))
    {
        let advice = "add the Service, or correct the label kubernetes.io/service-name";
        findings.warning(
            described(folder),
            format!("an EndpointSlice refers to the Service {key}, which does not exist"),
            advice,
        );
    }
}

/// The place of a finding that concerns several documents.
pub(super) fn described(folder: &Path) -> String {
    if folder.as_os_str().is_empty() {
        "the files".to_owned()
    } else {
        folder.display().to_string()
    }
}

/// Warns about exported Services with a port that no slice serves. Other clusters may serve it.
fn check_endpoints(folder: &Path, manifests: &Manifests, findings: &mut Findings) {
    for key in manifests.exports.keys() {
        let Some(service) = manifests
            .services
            .get(key)
            .filter(|service| service.kind != ServiceKind::ExternalName)
        else {
            continue;
        };
        let slices = manifests.slices.get(key).into_iter().flat_map(BTreeMap::values);
        let slices: Vec<_> = slices.map(|slice| &slice.slice).collect();
        for reason in unserved(&service.ports, &slices) {
            findings.warning(described(folder), reason.message(key), reason.advice());
        }
    }
}

/// Warns if an annotation that holds for one cluster is invalid, or stands among the exported ones.
fn check_annotations(folder: &Path, manifests: &Manifests, findings: &mut Findings) {
    for (key, export) in &manifests.exports {
        for error in &export.invalid_annotations {
            let message = format!("ServiceExport {key}: {error}");
            findings.warning(described(folder), message, "until then, the default applies");
        }

        let mut misplaced = export.annotations.clone();
        misplaced.retain(|name, _| name == PRIORITY_ANNOTATION || name == REMOTE_CALLS_ANNOTATION);
        if let Some((message, advice)) = ineffective_annotation(&misplaced) {
            findings.warning(
                described(folder),
                format!("ServiceExport {key}: {message}"),
                advice,
            );
        }
    }
}

/// Mistakes in the Gateways that the edge serves and in their routes. The edge checks backends when it runs.
fn check_gateways(folder: &Path, manifests: &Manifests, findings: &mut Findings) {
    let documents: Vec<Document> = manifests.edge.values().cloned().collect();
    let is_served = manifests.ignored_of_edge.is_empty() && documents.iter().any(|one| one.kind == "Gateway");
    if !is_served {
        return;
    }

    for stray in strays(&documents) {
        findings.warning(
            described(folder),
            stray,
            "correct it, unless another controller serves it",
        );
    }
    for gateway in gateways(&documents) {
        check_selecting_policies(folder, manifests, &gateway, findings);

        let report = gateway.report(SystemTime::now(), |_| (None, None));
        for warning in &report.warnings {
            findings.warning(
                described(folder),
                format!("Gateway {}: {warning}", gateway.name),
                "correct it, or some clients cannot connect",
            );
        }
        for problem in report.all_problems() {
            let advice = "correct it; `tombolo get gateways` shows what a running ingress gateway serves";
            findings.problem(
                described(folder),
                format!("Gateway {}: {problem}", gateway.name),
                advice,
            );
        }
    }
}

fn check_canaries(folder: &Path, manifests: &Manifests, findings: &mut Findings) {
    let objects = manifests.policies.values().map(|policy| &policy.object);
    let of_sidecars = objects
        .filter(|object| canary::KINDS.contains(&object.name.kind))
        .map(|object| Route::read(object.name.clone(), &object.spec));
    let of_gateways = manifests.edge.values().filter_map(|document| {
        let name = ObjectName {
            kind: canary::KINDS
                .into_iter()
                .find(|kind| kind.as_str() == document.kind)?,
            namespace: document.namespace.clone(),
            name: document.name.as_str().into(),
        };
        Some(Route::read(name, &document.value()["spec"]))
    });

    for bypass in canary::bypasses(&Vec::from_iter(of_sidecars.chain(of_gateways))) {
        findings.warning(
            described(folder),
            format!("{} {}", bypass.route, bypass.text()),
            bypass.advice(),
        );
    }
}

/// Policies that select the labels of an ingress gateway from another namespace. They were written for pods that ran there.
fn check_selecting_policies(
    folder: &Path,
    manifests: &Manifests,
    gateway: &Gateway,
    findings: &mut Findings,
) {
    let selects = |object: &Object| {
        let labels = object.spec["selector"]["matchLabels"].as_object();
        let has_label =
            |(key, value): (&String, &Value)| gateway.labels().get(key).is_some_and(|own| value == own);
        labels.is_some_and(|labels| !labels.is_empty() && labels.iter().all(has_label))
    };
    let reaches = |object: &Object| {
        [ROOT_NAMESPACE, gateway.name.namespace.as_str()].contains(&object.name.namespace.as_str())
    };

    for PolicyManifest {
        file, line, object, ..
    } in manifests.policies.values()
    {
        if gateway.is_of_istio() && object.name.kind.restricts_access() && selects(object) && !reaches(object)
        {
            findings.warning(
                format!("{}:{line}", folder.join(file).display()),
                format!("{} protects nothing at the Gateway {}, which is in another namespace", object.name, gateway.name),
                "move the policy there, or name the namespace of the selector in the ConfigMap istio-system/tombolo-gateways",
            );
        }
    }
}

/// Access policies that cover less than they seem to.
fn check_coverage(folder: &Path, manifests: &Manifests, findings: &mut Findings) {
    let backends = manifests.services.iter().map(|(key, service)| {
        let slices = manifests.slices.get(key).into_iter().flat_map(BTreeMap::values);
        let backend = Backend {
            ports: service.ports.clone(),
            slices: slices.map(|slice| slice.slice.clone()).collect(),
        };
        (key.clone(), backend)
    });
    let objects: Vec<Object> = manifests
        .policies
        .values()
        .map(|policy| policy.object.clone())
        .collect();
    for mistake in coverage::review(&objects, &backends.collect()) {
        if let Some(policy) = manifests.policies.get(&mistake.policy) {
            let place = format!("{}:{}", folder.join(&policy.file).display(), policy.line);
            findings.warning(
                place,
                format!("{} {}", mistake.policy, mistake.text),
                mistake.advice,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_have_the_file_and_line_of_the_document() {
        let folder = tempfile::tempdir().expect("a folder");
        let export = "apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {name: ghost, namespace: shop}\n";
        std::fs::write(
            folder.path().join("a.yaml"),
            format!("{export}---\nkind: Service\n"),
        )
        .expect("written");
        std::fs::write(
            folder.path().join("b.yml"),
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: x}\n",
        )
        .expect("written");
        std::fs::write(folder.path().join("SHOP.YAML"), export).expect("written");
        let mut findings = Findings::default();
        check(
            &ClusterId::parse("west").expect("an id"),
            folder.path(),
            false,
            &mut findings,
        );
        let lines: Vec<String> = findings.found.iter().map(|finding| finding.line()).collect();
        let expected = [
            "a.yaml:5: apiVersion or kind is missing",
            "SHOP.YAML: is not read: the ending of its name is not in lower case",
            "b.yml:1: v1 ConfigMap is not used",
            "ServiceExport shop/ghost has no matching Service",
        ];
        assert_eq!(lines.len(), expected.len(), "{lines:#?}");
        for (line, expected) in lines.iter().zip(expected) {
            assert!(line.contains(expected), "{line}");
        }
    }

    #[test]
    fn exported_service_without_endpoints_is_a_finding() {
        let service = "apiVersion: v1\nkind: Service\nmetadata: {name: pg, namespace: shop}\nspec: {ports: [{name: http, port: 80}]}\n";
        let export = "apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {name: pg, namespace: shop}\n";
        let slice = "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: pg-1, namespace: shop, labels: {kubernetes.io/service-name: pg}}\naddressType: IPv4\nports: [{port: 8080}]\nendpoints: [{addresses: [127.0.0.1]}]\n";
        let deny = "apiVersion: mesh.tombolo.io/v1alpha1\nkind: AccessPolicy\nmetadata: {name: pg, namespace: shop}\nspec: {action: Deny, rules: [{ports: [80]}]}\n";
        let named = slice.replace("port: 8080", "name: http, port: 8080");
        for (documents, expected) in [
            (vec![service, export], Some("shop/pg has no endpoints")),
            (
                vec![service, export, slice],
                Some(
                    "no slice of shop/pg has port http (TCP); pg-1 has an unnamed one: give it `name: http`",
                ),
            ),
            (vec![service, export, &named], None),
            (vec![service], None),
            (
                vec![service, &named, deny],
                Some("names the port 80 of the Service shop/pg"),
            ),
        ] {
            let folder = tempfile::tempdir().expect("a folder");
            std::fs::write(folder.path().join("a.yaml"), documents.join("---\n")).expect("written");
            let mut findings = Findings::default();
            check(
                &ClusterId::parse("west").expect("an id"),
                folder.path(),
                false,
                &mut findings,
            );
            let lines: Vec<String> = findings.found.iter().map(|finding| finding.line()).collect();
            match expected {
                None => assert_eq!(lines, [""; 0]),
                Some(expected) => assert!(lines.len() == 1 && lines[0].contains(expected), "{lines:?}"),
            }
        }
    }

    #[test]
    fn an_invalid_or_misplaced_annotation_of_an_export_is_a_warning() {
        for name in ["tombolo.io/priority", "tombolo.io/remote-calls-per-pod"] {
            let folder = tempfile::tempdir().expect("a folder");
            let export = format!(
                "apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\n\
                 metadata: {{name: pg, namespace: shop, annotations: {{{name}: many}}}}\n\
                 spec: {{exportedAnnotations: {{{name}: '1'}}}}\n"
            );
            std::fs::write(folder.path().join("a.yaml"), export).expect("written");

            let mut findings = Findings::default();
            check(
                &ClusterId::parse("west").expect("an id"),
                folder.path(),
                false,
                &mut findings,
            );

            let warnings = findings.found.iter().filter(|finding| !finding.is_problem());
            let lines: Vec<String> = warnings.map(|finding| finding.line()).collect();
            assert_eq!(lines.len(), 2, "{lines:#?}");
            assert!(
                lines[0].contains(&format!("shop/pg: {name} is 'many'; use ")),
                "{lines:#?}"
            );
            assert!(
                lines[1].contains("has no effect; put it into metadata.annotations"),
                "{lines:#?}"
            );
        }
    }

    #[test]
    fn missing_folder_is_a_finding() {
        let mut findings = Findings::default();
        check(
            &ClusterId::parse("west").expect("an id"),
            Path::new("/nowhere/manifests"),
            false,
            &mut findings,
        );
        assert!(
            findings.found[0]
                .line()
                .contains("/nowhere/manifests: cannot be read")
        );
    }
}
