//! The objects that the edge reads.

use std::any::Any;
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use tombolo_clusterset::Namespace;
use tombolo_traffic::Kind;
use tombolo_traffic::external::is_host;
use tombolo_traffic::gateway::EGRESS_CLASS;
use tombolo_traffic_api::kinds::{self, destination_rule};
use tombolo_traffic_api::settings::Settings;
use tombolo_traffic_api::{Findings, Object};

/// The group of Gateway API.
pub const GATEWAY_API: &str = "gateway.networking.k8s.io";
/// The group of Istio's Gateway.
pub const ISTIO: &str = "networking.istio.io";
/// The group of Istio's access policies.
pub const ISTIO_SECURITY: &str = "security.istio.io";
/// The group of Tombolo's policies.
pub const MESH: &str = "mesh.tombolo.io";

/// The `gatewayClassName` of Tombolo.
pub const CLASS: &str = "tombolo";

/// The `controllerName` of Tombolo's GatewayClasses.
pub const CONTROLLER: &str = "tombolo.io/edge";

/// The kinds that the edge reads, with their groups.
const KINDS: [(&str, &str); 17] = [
    ("", "ConfigMap"),
    ("", "Namespace"),
    ("", "Secret"),
    (GATEWAY_API, "BackendTLSPolicy"),
    (GATEWAY_API, "GRPCRoute"),
    (GATEWAY_API, "Gateway"),
    (GATEWAY_API, "GatewayClass"),
    (GATEWAY_API, "HTTPRoute"),
    (GATEWAY_API, "ListenerSet"),
    (GATEWAY_API, "ReferenceGrant"),
    (GATEWAY_API, "TCPRoute"),
    (GATEWAY_API, "TLSRoute"),
    (GATEWAY_API, "UDPRoute"),
    (ISTIO, "DestinationRule"),
    (ISTIO, "Gateway"),
    (ISTIO, "ServiceEntry"),
    (ISTIO, "VirtualService"),
];

/// The policies that an edge gets together with its routes.
const POLICIES: [(&str, &str); 4] = [
    (MESH, "AccessPolicy"),
    (MESH, "TrafficPolicy"),
    (ISTIO_SECURITY, "AuthorizationPolicy"),
    (ISTIO_SECURITY, "RequestAuthentication"),
];

/// The entries of a Secret that the edge needs, each with its older name in Istio. It never gets the others.
pub(crate) const SECRET_KEYS: [[&str; 2]; 4] = [
    ["tls.crt", "cert"],
    ["tls.key", "key"],
    ["ca.crt", "cacert"],
    ["ca.crl", "crl"],
];

/// Distinguishes an object from all others.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// Empty for the core group.
    pub group: &'static str,
    /// The kind.
    pub kind: &'static str,
    /// `default` for an object of the whole cluster.
    pub namespace: Namespace,
    /// Its `metadata.name`.
    pub name: String,
}

/// An object as the user wrote it. It may contain a private key, so `Debug` shows only its name. Clones share what was computed from it.
#[derive(Clone)]
pub struct Document(Arc<Content>);

struct Content {
    name: Name,
    created_ms: u64,
    /// JSON. As a tree, a route would need ten times the memory.
    text: Box<str>,
    value: OnceLock<Value>,
    derived: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl Name {
    /// None for a kind that the edge does not read, and for an invalid namespace.
    #[must_use]
    pub fn new(group: &str, kind: &str, namespace: &str, name: &str) -> Option<Self> {
        let (group, kind) = KINDS
            .into_iter()
            .chain(POLICIES)
            .find(|known| *known == (group, kind))?;
        Some(Self {
            group,
            kind,
            namespace: Namespace::parse(namespace).ok()?,
            name: name.to_owned(),
        })
    }

    /// Whether the object has this group and kind.
    #[must_use]
    pub fn is(&self, group: &str, kind: &str) -> bool {
        (self.group, self.kind) == (group, kind)
    }

    /// Whether the object is a policy that decides about calls. Gateways are built without these.
    #[must_use]
    pub fn is_policy(&self) -> bool {
        POLICIES.contains(&(self.group, self.kind))
    }

    /// Whether the object is a route of Gateway API.
    pub(crate) fn is_route(&self) -> bool {
        self.kind.ends_with("Route")
    }
}

impl Document {
    /// Reads an object. `value` is called only for a kind that the edge reads. None for other kinds, and for objects without a valid name.
    pub fn read(api_version: &str, kind: &str, value: impl FnOnce() -> Option<Value>) -> Option<Self> {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        KINDS.contains(&(group, kind)).then_some(())?;
        let mut value = value()?;
        let of_egress = [Kind::ServiceEntry, Kind::DestinationRule];
        if let Some(kind) = of_egress.into_iter().find(|one| one.as_str() == kind) {
            let (object, findings) = Object::read(kind, value).ok()?;
            return match findings.has_problems() {
                true => Self::of_egress(&object.with_problems(findings.all())?),
                false => Self::of_egress(&object),
            };
        }
        let text = |name: &str| value["metadata"][name].as_str();
        let created = text("creationTimestamp").and_then(|time| time.parse::<jiff::Timestamp>().ok());
        let name = Name::new(group, kind, text("namespace").unwrap_or("default"), text("name")?)?;
        let labels = value["metadata"]["labels"].clone();
        let fields = value.as_object_mut()?;
        fields.retain(|field, _| ["spec", "data", "stringData", "binaryData"].contains(&field.as_str()));
        if let Some(entries) = fields.get_mut("binaryData").and_then(Value::as_object_mut) {
            entries.retain(|key, _| SECRET_KEYS.as_flattened().contains(&key.as_str()));
        }
        if kind == "Secret" {
            let maps = fields.values_mut().filter_map(Value::as_object_mut);
            maps.for_each(|entries| {
                entries.retain(|key, _| SECRET_KEYS.as_flattened().contains(&key.as_str()))
            });
        } else if matches!(kind, "Gateway" | "Namespace") {
            fields.insert("metadata".to_owned(), json!({ "labels": labels }));
        }
        let created_ms = created.map_or(0, |time| time.as_millisecond().unsigned_abs());
        Some(Self::new(name, created_ms, value.to_string()))
    }

    /// The document of a route that may name a Gateway. None for other objects.
    #[must_use]
    pub fn of_route(object: &Object) -> Option<Self> {
        let mut parents = object.spec["parentRefs"].as_array().into_iter().flatten();
        let names_gateway =
            object.spec.get("gateways").is_some() || parents.any(kinds::gateway_api::is_parent_of_others);
        names_gateway.then(|| Self::of_object(object, json!({ "spec": object.spec }).to_string()))
    }

    /// The document of a ServiceEntry that names a gateway, or of a DestinationRule that names an outside host or a Secret. None for
    /// other objects.
    #[must_use]
    pub fn of_egress(object: &Object) -> Option<Self> {
        let is_needed = match object.name.kind {
            Kind::ServiceEntry => object.egress_gateway.is_some(),
            Kind::DestinationRule => {
                let names_secret = |rule: Settings| rule.credentials().next().is_some();
                object.is_substitute()
                    || object.spec["host"].as_str().is_some_and(is_host)
                    || destination_rule::settings(object, &mut Findings::default()).is_some_and(names_secret)
            }
            _ => false,
        };
        is_needed.then(|| Self::of_object(object, object.encode()))
    }

    /// The document of a policy that can decide about a call to the edge. None for other objects.
    #[must_use]
    pub fn of_policy(object: &Object) -> Option<Self> {
        object
            .may_concern_edge()
            .then(|| Self::of_object(object, object.encode()))
    }

    /// The object of [`Self::of_policy`]. An access policy that this version cannot read denies all calls.
    pub(crate) fn policy(&self) -> Option<Object> {
        let read = self.object().map(Arc::unwrap_or_clone);
        read.or_else(|| Object::unreadable(&self.to_string()))
    }

    /// The object of [`Self::of_egress`].
    pub(crate) fn object(&self) -> Option<Arc<Object>> {
        Arc::unwrap_or_clone(self.derived(|own| Object::decode(&own.0.text, own.0.created_ms).map(Arc::new)))
    }

    fn of_object(object: &Object, text: String) -> Self {
        let name = Name {
            group: object.name.kind.group(),
            kind: object.name.kind.as_str(),
            namespace: object.name.namespace.clone(),
            name: object.name.name.to_string(),
        };
        Self::new(name, object.created_ms, text)
    }

    fn new(name: Name, created_ms: u64, text: String) -> Self {
        Self(Arc::new(Content {
            name,
            created_ms,
            text: text.into(),
            value: OnceLock::new(),
            derived: OnceLock::new(),
        }))
    }

    /// Whether it is a Gateway of one of Tombolo's classes.
    #[must_use]
    pub fn is_own_gateway(&self) -> bool {
        self.is(GATEWAY_API, "Gateway") && self.value()["spec"]["gatewayClassName"] == CLASS
            || self.is_egress_gateway()
    }

    pub(crate) fn is_egress_gateway(&self) -> bool {
        self.is(GATEWAY_API, "Gateway") && self.value()["spec"]["gatewayClassName"] == EGRESS_CLASS
    }

    /// Its name as a text that no other object has.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}/{self}", self.group)
    }

    /// Its `spec`, `data` and labels. The result stays in memory.
    #[must_use]
    pub fn value(&self) -> &Value {
        self.0.value.get_or_init(|| self.parse())
    }

    /// The same for a single use.
    pub(crate) fn parse(&self) -> Value {
        serde_json::from_str(&self.0.text).unwrap_or_default()
    }

    /// The result of `compute`, which depends only on this document. It is kept for further calls, if it is the first type that is asked for.
    pub(crate) fn derived<T: Any + Send + Sync>(&self, compute: impl Fn(&Self) -> T) -> Arc<T> {
        let kept = self.0.derived.get_or_init(|| Arc::new(compute(self)));
        let kept = Arc::clone(kept).downcast();
        kept.unwrap_or_else(|_| Arc::new(compute(self)))
    }

    /// A number that only its clones have, as long as one of them exists.
    pub(crate) fn identity(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    /// The oldest object comes first; of equally old ones, the first by name.
    pub(crate) fn age(&self) -> (u64, &Namespace, &str) {
        (self.0.created_ms, &self.namespace, &self.name)
    }

    /// The typed content of `spec`. An error is a sentence that names the object.
    pub(crate) fn spec<T: DeserializeOwned>(&self) -> Result<T, String> {
        T::deserialize(&self.value()["spec"]).map_err(|error| format!("{self}: spec cannot be read: {error}"))
    }
}

impl Deref for Document {
    type Target = Name;

    fn deref(&self) -> &Name {
        &self.0.name
    }
}

impl PartialEq for Document {
    fn eq(&self, other: &Self) -> bool {
        let own = &self.0;
        let others = &other.0;
        Arc::ptr_eq(own, others)
            || (&own.name, own.created_ms, &own.text) == (&others.name, others.created_ms, &others.text)
    }
}

impl Eq for Document {}

/// `HTTPRoute/shop/canary`.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.kind, self.namespace, self.name)
    }
}

impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.name.fmt(f)
    }
}

impl fmt::Debug for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        [self.group, self.kind, self.namespace.as_str(), &self.name].serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let [group, kind, namespace, name] = <[String; 4]>::deserialize(deserializer)?;
        Self::new(&group, &kind, &namespace, &name).ok_or_else(|| D::Error::custom("the kind is not known"))
    }
}

impl Serialize for Document {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.0.name, self.0.created_ms, &self.0.text).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (name, created_ms, text) = Deserialize::deserialize(deserializer)?;
        Ok(Self::new(name, created_ms, text))
    }
}
