//! Finds the policies for Gateways and routes that do not work as their author expects.

use kube::api::{Api, ListParams};
use kube::core::{ApiResource, DynamicObject, GroupVersionKind};
use serde_json::Value;
use tombolo_clusterset::Namespace;
use tombolo_edge_rules::{GATEWAY_API, ISTIO};
use tombolo_kubernetes::cache::policies::resource;
use tombolo_kubernetes::observe;
use tombolo_traffic::gateway::report::GatewayReport;
use tombolo_traffic::{Kind, ObjectName};

use super::cluster::Cluster;
use super::error::Error;
use super::list;
use crate::istio::ROOT_NAMESPACE;
use crate::meshed::coverage::Mistake;

/// The mistakes of the policies in `namespace`, or in all namespaces. `gateways` are those of the edge controller.
///
/// # Errors
/// If they or their targets cannot be read.
pub async fn review(
    cluster: &Cluster,
    namespace: Option<&Namespace>,
    gateways: &[GatewayReport],
) -> Result<Vec<Mistake>, Error> {
    let mut mistakes = Vec::new();
    for kind in [Kind::AccessPolicy, Kind::TrafficPolicy] {
        let api = match namespace {
            None => Api::all_with(cluster.client(), &resource(kind)),
            Some(namespace) => Api::namespaced_with(cluster.client(), namespace.as_str(), &resource(kind)),
        };
        let read = |policy: DynamicObject| {
            observe::policy(kind, &policy)
                .ok()
                .filter(|read| read.object.is_for_edge())
        };
        let policies = list::all(&api, ListParams::default(), read).await;
        for policy in policies
            .map_err(|error| Error::api(format!("list the objects of the kind {}", kind.as_str()), &error))?
        {
            let mistake = |text: String, advice: &str| Mistake {
                policy: policy.object.name.clone(),
                text,
                advice: advice.to_owned(),
            };
            let advice = match kind {
                Kind::TrafficPolicy => "correct it",
                _ => "correct it; until then, it denies",
            };
            mistakes.extend(policy.problem.clone().map(|problem| mistake(problem, advice)));
            let targets = policy.object.spec["targetRefs"].as_array().into_iter().flatten();
            for target in targets.filter(|target| !is_served(&policy.object.name, target, gateways)) {
                let missing = missing(cluster, &policy.object.name, target).await?;
                mistakes.extend(missing.map(|name| {
                    mistake(
                        format!("has no effect there: there is no {name}"),
                        "correct the name",
                    )
                }));
            }
        }
    }
    Ok(mistakes)
}

/// Whether a target is one of `gateways`. Those that consist of Istio's Gateways are no objects of the API server.
fn is_served(policy: &ObjectName, target: &Value, gateways: &[GatewayReport]) -> bool {
    let is_named = |gateway: &GatewayReport| {
        !gateway.is_unserved()
            && gateway.namespace == policy.namespace.as_str()
            && target["name"] == gateway.name
    };

    target["kind"] == "Gateway" && gateways.iter().any(is_named)
}

/// The kind and name of a target, if it does not exist.
async fn missing(cluster: &Cluster, policy: &ObjectName, target: &Value) -> Result<Option<String>, Error> {
    let [kind, name] = ["kind", "name"].map(|field| target[field].as_str().unwrap_or_default());
    let namespace = policy.namespace.as_str();
    let group = match (kind, namespace, name) {
        // It exists as soon as one of Istio's Gateways selects it.
        ("Gateway", ROOT_NAMESPACE, "istio-ingressgateway") | (_, _, "") => return Ok(None),
        ("VirtualService", ..) => ISTIO,
        _ => GATEWAY_API,
    };
    let resource = ApiResource::from_gvk_with_plural(
        &GroupVersionKind::gvk(group, "v1", kind),
        &format!("{}s", kind.to_lowercase()),
    );
    let described = format!("{kind} {namespace}/{}", name.escape_debug());
    let api = Api::<DynamicObject>::namespaced_with(cluster.client(), namespace, &resource);
    let found = api.get_metadata_opt(name).await;
    let found = found.map_err(|error| Error::api(format!("read the {described}"), &error))?;
    Ok(found.is_none().then_some(described))
}
