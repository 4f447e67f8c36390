//! Parts that HTTPRoute and GRPCRoute share.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tombolo_clusterset::{Namespace, ServiceKey, ServiceName};
use tombolo_traffic::hosts::Host;
use tombolo_traffic::model::{
    Backend, BackendKind, HeaderChanges, Mirror, RetriedMethods, Retry, RetryOn, Share,
};
use tombolo_traffic::request::HeaderMatch;

use super::Parent;
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::{Field, Shape, applied, before, declare_fields, ignored, refused};

/// The group of our own kinds. A backend of kind `Subset` in it is a part of a service.
pub(crate) const OWN_GROUP: &str = "mesh.tombolo.io";

/// Stands for the name of a backend of an unknown kind, which need not be valid for a service.
const UNKNOWN_BACKEND: &str = "unknown";

/// The group of ServiceImport.
const MCS_GROUP: &str = "multicluster.x-k8s.io";

pub(crate) const HOSTNAMES: Field = ignored(
    "hostnames",
    "only an ingress gateway uses it; for a Service as parent, match the header Host instead",
);

pub(crate) const DEFAULT_GATEWAYS: Field =
    ignored("useDefaultGateways", "it is for the controllers of Gateways");

const OF_RULE: &str = "a backend can only change headers; use a filter of the rule";

pub(crate) const EXTERNAL_AUTH: Field = refused("externalAuth", "use an AccessPolicy with `action: Ask`");

pub(crate) const EXTENSION_REF: Field = refused(
    "extensionRef",
    "only the rules of an ingress gateway can name an AccessPolicy here",
);

pub(crate) const SESSION_PERSISTENCE: Field = refused(
    "sessionPersistence",
    "use a TrafficPolicy with `loadBalancing.hashOn.cookie`",
);

declare_fields! {
    pub(crate) struct ParentRef {
        #[serde(default = "gateway_group")]
        group: String,
        #[serde(default = "gateway_kind")]
        kind: String,
        namespace: Option<String> = Shape::Name,
        name: String = Shape::Name,
        section_name: Option<String> = Shape::Name,
        port: Option<u16>,
    }
}

fn gateway_group() -> String {
    "gateway.networking.k8s.io".to_owned()
}

fn gateway_kind() -> String {
    "Gateway".to_owned()
}

declare_fields! {
    pub(crate) struct BackendRef {
        #[serde(default)]
        group: String,
        #[serde(default = "service_kind")]
        kind: String,
        namespace: Option<String> = Shape::Name,
        name: String = Shape::Name,
        port: Option<u16>,
        #[serde(default = "one")]
        weight: u32,
        #[serde(default)]
        filters: Vec<BackendFilter>,
    }
}

fn service_kind() -> String {
    "Service".to_owned()
}

fn one() -> u32 {
    1
}

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct BackendFilter {
        + applied("type", Shape::Word(&["RequestHeaderModifier", "ResponseHeaderModifier"])),
        request_header_modifier: Changes,
        response_header_modifier: Changes,
        + refused("requestMirror", OF_RULE),
        + refused("requestRedirect", OF_RULE),
        + refused("urlRewrite", OF_RULE),
        + refused("cors", OF_RULE),
        + EXTERNAL_AUTH,
        + EXTENSION_REF,
    }

    #[derive(Default)]
    #[serde(default)]
    pub(crate) struct Changes {
        set: Vec<Pair>,
        add: Vec<Pair>,
        remove: Vec<String>,
    }

    struct Pair {
        name: String = Shape::Name,
        value: String,
    }

    pub(crate) struct MirrorFilter {
        backend_ref: BackendRef = Shape::One(before("weight", BackendRef::FIELDS)),
        percent: Option<u32>,
        fraction: Option<Fraction>,
    }

    struct Fraction {
        numerator: u32,
        #[serde(default = "hundred")]
        denominator: u32,
    }
}

fn hundred() -> u32 {
    100
}

declare_fields! {
    pub(crate) struct HeaderCondition {
        #[serde(default)]
        pub(crate) kind as "type": Option<String> = Shape::Word(&["Exact", "RegularExpression"]),
        pub(crate) name: String = Shape::Name,
        #[serde(default)]
        pub(crate) value: String,
    }
}

impl Changes {
    /// Adds the changes to `changes`. Headers that concern the connection cannot be changed.
    pub(crate) fn add_to(self, changes: &mut HeaderChanges, path: &str, findings: &mut Findings) {
        let pair = |pair: Pair| (Arc::from(pair.name), Arc::from(pair.value));
        let set = self.set.into_iter().map(pair).collect::<Vec<_>>();
        let add = self.add.into_iter().map(pair).collect::<Vec<_>>();
        let remove = self.remove.into_iter().map(Arc::from).collect::<Vec<_>>();
        check_headers(&set, &add, &remove, path, findings);
        changes.set.reserve_exact(set.len());
        changes.set.extend(set);
        changes.add.extend(add);
        changes.remove.extend(remove);
    }
}

/// Checks the names and values of changed headers.
pub(crate) fn check_headers(
    set: &[(Arc<str>, Arc<str>)],
    add: &[(Arc<str>, Arc<str>)],
    remove: &[Arc<str>],
    path: &str,
    findings: &mut Findings,
) {
    /// Headers that describe the message or its connection (RFC 9110 §7.6.1).
    const OF_CONNECTION: [&str; 5] = [
        "connection",
        "content-length",
        "transfer-encoding",
        "upgrade",
        "te",
    ];
    let names = set.iter().chain(add).map(|(name, _)| name).chain(remove);
    for name in names {
        if !is_header_name(name) {
            findings.problem(
                path,
                format!("names the header '{name}', which is not a valid name"),
            );
        } else if OF_CONNECTION.iter().any(|of| name.eq_ignore_ascii_case(of)) {
            findings.problem(
                path,
                format!("changes the header {name}, which belongs to the connection"),
            );
        }
    }
    for (name, value) in set.iter().chain(add) {
        if value
            .bytes()
            .any(|byte| byte < 0x20 && byte != b'\t' || byte == 0x7f)
        {
            findings.problem(path, format!("sets {name} to a value with control characters"));
        }
    }
}

/// Whether `name` is a token (RFC 9110 §5.1).
fn is_header_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
}

/// Whether an item of `parentRefs` belongs to another controller, as a Gateway does.
pub fn is_parent_of_others(parent: &Value) -> bool {
    ParentRef::deserialize(parent).is_ok_and(|parent| parent.is_of_others())
}

/// The services whose calls a route concerns.
pub(crate) fn parents(refs: Vec<ParentRef>, object: &Object, findings: &mut Findings) -> Vec<Parent> {
    if refs.is_empty() {
        findings.warning(
            "spec.parentRefs",
            "is empty, so the route has no effect; name the Service whose calls the route concerns",
        );
    }
    let own = refs
        .into_iter()
        .enumerate()
        .filter(|(_, parent)| !parent.is_of_others());
    own.filter_map(|(at, parent)| parent.parent(at, object, findings))
        .collect()
}

impl ParentRef {
    fn is_of_others(&self) -> bool {
        let is_own_kind = ["Service", "ServiceImport"]
            .iter()
            .any(|kind| self.kind.eq_ignore_ascii_case(kind));
        self.kind == "Gateway" || !is_own_kind && !matches!(self.group.as_str(), "" | "core" | MCS_GROUP)
    }

    fn parent(self, position: usize, object: &Object, findings: &mut Findings) -> Option<Parent> {
        let path = format!("spec.parentRefs[{position}]");
        let is_import = match (self.group.as_str(), self.kind.as_str()) {
            ("" | "core", "Service") => Ok(false),
            (MCS_GROUP, "ServiceImport") => Ok(true),
            (_, "Service") => Err("needs `group: \"\"` to name a Service".to_owned()),
            (_, "ServiceImport") => Err(format!("needs `group: {MCS_GROUP}` to name a ServiceImport")),
            (_, kind) => Err(format!("is a {kind}; use a Service or a ServiceImport")),
        };
        if self.port == Some(0) {
            findings.warning(&format!("{path}.port"), "is 0, so the route concerns no call");
        }
        let is_import = is_import.map_err(|error| findings.problem(&path, error));
        let service = service(self.namespace.as_deref(), &self.name, object);
        Some(Parent {
            host: Host::Service(service.map_err(|error| findings.problem(&path, error)).ok()?),
            is_import: is_import.ok()?,
            port: self.port,
            port_name: self.section_name.map(Into::into),
            position,
        })
    }
}

fn service(namespace: Option<&str>, name: &str, object: &Object) -> Result<ServiceKey, String> {
    let namespace = match namespace {
        Some(namespace) => {
            Namespace::parse(namespace).map_err(|error| format!("has an invalid namespace: {error}"))?
        }
        None => object.name.namespace.clone(),
    };
    let name = ServiceName::parse(name).map_err(|error| format!("has an invalid name: {error}"))?;
    Ok(ServiceKey::new(namespace, name))
}

impl BackendRef {
    /// The backend. A reference that cannot be used stays in the list, because its share of the requests fails.
    pub(crate) fn backend(self, object: &Object, path: &str, findings: &mut Findings) -> Option<Backend> {
        let mut kind = BackendKind::Service;
        let (name, subset) = match (self.group.as_str(), self.kind.as_str()) {
            ("" | "core", "Service") => {
                if self.port.is_none() {
                    findings.problem(path, "has no `port`, which a Service needs");
                }
                (self.name.as_str(), None)
            }
            (MCS_GROUP, "ServiceImport") => {
                kind = BackendKind::Import;
                (self.name.as_str(), None)
            }
            (OWN_GROUP, "Subset") => match self.name.split_once('/') {
                Some((name, subset)) if !subset.is_empty() => (name, Some(Arc::from(subset))),
                _ => {
                    findings.problem(
                        path,
                        "must have a `name` of the form SERVICE/SUBSET, such as checkout/v2",
                    );
                    return None;
                }
            },
            (group, other) => {
                let text = format!(
                    "is a {other} of group '{group}', so its requests fail; use a Service, a ServiceImport of {MCS_GROUP} or a Subset of {OWN_GROUP}"
                );
                findings.warning(path, text);
                kind = BackendKind::Unknown;
                (UNKNOWN_BACKEND, None)
            }
        };
        let service = service(self.namespace.as_deref(), name, object);
        let service = service.map_err(|error| findings.problem(path, error)).ok()?;
        let mut request = HeaderChanges::default();
        let mut response = HeaderChanges::default();
        for (at, filter) in self.filters.into_iter().enumerate() {
            let path = format!("{path}.filters[{at}]");
            filter
                .request_header_modifier
                .add_to(&mut request, &path, findings);
            filter
                .response_header_modifier
                .add_to(&mut response, &path, findings);
        }
        Some(Backend {
            kind,
            port: self.port,
            subset,
            weight: self.weight,
            request,
            response,
            ..Backend::of_service(service)
        })
    }
}

impl MirrorFilter {
    pub(crate) fn mirror(self, object: &Object, path: &str, findings: &mut Findings) -> Option<Mirror> {
        let share = match (self.percent, self.fraction) {
            (Some(_), Some(_)) => Err("has `percent` and `fraction`; use one of them".to_owned()),
            (Some(percent), None) => Share::of_percent(percent.into()),
            (None, Some(Fraction { denominator: 0, .. })) => Err("has the denominator 0".to_owned()),
            (None, Some(fraction)) => {
                Share::of_percent(100.0 * f64::from(fraction.numerator) / f64::from(fraction.denominator))
            }
            (None, None) => Ok(Share::ALL),
        };
        let backend = self
            .backend_ref
            .backend(object, &format!("{path}.backendRef"), findings)?;
        let share = share.map_err(|error| findings.problem(path, error)).ok()?;
        (backend.kind != BackendKind::Unknown).then_some(Mirror { backend, share })
    }
}

/// The conditions on headers in the match at `path`. Of a header that is named twice, only the first condition counts.
pub(crate) fn header_matches(
    conditions: Vec<HeaderCondition>,
    path: &str,
    findings: &mut Findings,
) -> Vec<HeaderMatch> {
    let mut matches: Vec<HeaderMatch> = Vec::new();
    for (at, condition) in conditions.into_iter().enumerate() {
        let path = format!("{path}.headers[{at}]");
        let name = condition.name.to_ascii_lowercase();
        if !is_header_name(name.strip_prefix(':').unwrap_or(&name)) {
            findings.warning(
                &path,
                format!("names the header '{name}', which no request can have"),
            );
        }
        match super::text_match(condition.kind.as_deref(), &condition.value) {
            Err(error) => findings.problem(&path, error),
            Ok(_) if matches.iter().any(|known| *known.name == name) => {
                findings.warning(
                    &path,
                    format!("has no effect, because an earlier condition names {name}"),
                );
            }
            Ok(value) => matches.push(HeaderMatch {
                name: name.into(),
                value,
                inverted: false,
                is_each_line: false,
            }),
        }
    }
    matches
}

/// Pause before the first retry where a route sets none: Envoy's default.
pub(crate) const BACKOFF: Duration = Duration::from_millis(25);

/// The longest pause is ten times the first one, as in Envoy.
pub(crate) const BACKOFF_GROWTH: u32 = 10;

const GRPC_UNAVAILABLE: u16 = 14;

/// The retries of Gateway API: after these codes and gRPC's `UNAVAILABLE`, and for idempotent methods also after resets and timeouts.
/// `backoff` is the shortest pause.
pub(crate) fn retry(codes: Vec<u16>, attempts: u32, backoff: Option<Duration>) -> Retry {
    let backoff = backoff.unwrap_or(BACKOFF);
    Retry {
        attempts,
        on: RetryOn {
            codes: codes.into_iter().map(|code| code..=code).collect(),
            grpc: [GRPC_UNAVAILABLE].into(),
            reset: true,
            timeout: true,
            methods: RetriedMethods::Idempotent,
        },
        backoff,
        backoff_min: backoff,
        backoff_max: backoff * BACKOFF_GROWTH,
    }
}
