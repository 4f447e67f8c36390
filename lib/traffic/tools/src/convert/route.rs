//! HTTPRoutes as Linkerd reads them: its own kind, its annotations, and rules without a backend.

use serde_json::{Value, json};
use tombolo_clusterset::ServiceKey;

use super::annotations::{Annotations, is_of_linkerd};
use super::{Conversion, Input, LINKERD, Source, duration, items};

pub(super) fn convert(input: &Input<'_>, converted: &mut Conversion) {
    for source in input.of_kind("HTTPRoute") {
        let mut annotations = Annotations::of(source);
        let parents = || items(&source.spec()["parentRefs"]);
        if parents().any(|parent| parent["kind"] == "Server") {
            converted.notes.push(source.note(
                "its rules for a Server are left out; write them into the AccessPolicy of that Server",
            ));
        }
        let services: Vec<&Value> = parents().filter(|parent| parent["kind"] == "Service").collect();
        let keys: Vec<ServiceKey> = services
            .iter()
            .filter_map(|parent| key(&source, parent))
            .collect();
        if let Some(service) = keys.iter().find(|service| input.has_profile(service)) {
            converted.notes.push(source.note(&format!(
                "Linkerd ignores it for {service}, which has a ServiceProfile; remove one of the two"
            )));
        }
        let mut rules: Vec<Value> = items(&source.spec()["rules"])
            .filter(|rule| rule.is_object())
            .cloned()
            .collect();
        if rules.is_empty() {
            rules.push(json!({}));
        }
        let is_incomplete = !services.is_empty() && rules.iter().any(needs_backend);
        let is_of_server = parents().count() > 0 && parents().all(|parent| parent["kind"] == "Server");
        if is_of_server || source.group() != LINKERD && annotations.is_empty() && !is_incomplete {
            annotations.note_remaining(&mut converted.notes);
            continue;
        }
        let inherited: Vec<Annotations<'_>> = keys
            .iter()
            .filter_map(|service| input.service(service))
            .map(Annotations::of)
            .collect();
        add_annotated(&mut rules, &mut annotations, &inherited, &mut converted.notes);
        annotations.note_remaining(&mut converted.notes);
        let kept = parents()
            .filter(|parent| parent["kind"] != "Server" && !(is_incomplete && parent["kind"] == "Service"));
        let kept: Vec<Value> = kept.cloned().collect();
        if !kept.is_empty() || !is_incomplete {
            converted
                .objects
                .push(route(&source, source.name, kept.clone(), rules.clone()));
        }
        if is_incomplete {
            with_parents_as_backends(input, &source, &services, &rules, kept.is_empty(), converted);
        }
    }
}

/// The Service that is a parent of the route `source`.
fn key(source: &Source<'_>, parent: &Value) -> Option<ServiceKey> {
    let namespace = parent["namespace"].as_str().unwrap_or(source.namespace);
    ServiceKey::parse(&format!("{namespace}/{}", parent["name"].as_str()?)).ok()
}

/// In Linkerd, such a rule sends its requests to the parent.
fn needs_backend(rule: &Value) -> bool {
    items(&rule["backendRefs"]).next().is_none()
        && !items(&rule["filters"]).any(|filter| filter["type"] == "RequestRedirect")
}

/// Adds what the annotations say. The fields of a rule come first. One annotation of a route about retries or timeouts replaces all
/// that it would inherit about the same from its Services.
fn add_annotated(
    rules: &mut [Value],
    annotations: &mut Annotations<'_>,
    inherited: &[Annotations<'_>],
    notes: &mut Vec<String>,
) {
    let replaces = |prefix: &str, name: &str| {
        annotations.has(prefix)
            && inherited
                .iter()
                .any(|service| service.has(&format!("{prefix}{name}")))
    };
    let replaced = [
        ("backendRequest", replaces("retry.linkerd.io/", "timeout")),
        ("request", replaces("timeout.linkerd.io/", "request")),
    ];
    let no_retries = replaces("retry.linkerd.io/", "").then(|| json!({ "attempts": 0 }));
    let retry = annotations.retries(&[], notes).or(no_retries);
    let mut timeouts = annotations.timeouts();
    for (name, _) in replaced.into_iter().filter(|(_, is_replaced)| *is_replaced) {
        timeouts.entry(name).or_insert("0s".into());
    }
    for rule in rules {
        if let Some(retry) = retry.as_ref().filter(|_| rule.get("retry").is_none()) {
            rule["retry"] = retry.clone();
        }
        let mut limits = timeouts.clone();
        for (name, written) in rule["timeouts"].as_object().into_iter().flatten() {
            let translated = written.as_str().and_then(duration);
            limits.insert(
                name.clone(),
                translated.map_or_else(|| written.clone(), Value::from),
            );
        }
        if !limits.is_empty() {
            rule["timeouts"] = limits.into();
        }
    }
}

/// One route for each port of each parent. `is_name_free`: no other new route has the name of `source`.
fn with_parents_as_backends(
    input: &Input<'_>,
    source: &Source<'_>,
    parents: &[&Value],
    rules: &[Value],
    is_name_free: bool,
    converted: &mut Conversion,
) {
    let mut targets = Vec::new();
    for parent in parents {
        let Some(service) = key(source, parent) else {
            converted
                .notes
                .push(source.note("a parent is left out, because its name is invalid"));
            continue;
        };
        let ports = match parent["port"].as_u64().and_then(|port| u16::try_from(port).ok()) {
            Some(port) if port > 0 => vec![port],
            _ => input.ports(&service),
        };
        if ports.is_empty() {
            converted.notes.push(source.note(&input.why_no_ports(&service)));
        }
        targets.extend(ports.into_iter().map(|port| (service.clone(), port)));
    }
    for (service, port) in &targets {
        let mut backend = json!({ "name": service.name.as_str(), "port": port });
        if service.namespace.as_str() != source.namespace {
            backend["namespace"] = service.namespace.as_str().into();
        }
        let mut rules = rules.to_vec();
        for rule in rules.iter_mut().filter(|rule| needs_backend(rule)) {
            rule["backendRefs"] = json!([backend]);
        }
        let mut parent = backend;
        (parent["group"], parent["kind"]) = ("".into(), "Service".into());
        let name = match is_name_free && targets.len() == 1 {
            true => source.name.to_owned(),
            false => format!("{}-{}-{port}", source.name, service.name),
        };
        converted.objects.push(route(source, &name, vec![parent], rules));
    }
}

/// A route of Gateway API with the other fields, the labels and the annotations of `source`.
fn route(source: &Source<'_>, name: &str, parents: Vec<Value>, rules: Vec<Value>) -> Value {
    let mut metadata = json!({ "name": name, "namespace": source.namespace });
    let mut annotations = source.annotations();
    annotations.retain(|name, _| !is_of_linkerd(name) && !name.starts_with("kubectl.kubernetes.io/"));
    if !annotations.is_empty() {
        metadata["annotations"] = json!(annotations);
    }
    if let Some(labels) = source.document["metadata"].get("labels") {
        metadata["labels"] = labels.clone();
    }
    let mut spec = source.spec().as_object().cloned().unwrap_or_default();
    spec.extend([
        ("parentRefs".to_owned(), parents.into()),
        ("rules".to_owned(), rules.into()),
    ]);
    json!({ "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": metadata, "spec": spec })
}
