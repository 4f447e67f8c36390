//! Says what would become of the Istio objects of a cluster if it joined with `--istio-kinds`.

mod services;

use std::collections::BTreeSet;

use anyhow::Result;
use serde_json::Value;
use tombolo_clusterset::Namespace;
use tombolo_discovery::manifest::{ManifestFile, read};
use tombolo_install::shell::istio_objects;

use super::{Findings, gateways, policies};
use crate::operator::counting::ClusterAccess;

pub(super) async fn check(
    reached: &ClusterAccess,
    namespace: Option<&Namespace>,
    findings: &mut Findings,
) -> Result<()> {
    if let ClusterAccess::Kubernetes(cluster, system) = reached {
        let objects = istio_objects::list(cluster, namespace).await?;
        let has_gateway = objects.iter().any(|object| object["kind"] == "Gateway");
        let has_edge = has_gateway && gateways::check(cluster, system, namespace, findings).await;

        check_objects(cluster.context(), &objects, has_edge, findings);
        if has_gateway {
            services::check(cluster, &objects, findings).await;
        }
    }
    Ok(())
}

fn check_objects(context: &str, objects: &[Value], has_edge: bool, findings: &mut Findings) {
    findings.record_check(format!("{} objects of Istio in {context}", objects.len()));
    let file = |object: &Value| {
        let parts = [
            &object["kind"],
            &object["metadata"]["namespace"],
            &object["metadata"]["name"],
        ];
        ManifestFile {
            name: parts.map(|part| part.as_str().unwrap_or_default()).join("/"),
            content: Ok(object.to_string().into_bytes()),
        }
    };
    let mut manifests = read(&objects.iter().map(file).collect::<Vec<_>>());
    if has_edge {
        manifests.leave_to_edge();
    }

    let location = |name: &str, _| format!("{name} in {context}");
    let before = findings.found.len();
    for error in &manifests.errors {
        let advice = "correct the object before the cluster joins";
        policies::report_mistakes(&location(&error.file, 0), &error.reason, advice, findings);
    }
    policies::check_ignored(&manifests, &location, findings);
    policies::check(&manifests, &location, findings);
    let mentioned: BTreeSet<&String> = findings.found[before..]
        .iter()
        .map(|finding| &finding.about)
        .collect();
    let places = manifests
        .policies
        .values()
        .map(|policy| location(&policy.file, 0));
    findings
        .applying
        .extend(places.filter(|place| !mentioned.contains(place)));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_object_applies_differs_or_is_lost() {
        let object = |kind: &str, name: &str, spec: Value| json!({ "apiVersion": "networking.istio.io/v1", "kind": kind, "metadata": { "name": name, "namespace": "shop" }, "spec": spec, "status": {} });
        let objects = [
            object("DestinationRule", "whole", json!({ "host": "web" })),
            object("VirtualService", "partly", json!({ "hosts": ["web"], "tcp": [] })),
            object(
                "VirtualService",
                "wrong",
                json!({ "hosts": ["web"], "http": [{}] }),
            ),
            object("EnvoyFilter", "lost", json!({})),
        ];
        let mut findings = Findings::default();
        check_objects("east", &objects, false, &mut findings);
        assert_eq!(findings.applying, ["DestinationRule/shop/whole in east"]);
        let found: Vec<_> = findings
            .found
            .iter()
            .map(|finding| (finding.about.as_str(), finding.is_problem()))
            .collect();
        let expected = [
            ("VirtualService/shop/wrong in east", true),
            ("EnvoyFilter/shop/lost in east", false),
            ("VirtualService/shop/partly in east", false),
        ];
        assert_eq!(found, expected);
    }
}
