//! The CRDs of the MCS API, which other tools install too. An installer must not replace newer ones: the API server would drop the
//! fields that only they have. The labels that upstream sets give their version.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::objects::{FIELD_MANAGER, crds};
use crate::versions::Release;

/// Label with the release of the MCS API, for example `v0.5.2`.
const RELEASE: &str = "multicluster.x-k8s.io/release-version";
/// Label with the revision of the CRD. It starts at 0 with each release.
const REVISION: &str = "multicluster.x-k8s.io/crd-schema-revision";

/// A CRD in the cluster that is newer than the one that this build installs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewerDefinition {
    /// Name of the CRD.
    pub name: String,
    /// Its release, and that of this build.
    pub releases: [String; 2],
}

/// The CRDs among `found` that are newer than those of this build.
#[must_use]
pub fn newer<'a>(found: impl IntoIterator<Item = &'a ObjectMeta>) -> Vec<NewerDefinition> {
    let own = crds();
    let mut all = Vec::new();
    for found in found {
        let Some(own) = own
            .iter()
            .find(|own| found.name.as_deref() == Some(own.name.as_str()))
        else {
            continue;
        };
        let own_label = |label: &str| own.value["metadata"]["labels"][label].as_str();
        let found_label = |label: &str| found.labels.as_ref()?.get(label).map(String::as_str);
        let versions = (version(found_label), version(own_label));
        if let (Some(theirs), Some(ours)) = versions
            && theirs > ours
        {
            let text = |label: Option<&str>| label.unwrap_or_default().to_owned();
            all.push(NewerDefinition {
                name: own.name.clone(),
                releases: [text(found_label(RELEASE)), text(own_label(RELEASE))],
            });
        }
    }
    all
}

/// A field manager of the CRD other than Tombolo and the API server.
pub(crate) fn foreign_owner(crd: &CustomResourceDefinition) -> Option<String> {
    let managers = crd.metadata.managed_fields.as_ref()?;
    let mut names = managers
        .iter()
        .filter(|entry| entry.subresource.is_none())
        .filter_map(|entry| entry.manager.clone());
    names.find(|name| name != FIELD_MANAGER && name != "kube-apiserver")
}

/// Release and revision. None without a valid release.
fn version<'a>(label: impl Fn(&str) -> Option<&'a str>) -> Option<(Release, u64)> {
    let release = Release::parse(label(RELEASE)?.trim_start_matches('v'))?;
    let revision = label(REVISION).and_then(|revision| revision.parse().ok());
    Some((release, revision.unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_newer_definitions_are_reported() {
        let own = crds()
            .iter()
            .find_map(|crd| {
                crd.value["metadata"]["labels"][RELEASE]
                    .as_str()
                    .map(str::to_owned)
            })
            .unwrap();
        let table = [
            (json!({RELEASE: own, REVISION: "0"}), false),
            (json!({RELEASE: own, REVISION: "1"}), true),
            (json!({RELEASE: own}), false),
            (json!({RELEASE: "v0.5.0", REVISION: "7"}), false),
            (json!({RELEASE: "v0.10.0", REVISION: "0"}), true),
            (json!({RELEASE: "v1.0.0-rc.1"}), true),
            (json!({RELEASE: "newest"}), false),
            (json!({}), false),
        ];
        for (labels, expected) in table {
            let found = json!({"name": "serviceimports.multicluster.x-k8s.io", "labels": labels});
            let found: ObjectMeta = serde_json::from_value(found).unwrap();
            assert_eq!(newer([&found]).len(), usize::from(expected), "{labels}");
        }
        let other = json!({"name": "others.example.org", "labels": {RELEASE: "v9.0.0"}});
        let other: ObjectMeta = serde_json::from_value(other).unwrap();
        assert_eq!(newer([&other]), []);
    }
}
