//! Finds the objects for the Prometheus Operator, for deleting.

use kube::ResourceExt;

use super::apply;
use super::cluster::Cluster;
use super::error::{Error, is_absent, is_forbidden};
use crate::objects::{FIELD_MANAGER, NAME, Object};

const OBJECTS: [(&str, &str); 3] = [
    ("PodMonitor", NAME),
    ("PodMonitor", "tombolo-sidecars"),
    ("PrometheusRule", NAME),
];

/// Those that `join` or `upgrade` has written. Users may have their own with the same names.
pub(super) async fn installed_objects(cluster: &Cluster, namespace: &str) -> Result<Vec<Object>, Error> {
    let mut installed = Vec::new();

    for (kind, name) in OBJECTS {
        let object = Object::named("monitoring.coreos.com/v1", kind, Some(namespace), name);
        let found = match apply::api(cluster.client(), &object).get(name).await {
            Ok(found) => found,
            // Only users of the option need the kinds, and the permission for them.
            Err(error) if is_absent(&error) || is_forbidden(&error) => continue,
            Err(error) => return Err(Error::api(format!("read {object}"), &error)),
        };

        let is_ours = found
            .managed_fields()
            .iter()
            .any(|fields| fields.manager.as_deref() == Some(FIELD_MANAGER));
        installed.extend(is_ours.then_some(object));
    }
    Ok(installed)
}
