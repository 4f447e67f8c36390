//! Translates policies of Linkerd and SMI, and Istio's Telemetry, into objects of Gateway API and of Tombolo.
//!
//! Every part that is not translated becomes a note.

mod access;
mod annotations;
mod order;
mod profile;
mod route;
mod split;
mod telemetry;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::Kind;
use tombolo_traffic::hosts::Host;
use tombolo_traffic_api::Object;

/// The API group of Linkerd's policies.
const LINKERD: &str = "policy.linkerd.io";

/// The kinds of Linkerd and SMI that are translated.
const TRANSLATED: [&str; 9] = [
    "AuthorizationPolicy",
    "HTTPRoute",
    "HTTPRouteGroup",
    "MeshTLSAuthentication",
    "NetworkAuthentication",
    "Server",
    "ServerAuthorization",
    "ServiceProfile",
    "TrafficSplit",
];

/// The result of a translation.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Conversion {
    /// New objects.
    pub objects: Vec<Value>,
    /// What could not be translated, each as a sentence with its object.
    pub notes: Vec<String>,
}

/// The objects that a translation needs, by kind.
struct Input<'i> {
    documents: &'i [Value],
}

impl Input<'_> {
    fn of_kind<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = Source<'a>> + 'a {
        let documents = self.documents.iter();
        let of_kind = documents.filter(move |document| document["kind"] == kind);
        of_kind.filter_map(Source::new)
    }

    /// The objects of one of Linkerd's kinds. Other meshes have kinds of the same names.
    fn of_linkerd<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = Source<'a>> + 'a {
        self.of_kind(kind).filter(|source| source.group() == LINKERD)
    }

    /// The Service with this name, if it is among the documents.
    fn service(&self, service: &ServiceKey) -> Option<Source<'_>> {
        self.of_kind("Service")
            .find(|source| source.key().as_ref() == Some(service))
    }

    /// Why the ports of `service` are unknown.
    fn why_no_ports(&self, service: &ServiceKey) -> String {
        let is_meant = |other: &Source<'_>| other.name == service.name.as_str();
        let cause = self.service_elsewhere(service.namespace.as_str(), is_meant);

        cause.map_or_else(
            || NO_PORTS.to_owned(),
            |cause| format!("its ports are unknown, because {cause}"),
        )
    }

    /// Names a fitting Service that is not in `namespace`, and the remedy.
    fn service_elsewhere(&self, namespace: &str, fits: impl Fn(&Source<'_>) -> bool) -> Option<String> {
        let found = self
            .of_kind("Service")
            .find(|service| service.namespace != namespace && fits(service))?;
        let name = found.name;

        match found.document["metadata"]["namespace"].as_str() {
            None => Some(format!(
                "the Service {name} has no namespace; pass -n {namespace}"
            )),
            Some(other) if namespace == "default" => Some(format!(
                "the Service {name} is in {other}; -n {other} puts objects without a namespace there"
            )),
            Some(_) => None,
        }
    }

    /// Whether a ServiceProfile routes the calls of a Service. Linkerd then ignores its annotations and its HTTPRoutes.
    fn has_profile(&self, service: &ServiceKey) -> bool {
        self.of_kind("ServiceProfile").any(|profile| {
            let has = |list: &str| items(&profile.spec()[list]).next().is_some();
            profile.service(profile.name).as_ref() == Some(service) && (has("routes") || has("dstOverrides"))
        })
    }

    /// The TCP ports of a Service. Empty if it is not among the documents.
    fn ports(&self, service: &ServiceKey) -> Vec<u16> {
        let found = self.service(service);
        let ports = found.and_then(|found| found.document["spec"]["ports"].as_array());
        let ports = ports.into_iter().flatten();
        let tcp = ports.filter(|port| !matches!(port["protocol"].as_str(), Some("UDP" | "SCTP")));
        tcp.filter_map(|port| u16::try_from(port["port"].as_u64()?).ok())
            .collect()
    }
}

/// One document.
#[derive(Clone, Copy)]
struct Source<'a> {
    document: &'a Value,
    kind: &'a str,
    name: &'a str,
    namespace: &'a str,
}

impl<'a> Source<'a> {
    fn new(document: &'a Value) -> Option<Self> {
        let metadata = &document["metadata"];
        Some(Self {
            document,
            kind: document["kind"].as_str()?,
            name: metadata["name"].as_str()?,
            namespace: metadata["namespace"].as_str().unwrap_or("default"),
        })
    }

    fn group(&self) -> &'a str {
        let version = self.document["apiVersion"].as_str().unwrap_or_default();
        version.split_once('/').map_or("", |(group, _)| group)
    }

    fn spec(&self) -> &'a Value {
        &self.document["spec"]
    }

    /// A note for each field of `value` that is not among those that are `read`.
    fn note_others(&self, value: &Value, read: &[&str], notes: &mut Vec<String>) {
        let names = value.as_object().into_iter().flat_map(|fields| fields.keys());
        let others = names.filter(|name| !read.contains(&name.as_str()));
        notes.extend(others.map(|name| self.note(&format!("`{name}` is left out"))));
    }

    fn key(&self) -> Option<ServiceKey> {
        ServiceKey::parse(&format!("{}/{}", self.namespace, self.name)).ok()
    }

    /// The service that `host` means in this document.
    fn service(&self, host: &str) -> Option<ServiceKey> {
        match Host::parse(host, &Namespace::parse(self.namespace).ok()?) {
            Host::Service(service) => Some(service),
            _ => None,
        }
    }

    fn note(&self, text: &str) -> String {
        format!("{} {}/{}: {text}", self.kind, self.namespace, self.name)
    }

    fn annotations(&self) -> BTreeMap<&'a str, &'a str> {
        let annotations = self.document["metadata"]["annotations"].as_object();
        let pairs = annotations.into_iter().flatten();
        pairs
            .filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)))
            .collect()
    }
}

/// Gives `namespace` to the documents that have none.
pub fn set_missing_namespaces(documents: &mut [Value], namespace: &Namespace) {
    let all = documents
        .iter_mut()
        .filter_map(|document| document.get_mut("metadata"));

    for metadata in all.filter(|metadata| metadata.is_object()) {
        if metadata["namespace"].as_str().is_none_or(str::is_empty) {
            metadata["namespace"] = namespace.as_str().into();
        }
    }
}

/// Translates all documents that need it. Services among them supply the port numbers.
#[must_use]
pub fn convert(documents: &[Value]) -> Conversion {
    let input = Input { documents };
    let mut converted = Conversion::default();
    profile::convert(&input, &mut converted);
    split::convert(&input, &mut converted);
    annotations::convert(&input, &mut converted);
    route::convert(&input, &mut converted);
    access::convert(&input, &mut converted);
    telemetry::convert(&input, &mut converted);
    note_other_kinds(documents, &mut converted.notes);
    note_mistakes(&converted.objects, &mut converted.notes);
    let mut known = BTreeSet::new();
    converted.notes.retain(|note| known.insert(note.clone()));
    converted
}

fn note_other_kinds(documents: &[Value], notes: &mut Vec<String>) {
    for document in documents {
        let version = document["apiVersion"].as_str().unwrap_or_default();
        let is_of_linkerd = version.contains("linkerd.io/") || version.contains("smi-spec.io/");
        match Source::new(document).filter(|_| is_of_linkerd) {
            Some(source) if !TRANSLATED.contains(&source.kind) => {
                notes.push(source.note("this kind is not translated"))
            }
            None if is_of_linkerd => notes.push(format!(
                "an object of {version} is left out, because it has no kind or no name"
            )),
            _ => {}
        }
    }
}

/// Notes what `tombolo check` would find in the new objects.
fn note_mistakes(objects: &[Value], notes: &mut Vec<String>) {
    let mut names = BTreeSet::new();
    for source in objects.iter().filter_map(Source::new) {
        if !names.insert((source.kind, source.namespace, source.name)) {
            notes.push(source.note("two new objects have this name; merge them by hand"));
        }
        let kind = Kind::ALL
            .into_iter()
            .find(|kind| (kind.group(), kind.as_str()) == (source.group(), source.kind));
        match kind.map(|kind| Object::read(kind, source.document.clone())) {
            Some(Ok((_, findings))) => notes.extend(
                findings
                    .all()
                    .iter()
                    .map(|finding| source.note(&finding.sentence())),
            ),
            Some(Err(error)) => notes.push(source.note(&error.to_string())),
            None => {}
        }
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The backends of `source` for calls to `parent`. `written` has the host, the port and the weight of each.
fn backends(
    source: &Source<'_>,
    parent: &ServiceKey,
    written: &[(&str, u16, &Value)],
    notes: &mut Vec<String>,
) -> Vec<Value> {
    // The first version of SMI has quantities such as `900m`, in which `1` is a thousand.
    let scale = if written.iter().any(|(.., weight)| weight.is_string()) {
        1000
    } else {
        1
    };
    let backends = written.iter().filter_map(|(host, port, weight)| {
        let weight = match weight.as_str().map(|text| (text, text.strip_suffix('m'))) {
            Some((_, Some(thousandths))) => thousandths.parse().ok(),
            Some((whole, None)) => whole
                .parse::<u64>()
                .ok()
                .and_then(|whole| whole.checked_mul(scale)),
            None => weight.as_u64().and_then(|whole| whole.checked_mul(scale)),
        };
        let Some((service, weight)) = source.service(host).zip(weight) else {
            notes.push(source.note(&format!(
                "the backend '{host}' is left out, because its name or weight cannot be read"
            )));
            return None;
        };
        let mut backend = json!({ "name": service.name.as_str(), "port": port, "weight": weight });
        if service.namespace != parent.namespace {
            backend["namespace"] = service.namespace.as_str().into();
        }
        Some(backend)
    });
    backends.collect()
}

/// An HTTPRoute for calls to one port of `service`.
fn http_route(name: &str, service: &ServiceKey, port: u16, rules: Vec<Value>) -> Value {
    json!({
        "apiVersion": "gateway.networking.k8s.io/v1",
        "kind": "HTTPRoute",
        "metadata": { "name": name, "namespace": service.namespace.as_str() },
        "spec": {
            "parentRefs": [{ "group": "", "kind": "Service", "name": service.name.as_str(), "port": port }],
            "rules": rules,
        },
    })
}

/// The name of the object for one of `ports`.
fn name_for(base: &str, port: u16, ports: &[u16]) -> String {
    match ports {
        [_] => base.to_owned(),
        _ => format!("{base}-{port}"),
    }
}

/// Go's and Linkerd's durations in the form of Gateway API, which has no decimals.
fn duration(text: &str) -> Option<String> {
    let duration = tombolo_traffic_api::duration::protobuf(text).ok()?;
    Some(match duration.subsec_millis() {
        0 => format!("{}s", duration.as_secs()),
        _ => format!("{}ms", duration.as_millis()),
    })
}

const NO_PORTS: &str =
    "its Service is not among the files, so its ports are unknown; add the Service with another -f";

#[cfg(test)]
mod tests;
