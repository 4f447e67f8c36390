//! Checks traffic policies, and says what is lost with the objects that Tombolo does not read.

use std::collections::BTreeMap;

use tombolo_clusterset::ServiceKey;
use tombolo_discovery::manifest::{Manifests, PolicyManifest};
use tombolo_edge_rules::{Document, ISTIO, Ingresses};
use tombolo_traffic::Kind;
use tombolo_traffic_api::{Object, Severity};
use tombolo_traffic_tools::review::review;

use super::Findings;

/// Names the place of a document by its file and line.
pub(super) type Location<'a> = &'a dyn Fn(&str, u32) -> String;

/// Reports each mistake in the `reason` for which a document is invalid. The last one has the `advice`.
pub(super) fn report_mistakes(about: &str, reason: &str, advice: &str, findings: &mut Findings) {
    let Some((object, fields)) = reason.split_once(": spec.") else {
        return findings.problem(about, reason, advice);
    };
    let mut mistakes = fields.split("; spec.").peekable();
    while let Some(mistake) = mistakes.next() {
        let advice = if mistakes.peek().is_none() { advice } else { "" };
        findings.problem(about, format!("{object}: spec.{mistake}"), advice);
    }
}

/// Documents of kinds that Tombolo does not read.
pub(super) fn check_ignored(manifests: &Manifests, location: Location<'_>, findings: &mut Findings) {
    // `kubectl` prints lists with thousands of objects.
    let mut groups = BTreeMap::new();
    for (at, (file, line, what)) in manifests.ignored.iter().enumerate() {
        groups
            .entry((file, what, manifests.losses.get(&at)))
            .or_insert((*line, 0))
            .1 += 1;
    }
    for ((file, what, loss), (line, count)) in groups {
        let more = match count {
            1 => String::new(),
            count => format!(" (and {} more in this file)", count - 1),
        };
        let about = location(file, line);
        let message = format!("{what}{more} is not used by Tombolo");
        let Some(loss) = loss else {
            let advice = match what.as_str() {
                "v1 Pod" => "only a running pod with its own `status.podIP` names a caller",
                "v1 ServiceProfile" => {
                    "its apiVersion is wrong; write linkerd.io/v1alpha2, and `tombolo convert` translates it"
                }
                _ => "",
            };
            findings.warning(about, message, advice);
            continue;
        };
        let report = if loss.is_restriction {
            Findings::problem
        } else {
            Findings::warning
        };
        report(
            findings,
            about,
            format!("{message}: {}", loss.consequence),
            loss.advice,
        );
    }
}

/// Parts of traffic policies without an effect, and policies that do not work together.
pub(super) fn check(manifests: &Manifests, location: Location<'_>, findings: &mut Findings) {
    let place = |policy: &PolicyManifest| location(&policy.file, policy.line);
    for policy in manifests.policies.values() {
        let name = &policy.object.name;
        for unmet in &policy.unmet {
            let (message, advice) = split(unmet);
            findings.problem(place(policy), format!("{name}: {message}"), advice);
        }
        for warning in &policy.warnings {
            let (message, advice) = split(warning);
            findings.warning(place(policy), format!("{name}: {message}"), advice);
        }
        for missing in missing_targets(&policy.object, manifests) {
            findings.warning(place(policy), format!("{name} {missing}"), "correct the name");
        }
    }
    for (name, finding) in review(manifests.policies.values().map(|policy| &policy.object)) {
        if let Some(policy) = manifests.policies.get(&name) {
            let sentence = finding.sentence();
            let (message, advice) = split(&sentence);
            let report = match finding.severity {
                Severity::Problem | Severity::Unmet => Findings::problem,
                Severity::Warning => Findings::warning,
            };
            report(findings, place(policy), format!("{name} {message}"), advice);
        }
    }
}

/// What a finding says, and its advice if it has one.
fn split(sentence: &str) -> (&str, &str) {
    sentence.rsplit_once("; ").unwrap_or((sentence, ""))
}

/// The Services and port names that an object names and the files do not have, each as the rest of a sentence.
fn missing_targets(object: &Object, manifests: &Manifests) -> Vec<String> {
    let is_of_istio = matches!(
        object.name.kind,
        Kind::AuthorizationPolicy | Kind::RequestAuthentication
    );
    if object.is_for_edge() || is_of_istio {
        return missing_at_edge(object, manifests);
    }
    let (field, consequence) = match object.name.kind {
        // If the files contain no Service, the Services are defined elsewhere.
        _ if manifests.services.is_empty() => return Vec::new(),
        Kind::AccessPolicy => ("targetRefs", "protects nothing there"),
        Kind::HttpRoute | Kind::GrpcRoute => ("parentRefs", "routes nothing there"),
        _ => return Vec::new(),
    };
    let is_route = object.name.kind != Kind::AccessPolicy;
    let targets = object.spec[field].as_array().into_iter().flatten();
    let missing = targets
        .filter(|target| !is_route || target["kind"] == "Service")
        .filter_map(|target| {
            let namespace = target["namespace"]
                .as_str()
                .unwrap_or(object.name.namespace.as_str());
            let key = ServiceKey::parse(&format!("{namespace}/{}", target["name"].as_str()?)).ok()?;
            let Some(service) = manifests.services.get(&key) else {
                // The parent of a route may run in another cluster.
                return (!is_route).then(|| format!("there is no Service {key}"));
            };
            let name = target["sectionName"].as_str()?;
            let has_port = service.ports.iter().any(|port| port.name == name);
            (!has_port).then(|| format!("the Service {key} has no port with the name {name:?}"))
        });
    missing
        .map(|missing| format!("{consequence}: {missing}"))
        .collect()
}

/// The same for Gateways and routes. If the files contain none, they are defined elsewhere.
fn missing_at_edge(object: &Object, manifests: &Manifests) -> Vec<String> {
    /// It exists as soon as one of Istio's Gateways selects it.
    const OF_ISTIO: &str = "Gateway/istio-system/istio-ingressgateway";
    let ingresses = Ingresses::read(manifests.edge.values());
    let name_at_edge = |document: &Document| match document.is(ISTIO, "Gateway") {
        true => ingresses
            .of(document)
            .map(|ingress| format!("Gateway/{}", ingress.name)),
        false => Some(document.to_string()),
    };
    let known: Vec<String> = manifests.edge.values().filter_map(name_at_edge).collect();

    let targets = object.spec["targetRefs"].as_array().into_iter().flatten();
    let targets = targets.filter(|target| object.is_for_edge() || target["kind"] == "Gateway");
    let names = targets.filter_map(|target| {
        let kind = target["kind"].as_str()?;
        let name = target["name"].as_str()?;
        Some(format!("{kind}/{}/{name}", object.name.namespace))
    });
    let missing = names.filter(|name| !known.is_empty() && !known.contains(name) && name != OF_ISTIO);
    missing
        .map(|name| {
            format!(
                "protects nothing there: the ingress gateway has no {}",
                name.escape_debug()
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tombolo_discovery::manifest::{ManifestFile, read};

    use super::super::manifests::check_documents;
    use super::*;

    fn document(version: &str, kind: &str, spec: &str) -> String {
        format!(
            "{{apiVersion: {version}, kind: {kind}, metadata: {{name: web, namespace: shop}}, spec: {spec}}}\n"
        )
    }

    #[test]
    fn each_mistake_of_an_object_is_a_finding() {
        let spec = "{hosts: [web], exportto: [], http: [{timeout: 5, directResponse: {status: 200}}]}";
        let file = ManifestFile {
            name: "a.yaml".to_owned(),
            content: Ok(document("networking.istio.io/v1", "VirtualService", spec).into_bytes()),
        };
        let mut findings = Findings::default();
        check_documents(Path::new(""), &read(&[file]), &mut findings);
        let messages: Vec<_> = findings.found.iter().map(|one| one.message.as_str()).collect();
        let expected = [
            "VirtualService/shop/web: spec.exportto is not a field here; did you mean `exportTo`?",
            "VirtualService/shop/web: spec.http[0].timeout must be a duration such as 1.5s, not the number 5",
        ];
        assert_eq!(messages, expected);
    }

    #[test]
    fn the_gateway_of_istio_is_checked_where_an_edge_serves_it() {
        let server = "{port: {number: 443, protocol: HTTPS}, hosts: ['*'], tls: {mode: SIMPLE, credentialName: absent}}";
        let gateway = document(
            "networking.istio.io/v1",
            "Gateway",
            &format!("{{servers: [{server}]}}"),
        );
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("a.yaml"), gateway).unwrap();

        for (has_edge, expected) in [
            (true, "the Secret istio-system/absent does not exist"),
            (false, "is not used by Tombolo"),
        ] {
            let mut findings = Findings::default();
            super::super::manifests::check(&"east".parse().unwrap(), folder.path(), has_edge, &mut findings);

            let messages: Vec<_> = findings.found.iter().map(|one| one.message.as_str()).collect();
            assert!(
                matches!(messages[..], [only] if only.contains(expected)),
                "{messages:?}"
            );
        }
    }

    #[test]
    fn a_policy_that_misses_the_edge_of_a_further_selector_is_named() {
        let spec =
            "{selector: {istio: internal}, servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*']}]}";
        let gateway = document("networking.istio.io/v1", "Gateway", spec);
        let by_label = document(
            "security.istio.io/v1",
            "AuthorizationPolicy",
            "{selector: {matchLabels: {istio: internal}}}",
        );
        let by_name = |name: &str| {
            let spec = format!("{{targetRefs: [{{kind: Gateway, name: {name}}}], rules: [{{}}]}}");
            document("mesh.tombolo.io/v1alpha1", "AccessPolicy", &spec)
        };
        let in_root = |text: String| text.replace("namespace: shop", "namespace: istio-system");

        for (policy, expected) in [
            (by_label.clone(), Some("which is in another namespace")),
            (in_root(by_label), None),
            (
                by_name("web"),
                Some("the ingress gateway has no Gateway/shop/web"),
            ),
            (in_root(by_name("istio-internal")), None),
        ] {
            let folder = tempfile::tempdir().unwrap();
            std::fs::write(folder.path().join("a.yaml"), format!("{gateway}---\n{policy}")).unwrap();
            let mut findings = Findings::default();
            super::super::manifests::check(&"east".parse().unwrap(), folder.path(), true, &mut findings);

            let mut messages = findings.found.iter().map(|one| one.message.as_str());
            let found = messages.find(|message| message.contains("protects nothing"));
            assert_eq!(found.is_some(), expected.is_some(), "{policy}: {found:?}");
            assert!(
                found
                    .zip(expected)
                    .is_none_or(|(found, part)| found.contains(part)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn a_lost_restriction_is_a_problem_and_advice_fits() {
        let istio = |kind: &str, spec: &str| document("networking.istio.io/v1", kind, spec);
        let route = |parent: &str| {
            let spec =
                format!("{{parentRefs: [{parent}], rules: [{{backendRefs: [{{name: web, port: 80}}]}}]}}");
            document("gateway.networking.k8s.io/v1", "HTTPRoute", &spec)
        };
        let service = document("v1", "Service", "{ports: [{name: http, port: 80}]}");
        let table = [
            (
                istio(
                    "Sidecar",
                    "{outboundTrafficPolicy: {mode: REGISTRY_ONLY}, egress: [{hosts: [./*]}]}",
                ),
                true,
                "the hosts of all entries that count",
            ),
            (
                istio("EnvoyFilter", "{}"),
                false,
                "move it into a route or into the application",
            ),
            (
                istio(
                    "DestinationRule",
                    "{host: api.pay.example, exportTo: [pay], trafficPolicy: {tls: {mode: SIMPLE, credentialName: own}}}",
                ),
                true,
                "`clientCertificate` and `privateKey`",
            ),
            (
                istio("VirtualService", "{hosts: ['*'], gateways: [door]}"),
                false,
                "so the rules have no effect on sidecars",
            ),
            (
                document("security.istio.io/v1", "Authorizationpolicy", "{}"),
                true,
                "are denied; an agent that has read a valid version keeps that one",
            ),
            (
                document("linkerd.io/v1alpha2", "ServiceProfile", "{}"),
                false,
                "`tombolo convert` translates it",
            ),
            (
                document("v1", "ServiceProfile", "{}"),
                false,
                "write linkerd.io/v1alpha2, and `tombolo convert` translates it",
            ),
            (
                document(
                    "mesh.tombolo.io/v1alpha1",
                    "AccessPolicy",
                    "{targetRefs: [{kind: Service, name: web}], action: Deny, \
                     rules: [{from: [{namespace: shop, serviceAccount: batch-*}]}]}",
                ),
                false,
                "name each account, or only the namespace",
            ),
            (document("v1", "ConfigMap", "{}"), false, "is not used by Tombolo"),
            (
                document("v1", "Pod", "{}"),
                false,
                "`status.podIP` names a caller",
            ),
            (
                route("{name: door, sectionName: https}"),
                false,
                "so the route has no effect on sidecars",
            ),
            (
                format!(
                    "{service}---\n{}",
                    route("{group: '', kind: Service, name: web, sectionName: htp}")
                ),
                false,
                "has no port with the name \"htp\"; correct the name",
            ),
        ];
        for (text, is_problem, end) in table {
            let file = ManifestFile {
                name: "a.yaml".to_owned(),
                content: Ok(text.into_bytes()),
            };
            let mut findings = Findings::default();
            check_documents(Path::new(""), &read(&[file]), &mut findings);
            let first = findings.found.first().expect(end);
            assert!(
                first.is_problem() == is_problem && first.line().ends_with(end),
                "{}",
                first.line()
            );
        }
    }
}
