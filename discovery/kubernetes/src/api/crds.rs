//! The CustomResourceDefinitions, generated from the Rust types. `clusters/crds/` contains the output of [`all`].
//!
//! They match upstream's `config/crd`: the same versions, names, columns and validation. Upstream has no CEL rules, so these
//! have none.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, CustomResourceDefinitionVersion, CustomResourceValidation,
};
use kube::CustomResourceExt;
use tombolo_traffic::Kind;

use super::about::ClusterPropertyDefinition;
use super::multicluster::{ServiceExportDefinition, ServiceImportDefinition};
use super::policies;

/// The `mcs-api` release that these definitions match. Installers read it from upstream's label.
const MCS_API_RELEASE: &str = "v0.5.2";

/// The older version, which is still served. Cluster DNS servers such as CoreDNS watch it.
const OLDER_VERSION: &str = "v1alpha1";

/// All definitions that a member cluster needs, each with its file name in `clusters/crds/`.
#[must_use]
pub fn all() -> Vec<(&'static str, CustomResourceDefinition)> {
    vec![
        (
            "serviceexports.multicluster.x-k8s.io.yaml",
            of_mcs_api(ServiceExportDefinition::crd()),
        ),
        (
            "serviceimports.multicluster.x-k8s.io.yaml",
            of_mcs_api(ServiceImportDefinition::crd()),
        ),
        (
            "clusterproperties.about.k8s.io.yaml",
            both_versions(ClusterPropertyDefinition::crd()),
        ),
        policies::definition(Kind::TrafficPolicy),
        policies::definition(Kind::AccessPolicy),
        policies::definition(Kind::TelemetryPolicy),
    ]
}

/// The content of one file in `clusters/crds/`.
///
/// # Errors
/// If it cannot be written as YAML.
pub fn yaml(definition: &CustomResourceDefinition) -> Result<String, serde_saphyr::ser::Error> {
    let text = serde_saphyr::to_string(definition)?;
    Ok(format!(
        "# Written by `cargo run -p tombolo-kubernetes --example crds`; change the types, not this file.\n{text}"
    ))
}

fn of_mcs_api(definition: CustomResourceDefinition) -> CustomResourceDefinition {
    let mut definition = both_versions(definition);
    let labels = definition.metadata.labels.get_or_insert_default();
    for (label, value) in [("release-version", MCS_API_RELEASE), ("crd-schema-revision", "0")] {
        labels.insert(format!("multicluster.x-k8s.io/{label}"), value.to_owned());
    }
    definition
}

/// Serves [`OLDER_VERSION`] in addition to the stored version. Both have the same schema, so no conversion is needed.
fn both_versions(mut definition: CustomResourceDefinition) -> CustomResourceDefinition {
    let stored = definition
        .spec
        .versions
        .into_iter()
        .map(|version| CustomResourceDefinitionVersion {
            schema: version.schema.map(as_upstream),
            ..version
        });
    definition.spec.versions = stored
        .flat_map(|stored| {
            let older = CustomResourceDefinitionVersion {
                name: OLDER_VERSION.to_owned(),
                storage: false,
                ..stored.clone()
            };
            [older, stored]
        })
        .collect();
    definition
}

/// Matches upstream: no property of an object is required, and none is nullable.
fn as_upstream(mut validation: CustomResourceValidation) -> CustomResourceValidation {
    if let Some(schema) = &mut validation.open_api_v3_schema {
        schema.required = None;
        schema.title = None;
        for part in schema.properties.iter_mut().flat_map(|parts| parts.values_mut()) {
            part.nullable = None;
        }
    }
    validation
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn crd_files_match_the_types() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../clusters/crds");
        for (file, definition) in all() {
            let content = std::fs::read_to_string(directory.join(file)).unwrap_or_default();
            assert!(
                content == yaml(&definition).unwrap(),
                "clusters/crds/{file} does not match the types; run `cargo run -p tombolo-kubernetes --example crds`"
            );
        }
    }

    #[test]
    fn both_versions_are_served_and_the_newer_is_stored() {
        for (file, definition) in all().into_iter().filter(|(file, _)| !file.contains("mesh")) {
            let versions: Vec<_> = definition
                .spec
                .versions
                .iter()
                .map(|version| (version.name.as_str(), version.served, version.storage))
                .collect();
            assert_eq!(
                versions,
                [("v1alpha1", true, false), ("v1beta1", true, true)],
                "{file}"
            );
        }
    }
}
