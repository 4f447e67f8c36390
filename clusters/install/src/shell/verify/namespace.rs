//! Leaves the namespace of a run as it was.

use std::time::Duration;

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};

use super::{Site, Verification};
use crate::objects::Object;
use crate::shell::error::Error;
use crate::shell::{apply, list};
use crate::verify::objects::{self, POD_LABELS};

/// The servers end within a second, and the namespace controller needs some more.
const DELETE_TIMEOUT: Duration = Duration::from_secs(60);

/// Refuses a namespace of the user in which the run could replace or delete something.
pub(super) async fn check_unused(verification: &Verification, site: &Site) -> Result<(), Error> {
    let refusal = |problem: String| Error::Refused {
        reason: format!(
            "{} {problem}; --namespace needs an unused namespace in each cluster",
            site.cluster.context()
        ),
    };

    // A user with permissions in only this namespace can read its account.
    let account = Object::named("v1", "ServiceAccount", Some(&verification.namespace), "default");
    if !apply::exists(&site.cluster, &account).await? {
        return Err(refusal(format!("has no namespace {}", verification.namespace)));
    }

    let pods = pods(verification, site, ListParams::default()).await?;
    for object in pods.into_iter().chain(verification.services(site)) {
        if apply::exists(&site.cluster, &object).await? {
            return Err(refusal(format!("has the {object}")));
        }
    }
    Ok(())
}

/// Deletes a temporary namespace, or what the run has put into one of the user.
pub(super) async fn clean(verification: &Verification, site: &Site) -> Result<(), Error> {
    let created = if verification.is_temporary {
        vec![objects::namespace(&verification.namespace, &site.member)]
    } else {
        let pods = pods(verification, site, ListParams::default().labels(POD_LABELS)).await?;
        [pods, verification.services(site)].concat()
    };

    let deletions = created
        .iter()
        .map(|object| apply::delete(&site.cluster, object, DELETE_TIMEOUT));
    let errors = join_all(deletions).await.into_iter().filter_map(Result::err);
    let worst = errors.min_by_key(|error| matches!(error, Error::Late { .. }));
    worst.map_or(Ok(()), Err)
}

async fn pods(verification: &Verification, site: &Site, selection: ListParams) -> Result<Vec<Object>, Error> {
    let namespace = verification.namespace.as_str();
    let named = |pod: Pod| Some(Object::named("v1", "Pod", Some(namespace), &pod.metadata.name?));

    let found = list::all(
        &Api::namespaced(site.cluster.client(), namespace),
        selection,
        named,
    )
    .await;
    found.map_err(|error| Error::api(format!("list the pods of {namespace}"), &error))
}
