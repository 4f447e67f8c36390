//! An egress gateway, and the ServiceEntries that attach to it.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use tombolo_traffic::egress::GatewayName;
use tombolo_traffic_api::kinds::destination_rule;
use tombolo_traffic_api::{Findings, Object};

use super::listener::Section;
use crate::document::{Document, ISTIO};
use crate::exits::Exits;
use crate::gateway::Gateway;
use crate::references::References;
use crate::review::{Fault, Review};
use crate::secret::read_host_keys;

/// The protocols of its listener. The second one is that of Istio's waypoints.
const PROTOCOLS: [&str; 2] = ["TCP", "HBONE"];

pub(super) fn build<'d>(
    gateway: &mut Gateway,
    review: &mut Review,
    document: &'d Document,
    listeners: &[Value],
    references: &References<'d>,
) {
    let mut listener = match listeners {
        [only] if PROTOCOLS.iter().any(|protocol| only["protocol"] == *protocol) => only.clone(),
        _ => {
            let text = "an egress gateway needs exactly one listener, with the protocol TCP";
            review.refusal = Some(Fault::new("Invalid", text));
            return gateway.note(text.to_owned());
        }
    };
    listener["protocol"] = PROTOCOLS[0].into();
    let mut section = Section::add(gateway, document, &listener, |_| Ok(None), references);
    // It takes no routes.
    section.review.kinds.clear();

    let mut exits = Exits::default();
    let mut namespaces = BTreeSet::new();
    let mut attached = 0;
    for entry in references.index.all(ISTIO, "ServiceEntry") {
        let names_it = |name: GatewayName| name.parts() == (document.namespace.as_str(), &document.name);
        let Some(object) = entry
            .object()
            .filter(|object| object.egress_gateway.clone().is_some_and(names_it))
        else {
            continue;
        };
        if section
            .allowed
            .admits(references.uses(entry), document, "Same", references)
        {
            exits.add_entry(object);
            namespaces.insert(&entry.namespace);
            attached += 1;
        } else {
            gateway.note(format!(
                "{entry} is not allowed; name its namespace in allowedRoutes of the listener"
            ));
        }
    }
    let rules = references.index.all(ISTIO, "DestinationRule");
    for rule in rules.filter(|rule| namespaces.contains(&rule.namespace)) {
        add_rule(gateway, &mut exits, document, rule, references);
    }
    gateway
        .listeners
        .iter_mut()
        .for_each(|listener| listener.routes = attached);
    review.listeners.push(section.review(gateway));
    gateway.exits = Some(Arc::new(exits));
}

/// Adds `rule` with its Secrets, if it concerns an entry. A Secret in another namespace than the Gateway `owner` needs a grant.
fn add_rule<'d>(
    gateway: &mut Gateway,
    exits: &mut Exits,
    owner: &Document,
    rule: &'d Document,
    references: &References<'d>,
) {
    let read = |object: Arc<Object>| {
        Some((
            destination_rule::settings(&object, &mut Findings::default())?,
            object,
        ))
    };
    let Some((settings, object)) = rule.object().and_then(read) else {
        return;
    };
    if !exits.are_concerned_by(&object, &settings) {
        return;
    }
    let namespace = references.uses(rule).namespace.as_str();
    for credential in settings.credentials() {
        let granted = references.check(owner, ["", "Secret", namespace, &credential.secret]);
        let keys = granted
            .map_err(|fault| fault.text)
            .and_then(|()| references.want("Secret", namespace, &credential.secret))
            .and_then(|secret| read_host_keys(secret, credential.is_mutual));
        if let Err(problem) = &keys {
            gateway.note(format!("{rule}: {problem}"));
        }
        exits.add_keys(rule.namespace.clone(), credential.clone(), keys);
    }
    exits.add_rule(object, settings);
}
