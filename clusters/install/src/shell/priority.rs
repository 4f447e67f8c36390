//! Tombolo's own PriorityClasses. The permission to write them is optional, so an account without it can still
//! join, upgrade and leave.

use tombolo_clusterset::mesh::node_mode::OBJECT_NAME;

use super::cluster::Cluster;
use super::error::{Error, is_forbidden};
use super::{apply, survey};
use crate::objects::{Object, priority_class};
use crate::permissions::{AccessReview, PRIORITY_CLASS};
use crate::preflight::Finding;

/// Removes `class` if it is Tombolo's `own`, and the user may not write that. Returns a warning then.
pub(super) async fn remove_if_forbidden(
    cluster: &Cluster,
    class: &mut Option<String>,
    own: &'static str,
) -> Result<Option<Finding>, Error> {
    if class.as_deref() != Some(own) || is_allowed(cluster, own, &["get", "create", "patch"]).await? {
        return Ok(None);
    }

    *class = None;
    Ok(Some(Finding::warn(
        "priority",
        format!(
            "not allowed to write PriorityClass {own}, so the pods get no priority, and applications can preempt them"
        ),
        "get this permission and run the command again, or set priorityClassName to a class that exists",
    )))
}

/// The class of the node agents, if it can be deleted.
pub(super) async fn of_node_mode(cluster: &Cluster) -> Result<Option<Object>, Error> {
    Ok(can_be_deleted(cluster, OBJECT_NAME)
        .await?
        .then(|| priority_class(OBJECT_NAME)))
}

/// Whether Tombolo has created the class with this `name`, and the user may delete it.
pub(super) async fn can_be_deleted(cluster: &Cluster, name: &'static str) -> Result<bool, Error> {
    let class = priority_class(name);

    match apply::api(cluster.client(), &class).get_opt(&class.name).await {
        Ok(Some(found)) if !apply::is_foreign(&class, &found) => {
            is_allowed(cluster, name, &["list", "watch", "delete"]).await
        }
        Err(error) if !is_forbidden(&error) => Err(Error::api(format!("read {class}"), &error)),
        _ => Ok(false),
    }
}

async fn is_allowed(cluster: &Cluster, name: &'static str, verbs: &[&str]) -> Result<bool, Error> {
    let reviews = PRIORITY_CLASS
        .access_reviews()
        .filter(|review| verbs.contains(&review.verb))
        .map(|review| AccessReview {
            name: Some(name),
            ..review
        })
        .collect();

    Ok(survey::missing(cluster, "", reviews).await?.is_empty())
}
