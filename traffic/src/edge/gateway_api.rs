//! Gateways and ListenerSets of Gateway API, and the routes that attach to them.

mod listener;
mod references;
mod routes;

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use tombolo_clusterset::{ServiceKey, ServiceName};

use self::listener::{AttachmentRule, ListenerSpec};
use self::references::{Parent, References};
use super::Gateway;
use super::document::{CLASS, Document, GATEWAY_API};
use crate::kinds::selection::GATEWAY_LABEL;

/// The classes that the edge serves. The samples of Istio name the second one.
const CLASSES: [&str; 2] = [CLASS, "istio"];

/// The fields of a Gateway or a ListenerSet.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    /// Each is read alone, so that a mistake in one leaves the others.
    listeners: Vec<Value>,
    allowed_listeners: AttachmentRule,
    parent_ref: Parent,
    addresses: Vec<Value>,
    tls: Option<Value>,
}

/// Where a listener comes from, and which routes it takes.
struct Section<'d> {
    owner: &'d Document,
    spec: ListenerSpec,
}

/// `documents` begin with the oldest.
pub(super) fn gateways(documents: &[&Document]) -> Vec<Gateway> {
    let references = References::new(documents);
    let served = documents.iter().filter(|one| is_served(one));
    served.filter_map(|one| gateway(one, &references)).collect()
}

pub(super) fn is_served(document: &Document) -> bool {
    document.is(GATEWAY_API, "Gateway")
        && CLASSES
            .iter()
            .any(|class| document.value["spec"]["gatewayClassName"] == *class)
}

/// Whether `route` has `parent` among its `parentRefs`.
pub(super) fn names(route: &Document, parent: &Document) -> bool {
    let parents = Vec::<Parent>::deserialize(&route.value["spec"]["parentRefs"]);
    parents.is_ok_and(|all| all.iter().any(|one| one.names(route, parent)))
}

fn gateway(document: &Document, references: &References<'_>) -> Option<Gateway> {
    // A Gateway may have dots in its name, but its Service may not.
    let name = ServiceName::parse(&document.name.replace('.', "-")).ok()?;
    let labels = BTreeMap::deserialize(&document.value["metadata"]["labels"]);
    let mut gateway = Gateway {
        name: ServiceKey::new(document.namespace.clone(), name),
        listeners: Vec::new(),
        problems: Vec::new(),
        labels: labels.unwrap_or_default(),
        is_of_istio: false,
    };
    gateway
        .labels
        .insert(GATEWAY_LABEL.to_owned(), document.name.clone());
    let spec: Spec = match document.spec() {
        Ok(spec) => spec,
        Err(problem) => {
            gateway.note(problem);
            return Some(gateway);
        }
    };
    if !spec.addresses.is_empty() {
        gateway.note("spec.addresses has no effect: the edge chooses the address".to_owned());
    }
    let mut owners = vec![(document, spec.listeners)];
    for set in references.all(GATEWAY_API, "ListenerSet") {
        match set.spec::<Spec>() {
            Ok(own) if !own.parent_ref.names(set, document) => {}
            Ok(own) if spec.allowed_listeners.admits(set, document, "None", references) => {
                owners.push((set, own.listeners));
            }
            Ok(_) => gateway.note(format!(
                "{set} is not allowed; name its namespace in spec.allowedListeners of the Gateway"
            )),
            Err(problem) => gateway.note(problem),
        }
    }
    let mut sections = Vec::new();
    for (owner, listeners) in owners {
        for (at, section) in listeners.iter().enumerate() {
            let section = ListenerSpec::deserialize(section);
            let section = section.map_err(|error| format!("spec.listeners[{at}] cannot be read: {error}"));
            match section.and_then(|section| Ok((section.listener(owner, references)?, section))) {
                Ok((mut listener, section)) => {
                    // Without these checks, the listener would let in clients that the user wants to keep out.
                    if spec.tls.is_some() && listener.protocol.ends_tls() {
                        listener.problem = Some("the edge cannot apply spec.tls of the Gateway".to_owned());
                    }
                    gateway.add(listener);
                    sections.push(Section { owner, spec: section });
                }
                Err(problem) => gateway.note(format!("{owner}: {problem}")),
            }
        }
    }
    routes::attach(&mut gateway, &sections, references);
    gateway.sort();
    Some(gateway)
}
