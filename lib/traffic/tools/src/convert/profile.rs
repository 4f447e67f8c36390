//! Linkerd's ServiceProfile.

use serde_json::{Map, Value, json};

use super::{Conversion, Input, Source, backends, duration, http_route, items, name_for, order};

/// Linkerd retries as long as its budget allows. HTTPRoutes need a number.
const ATTEMPTS: u32 = 3;

/// Responses that Linkerd counts as failures where a profile says nothing else.
const FAILURES: [u16; 4] = [500, 502, 503, 504];

pub(super) fn convert(input: &Input<'_>, converted: &mut Conversion) {
    for source in input.of_kind("ServiceProfile") {
        // The name of a profile is the host name of its service.
        let Some(service) = source.service(source.name).filter(|_| source.name.contains('.')) else {
            let text = "its name must be the full name of the service, such as emoji.voto.svc.cluster.local";
            converted.notes.push(source.note(text));
            continue;
        };
        let ports = input.ports(&service);
        if ports.is_empty() {
            converted.notes.push(source.note(&input.why_no_ports(&service)));
        }
        let spec = &source.document["spec"];
        let routes = spec["routes"].as_array().map(Vec::as_slice).unwrap_or_default();
        source.note_others(
            spec,
            &["routes", "retryBudget", "dstOverrides"],
            &mut converted.notes,
        );
        if source.namespace != service.namespace.as_str()
            && source.document["metadata"]["namespace"].is_string()
        {
            converted.notes.push(
                source
                    .note("it is for the callers of its namespace, but the new objects are for all callers"),
            );
        }
        for port in &ports {
            let overrides = items(&spec["dstOverrides"]).map(|one| {
                let authority = one["authority"].as_str().unwrap_or_default();
                let with_port = authority
                    .rsplit_once(':')
                    .and_then(|(host, port)| Some((host, port.parse().ok()?)));
                let (host, port) = with_port.unwrap_or((authority, *port));
                (host, port, &one["weight"])
            });
            let backends = match overrides.collect::<Vec<_>>().as_slice() {
                [] => json!([{ "name": service.name.as_str(), "port": port }]),
                overrides => backends(&source, &service, overrides, &mut converted.notes).into(),
            };
            let mut rules: Vec<Value> = routes
                .iter()
                .filter_map(|route| rule(&source, route, &backends, &mut converted.notes))
                .collect();
            order::keep(&mut rules);
            // Requests that match no route of a profile still reach the service.
            rules.push(json!({ "backendRefs": backends }));
            let name = name_for(service.name.as_str(), *port, &ports);
            converted.objects.push(http_route(&name, &service, *port, rules));
        }
        if let Some(budget) = spec["retryBudget"].as_object() {
            if budget
                .get("ttl")
                .is_some_and(|ttl| ttl.as_str().and_then(duration).as_deref() != Some("10s"))
            {
                converted.notes.push(
                    source.note("`retryBudget.ttl` is left out: the budget counts the requests of 10 s"),
                );
            }
            let percent = budget
                .get("retryRatio")
                .and_then(Value::as_f64)
                .map(|ratio| ratio * 100.0);
            converted.objects.push(json!({
                "apiVersion": "mesh.tombolo.io/v1alpha1",
                "kind": "TrafficPolicy",
                "metadata": { "name": service.name.as_str(), "namespace": service.namespace.as_str() },
                "spec": {
                    "targetRefs": [{ "kind": "Service", "name": service.name.as_str() }],
                    "retries": {
                        "attempts": 0,
                        "budget": {
                            "percent": percent.unwrap_or(20.0),
                            "minPerSecond": budget.get("minRetriesPerSecond").and_then(Value::as_u64).unwrap_or(10),
                        },
                    },
                },
            }));
        }
    }
}

fn rule(source: &Source<'_>, route: &Value, backends: &Value, notes: &mut Vec<String>) -> Option<Value> {
    let name = route["name"].as_str().unwrap_or_default();
    let Some(matches) = matches(&route["condition"]) else {
        notes.push(source.note(&format!(
            "the condition of route '{name}' has no equivalent; write it by hand"
        )));
        return None;
    };
    let mut rule = json!({ "matches": matches, "backendRefs": backends });
    source.note_others(
        route,
        &["name", "condition", "timeout", "isRetryable", "responseClasses"],
        notes,
    );
    match route
        .get("timeout")
        .map(|timeout| timeout.as_str().and_then(duration))
    {
        Some(Some(timeout)) => rule["timeouts"] = json!({ "request": timeout }),
        Some(None) => notes.push(source.note(&format!(
            "the timeout of route '{name}' is left out, because it is no duration"
        ))),
        None => {}
    }
    if route["isRetryable"] == true {
        rule["retry"] = json!({ "codes": FAILURES, "attempts": ATTEMPTS });
    }
    if route["responseClasses"].is_array() {
        notes.push(source.note(&format!("the responseClasses of route '{name}' are left out")));
    }
    Some(rule)
}

/// The condition as matches, of which one must hold. None if it has no such form.
fn matches(condition: &Value) -> Option<Vec<Value>> {
    let condition = condition.as_object()?;
    // All fields must hold, and a list cannot be combined with others.
    if condition.len() > 1 && (condition.contains_key("any") || condition.contains_key("all")) {
        return None;
    }
    if let Some(any) = condition.get("any").and_then(Value::as_array) {
        let parts: Option<Vec<Vec<Value>>> = any.iter().map(matches).collect();
        return Some(parts?.concat());
    }
    if let Some(all) = condition.get("all").and_then(Value::as_array) {
        let mut whole = Map::new();
        for part in all {
            match matches(part)?.as_slice() {
                [Value::Object(one)] if one.keys().all(|key| !whole.contains_key(key)) => {
                    whole.extend(one.clone())
                }
                _ => return None,
            }
        }
        return Some(vec![whole.into()]);
    }
    if condition.contains_key("not") {
        return None;
    }
    let mut one = Map::new();
    if let Some(path) = condition.get("pathRegex").and_then(Value::as_str) {
        one.insert(
            "path".to_owned(),
            json!({ "type": "RegularExpression", "value": path }),
        );
    }
    if let Some(method) = condition.get("method").and_then(Value::as_str) {
        one.insert("method".to_owned(), method.into());
    }
    (!one.is_empty()).then(|| vec![one.into()])
}
