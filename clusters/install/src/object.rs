//! One Kubernetes object of any kind.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;
use serde_json::Value;

/// Name of most objects.
pub const NAME: &str = "tombolo";
/// Field manager of `join` and `upgrade`. Use it for `kubectl apply --server-side` of the chart too, so that
/// fields removed in a newer version are deleted.
pub const FIELD_MANAGER: &str = "tombolo-install";

/// A Kubernetes object, ready to apply.
#[derive(Debug, Clone, PartialEq)]
pub struct Object {
    /// `apiVersion`.
    pub api_version: String,
    /// `kind`.
    pub kind: String,
    /// Plural name of the resource, as used in URLs.
    pub plural: String,
    /// None for cluster-scoped objects.
    pub namespace: Option<String>,
    /// Name of the object.
    pub name: String,
    /// The complete object.
    pub value: Value,
}

impl Object {
    pub(crate) fn new<K>(object: &K) -> Self
    where
        K: k8s_openapi::Resource + k8s_openapi::Metadata<Ty = ObjectMeta> + Serialize,
    {
        let metadata = object.metadata();
        Self {
            api_version: K::API_VERSION.to_owned(),
            kind: K::KIND.to_owned(),
            plural: K::URL_PATH_SEGMENT.to_owned(),
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone().unwrap_or_default(),
            value: serde_json::to_value(object).unwrap_or_default(),
        }
    }

    /// A complete object. None if it lacks `apiVersion`, `kind` or a name.
    pub(crate) fn from_value(value: Value) -> Option<Self> {
        let text = |pointer: &str| value.pointer(pointer).and_then(Value::as_str);
        let namespace = text("/metadata/namespace");
        let name = text("/metadata/name")?;
        let named = Self::named(text("/apiVersion")?, text("/kind")?, namespace, name);
        Some(Self { value, ..named })
    }

    /// An object with only its name, for reading or deleting.
    pub(crate) fn named(api_version: &str, kind: &str, namespace: Option<&str>, name: &str) -> Self {
        let plural = match kind.strip_suffix('y') {
            Some(stem) => format!("{stem}ies"),
            None if kind.ends_with('s') => format!("{kind}es"),
            None => format!("{kind}s"),
        };
        Self {
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
            plural: plural.to_lowercase(),
            namespace: namespace.map(str::to_owned),
            name: name.to_owned(),
            value: Value::Null,
        }
    }

    /// The API group; empty for the core group.
    #[must_use]
    pub fn group(&self) -> &str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }
}

impl std::fmt::Display for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{} {namespace}/{}", self.kind, self.name),
            None => write!(f, "{} {}", self.kind, self.name),
        }
    }
}
