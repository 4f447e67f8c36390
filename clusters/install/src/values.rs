//! Installation options as written by users: YAML in the format of `clusters/chart/values.yaml`, in layers.
//!
//! The defaults come from the chart's own file, so that Helm and `tombolo` share them.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::platform::Platform;

/// The default values. Lists every option.
pub const DEFAULTS: &str = include_str!("../../chart/values.yaml");

/// Options whose keys the user chooses. Every other mapping is a section of options.
pub(crate) const FREE_MAPPINGS: [&str; 6] = [
    "affinity",
    "annotations",
    "labels",
    "nodeSelector",
    "podAnnotations",
    "podLabels",
];

const NO_BREAK_SPACE: char = '\u{a0}';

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
    /// YAML takes this character for a letter.
    #[error(
        "{origin}:{line}: the line has a no-break space (U+00A0), as text from a web page does; write an ordinary space"
    )]
    NoBreakSpace {
        /// File name or other origin of the text.
        origin: String,
        /// Number of the line, from 1.
        line: usize,
    },
    /// An unknown key, or a value of the wrong type.
    #[error("{0}; clusters/chart/values.yaml lists every option")]
    Shape(String),
    /// The same in the options of the brokers.
    #[error("{0}; clusters/broker-chart/values.yaml lists every option")]
    BrokerShape(String),
}

/// All options, in the format of the YAML file.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Values {
    pub(crate) cluster: String,
    #[serde(default)]
    pub(crate) network: String,
    #[serde(default)]
    pub(crate) region: String,
    #[serde(default)]
    pub(crate) zone: String,
    pub(crate) create_namespace: bool,
    pub(crate) image: String,
    pub(crate) image_pull_policy: String,
    pub(crate) image_pull_secrets: Vec<String>,
    pub(crate) replicas: Option<u8>,
    pub(crate) min_ready_seconds: u32,
    pub(crate) ip_families: Vec<String>,
    pub(crate) node_selector: BTreeMap<String, String>,
    pub(crate) tolerations: Vec<Value>,
    pub(crate) affinity: Value,
    #[serde(default)]
    pub(crate) require_spread: bool,
    #[serde(default)]
    pub(crate) priority_class_name: String,
    pub(crate) pod_labels: BTreeMap<String, String>,
    pub(crate) pod_annotations: BTreeMap<String, String>,
    pub(crate) local_first: bool,
    pub(crate) write_exports: bool,
    pub(crate) node_notices: Vec<String>,
    pub(crate) denied_namespaces: Vec<String>,
    pub(crate) brokers: Vec<String>,
    pub(crate) gateway: GatewayValues,
    pub(crate) dns: DnsValues,
    pub(crate) network_policy: bool,
    pub(crate) monitoring: Monitoring,
    pub(crate) mesh: MeshValues,
    pub(crate) resources: Resources,
    pub(crate) join: JoinValues,
}

/// The objects of the Prometheus Operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Monitoring {
    pod_monitor: bool,
    prometheus_rule: bool,
    labels: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct GatewayValues {
    pub(crate) service: String,
    pub(crate) protocols: Vec<String>,
    pub(crate) protocols_policy: bool,
    pub(crate) profile: String,
    pub(crate) stop_delay_seconds: u32,
    pub(crate) drain_seconds: u32,
    pub(crate) reset_after_seconds: u32,
    pub(crate) tunnels_max: u32,
    #[serde(rename = "bufferMiB")]
    pub(crate) buffer_mib: u32,
    pub(crate) workers: u32,
    pub(crate) annotations: BTreeMap<String, String>,
    #[serde(default)]
    pub(crate) load_balancer_class: String,
    pub(crate) source_ranges: Vec<String>,
    pub(crate) client_ranges: Vec<String>,
    pub(crate) node_port: u16,
    pub(crate) advertise: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct DnsValues {
    #[serde(rename = "clusterIP", default)]
    pub(crate) cluster_ip: String,
    pub(crate) hook: bool,
    pub(crate) upstreams: Vec<String>,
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
    pub(crate) node_mode: bool,
    pub(crate) network_namespaces: String,
}

/// Resource requests and limits of the containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Resources {
    /// The agent.
    pub agent: ContainerResources,
    /// The gateway.
    pub gateway: ContainerResources,
    /// The DNS server.
    pub dns: ContainerResources,
    /// The server for sidecars.
    pub mesh: ContainerResources,
    /// The edge controller.
    pub edge_controller: ContainerResources,
    /// The node agent.
    pub node_agent: ContainerResources,
    /// The node agent in node mode, with its proxies.
    pub node_mode: ContainerResources,
    /// Default for each sidecar.
    pub sidecar: ContainerResources,
}

/// Resource requests and limits of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ContainerResources {
    /// A quantity: `10m`.
    #[serde(deserialize_with = "crate::quantity::text")]
    pub cpu: String,
    /// A quantity: `32Mi`.
    #[serde(deserialize_with = "crate::quantity::text")]
    pub memory: String,
    /// A quantity, or empty for no limit.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[serde(deserialize_with = "crate::quantity::text")]
    pub cpu_limit: String,
    /// A quantity, or empty for no limit.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[serde(deserialize_with = "crate::quantity::text")]
    pub memory_limit: String,
}

impl ContainerResources {
    /// Those of `container`. None if it lacks a request.
    pub(crate) fn of(container: &Container) -> Option<Self> {
        let resources = container.resources.as_ref()?;
        let request = |name: &str| Some(resources.requests.as_ref()?.get(name)?.0.clone());
        let limit = |name: &str| Some(resources.limits.as_ref()?.get(name)?.0.clone());

        Some(Self {
            cpu: request("cpu")?,
            memory: request("memory")?,
            cpu_limit: limit("cpu").unwrap_or_default(),
            memory_limit: limit("memory").unwrap_or_default(),
        })
    }

    /// The field `resources` of a container.
    pub(crate) fn requirements(&self) -> ResourceRequirements {
        let quantities = |cpu: &str, memory: &str| {
            let all = [("cpu", cpu), ("memory", memory)].into_iter();
            let set: BTreeMap<_, _> = all
                .filter(|(_, amount)| !amount.is_empty())
                .map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())))
                .collect();
            (!set.is_empty()).then_some(set)
        };

        ResourceRequirements {
            requests: quantities(&self.cpu, &self.memory),
            limits: quantities(&self.cpu_limit, &self.memory_limit),
            ..ResourceRequirements::default()
        }
    }
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JoinValues {
    #[serde(default)]
    pub(crate) root: String,
    pub(crate) token: String,
    pub(crate) brokers: Vec<String>,
    pub(crate) replace: bool,
}

/// Layers of options. Later layers override earlier ones; the defaults are the first.
#[derive(Debug, Clone)]
pub struct Layers(Value);

impl Layers {
    /// The defaults, overridden by the values of `platform`.
    ///
    /// # Errors
    /// Never: the built-in files are valid.
    pub fn new(platform: Option<Platform>) -> Result<Self, ValuesError> {
        let mut defaults = Self(parse("clusters/chart/values.yaml", DEFAULTS)?);
        if platform.is_some_and(Platform::adds_nodes_on_demand) {
            defaults.0["requireSpread"] = true.into();
        }

        match platform.and_then(Platform::values) {
            Some(file) => defaults.over(file.path, file.text),
            None => Ok(defaults),
        }
    }

    /// The options that `join` has stored. A `named` platform adds the annotations that they lack. Its other values are only for
    /// new installations.
    ///
    /// # Errors
    /// If the stored options are not valid YAML.
    pub fn of_installation(stored_options: &str, named: Option<Platform>) -> Result<Self, ValuesError> {
        let annotations = Self::new(named)?.0["gateway"]["annotations"].take();
        Self::new(None)?
            .over_value(serde_json::json!({ "gateway": { "annotations": annotations } }))
            .over("ConfigMap tombolo-install", stored_options)
    }

    /// Adds a layer from YAML text. `origin` is used in error messages.
    ///
    /// # Errors
    /// [`ValuesError::Syntax`] or [`ValuesError::NoBreakSpace`].
    pub fn over(self, origin: &str, text: &str) -> Result<Self, ValuesError> {
        Ok(self.over_value(parse(origin, text)?))
    }

    /// Adds a layer. Mappings are merged, and other values are replaced. `null`, or a key without entries, empties an option.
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
            // Without the key, the next run would take the default.
            fields.entry("replicas").or_insert(Value::Null);
            fields.entry("priorityClassName").or_insert_with(|| "".into());
        }
        serde_saphyr::to_string(&value)
    }

    pub(crate) fn merged(&self) -> &Value {
        &self.0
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

pub(crate) fn parse(origin: &str, text: &str) -> Result<Value, ValuesError> {
    let parsed = parse_document(origin, text);
    if parsed
        .as_ref()
        .is_ok_and(|value| !has_no_break_space_in_a_key(value))
    {
        return parsed;
    }

    let is_affected = |line: &str| {
        let before_comment = line.split('#').next();
        before_comment.is_some_and(|text| text.contains(NO_BREAK_SPACE))
    };
    match text.lines().position(is_affected) {
        Some(at) => Err(ValuesError::NoBreakSpace {
            origin: origin.to_owned(),
            line: at + 1,
        }),
        None => parsed,
    }
}

fn has_no_break_space_in_a_key(value: &Value) -> bool {
    let mut entries = value.as_object().into_iter().flatten();
    entries.any(|(key, value)| key.contains(NO_BREAK_SPACE) || has_no_break_space_in_a_key(value))
}

fn parse_document(origin: &str, text: &str) -> Result<Value, ValuesError> {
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
                    clear(base, &key);
                } else {
                    merge(base.entry(key).or_insert(Value::Null), value);
                }
            }
        }
        (base, over) => *base = over,
    }
}

/// Removes what `key` has. A section keeps its options, because none of them was named.
fn clear(mapping: &mut Map<String, Value>, key: &str) {
    match mapping.get_mut(key) {
        Some(Value::Array(items)) => items.clear(),
        Some(Value::Object(entries)) if FREE_MAPPINGS.contains(&key) => entries.clear(),
        Some(Value::Object(_)) => {}
        _ => _ = mapping.remove(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cloud::Cloud;
    use crate::platform::tests::{EKS_AUTO_MODE, EKS_BUILT_IN, EKS_CONTROLLER};

    fn values_with(text: &str) -> Result<Values, ValuesError> {
        Layers::new(Some(EKS_CONTROLLER))?
            .over("mine.yaml", text)?
            .values()
    }

    #[test]
    fn key_without_entries_means_no_entries() {
        let values =
            values_with("gateway:\n  annotations:\n    # a: b\nnodeSelector:\nmesh:\nzone:\n").unwrap();
        assert!(values.gateway.annotations.is_empty() && values.node_selector.is_empty());
        assert!(!values.mesh.enabled && values.zone.is_empty());

        let values = values_with("deniedNamespaces:\ngateway:\n").unwrap();
        assert!(values.denied_namespaces.is_empty());
        assert!(
            !values.gateway.annotations.is_empty(),
            "a section keeps its options"
        );
    }

    #[test]
    fn emptied_options_stay_empty_in_the_next_run() {
        let layers = Layers::new(None).unwrap();
        let first = layers.over("t", "replicas: null\ndeniedNamespaces:\n").unwrap();

        let layers = Layers::new(None).unwrap();
        let next = layers.over("stored", &first.stored_options().unwrap()).unwrap();

        let values = next.values().unwrap();
        assert_eq!((values.replicas, values.denied_namespaces), (None, Vec::new()));
    }

    #[test]
    fn no_break_space_is_named_where_it_does_harm() {
        let table = [
            ("zone: a\ncluster:\u{a0}east\nregion: b\n", Some(2)),
            ("cluster:\u{a0}east\n", Some(1)),
            ("# a\u{a0}b\ngateway:\n\u{a0}\u{a0}profile: wan\n", Some(3)),
            ("zone: a # b\u{a0}c\n", None),
            ("gateway: {annotations: {note: 'a\u{a0}b'}}\n", None),
        ];
        for (text, expected) in table {
            let line = match values_with(text) {
                Ok(_) => None,
                Err(ValuesError::NoBreakSpace { line, .. }) => Some(line),
                Err(other) => panic!("{text}: {other}"),
            };
            assert_eq!(line, expected, "{text}");
        }
    }

    #[test]
    fn existing_installation_gets_no_new_default_of_its_platform() {
        let stored = "{gateway: {protocols: [UDP, TCP], annotations: {mine: 'yes'}}}";
        let layers = Layers::of_installation(stored, Some(EKS_AUTO_MODE)).unwrap();

        let values = layers.values().unwrap();
        assert_eq!(values.gateway.protocols, ["UDP", "TCP"]);
        assert_eq!(
            (values.min_ready_seconds, values.gateway.stop_delay_seconds),
            (0, 7)
        );
        assert!(values.gateway.annotations.len() > 1, "`--cloud` adds annotations");
    }

    /// The options of a schema or of a file with values, as paths.
    fn option_paths(section: &Value, children: fn(&Value) -> &Value) -> Vec<String> {
        let entries = children(section).as_object().into_iter().flatten();
        let of_entry = |(key, value): (&String, &Value)| {
            let inner = option_paths(value, children).into_iter();
            let inner = inner.filter(|_| !FREE_MAPPINGS.contains(&key.as_str()));
            let mut paths: Vec<String> = inner.map(|path| format!("{key}.{path}")).collect();
            paths.push(key.clone());
            paths
        };

        let mut paths: Vec<String> = entries.flat_map(of_entry).collect();
        paths.sort();
        paths
    }

    #[test]
    fn schema_of_the_chart_has_every_option() {
        let mut schema: Value = serde_json::from_str(include_str!("../../chart/values.schema.json")).unwrap();
        for of_a_parent_chart in ["global", "enabled"] {
            schema["properties"]
                .as_object_mut()
                .unwrap()
                .remove(of_a_parent_chart);
        }

        let of_container = schema["definitions"]["resources"].take();
        let containers = schema["properties"]["resources"]["properties"].as_object_mut();
        for container in containers.unwrap().values_mut() {
            container.clone_from(&of_container);
        }

        assert_eq!(
            option_paths(&schema, |schema| &schema["properties"]),
            option_paths(&parse("defaults", DEFAULTS).unwrap(), |values| values)
        );
    }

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
        let clouds = Cloud::ALL.map(Platform::from);
        for platform in clouds.into_iter().chain([EKS_BUILT_IN, EKS_AUTO_MODE]) {
            Layers::new(Some(platform)).unwrap().values().unwrap();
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
        let stored_options = Layers::new(Some(EKS_CONTROLLER))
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
