//! Finds the Services for which the label for failover means something else after an upgrade from the previous release. Pure.

use tombolo_clusterset::model::policy::{FAILOVER_ANNOTATION, FAILOVER_CLUSTERSET};

use crate::application::Service;
use crate::preflight::Finding;

/// The name of the check in a report.
pub(crate) const CHECK: &str = "changed-exports";

/// A warning if the label has let `service` fail over, and now leaves it local because of its disk.
pub(crate) fn change(service: &Service) -> Option<Finding> {
    if !(service.manifest.is_in_labelled_namespace && service.manifest.is_held_by_disk()) {
        return None;
    }

    let export = match (&service.export, service.other_exporters) {
        (None, _) => "",
        (Some(_), 0) => ". Its export stays, because it is the only one",
        (Some(_), _) => {
            ". If the label has created its export, that is withdrawn once another cluster has ready pods for it"
        }
    };
    Some(Finding::warn(
        CHECK,
        format!(
            "the pods of {} write to a disk, so its own name no longer fails over{export}",
            service.key()
        ),
        format!(
            "if the disk is only a cache, annotate the Service with {FAILOVER_ANNOTATION}={FAILOVER_CLUSTERSET} first"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::{Value, from_value, json};
    use tombolo_kubernetes::observe;

    use super::*;

    fn message(port: &str, annotations: &Value, has_disk: bool, other_exporters: usize) -> Option<String> {
        let metadata = json!({"name": "ci", "namespace": "tools", "annotations": annotations});
        let service = json!({"metadata": metadata, "spec": {"ports": [{"name": port, "port": 80}]}});
        let export = json!({"metadata": metadata, "spec": {}});

        let mut manifest = observe::service(&from_value(service).unwrap()).unwrap();
        manifest.is_in_labelled_namespace = true;
        manifest.has_disk = has_disk;
        let service = Service {
            manifest,
            export: Some(observe::export(&from_value(export).unwrap()).unwrap().0),
            is_published: true,
            served_ports: BTreeSet::new(),
            other_exporters,
        };
        change(&service).map(|finding| format!("{finding:?}"))
    }

    #[test]
    fn only_a_service_that_the_label_has_exported_with_its_disk_changes() {
        let none = json!({});
        assert!(message("http", &none, true, 1).unwrap().contains("is withdrawn"));
        assert!(
            message("http", &none, true, 0)
                .unwrap()
                .contains("Its export stays")
        );

        assert_eq!(message("http", &none, false, 1), None);
        assert_eq!(message("redis", &none, true, 1), None);
        assert_eq!(
            message("http", &json!({"tombolo.io/failover": "clusterset"}), true, 1),
            None
        );
    }
}
