//! Objects that no Gateway of the edge concerns. A typing error is the usual cause.

use super::document::{Document, GATEWAY_API, ISTIO};
use super::references::Index;
use super::{gateway_api, istio};

/// The Gateways that the edge does not serve, and the routes that name no Gateway at all, each as a sentence.
#[must_use]
pub fn strays(documents: &[Document]) -> Vec<String> {
    let is_parent = |one: &&Document| matches!(one.kind, "Gateway" | "ListenerSet");
    let parents: Vec<&Document> = documents.iter().filter(is_parent).collect();
    let index = Index::new(&documents.iter().collect::<Vec<_>>());
    let reason = |one: &Document| match (one.group, one.kind) {
        (GATEWAY_API, "Gateway") if !gateway_api::is_served(one, &index) => {
            Some("its gatewayClassName is not tombolo")
        }
        (ISTIO, "Gateway") if !istio::is_served(one) => Some("its selector is not `istio: ingressgateway`"),
        (GATEWAY_API, kind) if kind.ends_with("Route") && !gateway_api::has_parent(one, &index) => {
            Some("no Gateway has the namespace and the name in its parentRefs")
        }
        (ISTIO, "VirtualService") if istio::names_only_others(one, &parents) => {
            Some("no Gateway has the namespace and the name in its gateways")
        }
        _ => None,
    };
    let found = documents
        .iter()
        .filter_map(|one| Some(format!("the edge does not serve {one}: {}", reason(one)?)));
    found.collect()
}
