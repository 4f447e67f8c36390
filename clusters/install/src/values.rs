//! Installation options as written by users: YAML in the format of `clusters/chart/values.yaml`, in layers.
//!
//! The defaults come from the chart's own file, so that Helm and `tombolo` share them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::cloud::Cloud;

/// The default values. Lists every option.
pub const DEFAULTS: &str = include_str!("../../chart/values.yaml");

/// Why a layer of options is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ValuesError {
    /// Invalid YAML, or not a mapping.
    #[error("{origin}: {reason}; compare it with clusters/chart/values.yaml")]
    Syntax {
        /// File name or other origin of the text.
        origin: String,
        /// The parser's error.
        reason: String,
    },
    /// An unknown key, or a value of the wrong type.
    #[error("{0}; clusters/chart/values.yaml lists every option")]
    Shape(String),
}

/// All options, in the format of the YAML file.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Values {
    pub(crate) cluster: String,
    pub(crate) network: String,
    pub(crate) region: String,
    pub(crate) zone: String,
    pub(crate) create_namespace: bool,
    pub(crate) image: String,
    pub(crate) image_pull_policy: String,
    pub(crate) image_pull_secrets: Vec<String>,
    pub(crate) replicas: u8,
    pub(crate) ip_families: Vec<String>,
    pub(crate) node_selector: BTreeMap<String, String>,
    pub(crate) tolerations: Vec<Value>,
    pub(crate) local_first: bool,
    pub(crate) node_notices: Vec<String>,
    pub(crate) denied_namespaces: Vec<String>,
    pub(crate) brokers: Vec<String>,
    pub(crate) gateway: GatewayValues,
    pub(crate) dns: DnsValues,
    pub(crate) network_policy: bool,
    pub(crate) mesh: MeshValues,
    pub(crate) resources: Resources,
    pub(crate) join: JoinValues,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct GatewayValues {
    pub(crate) service: String,
    pub(crate) protocols: Vec<String>,
    pub(crate) profile: String,
    pub(crate) drain_seconds: u32,
    pub(crate) reset_after_seconds: u32,
    pub(crate) tunnels_max: u32,
    #[serde(rename = "bufferMiB")]
    pub(crate) buffer_mib: u32,
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) load_balancer_class: String,
    pub(crate) source_ranges: Vec<String>,
    pub(crate) client_ranges: Vec<String>,
    pub(crate) node_port: u16,
    pub(crate) advertise: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct DnsValues {
    #[serde(rename = "clusterIP")]
    pub(crate) cluster_ip: String,
    pub(crate) hook: bool,
    pub(crate) internal: DnsInternalValues,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct DnsInternalValues {
    pub(crate) enabled: bool,
    pub(crate) address: String,
    pub(crate) annotations: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct MeshValues {
    pub(crate) enabled: bool,
    pub(crate) istio_kinds: bool,
    pub(crate) edge: bool,
    pub(crate) node_agent: bool,
    pub(crate) network_namespaces: String,
}

/// Resource requests of the containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Resources {
    /// The agent.
    pub agent: Requests,
    /// The gateway.
    pub gateway: Requests,
    /// The DNS server.
    pub dns: Requests,
    /// The server for sidecars.
    pub mesh: Requests,
    /// The edge controller.
    pub edge_controller: Requests,
    /// The node agent.
    pub node_agent: Requests,
    /// Default for each sidecar.
    pub sidecar: SidecarResources,
}

/// Resource requests and limits of a sidecar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SidecarResources {
    /// A quantity: `10m`.
    pub cpu: String,
    /// A quantity: `32Mi`.
    pub memory: String,
    /// A quantity, or empty for no limit.
    pub cpu_limit: String,
    /// A quantity, or empty for no limit.
    pub memory_limit: String,
}

/// Resource requests of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Requests {
    /// A quantity: `50m`.
    pub cpu: String,
    /// A quantity: `64Mi`.
    pub memory: String,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JoinValues {
    pub(crate) token: String,
    pub(crate) brokers: Vec<String>,
    pub(crate) replace: bool,
}

/// Layers of options. Later layers override earlier ones; the defaults are the first.
#[derive(Debug, Clone)]
pub struct Layers(Value);

impl Layers {
    /// The defaults, overridden by the settings for `cloud`.
    ///
    /// # Errors
    /// Never: the built-in files are valid.
    pub fn new(cloud: Option<Cloud>) -> Result<Self, ValuesError> {
        let defaults = Self(parse("clusters/chart/values.yaml", DEFAULTS)?);
        match cloud {
            Some(cloud) => defaults.over(&format!("clusters/{cloud}/values.yaml"), cloud.values()),
            None => Ok(defaults),
        }
    }

    /// Adds a layer from YAML text. `origin` is used in error messages.
    ///
    /// # Errors
    /// [`ValuesError::Syntax`].
    pub fn over(self, origin: &str, text: &str) -> Result<Self, ValuesError> {
        Ok(self.over_value(parse(origin, text)?))
    }

    /// Adds a layer. Mappings are merged, other values are replaced, and `null` removes a key.
    #[must_use]
    pub fn over_value(mut self, value: Value) -> Self {
        merge(&mut self.0, value);
        self
    }

    /// All layers merged into one YAML text, stored for the next upgrade. The join token is left out.
    ///
    /// # Errors
    /// Never: a value with string keys can always be written as YAML.
    pub fn stored_options(&self) -> Result<String, serde_saphyr::ser::Error> {
        let mut value = self.0.clone();
        if let Some(fields) = value.as_object_mut() {
            fields.remove("join");
        }
        serde_saphyr::to_string(&value)
    }

    pub(crate) fn values(self) -> Result<Values, ValuesError> {
        serde_json::from_value(self.0).map_err(|error| ValuesError::Shape(error.to_string()))
    }
}

/// The cluster id in stored options.
pub(crate) fn stored_cluster_id(stored_options: &str) -> Option<String> {
    let value = parse("", stored_options).ok()?;
    Some(value.get("cluster")?.as_str()?.to_owned())
}

/// Whether stored options include the service mesh.
pub(crate) fn stored_mesh(stored_options: &str) -> bool {
    let mesh = parse("", stored_options).map(|value| value["mesh"]["enabled"] == true);
    mesh.unwrap_or_default()
}

fn parse(origin: &str, text: &str) -> Result<Value, ValuesError> {
    let syntax = |reason: String| ValuesError::Syntax {
        origin: origin.to_owned(),
        reason,
    };
    let mut documents: Vec<Value> =
        serde_saphyr::from_multiple(text).map_err(|error| syntax(error.to_string()))?;
    // Such a document contains only comments.
    documents.retain(|document| !document.is_null());
    match documents.as_slice() {
        [] => Ok(Value::Object(Map::new())),
        [value @ Value::Object(_)] => Ok(value.clone()),
        [_] => Err(syntax("expected a mapping of keys to values".into())),
        _ => Err(syntax(
            "it has several YAML documents; remove the `---` between them, or pass each as a file of its own"
                .into(),
        )),
    }
}

/// Merges like Helm, so that a values file works the same with both.
fn merge(base: &mut Value, over: Value) {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            for (key, value) in over {
                if value.is_null() {
                    base.remove(&key);
                } else {
                    merge(base.entry(key).or_insert(Value::Null), value);
                }
            }
        }
        (base, over) => *base = over,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_one_document_with_content() {
        let one = parse("", "\u{feff}---\r\nzone: a\r\n---\r\n# the end\r\n").unwrap();
        assert_eq!(one["zone"], "a");
        let error = parse("", "zone: a\n---\nregion: b\n").unwrap_err();
        assert!(error.to_string().contains("remove the `---`"), "{error}");
    }

    #[test]
    fn built_in_values_are_valid() {
        Layers::new(None).unwrap().values().unwrap();
        for cloud in Cloud::ALL {
            Layers::new(Some(cloud)).unwrap().values().unwrap();
        }
    }

    #[test]
    fn layers_merge_like_helm() {
        let table = [
            ("a: {b: 1, c: 2}", "a: {b: 3}", "a: {b: 3, c: 2}"),
            ("a: {b: 1, c: 2}", "a: {b: null}", "a: {c: 2}"),
            ("a: [1, 2]", "a: [3]", "a: [3]"),
            ("a: 1", "a: {b: 1}", "a: {b: 1}"),
            ("a: 1", "# nothing", "a: 1"),
        ];
        for (base, over, expected) in table {
            let layers = Layers(parse("base", base).unwrap()).over("over", over).unwrap();
            assert_eq!(layers.0, parse("expected", expected).unwrap(), "{base} < {over}");
        }
    }

    #[test]
    fn stored_options_have_no_secrets_and_can_be_parsed() {
        let text = "{cluster: east, join: {token: tmb1.secret, brokers: ['192.0.2.1:7400']}}";
        let stored_options = Layers::new(Some(Cloud::Eks))
            .unwrap()
            .over("t", text)
            .unwrap()
            .stored_options()
            .unwrap();
        assert!(
            !stored_options.contains("secret") && !stored_options.contains("192.0.2.1"),
            "{stored_options}"
        );
        let values = Layers::new(None)
            .unwrap()
            .over("r", &stored_options)
            .unwrap()
            .values()
            .unwrap();
        assert_eq!(
            (
                values.cluster.as_str(),
                values.gateway.load_balancer_class.as_str()
            ),
            ("east", "service.k8s.aws/nlb")
        );
    }

    #[test]
    fn errors_name_the_option_or_file() {
        let table = [
            ("gatway: {}", "gatway"),
            ("replicas: many", "many"),
            ("- a list", "expected a mapping"),
            ("a: [", "mine.yaml"),
        ];
        for (text, expected) in table {
            let result = Layers::new(None)
                .unwrap()
                .over("mine.yaml", text)
                .and_then(Layers::values);
            let error = result.expect_err(text).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
