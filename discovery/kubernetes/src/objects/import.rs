//! ServiceImports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition as ApiCondition, ObjectMeta};
use serde_json::{Value, json};
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_discovery::outages::Outages;
use tombolo_discovery::short_names::Claims;

use crate::api::ServiceImport;
use crate::api::multicluster::{SLICES_PRESENT, ServiceImportSpec};
use crate::api::well_known::{FIELD_MANAGER, NAME_CLAIMS, OUTAGES};
use crate::observe;

/// A ServiceImport without its status.
#[derive(Debug, Clone, PartialEq)]
pub struct OwnImport {
    /// Namespace and name.
    pub key: ServiceKey,
    /// The labels that the exporters set. Labels of other field managers are not included.
    pub labels: BTreeMap<String, String>,
    /// The annotations that the exporters set.
    pub annotations: BTreeMap<String, String>,
    /// Its spec.
    pub spec: ServiceImportSpec,
}

/// The status of a ServiceImport.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OwnImportStatus {
    /// The clusters that export the service.
    pub clusters: BTreeSet<ClusterId>,
    /// Its conditions, with their times.
    pub conditions: Vec<ApiCondition>,
    /// Whether it says that EndpointSlices exist. [`OwnImportStatus::manifest`] always does.
    pub has_slices: bool,
}

impl OwnImport {
    /// Parses an observed import. None if its name is invalid.
    #[must_use]
    pub fn read(import: &ServiceImport) -> Option<Self> {
        let meta = &import.metadata;
        let managed = ManagedFields::of(meta);
        Some(Self {
            key: observe::key("ServiceImport", meta).ok()?,
            labels: managed.managed_entries(meta.labels.as_ref(), "f:labels"),
            annotations: managed.managed_entries(meta.annotations.as_ref(), "f:annotations"),
            spec: import.spec.clone().unwrap_or_default(),
        })
    }

    /// Whether Tombolo created it and so may delete it.
    #[must_use]
    pub fn is_ours(import: &ServiceImport) -> bool {
        !ManagedFields::of(&import.metadata).fields.is_empty()
    }

    /// The clusterset IPs in its spec.
    #[must_use]
    pub fn ips(&self) -> Vec<IpAddr> {
        self.spec.ips.iter().filter_map(|ip| ip.parse().ok()).collect()
    }

    /// The claims to short names that it stores.
    #[must_use]
    pub fn claims(&self) -> Option<Claims> {
        self.annotations
            .get(NAME_CLAIMS)
            .map(|text| Claims::from_text(text))
    }

    /// The same with these claims. An exporter cannot set others.
    #[must_use]
    pub fn with_claims(mut self, claims: &Claims) -> Self {
        match claims.is_empty() {
            true => self.annotations.remove(NAME_CLAIMS),
            false => self.annotations.insert(NAME_CLAIMS.to_owned(), claims.to_text()),
        };
        self
    }

    /// The outages that it stores.
    #[must_use]
    pub fn outages(&self) -> Outages {
        self.annotations
            .get(OUTAGES)
            .map(|text| Outages::from_text(text))
            .unwrap_or_default()
    }

    /// The same with these outages. An exporter cannot set others.
    #[must_use]
    pub fn with_outages(mut self, outages: &Outages) -> Self {
        self.annotations.remove(OUTAGES);
        if !outages.is_empty() {
            self.annotations.insert(OUTAGES.to_owned(), outages.to_text());
        }
        self
    }

    /// The IP families in its spec.
    #[must_use]
    pub fn families(&self) -> Vec<IpFamily> {
        let names = self.spec.ip_families.iter();
        names.filter_map(|name| observe::family(name)).collect()
    }

    /// The manifest for a server-side apply.
    #[must_use]
    pub fn manifest(&self) -> Value {
        json!({
            "apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceImport",
            "metadata": {
                "name": self.key.name, "namespace": self.key.namespace,
                "labels": self.labels, "annotations": self.annotations,
            },
            "spec": self.spec,
        })
    }
}

impl OwnImportStatus {
    /// Parses the status of an observed import.
    #[must_use]
    pub fn read(import: &ServiceImport) -> Self {
        let Some(status) = &import.status else {
            return Self::default();
        };
        let clusters = status.clusters.iter();
        Self {
            clusters: clusters
                .filter_map(|status| ClusterId::parse(&status.cluster).ok())
                .collect(),
            conditions: status.conditions.clone(),
            has_slices: status.endpoint_slice_objects.as_deref() == Some(SLICES_PRESENT),
        }
    }

    /// The manifest for a server-side apply of the status of `key`.
    #[must_use]
    pub fn manifest(&self, key: &ServiceKey) -> Value {
        let clusters: Vec<Value> = self
            .clusters
            .iter()
            .map(|cluster| json!({"cluster": cluster}))
            .collect();
        json!({
            "apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceImport",
            "metadata": {"name": key.name, "namespace": key.namespace},
            "status": {
                "clusters": clusters, "conditions": self.conditions,
                "endpointSliceObjects": SLICES_PRESENT,
            },
        })
    }
}

/// The fields of an object that Tombolo manages (`meta/v1` FieldsV1). Only these are compared and removed.
struct ManagedFields<'a> {
    fields: Vec<&'a Value>,
}

impl<'a> ManagedFields<'a> {
    fn of(meta: &'a ObjectMeta) -> Self {
        let entries = meta.managed_fields.iter().flatten();
        let fields = entries
            .filter(|entry| entry.manager.as_deref() == Some(FIELD_MANAGER))
            .filter_map(|entry| Some(&entry.fields_v1.as_ref()?.0));
        Self {
            fields: fields.collect(),
        }
    }

    fn managed_entries(
        &self,
        map: Option<&BTreeMap<String, String>>,
        part: &str,
    ) -> BTreeMap<String, String> {
        let owns = |name: &str| {
            let field = format!("f:{name}");
            self.fields
                .iter()
                .any(|fields| !fields["f:metadata"][part][&field].is_null())
        };
        let all = map.into_iter().flatten();
        all.filter(|(name, _)| owns(name))
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::multicluster::ImportPort;

    fn import() -> OwnImport {
        OwnImport {
            key: ServiceKey::parse("shop/web").unwrap(),
            labels: BTreeMap::from([("team".to_owned(), "a".to_owned())]),
            annotations: BTreeMap::new(),
            spec: ServiceImportSpec {
                ports: vec![ImportPort {
                    port: 80,
                    ..ImportPort::default()
                }],
                ips: vec!["10.96.0.1".into()],
                import_type: "ClusterSetIP".into(),
                ip_families: vec!["IPv4".into()],
                ..ServiceImportSpec::default()
            },
        }
    }

    fn stored(managed: Value, labels: Value) -> ServiceImport {
        let mut object = import().manifest();
        object["metadata"]["labels"] = labels;
        object["metadata"]["managedFields"] = managed;
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn only_fields_managed_by_tombolo_are_compared() {
        let managed = json!([
            {"manager": "argo", "operation": "Apply", "fieldsV1": {"f:metadata": {"f:labels": {"f:theirs": {}}}}},
            {"manager": FIELD_MANAGER, "operation": "Apply", "fieldsV1": {"f:metadata": {"f:labels": {".": {}, "f:team": {}}}}},
        ]);
        let object = stored(managed, json!({"team": "a", "theirs": "x"}));
        assert_eq!(OwnImport::read(&object), Some(import()));
        assert!(OwnImport::is_ours(&object));
        let foreign = stored(
            json!([{"manager": "argo", "operation": "Apply"}]),
            json!({"team": "a"}),
        );
        assert!(!OwnImport::is_ours(&foreign));
        assert_ne!(
            OwnImport::read(&foreign),
            Some(import()),
            "Tombolo must apply it to manage its fields"
        );
    }
}
