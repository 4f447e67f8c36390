//! Checks the manifests of a cluster with the parser of the agent.

use std::collections::BTreeMap;
use std::path::Path;

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::unserved::unserved;
use tombolo_clusterset::{ServiceKey, ServiceName};
use tombolo_discovery::manifest::{Manifests, PolicyManifest, ServiceKind};
use tombolo_discovery::shell::directory::read_once;
use tombolo_install::meshed::coverage::{self, Backend};
use tombolo_traffic::object::reason_without_effect;
use tombolo_traffic::review::review;
use tombolo_traffic::{Kind, Object};

use super::Findings;

pub(super) fn check(cluster: &ClusterId, folder: &Path, findings: &mut Findings) {
    findings.record_check(format!("manifests of {cluster}"));
    match read_once(folder) {
        Ok(manifests) => check_documents(folder, &manifests, findings),
        Err(error) => findings.problem(
            folder.display().to_string(),
            format!("cannot be read ({error})"),
            "correct agent.manifests, or create the folder",
        ),
    }
}

pub(super) fn check_documents(folder: &Path, manifests: &Manifests, findings: &mut Findings) {
    let location = |file: &str, line: u32| format!("{}:{line}", folder.join(file).display());
    for error in &manifests.errors {
        let mut policies = manifests.policies.values();
        let denies = policies.any(|policy| {
            policy.problem.is_some() && (&policy.file, policy.line) == (&error.file, error.line)
        });
        let advice = match denies {
            true => "correct it; an agent that has read a valid version keeps that one instead",
            false => "correct it; until then, the agent ignores this document",
        };
        findings.problem(location(&error.file, error.line), error.reason.as_str(), advice);
    }
    for skipped in &manifests.skipped {
        findings.warning(
            folder.join(&skipped.file).display().to_string(),
            format!("is not read: {}", skipped.reason),
            "put manifests into .yaml, .yml or .json files directly in the folder, and other files elsewhere",
        );
    }
    // `kubectl` prints lists with thousands of objects.
    let mut ignored: BTreeMap<(&str, &str), (u32, usize)> = BTreeMap::new();
    for (file, line, what) in &manifests.ignored {
        ignored.entry((file, what)).or_insert((*line, 0)).1 += 1;
    }
    for ((file, what), (line, count)) in ignored {
        let more = match count {
            1 => String::new(),
            count => format!(" (and {} more in this file)", count - 1),
        };
        let reason = what
            .split_once(' ')
            .and_then(|(version, kind)| reason_without_effect(version, kind));
        let advice = match reason {
            Some(reason) => format!("it has no effect: {reason}"),
            None => "remove it, or keep it: it has no effect".to_owned(),
        };
        findings.warning(
            location(file, line),
            format!("{what}{more} is not used by Tombolo"),
            advice,
        );
    }
    check_endpoints(folder, manifests, findings);
    check_policies(folder, manifests, findings);
    check_coverage(folder, manifests, findings);
    for key in manifests
        .exports
        .keys()
        .filter(|key| !manifests.services.contains_key(*key))
    {
        findings.problem(
            folder.display().to_string(),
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
            folder.display().to_string(),
            format!("an EndpointSlice refers to the Service {key}, which does not exist"),
            advice,
        );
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
            findings.warning(folder.display().to_string(), reason.message(key), reason.advice());
        }
    }
}

/// The Services and ports that an AccessPolicy names and the cluster does not have.
fn missing_targets(object: &Object, manifests: &Manifests) -> Vec<String> {
    let targets = object.spec["targetRefs"]
        .as_array()
        .filter(|_| object.name.kind == Kind::AccessPolicy);
    let missing = targets.into_iter().flatten().filter_map(|target| {
        let key = ServiceKey::new(
            object.name.namespace.clone(),
            ServiceName::parse(target["name"].as_str()?).ok()?,
        );
        let Some(service) = manifests.services.get(&key) else {
            return Some(format!("there is no Service {key}"));
        };
        let name = target["sectionName"].as_str()?;
        let has_port = service.ports.iter().any(|port| port.name == name);
        (!has_port).then(|| format!("the Service {key} has no port with the name {name:?}"))
    });
    missing.collect()
}

/// Parts of traffic policies without an effect, and policies that do not work together.
fn check_policies(folder: &Path, manifests: &Manifests, findings: &mut Findings) {
    const ADVICE: &str = "correct it, or remove it";
    let place = |policy: &PolicyManifest| format!("{}:{}", folder.join(&policy.file).display(), policy.line);
    for policy in manifests.policies.values() {
        for warning in &policy.warnings {
            findings.warning(
                place(policy),
                format!("{}: {warning}", policy.object.name),
                ADVICE,
            );
        }
    }
    // If the files contain no Service, the Services are defined elsewhere, so the targets cannot be checked.
    for policy in manifests
        .policies
        .values()
        .filter(|_| !manifests.services.is_empty())
    {
        for missing in missing_targets(&policy.object, manifests) {
            let message = format!("{} protects nothing there: {missing}", policy.object.name);
            findings.warning(place(policy), message, ADVICE);
        }
    }
    let objects = manifests.policies.values().map(|policy| &policy.object);
    for (name, finding) in review(objects) {
        if let Some(policy) = manifests.policies.get(&name) {
            findings.warning(place(policy), format!("{name} {}", finding.sentence()), ADVICE);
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
    fn missing_folder_is_a_finding() {
        let mut findings = Findings::default();
        check(
            &ClusterId::parse("west").expect("an id"),
            Path::new("/nowhere/manifests"),
            &mut findings,
        );
        assert!(
            findings.found[0]
                .line()
                .contains("/nowhere/manifests: cannot be read")
        );
    }
}
