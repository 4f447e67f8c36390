//! Builds the Gateways again after each change. A change of routes alone costs little, because the other routes stay attached.

use std::collections::BTreeSet;

use crate::document::{Document, Name};
use crate::gateway::Gateway;
use crate::gateway_api::{self, Attachments};
use crate::istio;
use crate::references::Index;
use crate::review::Review;

/// Keeps what the last build has computed for each route. The result of a build depends only on its documents.
#[derive(Debug, Default)]
pub struct Builder {
    documents: Vec<Document>,
    /// One for each Gateway of Gateway API, the oldest first.
    attachments: Vec<Attachments>,
}

impl Builder {
    /// The Gateways in `documents` by name, each with the review of its objects. A document counts as unchanged if it is a clone of one in the
    /// last call.
    pub fn build(&mut self, documents: Vec<Document>) -> Vec<(Gateway, Review)> {
        let before = std::mem::replace(&mut self.documents, documents);
        let changed = changes(&before, &self.documents);
        // Any other object can change what all routes mean.
        let keeps_routes = changed.iter().all(|name| name.is_route());
        if !keeps_routes {
            self.attachments.clear();
        }
        let is_attached = |one: &Document| keeps_routes && one.is_route() && !changed.contains(&**one);
        let mut others: Vec<&Document> = self.documents.iter().filter(|one| !is_attached(one)).collect();
        others.sort_by_key(|document| document.age());
        let index = Index::new(&others);
        let mut all = gateway_api::gateways(&others, &index, &mut self.attachments, &changed);
        all.extend(istio::gateways(&index));
        all.sort_by(|a, b| a.0.name.cmp(&b.0.name));
        all
    }
}

/// The names of the documents that only one of both lists has.
fn changes<'d>(before: &'d [Document], after: &'d [Document]) -> BTreeSet<&'d Name> {
    let only_in = |own: &'d [Document], others: &[Document]| {
        let others: BTreeSet<_> = others.iter().map(Document::identity).collect();
        own.iter().filter(move |one| !others.contains(&one.identity()))
    };
    let both = only_in(before, after).chain(only_in(after, before));
    both.map(|one| &**one).collect()
}

/// The Gateways in `documents`, by name. Those of other controllers are left out.
#[must_use]
pub fn gateways(documents: &[Document]) -> Vec<Gateway> {
    for_one_process(reviewed(documents))
}

/// The Gateways of a build that one process can serve. It knows them by name, so the hosts of a second one would appear at the address of
/// the first.
#[must_use]
pub fn for_one_process(built: Vec<(Gateway, Review)>) -> Vec<Gateway> {
    let mut all: Vec<Gateway> = Vec::new();
    for (gateway, _) in built {
        match all.last_mut().filter(|last| last.name == gateway.name) {
            Some(first) => first.note(
                "Istio's Gateways that select an ingress gateway of this name are not served; rename it"
                    .to_owned(),
            ),
            None => all.push(gateway),
        }
    }
    all
}

/// The same Gateways, each with the review of its objects.
#[must_use]
pub fn reviewed(documents: &[Document]) -> Vec<(Gateway, Review)> {
    Builder::default().build(documents.to_vec())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use proptest::sample::select;
    use serde_json::{Value, json};

    use super::*;

    /// Kind, namespace and name, and the new object. None deletes it.
    type Change = ([&'static str; 3], Option<Value>);

    fn document([kind, namespace, name]: [&str; 3], mut value: Value) -> Document {
        (value["metadata"]["namespace"], value["metadata"]["name"]) = (namespace.into(), name.into());
        let version = match kind {
            "Namespace" => "v1",
            _ => "gateway.networking.k8s.io/v1",
        };
        Document::read(version, kind, || Some(value)).unwrap()
    }

    /// The objects that routes depend on.
    fn surroundings() -> Vec<Change> {
        let open =
            json!({ "namespaces": { "from": "Selector", "selector": { "matchLabels": { "open": "yes" } } } });
        let listeners = json!([
            { "name": "any", "protocol": "HTTP", "port": 80, "allowedRoutes": open },
            { "name": "some", "protocol": "HTTP", "port": 80, "hostname": "*.example" },
            { "name": "tcp", "protocol": "TCP", "port": 81 },
        ]);
        let gateway = json!({ "gatewayClassName": "tombolo", "listeners": listeners, "allowedListeners": { "namespaces": { "from": "All" } } });
        let set = json!({ "parentRef": { "name": "door" }, "listeners": [{ "name": "more", "protocol": "HTTP", "port": 82 }] });
        let from =
            json!([{ "group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": "shop" }]);
        let grant = json!({ "from": from, "to": [{ "group": "", "kind": "Service" }] });
        let policy = json!({
            "targetRefs": [{ "group": "", "kind": "Service", "name": "web" }],
            "validation": { "hostname": "web", "wellKnownCACertificates": "System" },
        });
        let all = [
            (["Gateway", "shop", "door"], json!({ "spec": gateway })),
            (["Gateway", "shop", "gate"], json!({ "spec": gateway })),
            (["ListenerSet", "shop", "set"], json!({ "spec": set })),
            (["ReferenceGrant", "bank", "grant"], json!({ "spec": grant })),
            (["BackendTLSPolicy", "bank", "tls"], json!({ "spec": policy })),
            (
                ["Namespace", "default", "bank"],
                json!({ "metadata": { "labels": { "open": "yes" } } }),
            ),
        ];
        all.map(|(name, value)| (name, Some(value))).into()
    }

    fn route() -> impl Strategy<Value = Change> {
        let name = (
            select(&["HTTPRoute", "GRPCRoute", "TCPRoute"][..]),
            select(&["shop", "bank"][..]),
            select(&["one", "two"][..]),
        );
        let parent = select(vec![
            json!({ "namespace": "shop", "name": "door" }),
            json!({ "namespace": "shop", "name": "door", "sectionName": "some" }),
            json!({ "namespace": "shop", "name": "gate" }),
            json!({ "namespace": "shop", "name": "set", "kind": "ListenerSet" }),
        ]);
        let backend = |namespace| json!([{ "namespace": namespace, "name": "web", "port": 80 }]);
        let rule = select(vec![
            json!({ "backendRefs": backend("shop") }),
            json!({ "backendRefs": backend("bank") }),
            json!({ "backendRefs": backend("shop"), "matches": [{ "path": { "value": "/cart" } }] }),
        ]);
        let host = select(&["a.example", "b.example", "*.example", "other", "not valid"][..]);
        let parts = (
            prop::collection::vec(parent, 1..3),
            prop::collection::vec(host, 0..3),
            prop::collection::vec(rule, 1..3),
            2020..2023,
        );
        let value = parts.prop_map(|(parents, hosts, rules, year)| {
            json!({
                "metadata": { "creationTimestamp": format!("{year}-01-01T00:00:00Z") },
                "spec": { "parentRefs": parents, "hostnames": hosts, "rules": rules },
            })
        });
        (name.prop_map(Into::into), prop::option::weighted(0.8, value))
    }

    fn change() -> impl Strategy<Value = Change> {
        let other = (select(surroundings()), any::<bool>());
        let other = other.prop_map(|((name, value), exists)| (name, value.filter(|_| exists)));
        prop_oneof![12 => route(), 1 => other]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_build_after_changes_equals_a_first_build(
            steps in prop::collection::vec(prop::collection::vec(change(), 0..4), 1..12),
        ) {
            let mut builder = Builder::default();
            let mut stored = BTreeMap::new();
            for changes in [surroundings()].into_iter().chain(steps) {
                for (name, value) in changes {
                    match value {
                        Some(value) => stored.insert(name, document(name, value)),
                        None => stored.remove(&name),
                    };
                }
                let documents: Vec<Document> = stored.values().cloned().collect();
                let first = reviewed(&documents);
                let next = builder.build(documents);
                prop_assert_eq!(format!("{next:?}"), format!("{first:?}"));
                for (next, first) in next.iter().zip(&first) {
                    // `Debug` shows only the name of a document.
                    prop_assert_eq!(&next.1.documents, &first.1.documents);
                }
            }
        }
    }
}
