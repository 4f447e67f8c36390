//! The ingress gateways that Istio's Gateways select by labels. Each Gateway belongs to one, so none appears at the address of another.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::gateway::short_name;
use tombolo_traffic::name::ISTIO_ROOT_NAMESPACE;

use crate::document::{Document, ISTIO, Name};

/// The ConfigMap in Istio's namespace that names further ingress gateways.
const CONFIG_MAP: &str = "tombolo-gateways";

/// Istio's usual ingress gateway.
const USUAL_NAME: &str = "istio-ingressgateway";
const USUAL_LABELS: [(&str, &str); 2] = [("istio", "ingressgateway"), ("app", USUAL_NAME)];

/// How the labels of Istio's other gateways end. Their Gateways are not meant for clients outside.
const NOT_OF_INGRESS: [&str; 2] = ["egressgateway", "eastwestgateway"];

type Labels = BTreeMap<String, String>;

/// What takes the place of the pods that Istio's Gateways select.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ingress {
    /// Its name. Its Secrets and policies are in this namespace.
    pub name: ServiceKey,
    /// The labels by which Gateways and policies select it.
    pub labels: Labels,
    /// The settings of its pods and Service. Null: those of the class.
    pub parameters: Value,
    /// Why its entry cannot be used. It serves nothing then, because the policies for its labels might not find it.
    pub problem: Option<String>,
}

/// The usual ingress gateway, and those of the ConfigMap.
#[derive(Debug)]
pub struct Ingresses {
    /// The usual one comes first.
    pub(crate) named: Vec<Ingress>,
}

/// An entry of the ConfigMap.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    #[serde(default)]
    labels: Labels,
    #[serde(default)]
    parameters: Value,
}

impl Ingress {
    /// Whether it is `istio-system/istio-ingressgateway`.
    #[must_use]
    pub fn is_usual(&self) -> bool {
        self.name.namespace.as_str() == ISTIO_ROOT_NAMESPACE && self.name.name.as_str() == USUAL_NAME
    }

    /// Whether it has all labels of `selector`.
    #[must_use]
    pub fn has_labels(&self, selector: &Value) -> bool {
        let mut all = selector.as_object().into_iter().flatten();
        all.all(|(key, value)| self.labels.get(key).is_some_and(|own| value == own))
    }

    /// Reads an entry. `key` is `NAME` or `NAME.NAMESPACE`.
    fn read(key: &str, text: &str) -> Option<Self> {
        let (name, namespace) = key.split_once('.').unwrap_or((key, ISTIO_ROOT_NAMESPACE));
        let named = ServiceKey::parse(&format!("{namespace}/{name}"))
            .ok()
            .filter(|named| short_name(name).as_ref() == Some(&named.name));
        let entry = match named {
            Some(_) => Entry::read(text),
            None => {
                Err("its key must be NAME or NAME.NAMESPACE, with a name that a Service can have".to_owned())
            }
        };

        let mut ingress = Self::of_labels(named.or_else(|| in_root(key))?, Labels::new());
        match entry {
            Ok(entry) if entry.labels.is_empty() && !ingress.is_usual() => {
                ingress.refuse(key, "it needs `labels`")
            }
            Ok(entry) => {
                ingress.labels = entry.labels;
                ingress.parameters = entry.parameters;
            }
            Err(reason) => ingress.refuse(key, &reason),
        }

        if ingress.is_usual() {
            ingress.labels.extend(usual_labels());
        }
        Some(ingress)
    }

    fn of_labels(name: ServiceKey, labels: Labels) -> Self {
        Self {
            name,
            labels,
            parameters: Value::Null,
            problem: None,
        }
    }

    fn refuse(&mut self, key: &str, reason: &str) {
        self.problem = Some(format!(
            "the entry {} of the ConfigMap {ISTIO_ROOT_NAMESPACE}/{CONFIG_MAP} cannot be used: {reason}",
            key.escape_debug()
        ));
    }
}

impl Entry {
    fn read(text: &str) -> Result<Self, String> {
        let options = serde_saphyr::options! { with_snippet: false };
        let read = serde_saphyr::from_str_with_options::<Option<Self>>(text, options);

        read.map(Option::unwrap_or_default)
            .map_err(|error| error.to_string())
    }
}

impl Ingresses {
    /// The ConfigMap in Istio's namespace that names them.
    pub const CONFIG_MAP: &str = CONFIG_MAP;

    /// The name of the ConfigMap.
    #[must_use]
    pub fn config_map() -> Option<Name> {
        Name::new("", "ConfigMap", ISTIO_ROOT_NAMESPACE, CONFIG_MAP)
    }

    /// Reads the ConfigMap, if it is among `documents`.
    #[must_use]
    pub fn read<'d>(documents: impl IntoIterator<Item = &'d Document>) -> Self {
        let name = Self::config_map();
        let config_map = documents.into_iter().find(|one| Some(&***one) == name.as_ref());
        let entries = config_map.and_then(|found| found.value()["data"].as_object());

        let mut named: Vec<Ingress> = Vec::new();
        for (key, text) in entries.into_iter().flatten() {
            let Some(ingress) = Ingress::read(key, text.as_str().unwrap_or_default()) else {
                continue;
            };
            match named.iter_mut().find(|known| known.name == ingress.name) {
                Some(known) => known.refuse(key, "another key has the same meaning"),
                None => named.push(ingress),
            }
        }

        if !named.iter().any(Ingress::is_usual) {
            named.extend(in_root(USUAL_NAME).map(|name| Ingress::of_labels(name, usual_labels())));
        }
        named.sort_by_cached_key(|ingress| (!ingress.is_usual(), ingress.name.clone()));
        Self { named }
    }

    /// The ingress gateway that serves one of Istio's Gateways: the first named one with its labels, or else one of its own. None if it
    /// selects a gateway of another purpose.
    #[must_use]
    pub fn of(&self, gateway: &Document) -> Option<Ingress> {
        let named = self.named_of(gateway).cloned();
        named.or_else(|| self.of_selector(selector(gateway)))
    }

    /// Whether `document` is a Gateway of Istio for which the user has named no ingress gateway. In Kubernetes, it gets no pods.
    #[must_use]
    pub fn lack(&self, document: &Document) -> bool {
        document.is(ISTIO, "Gateway") && self.named_of(document).is_none()
    }

    /// Why such a Gateway is not served and what to do, as a sentence.
    #[must_use]
    pub fn advice(&self, gateway: &Document) -> String {
        let selector = selector(gateway);
        match self.of_selector(selector) {
            Some(own) => format!(
                "no edge has the labels of its selector; to give it one, add the entry `{}: 'labels: {selector}'` to \
                 the data of the ConfigMap {ISTIO_ROOT_NAMESPACE}/{CONFIG_MAP}",
                own.name.name
            ),
            None => "its selector names no ingress gateway; an egress gateway has the class tombolo-egress"
                .to_owned(),
        }
    }

    fn named_of(&self, gateway: &Document) -> Option<&Ingress> {
        self.named
            .iter()
            .find(|ingress| ingress.has_labels(selector(gateway)))
    }

    /// The ingress gateway of a selector that no entry fits. That of `istio: internal` is `istio-internal`.
    fn of_selector(&self, selector: &Value) -> Option<Ingress> {
        let labels = Labels::deserialize(selector).ok()?;
        if labels
            .values()
            .any(|value| NOT_OF_INGRESS.iter().any(|end| value.ends_with(end)))
        {
            return None;
        }

        // A name with `=` gets a hash, so that no two selectors have the same.
        let pairs: Vec<String> = labels
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        let hashed = in_root(&pairs.join(","))?;
        let plain = labels
            .first_key_value()
            .filter(|(key, _)| labels.len() == 1 && !key.contains('-'))
            .and_then(|(key, value)| in_root(&format!("{key}-{value}")))
            .filter(|plain| self.named.iter().all(|ingress| ingress.name != *plain));

        let mut ingress = Ingress::of_labels(plain.unwrap_or(hashed), labels);
        // An entry that cannot be read may be meant for this selector.
        ingress.problem = self.named.iter().find_map(|named| named.problem.clone());
        Some(ingress)
    }
}

fn selector(gateway: &Document) -> &Value {
    &gateway.value()["spec"]["selector"]
}

fn usual_labels() -> Labels {
    USUAL_LABELS
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

fn in_root(name: &str) -> Option<ServiceKey> {
    Some(ServiceKey::new(
        Namespace::parse(ISTIO_ROOT_NAMESPACE).ok()?,
        short_name(name)?,
    ))
}
