//! Reads the applications in the clusters of `--context`.

use std::collections::BTreeSet;

use anyhow::Result;
use futures_util::future::join_all;
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_install::application::Application;
use tombolo_install::shell::applications::{applications, pods_without_proxy};
use tombolo_install::shell::cluster::Cluster;

use super::view::View;
use crate::args::Clusters;

/// An application, and its pods whose calls no proxy moves. Those are listed only if it has opted in to failover.
pub(crate) type WithCallers = (Application, Vec<String>);

/// Each context with its applications, or with the one in `namespace`.
pub(crate) async fn in_contexts(
    args: &Clusters,
    namespace: Option<&Namespace>,
) -> Vec<(String, Result<Vec<Application>>)> {
    let read = async |context: &str| -> Result<Vec<Application>> {
        let cluster = Cluster::connect(context, args.kubeconfig.as_deref()).await?;
        Ok(applications(&cluster, namespace).await?)
    };
    let mut all = join_all(
        args.contexts
            .iter()
            .map(async |context| (context.clone(), read(context).await)),
    )
    .await;

    let found = all.iter().flat_map(|(_, found)| found.iter().flatten());
    let labelled = BTreeSet::from_iter(
        found
            .filter(|one| one.is_labelled())
            .map(|one| one.namespace.clone()),
    );
    for application in all.iter_mut().flat_map(|(_, found)| found.iter_mut().flatten()) {
        application.is_labelled_elsewhere = labelled.contains(&application.namespace);
    }
    all
}

/// The applications of the member `id`. None if no context that answers names it.
pub(crate) async fn of_member(
    view: &View,
    args: &Clusters,
    id: &ClusterId,
    namespace: Option<&Namespace>,
) -> Option<Result<Vec<WithCallers>>> {
    let mut answering = args.clone();
    answering
        .contexts
        .retain(|context| view.unreachable.iter().all(|(name, _)| name != context));
    let mut found = in_contexts(&answering, namespace)
        .await
        .into_iter()
        .zip(&view.observed);
    let ((context, applications), _) = found.find(|(_, observed)| observed.cluster == *id)?;

    let read = async {
        let cluster = Cluster::connect(&context, args.kubeconfig.as_deref()).await?;
        let mut all = Vec::new();
        for application in applications? {
            let mut pods = Vec::new();
            if application.has_opted_in() {
                pods = pods_without_proxy(&cluster, &application.namespace).await?;
            }
            all.push((application, pods));
        }
        Ok(all)
    };
    Some(read.await)
}
