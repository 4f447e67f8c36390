//! Policy objects as users write them: Gateway API, Istio, and Tombolo's own kind.

mod key_sources;

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use tombolo_clusterset::ServiceKey;
use tombolo_traffic::egress::GatewayName;
use tombolo_traffic::{Kind, ObjectName};

/// Largest object in JSON, bytes. The API server accepts 1.5 MiB; a route with the most rules that Gateway API allows takes less than
/// this.
pub const OBJECT_BYTES_MAX: usize = 512 * 1024;

/// A policy object whose fields were checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// Its kind, namespace and name.
    pub name: ObjectName,
    /// When it was created, milliseconds since the Unix epoch. 0 if unknown.
    pub created_ms: u64,
    /// Its annotations.
    pub annotations: BTreeMap<String, String>,
    /// The content of `spec`, without empty fields.
    pub spec: Value,
    /// Set for an invalid object: the paths of its invalid fields. The agent notes them, because the API
    /// server can have dropped these fields.
    pub problems: Option<Vec<String>>,
    /// The JSON Web Key Sets that the agent has fetched, by their URL.
    pub keys: BTreeMap<String, String>,
    /// The egress gateway that the labels of a ServiceEntry name.
    pub egress_gateway: Option<GatewayName>,
    /// Whether only Istio's waypoint labels name that gateway.
    pub has_waypoint: bool,
}

impl Object {
    pub(crate) fn new(name: ObjectName, spec: Value) -> Self {
        Self {
            name,
            created_ms: 0,
            annotations: BTreeMap::new(),
            spec,
            problems: None,
            keys: BTreeMap::new(),
            egress_gateway: None,
            has_waypoint: false,
        }
    }

    /// The Service of the gateway, if this is a ServiceEntry that names one only with Istio's labels.
    #[must_use]
    pub fn waypoint(&self) -> Option<ServiceKey> {
        self.egress_gateway
            .as_ref()
            .filter(|_| self.has_waypoint)?
            .service()
    }

    /// Whether the object takes the place of a DestinationRule, a VirtualService, a ServiceEntry or a PeerAuthentication with a problem. It
    /// then refuses the calls that could lose their TLS or avoid their gateway.
    #[must_use]
    pub fn is_substitute(&self) -> bool {
        self.name.kind.has_substitute() && self.problems.is_some()
    }

    /// Whether the object takes the place of a TrafficPolicy with a problem. It then has only the valid rate limits.
    #[must_use]
    pub fn is_reduced_to_rate_limits(&self) -> bool {
        self.name.kind == Kind::TrafficPolicy && self.problems.is_some()
    }

    /// The labels by which the object selects endpoints: those of subsets, and of the selector of a PeerAuthentication.
    pub fn subset_labels(&self) -> impl Iterator<Item = &str> {
        let selector = self
            .spec
            .pointer("/selector/matchLabels")
            .and_then(Value::as_object);
        let subsets = self.spec.get("subsets").and_then(Value::as_array);
        let labels = subsets
            .into_iter()
            .flatten()
            .filter_map(|subset| subset.get("labels")?.as_object());
        labels.chain(selector).flat_map(Map::keys).map(String::as_str)
    }
}

/// Removes empty fields. Kubernetes treats a field without a value as one that is not set.
pub(crate) fn remove_empty(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            let kept = std::mem::take(fields)
                .into_iter()
                .filter(|(_, value)| !value.is_null());
            *fields = kept
                .map(|(name, mut value)| {
                    remove_empty(&mut value);
                    (name, value)
                })
                .collect::<Map<_, _>>();
        }
        Value::Array(items) => items.iter_mut().for_each(remove_empty),
        _ => {}
    }
}
