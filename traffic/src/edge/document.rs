//! The objects that the edge reads.

use std::fmt;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tombolo_clusterset::Namespace;

use crate::kinds;
use crate::object::Object;

pub(super) const GATEWAY_API: &str = "gateway.networking.k8s.io";
pub(super) const ISTIO: &str = "networking.istio.io";

/// The `gatewayClassName` of Tombolo.
pub(super) const CLASS: &str = "tombolo";

/// The kinds that only the edge reads, with their groups.
const KINDS: [(&str, &str); 10] = [
    ("", "Namespace"),
    ("", "Secret"),
    (GATEWAY_API, "BackendTLSPolicy"),
    (GATEWAY_API, "Gateway"),
    (GATEWAY_API, "ListenerSet"),
    (GATEWAY_API, "ReferenceGrant"),
    (GATEWAY_API, "TCPRoute"),
    (GATEWAY_API, "TLSRoute"),
    (GATEWAY_API, "UDPRoute"),
    (ISTIO, "Gateway"),
];

/// An object as the user wrote it. It may contain a private key, so `Debug` shows only its name.
#[derive(Clone, PartialEq, Eq)]
pub struct Document {
    pub(super) group: &'static str,
    pub(super) kind: &'static str,
    pub(super) namespace: Namespace,
    pub(super) name: String,
    created_ms: u64,
    pub(super) value: Value,
}

impl Document {
    /// Reads an object of a kind that only the edge needs. `value` is called only for such a kind. None for other kinds, and for objects
    /// without a valid name.
    pub fn read(api_version: &str, kind: &str, value: impl FnOnce() -> Option<Value>) -> Option<Self> {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        let (group, kind) = KINDS.into_iter().find(|known| *known == (group, kind))?;
        let value = value()?;
        let text = |name: &str| value["metadata"][name].as_str();
        let created = text("creationTimestamp").and_then(|time| time.parse::<jiff::Timestamp>().ok());
        Some(Self {
            group,
            kind,
            namespace: Namespace::parse(text("namespace").unwrap_or("default")).ok()?,
            name: text("name")?.to_owned(),
            created_ms: created.map_or(0, |time| time.as_millisecond().unsigned_abs()),
            value,
        })
    }

    /// The document of a route that may name a Gateway. None for other objects.
    #[must_use]
    pub fn of_route(object: &Object) -> Option<Self> {
        let mut parents = object.spec["parentRefs"].as_array().into_iter().flatten();
        let names_gateway =
            object.spec.get("gateways").is_some() || parents.any(kinds::gateway_api::is_parent_of_others);
        names_gateway.then(|| Self {
            group: object.name.kind.group(),
            kind: object.name.kind.as_str(),
            namespace: object.name.namespace.clone(),
            name: object.name.name.to_string(),
            created_ms: object.created_ms,
            value: json!({ "spec": object.spec }),
        })
    }

    /// Whether it is a Gateway of Tombolo's class.
    #[must_use]
    pub fn is_own_gateway(&self) -> bool {
        self.is(GATEWAY_API, "Gateway") && self.value["spec"]["gatewayClassName"] == CLASS
    }

    /// Distinguishes it from all other objects.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}/{self}", self.group)
    }

    pub(super) fn is(&self, group: &str, kind: &str) -> bool {
        (self.group, self.kind) == (group, kind)
    }

    /// The oldest object comes first; of equally old ones, the first by name.
    pub(super) fn age(&self) -> (u64, &Namespace, &str) {
        (self.created_ms, &self.namespace, &self.name)
    }

    /// The typed content of `spec`. An error is a sentence that names the object.
    pub(super) fn spec<T: DeserializeOwned>(&self) -> Result<T, String> {
        T::deserialize(&self.value["spec"]).map_err(|error| format!("{self}: spec cannot be read: {error}"))
    }
}

/// Whether a route has no effect on sidecars, because it names only gateways.
#[must_use]
pub fn is_only_for_gateways(object: &Object) -> bool {
    kinds::only_for_others(object.name.kind, &object.spec).is_some()
}

/// `HTTPRoute/shop/canary`.
impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.kind, self.namespace, self.name)
    }
}

impl fmt::Debug for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
