//! Turns the Service of each of Istio's ingress gateways into the parameters of the gateway that replaces it.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use tombolo_edge_rules::{Document, Ingress, Ingresses};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::istio_objects;
use tombolo_traffic::name::ISTIO_ROOT_NAMESPACE;

use crate::commands::check::Findings;

/// The prefixes of annotations that deployment tools add. They do not configure a load balancer.
const OF_TOOLS: [&str; 4] = [
    "argocd.argoproj.io/",
    "cloud.google.com/neg-status",
    "kubectl.kubernetes.io/",
    "meta.helm.sh/",
];

/// `objects` are those of Istio in the cluster.
pub(super) async fn check(cluster: &Cluster, objects: &[Value], findings: &mut Findings) {
    let context = cluster.context();

    match tokio::try_join!(
        istio_objects::ingresses(cluster),
        istio_objects::services(cluster)
    ) {
        Ok((ingresses, services)) => report(context, objects, &ingresses, &services, findings),
        Err(error) => findings.warning(
            context,
            format!("the parameters for the ingress gateways are unknown: {error}"),
            "ask for the permission",
        ),
    }
}

fn report(
    context: &str,
    objects: &[Value],
    ingresses: &Ingresses,
    services: &[Value],
    findings: &mut Findings,
) {
    let mut reported = BTreeSet::new();

    for gateway in objects.iter().filter_map(gateway) {
        let lacks_type = |ingress: &Ingress| ingress.parameters["service"]["type"].is_null();
        let Some(ingress) = ingresses.of(&gateway).filter(lacks_type) else {
            continue;
        };

        for service in services.iter().filter(|service| leads_to(service, &gateway)) {
            let [namespace, name] =
                ["namespace", "name"].map(|field| service["metadata"][field].as_str().unwrap_or_default());
            if !reported.insert((namespace, name)) {
                continue;
            }

            let key = match ingresses.lack(&gateway) {
                true => format!("{name}.{namespace}"),
                false if ingress.name.namespace.as_str() == ISTIO_ROOT_NAMESPACE => {
                    ingress.name.name.to_string()
                }
                false => format!("{}.{}", ingress.name.name, ingress.name.namespace),
            };
            let entry = entry(service).to_string().replace('\'', "''");

            findings.warning(
                format!("Service {namespace}/{name} in {context}"),
                "the ingress gateway that replaces it is a ClusterIP until its parameters state a type",
                format!(
                    "to keep it as public or internal as it is, put `{key}: '{entry}'` into the data of the ConfigMap {ISTIO_ROOT_NAMESPACE}/{}",
                    Ingresses::CONFIG_MAP
                ),
            );
        }
    }
}

fn gateway(object: &Value) -> Option<Document> {
    let version = object["apiVersion"]
        .as_str()
        .filter(|_| object["kind"] == "Gateway")?;
    Document::read(version, "Gateway", || Some(object.clone()))
}

/// Whether `service` selects only pods that serve `gateway`.
fn leads_to(service: &Value, gateway: &Document) -> bool {
    let own = &service["spec"]["selector"];
    let labels = gateway.value()["spec"]["selector"].as_object();

    labels.is_some_and(|labels| !labels.is_empty() && labels.iter().all(|(key, value)| own[key] == *value))
}

/// The entry of the ConfigMap that gives a gateway the settings of `service`.
fn entry(service: &Value) -> Value {
    let spec = &service["spec"];
    let fields = ["type", "loadBalancerClass", "loadBalancerSourceRanges"].into_iter();
    let mut settings: Map<String, Value> = fields
        .filter_map(|field| Some((field.to_owned(), spec.get(field)?.clone())))
        .collect();

    let mut annotations = service["metadata"]["annotations"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    annotations.retain(|name, _| !OF_TOOLS.iter().any(|start| name.starts_with(start)));
    if !annotations.is_empty() {
        settings.insert("annotations".to_owned(), annotations.into());
    }

    json!({ "labels": spec["selector"], "parameters": { "service": settings } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_printed_entry_keeps_a_load_balancer_internal() {
        for (label, expected) in [
            ("ingressgateway", "istio-system/istio-ingressgateway"),
            ("office", "gates/old"),
        ] {
            let objects = [json!({
                "apiVersion": "networking.istio.io/v1", "kind": "Gateway",
                "metadata": { "name": "admin", "namespace": "shop" }, "spec": { "selector": { "istio": label } },
            })];
            let service = json!({
                "metadata": { "name": "old", "namespace": "gates", "annotations": { "cloud/internal": "true", "meta.helm.sh/release-name": "old" } },
                "spec": { "type": "LoadBalancer", "selector": { "istio": label }, "loadBalancerSourceRanges": ["10.0.0.0/8"] },
            });
            let services = [
                service,
                json!({ "metadata": { "name": "web" }, "spec": { "selector": { "app": "web" } } }),
            ];

            let mut findings = Findings::default();
            report("east", &objects, &Ingresses::read([]), &services, &mut findings);
            assert_eq!(findings.found.len(), 1);

            let line = findings.found[0].line();
            let (key, entry) = line.split('`').nth(1).unwrap().split_once(": ").unwrap();
            let config_map = json!({
                "metadata": { "name": "tombolo-gateways", "namespace": "istio-system" }, "data": { key: entry.trim_matches('\'') },
            });
            let ingresses = Ingresses::read(&Document::read("v1", "ConfigMap", || Some(config_map)));
            let ingress = ingresses.of(&gateway(&objects[0]).unwrap()).unwrap();
            assert_eq!(ingress.name.to_string(), expected);
            assert_eq!(
                ingress.parameters["service"],
                json!({ "type": "LoadBalancer", "annotations": { "cloud/internal": "true" }, "loadBalancerSourceRanges": ["10.0.0.0/8"] })
            );

            report("east", &objects, &ingresses, &services, &mut findings);
            assert_eq!(findings.found.len(), 1, "the entry ends the warning");
        }
    }
}
