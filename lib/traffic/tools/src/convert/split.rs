//! SMI's TrafficSplit and HTTPRouteGroup.

use serde_json::{Map, Value, json};

use super::{Conversion, Input, Source, backends, http_route, items, name_for};

pub(super) fn convert(input: &Input<'_>, converted: &mut Conversion) {
    for source in input.of_kind("TrafficSplit") {
        let spec = &source.document["spec"];
        let Some(service) = spec["service"].as_str().and_then(|host| source.service(host)) else {
            converted
                .notes
                .push(source.note("`spec.service` does not name a service"));
            continue;
        };
        let ports = input.ports(&service);
        if ports.is_empty() {
            converted.notes.push(source.note(&input.why_no_ports(&service)));
        }
        source.note_others(spec, &["service", "backends", "matches"], &mut converted.notes);
        let matches = matches(input, &source, converted);
        for port in &ports {
            let written = items(&spec["backends"])
                .map(|one| (one["service"].as_str().unwrap_or_default(), *port, &one["weight"]));
            let backends = backends(
                &source,
                &service,
                &written.collect::<Vec<_>>(),
                &mut converted.notes,
            );
            let mut rules = vec![json!({ "backendRefs": backends })];
            if !matches.is_empty() {
                rules[0]["matches"] = matches.clone().into();
                // What matches nothing goes to the root service.
                rules.push(json!({ "backendRefs": [{ "name": service.name.as_str(), "port": port }] }));
            }
            let name = name_for(source.name, *port, &ports);
            converted.objects.push(http_route(&name, &service, *port, rules));
        }
    }
}

/// The conditions of all route groups that a split names. One of them must hold.
fn matches(input: &Input<'_>, split: &Source<'_>, converted: &mut Conversion) -> Vec<Value> {
    let mut all = Vec::new();
    let groups = split.document["spec"]["matches"].as_array();
    for group in groups.into_iter().flatten() {
        let name = group["name"].as_str().unwrap_or_default();
        let found = input
            .of_kind("HTTPRouteGroup")
            .find(|other| (other.name, other.namespace) == (name, split.namespace));
        let Some(found) = found else {
            let text = format!("the HTTPRouteGroup {name} is not among the files; add it with another -f");
            converted.notes.push(split.note(&text));
            continue;
        };
        let conditions = found.document["spec"]["matches"].as_array();
        for condition in conditions.into_iter().flatten() {
            all.extend(condition_matches(condition));
        }
    }
    all
}

/// One match for each method.
fn condition_matches(condition: &Value) -> Vec<Value> {
    let mut one = Map::new();
    if let Some(path) = condition["pathRegex"].as_str() {
        one.insert(
            "path".to_owned(),
            json!({ "type": "RegularExpression", "value": path }),
        );
    }
    // Versions of SMI write headers as one map, or as a list of maps.
    let headers = match &condition["headers"] {
        Value::Array(maps) => maps.iter().filter_map(Value::as_object).collect(),
        Value::Object(map) => vec![map],
        _ => Vec::new(),
    };
    let headers: Vec<Value> = headers
        .into_iter()
        .flatten()
        .map(|(name, value)| json!({ "type": "RegularExpression", "name": name, "value": value }))
        .collect();
    if !headers.is_empty() {
        one.insert("headers".to_owned(), headers.into());
    }
    let methods = condition["methods"].as_array().into_iter().flatten();
    let methods: Vec<&Value> = methods.filter(|method| **method != "*").collect();
    if methods.is_empty() {
        return vec![one.into()];
    }
    let with_method = |method: &Value| {
        let mut one = one.clone();
        one.insert("method".to_owned(), method.clone());
        Value::Object(one)
    };
    methods.into_iter().map(with_method).collect()
}
