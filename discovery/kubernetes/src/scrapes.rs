//! Finds the Services whose endpoints Prometheus may scrape. Pure.
//!
//! It takes every address in their slices as a target, also those that lead to other clusters.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::core::{ApiResource, DynamicObject, GroupVersionKind, Selector, SelectorExt};
use serde::Deserialize;

use crate::disks::Labels;

/// The kind with which the Prometheus Operator selects Services.
#[must_use]
pub fn service_monitors() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(
        "monitoring.coreos.com",
        "v1",
        "ServiceMonitor",
    ))
}

/// Whether the Service itself shows it: by an annotation such as `prometheus.io/scrape`, or by a port for metrics.
#[must_use]
pub fn invites_scrapes(service: &Service) -> bool {
    let mut annotations = service.metadata.annotations.iter().flatten();
    let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());

    annotations.any(|(name, value)| name.contains("/scrape") && value == "true")
        || ports.any(|port| port.name.as_ref().is_some_and(|name| name.contains("metrics")))
}

/// What a ServiceMonitor selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceMonitor {
    /// None means all.
    namespaces: Option<Vec<String>>,
    selector: Selector,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NamespaceSelector {
    any: bool,
    match_names: Vec<String>,
}

impl ServiceMonitor {
    /// None if its selectors are not valid. The operator ignores it then.
    #[must_use]
    pub fn read(object: &DynamicObject) -> Option<Self> {
        let spec = &object.data["spec"];
        let selector = LabelSelector::deserialize(&spec["selector"]).ok()?;
        let namespaces = Option::<NamespaceSelector>::deserialize(&spec["namespaceSelector"]).ok()?;

        let namespaces = match namespaces.unwrap_or_default() {
            NamespaceSelector { any: true, .. } => None,
            NamespaceSelector { match_names, .. } if !match_names.is_empty() => Some(match_names),
            _ => Some(vec![object.metadata.namespace.clone()?]),
        };
        Some(Self {
            namespaces,
            selector: selector.try_into().ok()?,
        })
    }

    /// Whether it selects a Service of `namespace` with `labels`.
    #[must_use]
    pub fn selects(&self, namespace: &str, labels: &Labels) -> bool {
        let is_near = |names: &Vec<String>| names.iter().any(|name| name == namespace);
        self.namespaces.as_ref().is_none_or(is_near) && self.selector.matches(labels)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_service_shows_scrapes_by_an_annotation_or_a_port() {
        let table = [
            (json!({"prometheus.io/scrape": "true"}), "http", true),
            (json!({"k8s.grafana.com/scrape": "true"}), "http", true),
            (json!({"prometheus.io/scrape": "false"}), "http", false),
            (json!({}), "http-metrics", true),
            (json!({}), "http", false),
        ];

        for (annotations, port, expected) in table {
            let service = json!({"metadata": {"annotations": annotations}, "spec": {"ports": [{"name": port, "port": 80}]}});
            assert_eq!(
                invites_scrapes(&from_value(service.clone()).unwrap()),
                expected,
                "{service}"
            );
        }
    }

    #[test]
    fn a_monitor_selects_by_namespace_and_labels() {
        let labels = Labels::from([("app".to_owned(), "web".to_owned())]);
        let of_web = json!({"matchLabels": {"app": "web"}});
        // (its namespace, its spec, whether it selects shop/web)
        let table = [
            ("shop", json!({"selector": of_web}), true),
            ("shop", json!({"selector": {}}), true),
            (
                "shop",
                json!({"selector": {"matchExpressions": [{"key": "app", "operator": "DoesNotExist"}]}}),
                false,
            ),
            ("monitoring", json!({"selector": of_web}), false),
            (
                "monitoring",
                json!({"selector": of_web, "namespaceSelector": {"any": true}}),
                true,
            ),
            (
                "monitoring",
                json!({"selector": of_web, "namespaceSelector": {"matchNames": ["shop"]}}),
                true,
            ),
            (
                "shop",
                json!({"selector": of_web, "namespaceSelector": {"matchNames": ["bank"]}}),
                false,
            ),
        ];

        for (namespace, spec, expected) in table {
            let object = from_value(json!({"metadata": {"namespace": namespace}, "spec": spec})).unwrap();
            let monitor = ServiceMonitor::read(&object).unwrap();
            assert_eq!(monitor.selects("shop", &labels), expected, "{namespace} {spec}");
        }
    }
}
