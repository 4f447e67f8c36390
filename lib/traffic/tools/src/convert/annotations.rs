//! Linkerd's annotations on Services and routes.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::{Conversion, Input, Source, duration};

const PREFIXES: [&str; 3] = ["retry.linkerd.io/", "timeout.linkerd.io/", "balancer.linkerd.io/"];

/// The annotations that configure Linkerd's proxy. None of them is translated.
const PROXY_PREFIXES: [&str; 2] = ["config.linkerd.io/", "config.alpha.linkerd.io/"];

/// Says who may call pods that no Server selects.
const DEFAULT_POLICY: &str = "config.linkerd.io/default-inbound-policy";

/// The annotations of one object. Each is taken out when it is translated, so those that remain were not.
pub(super) struct Annotations<'a> {
    source: Source<'a>,
    remaining: BTreeMap<&'a str, &'a str>,
}

pub(super) fn convert(input: &Input<'_>, converted: &mut Conversion) {
    for source in input.of_kind("Service") {
        let mut annotations = Annotations::of(source);
        if annotations.is_empty() {
            continue;
        }
        if source.key().is_some_and(|service| input.has_profile(&service)) {
            converted.notes.push(
                source.note(
                    "its annotations are left out, because Linkerd ignores them beside a ServiceProfile",
                ),
            );
            continue;
        }
        let mut spec = json!({ "targetRefs": [{ "kind": "Service", "name": source.name }] });
        let grpc = annotations.grpc_statuses(&mut converted.notes);
        if let Some(retries) = annotations.retries(&grpc, &mut converted.notes) {
            spec["retries"] = retries;
        }
        let mut timeouts = annotations.timeouts();
        timeouts.extend(
            annotations
                .take("timeout.linkerd.io/idle", duration)
                .map(|idle| ("idle".to_owned(), idle.into())),
        );
        if !timeouts.is_empty() {
            spec["timeouts"] = timeouts.into();
        }
        if let Some(ejection) = annotations.ejection() {
            spec["ejection"] = ejection;
        }
        annotations.note_remaining(&mut converted.notes);
        converted.objects.push(json!({
            "apiVersion": "mesh.tombolo.io/v1alpha1",
            "kind": "TrafficPolicy",
            "metadata": { "name": source.name, "namespace": source.namespace },
            "spec": spec,
        }));
    }
    for source in input.documents.iter().filter_map(Source::new) {
        if !matches!(source.kind, "Service" | "HTTPRoute") {
            Annotations::of(source).note_remaining(&mut converted.notes);
        }
        note_proxy_settings(&source, &mut converted.notes);
    }
}

/// Notes the annotations that configure Linkerd's proxy, on `source` and on its template of pods.
fn note_proxy_settings(source: &Source<'_>, notes: &mut Vec<String>) {
    let spec = source.spec();
    let described = [
        source.document,
        &spec["template"],
        &spec["jobTemplate"]["spec"]["template"],
    ];
    let annotations = described.map(|one| one["metadata"]["annotations"].as_object());

    for (name, value) in annotations.into_iter().flatten().flatten() {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);

        if name == DEFAULT_POLICY {
            if value != "all-unauthenticated" {
                notes.push(source.note(&format!(
                    "{name} is left out; write an AccessPolicy for the namespace"
                )));
            }
        } else if PROXY_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            notes.push(source.note(&format!("the annotation {name}: '{value}' is left out")));
        }
    }
}

/// Whether an annotation is one of those that are translated here.
pub(super) fn is_of_linkerd(name: &str) -> bool {
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

impl<'a> Annotations<'a> {
    pub(super) fn of(source: Source<'a>) -> Self {
        let mut remaining = source.annotations();
        remaining.retain(|name, _| is_of_linkerd(name));
        Self { source, remaining }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Whether the name of one of them begins with `prefix`.
    pub(super) fn has(&self, prefix: &str) -> bool {
        self.remaining.keys().any(|name| name.starts_with(prefix))
    }

    pub(super) fn note_remaining(self, notes: &mut Vec<String>) {
        let remaining = self.remaining.iter();
        notes.extend(remaining.map(|(name, value)| {
            self.source
                .note(&format!("the annotation {name}: '{value}' is left out"))
        }));
    }

    /// The retries after the annotated HTTP statuses and after `grpc`. None if there are no such statuses.
    pub(super) fn retries(&mut self, grpc: &[&str], notes: &mut Vec<String>) -> Option<Value> {
        let ranges = self.list("retry.linkerd.io/http", notes, |word| {
            let (first, last): (u16, u16) = match word {
                "5xx" => (500, 599),
                "gateway-error" => (502, 504),
                range => {
                    let (first, last) = range.split_once('-').unwrap_or((range, range));
                    first.parse().ok().zip(last.parse().ok())?
                }
            };
            (400 <= first && first <= last && last <= 599).then_some(first..=last)
        });
        let codes: Vec<u16> = ranges.into_iter().flatten().collect();
        if codes.is_empty() && grpc.is_empty() {
            return None;
        }
        let limit = self.take("retry.linkerd.io/limit", |limit| limit.parse::<u32>().ok());
        let mut retries = json!({ "attempts": limit.unwrap_or(1) });
        if !codes.is_empty() {
            retries["codes"] = codes.into();
        }
        if !grpc.is_empty() {
            retries["on"] = grpc.into();
        }
        Some(retries)
    }

    /// The time limits that routes and TrafficPolicies have in common.
    pub(super) fn timeouts(&mut self) -> Map<String, Value> {
        let names = [
            ("timeout.linkerd.io/request", "request"),
            ("retry.linkerd.io/timeout", "backendRequest"),
        ];
        let limits = names.into_iter().filter_map(|(annotation, name)| {
            Some((name.to_owned(), self.take(annotation, duration)?.into()))
        });
        limits.collect()
    }

    fn grpc_statuses(&mut self, notes: &mut Vec<String>) -> Vec<&'static str> {
        self.list("retry.linkerd.io/grpc", notes, |word| match word {
            "cancelled" => Some("Cancelled"),
            "deadline-exceeded" => Some("DeadlineExceeded"),
            "internal" => Some("Internal"),
            "resource-exhausted" => Some("ResourceExhausted"),
            "unavailable" => Some("Unavailable"),
            _ => None,
        })
    }

    fn ejection(&mut self) -> Option<Value> {
        const ACCRUAL: &str = "balancer.linkerd.io/failure-accrual";
        self.take(ACCRUAL, |mode| (mode == "consecutive").then_some(()))?;
        let failures = self.take(&format!("{ACCRUAL}-consecutive-max-failures"), |count| {
            count.parse::<u32>().ok()
        });
        // Linkerd's default.
        let mut ejection = json!({ "consecutiveFailures": failures.unwrap_or(7) });
        for (name, field) in [("min-penalty", "time"), ("max-penalty", "maxTime")] {
            if let Some(penalty) = self.take(&format!("{ACCRUAL}-consecutive-{name}"), duration) {
                ejection[field] = penalty.into();
            }
        }
        Some(ejection)
    }

    /// The value of an annotation. It remains if it cannot be read.
    fn take<T>(&mut self, name: &str, read: impl Fn(&str) -> Option<T>) -> Option<T> {
        let value = read(self.remaining.get(name)?)?;
        self.remaining.remove(name);
        Some(value)
    }

    /// The words of an annotation that can be read.
    fn list<T>(&mut self, name: &str, notes: &mut Vec<String>, read: impl Fn(&str) -> Option<T>) -> Vec<T> {
        let words = self
            .remaining
            .remove(name)
            .unwrap_or_default()
            .split(',')
            .map(str::trim);
        let values = words.filter(|word| !word.is_empty()).filter_map(|word| {
            let value = read(word);
            if value.is_none() {
                notes.push(
                    self.source
                        .note(&format!("{name} contains '{word}', which is left out")),
                );
            }
            value
        });
        values.collect()
    }
}
