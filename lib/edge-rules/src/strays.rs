//! Objects that no Gateway of the edge concerns. A typing error is the usual cause.

use crate::document::{Document, GATEWAY_API, ISTIO};
use crate::ingress::Ingresses;
use crate::references::Index;
use crate::{gateway_api, istio};

/// The Gateways that the edge does not serve, and the routes that name no Gateway at all, each as a sentence.
#[must_use]
pub fn strays(documents: &[Document]) -> Vec<String> {
    let is_parent = |one: &&Document| matches!(one.kind, "Gateway" | "ListenerSet");
    let parents: Vec<&Document> = documents.iter().filter(is_parent).collect();
    let index = Index::new(&documents.iter().collect::<Vec<_>>());
    let ingresses = Ingresses::read(documents);
    let reason = |one: &Document| match (one.group, one.kind) {
        (GATEWAY_API, "Gateway") if !gateway_api::is_served(one, &index) => {
            Some("its gatewayClassName is not tombolo")
        }
        (ISTIO, "Gateway") if ingresses.of(one).is_none() => Some("its selector names no ingress gateway"),
        (GATEWAY_API, kind) if kind.ends_with("Route") && !gateway_api::has_parent(one, &index) => {
            Some("no Gateway has the namespace and the name in its parentRefs")
        }
        (ISTIO, "VirtualService") if istio::names_only_others(one, &parents) => {
            Some("no Gateway has the namespace and the name in its gateways")
        }
        (ISTIO, "ServiceEntry") if !has_gateway(one, &index) => Some(match one.object()?.waypoint() {
            Some(_) => "its waypoint is no Gateway of the class tombolo-egress, so its calls are direct",
            None => "its label names no Gateway of the class tombolo-egress, so its calls fail",
        }),
        _ => None,
    };
    let found = documents
        .iter()
        .filter_map(|one| Some(format!("the edge does not serve {one}: {}", reason(one)?)));
    found.collect()
}

fn has_gateway(entry: &Document, index: &Index<'_>) -> bool {
    let named = entry.object().and_then(|object| object.egress_gateway.clone());
    named.is_some_and(|named| {
        let (namespace, name) = named.parts();
        let gateway = index.get([GATEWAY_API, "Gateway", namespace, name]);
        gateway.is_some_and(Document::is_egress_gateway)
    })
}
