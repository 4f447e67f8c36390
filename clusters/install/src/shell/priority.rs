//! Tombolo's own PriorityClasses. Accounts of releases before 0.5 may not write them, and must still be able to
//! upgrade and to leave.

use super::cluster::Cluster;
use super::error::{Error, is_forbidden};
use super::{apply, survey};
use crate::objects::{NAME, priority_class_name};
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

/// Whether Tombolo has created the class of a member, and the user may delete it.
pub(super) async fn can_be_deleted(cluster: &Cluster) -> Result<bool, Error> {
    let class = priority_class_name();

    match apply::api(cluster.client(), &class).get_opt(&class.name).await {
        Ok(Some(found)) if !apply::is_foreign(&class, &found) => {
            is_allowed(cluster, NAME, &["list", "watch", "delete"]).await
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
