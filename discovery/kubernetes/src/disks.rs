//! Finds the pods and workloads that keep data on a disk of their own cluster. Pure.
//!
//! A call to such a pod must not fail over by default, because the other cluster has another disk.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodSpec, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The labels of a pod, or the selector of a Service.
pub type Labels = BTreeMap<String, String>;

/// A pod, or a workload that describes its pods also while it has none.
pub trait MayHaveDisk {
    /// The labels of its pods, if these mount a writable claim.
    fn labels_with_disk(&self) -> Option<Labels>;
}

impl MayHaveDisk for Pod {
    fn labels_with_disk(&self) -> Option<Labels> {
        let spec = self.spec.as_ref()?;
        // The pod of a backup or a migration often has the labels of its application. It runs once, and serves no calls.
        let runs_once = matches!(spec.restart_policy.as_deref(), Some("Never" | "OnFailure"));

        (!runs_once && mounts_writable_claim(spec, &[])).then(|| labels_of(Some(&self.metadata)))
    }
}

impl MayHaveDisk for Deployment {
    fn labels_with_disk(&self) -> Option<Labels> {
        of_template(&self.spec.as_ref()?.template, &[])
    }
}

impl MayHaveDisk for StatefulSet {
    fn labels_with_disk(&self) -> Option<Labels> {
        let spec = self.spec.as_ref()?;
        of_template(
            &spec.template,
            spec.volume_claim_templates.as_deref().unwrap_or_default(),
        )
    }
}

/// Whether a Service with `selector` has the pods with `labels`.
#[must_use]
pub fn selects(selector: &Labels, labels: &Labels) -> bool {
    !selector.is_empty()
        && selector
            .iter()
            .all(|(name, value)| labels.get(name) == Some(value))
}

fn of_template(template: &PodTemplateSpec, claims: &[PersistentVolumeClaim]) -> Option<Labels> {
    mounts_writable_claim(template.spec.as_ref()?, claims).then(|| labels_of(template.metadata.as_ref()))
}

fn labels_of(metadata: Option<&ObjectMeta>) -> Labels {
    metadata
        .and_then(|metadata| metadata.labels.clone())
        .unwrap_or_default()
}

/// A StatefulSet adds a volume for each of its `claims`. An ephemeral volume does not count, because it ends with its pod.
fn mounts_writable_claim(pod: &PodSpec, claims: &[PersistentVolumeClaim]) -> bool {
    let volumes = pod.volumes.iter().flatten();
    let volumes = volumes.filter(|volume| {
        let claim = volume.persistent_volume_claim.as_ref();
        claim.is_some_and(|claim| claim.read_only != Some(true))
    });
    let of_set = claims.iter().filter_map(|claim| claim.metadata.name.as_ref());
    let writable: Vec<&String> = volumes.map(|volume| &volume.name).chain(of_set).collect();

    pod.containers
        .iter()
        .chain(pod.init_containers.iter().flatten())
        .any(|container| {
            let mounts = container.volume_mounts.iter().flatten();
            let mounts = mounts
                .filter(|mount| mount.read_only != Some(true))
                .map(|mount| &mount.name);
            let devices = container
                .volume_devices
                .iter()
                .flatten()
                .map(|device| &device.name);

            mounts.chain(devices).any(|name| writable.contains(&name))
        })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_claim_that_a_container_can_write_is_a_disk() {
        let claim = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
        let mount = json!({"name": "app", "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
        let table = [
            (claim.clone(), mount.clone(), true),
            (
                claim.clone(),
                json!({"name": "app", "volumeDevices": [{"name": "data", "devicePath": "/dev/data"}]}),
                true,
            ),
            (
                claim.clone(),
                json!({"name": "app", "volumeMounts": [{"name": "data", "mountPath": "/data", "readOnly": true}]}),
                false,
            ),
            (claim, json!({"name": "app"}), false),
            (
                json!({"name": "data", "persistentVolumeClaim": {"claimName": "data", "readOnly": true}}),
                mount.clone(),
                false,
            ),
            (json!({"name": "data", "ephemeral": {}}), mount.clone(), false),
            (json!({"name": "data", "emptyDir": {}}), mount, false),
        ];

        for (volume, container, expected) in table {
            let pod = json!({"metadata": {}, "spec": {"volumes": [volume], "containers": [container]}});
            let found = from_value::<Pod>(pod.clone()).unwrap().labels_with_disk();
            assert_eq!(found.is_some(), expected, "{pod}");
        }
    }

    #[test]
    fn the_claim_of_a_job_does_not_count() {
        let has_disk = |restart_policy| {
            let spec = json!({
                "restartPolicy": restart_policy,
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
                "containers": [{"name": "app", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
            });
            let pod: Pod = from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            pod.labels_with_disk().is_some()
        };

        assert_eq!(
            ["Always", "OnFailure", "Never"].map(has_disk),
            [true, false, false]
        );
    }

    #[test]
    fn a_stateful_set_names_the_pods_of_its_claim_templates() {
        let container = json!({"name": "app", "volumeMounts": [{"name": "home", "mountPath": "/home"}]});
        let template =
            json!({"metadata": {"labels": {"app": "ci", "tier": "a"}}, "spec": {"containers": [container]}});
        let spec = json!({"selector": {}, "template": template, "volumeClaimTemplates": [{"metadata": {"name": "home"}}]});
        let set: StatefulSet = from_value(json!({"metadata": {}, "spec": spec})).unwrap();

        let labels = set.labels_with_disk().unwrap();
        let has = |selector| selects(&from_value(selector).unwrap(), &labels);
        assert_eq!(
            [json!({"app": "ci"}), json!({"app": "web"}), json!({})].map(has),
            [true, false, false]
        );
    }
}
