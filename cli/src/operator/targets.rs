//! Says why a command sees no calls for the service or namespace that it names.

use std::collections::BTreeSet;

use anyhow::Result;
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_install::shell::targets::{lacks_service, why_unmeshed};

use super::counting::ClusterAccess;
use super::local::query_all;
use crate::args::GlobalOptions;

/// A sentence if none of the `clusters` has `service`.
pub(crate) async fn unknown_service(
    target: &GlobalOptions,
    clusters: &[ClusterAccess],
    service: &ServiceKey,
) -> Result<Option<String>> {
    // Only a ServiceEntry knows an outside host.
    if service.name.host().is_some() {
        return Ok(None);
    }

    for cluster in clusters {
        match cluster {
            ClusterAccess::Kubernetes(cluster, _) if lacks_service(cluster, service).await? => {}
            ClusterAccess::Kubernetes(..) => return Ok(None),
            ClusterAccess::Local { .. } => match local_services(target).await? {
                Some(known) if !known.contains(service) => break,
                _ => return Ok(None),
            },
        }
    }
    Ok(Some(format!("there is no Service or ServiceImport {service}")))
}

/// A sentence for each of the `clusters` in which `namespace` does not exist, or requests no sidecars.
pub(crate) async fn unmeshed_namespace(
    target: &GlobalOptions,
    clusters: &[ClusterAccess],
    namespace: &Namespace,
) -> Result<Vec<String>> {
    let mut reasons = Vec::new();

    for cluster in clusters {
        let ClusterAccess::Kubernetes(cluster, _) = cluster else {
            let known = local_services(target).await?;
            let is_unknown = known.is_some_and(|known| known.iter().all(|key| key.namespace != *namespace));
            reasons
                .extend(is_unknown.then(|| format!("no cluster has a service in the namespace {namespace}")));
            break;
        };
        reasons.extend(why_unmeshed(cluster, namespace).await?);
    }
    Ok(reasons)
}

/// The services of all clusters on this machine. None if an agent does not answer.
async fn local_services(target: &GlobalOptions) -> Result<Option<BTreeSet<ServiceKey>>> {
    let (observed, unreachable) = query_all(target).await?;
    let snapshots = observed.iter().map(|cluster| &cluster.snapshot);
    let keys = snapshots.flat_map(|one| {
        one.imports
            .keys()
            .chain(one.exports.keys())
            .chain(one.services.keys())
    });

    Ok(unreachable.is_empty().then(|| keys.cloned().collect()))
}
