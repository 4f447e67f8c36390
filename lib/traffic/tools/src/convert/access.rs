//! Linkerd's Server and its authorizations. Each Server becomes an AccessPolicy. What cannot be translated allows nobody.

mod callers;

use serde_json::{Value, json};

use super::{Conversion, Input, Source, items};

pub(super) fn convert(input: &Input<'_>, converted: &mut Conversion) {
    let servers: Vec<Source<'_>> = input.of_linkerd("Server").collect();
    let notes = &mut converted.notes;
    let authorizations = input
        .of_linkerd("AuthorizationPolicy")
        .chain(input.of_linkerd("ServerAuthorization"));
    let mut rules = vec![Vec::new(); servers.len()];
    for authorization in authorizations {
        let mut targeted = servers
            .iter()
            .zip(&mut rules)
            .filter(|(server, _)| is_target(server, &authorization))
            .peekable();
        if targeted.peek().is_none() {
            notes.push(
                authorization.note("it is left out, because it names no Server that is among the files"),
            );
            continue;
        }
        match callers::rule(input, &authorization) {
            Ok(rule) => targeted.for_each(|(_, rules)| rules.extend(rule.clone())),
            Err(reason) => notes
                .push(authorization.note(&format!("it is left out, so its callers are denied: {reason}"))),
        }
    }
    for (server, rules) in servers.iter().zip(rules) {
        converted.objects.extend(policy(input, server, rules, notes));
    }
}

fn is_target(server: &Source<'_>, authorization: &Source<'_>) -> bool {
    let spec = authorization.spec();
    let target = &spec["targetRef"];
    let named = &spec["server"];
    let labels = &server.document["metadata"]["labels"];
    server.namespace == authorization.namespace
        && (target["kind"] == "Server" && target["name"] == server.name
            || target["kind"] == "Namespace" && target["name"] == server.namespace
            || named["name"] == server.name
            || selects(&named["selector"], labels))
}

/// Whether `selector` selects everything with `labels`. One with expressions never does, because they are not evaluated.
fn selects(selector: &Value, labels: &Value) -> bool {
    let mut wanted = selector["matchLabels"].as_object().into_iter().flatten();
    selector.is_object()
        && items(&selector["matchExpressions"]).next().is_none()
        && wanted.all(|(name, value)| labels[name] == *value)
}

fn policy(
    input: &Input<'_>,
    server: &Source<'_>,
    mut rules: Vec<Value>,
    notes: &mut Vec<String>,
) -> Option<Value> {
    let spec = server.spec();
    server.note_others(
        spec,
        &["podSelector", "port", "proxyProtocol", "accessPolicy"],
        notes,
    );
    if spec["proxyProtocol"] == "opaque" {
        notes.push(server.note("`proxyProtocol: opaque` is left out, because sidecars detect the protocol"));
    }
    let mut metadata = json!({ "name": server.name, "namespace": server.namespace });
    match spec["accessPolicy"].as_str().unwrap_or("deny") {
        "deny" => {}
        "audit" => metadata["annotations"] = json!({ "istio.io/dry-run": "true" }),
        "all-unauthenticated" => rules.push(json!({})),
        other => notes.push(server.note(&format!(
            "`accessPolicy: {other}` is left out, so only authorized callers are allowed"
        ))),
    }
    let targets = targets(input, server, notes);
    if targets.is_empty() {
        let has_its_pods = |service: &Source<'_>| selects(&spec["podSelector"], &service.spec()["selector"]);
        let elsewhere = input.service_elsewhere(server.namespace, has_its_pods);
        let remedy = elsewhere
            .as_deref()
            .unwrap_or("add a Service with its `podSelector` and its port with another -f");

        notes.push(server.note(&format!(
            "it is left out, so its pods are open to all callers; {remedy}"
        )));
        return None;
    }
    Some(json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1",
        "kind": "AccessPolicy",
        "metadata": metadata,
        "spec": { "targetRefs": targets, "action": "Allow", "rules": rules },
    }))
}

/// The ports of Services that lead only to the pods and the port of `server`.
fn targets(input: &Input<'_>, server: &Source<'_>, notes: &mut Vec<String>) -> Vec<Value> {
    let pods = &server.spec()["podSelector"];
    let wanted = &server.spec()["port"];
    let mut targets = Vec::new();
    let mut covers_all = false;
    for service in input
        .of_kind("Service")
        .filter(|service| service.namespace == server.namespace)
    {
        let selector = &service.spec()["selector"];
        let ports = &service.spec()["ports"];
        if !selector.is_object() || !selects(pods, selector) {
            continue;
        }
        for port in items(ports).filter(|port| {
            is_same_port(
                input,
                server,
                port.get("targetPort").unwrap_or(&port["port"]),
                wanted,
            )
        }) {
            let mut target = json!({ "kind": "Service", "name": service.name });
            if let Some(name) = port.get("name") {
                target["sectionName"] = name.clone();
            }
            targets.push(target);
            covers_all |= *selector == pods["matchLabels"];
        }
    }
    if !targets.is_empty() && !covers_all {
        notes.push(
            server.note("it can select more pods than its Services do, and those are open to all callers"),
        );
    }
    targets
}

/// Whether two ports of a pod are the same. One can be a name and the other a number, if a template of the pods says so.
fn is_same_port(input: &Input<'_>, server: &Source<'_>, one: &Value, other: &Value) -> bool {
    let sources = input
        .documents
        .iter()
        .filter_map(Source::new)
        .filter(|source| source.namespace == server.namespace);
    let pods = sources.map(|source| &source.spec()["template"]);
    let pods = pods.filter(|pod| selects(&server.spec()["podSelector"], &pod["metadata"]["labels"]));
    let mut ports = pods
        .flat_map(|pod| items(&pod["spec"]["containers"]))
        .flat_map(|container| items(&container["ports"]));
    let means = |port: &Value, written: &Value| port["name"] == *written || port["containerPort"] == *written;
    !other.is_null() && (one == other || ports.any(|port| means(port, one) && means(port, other)))
}
