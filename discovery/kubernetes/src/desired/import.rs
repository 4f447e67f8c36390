//! The desired ServiceImport.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition as ApiCondition;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::model::name::LABEL_MAX;
use tombolo_clusterset::{Import, Label, ServicePort, ServiceType};
use tombolo_discovery::platform::ImportState;

use crate::api::multicluster::{ClientIpConfig, ImportPort, ServiceImportSpec, SessionAffinityConfig};
use crate::objects::{OwnImport, OwnImportStatus, with_transition_times};

/// Longest prefix of a label or annotation (RFC 1123 subdomain).
const SUBDOMAIN_MAX: usize = 253;

/// The ServiceImport for `import`. `ips` are its clusterset IPs; a headless import has none. `ipFamilies` follows their
/// order.
#[must_use]
pub fn import(import: &Import, ips: &[IpAddr]) -> OwnImport {
    let spec = &import.spec;
    let headless = spec.service_type == ServiceType::Headless;
    let of_ips: Vec<IpFamily> = ips.iter().map(|ip| IpFamily::of(*ip)).collect();
    let families = if headless { &spec.ip_families } else { &of_ips };
    let client_ip = spec.session_affinity == SessionAffinity::ClientIp;
    let seconds = spec
        .session_affinity_timeout_seconds
        .and_then(|seconds| i32::try_from(seconds).ok());
    OwnImport {
        key: import.key.clone(),
        labels: valid_entries(&spec.labels, is_label_value),
        annotations: valid_entries(&spec.annotations, |_| true),
        spec: ServiceImportSpec {
            ports: spec.ports.iter().map(port).collect(),
            ips: ips
                .iter()
                .filter(|_| !headless)
                .map(ToString::to_string)
                .collect(),
            import_type: spec.service_type.as_str().to_owned(),
            session_affinity: Some(if client_ip { "ClientIP" } else { "None" }.to_owned()),
            session_affinity_config: seconds
                .filter(|_| client_ip)
                .map(|seconds| SessionAffinityConfig {
                    client_ip: Some(ClientIpConfig {
                        timeout_seconds: Some(seconds),
                    }),
                }),
            ip_families: families.iter().map(|family| family.as_str().to_owned()).collect(),
            internal_traffic_policy: non_empty(&spec.internal_traffic_policy),
            traffic_distribution: non_empty(&spec.traffic_distribution),
        },
    }
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// Why some `exportedLabels` and `exportedAnnotations` are missing on the imports: one sentence for each.
#[must_use]
pub fn ignored_entries(
    labels: &BTreeMap<String, String>,
    annotations: &BTreeMap<String, String>,
) -> Vec<String> {
    let label = |(name, value): (&String, &String)| match (is_qualified_name(name), is_label_value(value)) {
        (true, true) => None,
        (false, _) => Some(format!(
            "imports do not get the label '{name}': the name is not a valid label name"
        )),
        (true, false) => Some(format!(
            "imports do not get the label {name}: its value '{value}' is not a valid label value; use at most {LABEL_MAX} letters, digits, '-', '_' and '.'"
        )),
    };
    let annotation = |name: &String| {
        (!is_qualified_name(name)).then(|| {
            format!("imports do not get the annotation '{name}': the name is not a valid annotation name")
        })
    };
    let labels = labels.iter().filter_map(label);
    labels.chain(annotations.keys().filter_map(annotation)).collect()
}

/// Drops labels and annotations that the API server would reject. One invalid label must not block the whole import.
fn valid_entries(
    map: &BTreeMap<String, String>,
    is_value: impl Fn(&str) -> bool,
) -> BTreeMap<String, String> {
    map.iter()
        .filter(|(name, value)| is_qualified_name(name) && is_value(value))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// The exporter's `appProtocol` if it is a qualified name, else empty. The API server rejects other values.
pub(super) fn app_protocol(text: &str) -> String {
    if is_qualified_name(text) {
        text.to_owned()
    } else {
        String::new()
    }
}

/// `[prefix/]name`, the prefix a DNS subdomain (`apimachinery` validation IsQualifiedName).
fn is_qualified_name(text: &str) -> bool {
    let (prefix, name) = match text.split_once('/') {
        Some((prefix, name)) => (Some(prefix), name),
        None => (None, text),
    };
    let is_subdomain = |prefix: &str| {
        let is_part = |part: &str| Label::parse(part).is_ok();
        prefix.len() <= SUBDOMAIN_MAX && prefix.split('.').all(is_part)
    };
    prefix.is_none_or(is_subdomain) && !name.is_empty() && is_label_value(name)
}

/// Valid label value: empty, or at most 63 letters, digits, `-`, `_` and `.`, with a letter or digit at both ends.
fn is_label_value(text: &str) -> bool {
    let ends = [text.chars().next(), text.chars().next_back()];
    let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    text.len() <= LABEL_MAX
        && text.chars().all(allowed)
        && ends.into_iter().flatten().all(|c| c.is_ascii_alphanumeric())
}

fn port(port: &ServicePort) -> ImportPort {
    ImportPort {
        name: non_empty(&port.name),
        protocol: Some(port.protocol.as_str().to_owned()),
        app_protocol: non_empty(&port.app_protocol),
        port: i32::from(port.port),
    }
}

/// The desired status. A condition whose status is unchanged keeps its time from `observed`.
#[must_use]
pub fn status(state: &ImportState, observed: &[ApiCondition], now: jiff::Timestamp) -> OwnImportStatus {
    OwnImportStatus {
        clusters: state.import.clusters.keys().cloned().collect(),
        conditions: with_transition_times(&state.conditions, observed, now),
        has_slices: true,
    }
}
