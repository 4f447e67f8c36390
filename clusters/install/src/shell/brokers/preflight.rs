//! What `install broker` does before it creates anything: the checks, and the removal of an attempt that has never run.

use k8s_openapi::api::storage::v1::CSIDriver;
use kube::api::{Api, ListParams};

use super::{DELETE_TIMEOUT, installed};
use crate::brokers::{self, BrokerOptions, Installed, Storage, checks};
use crate::objects::Object;
use crate::platform::Platform;
use crate::preflight::{Finding, Verdict, verdict};
use crate::shell::cluster::Cluster;
use crate::shell::error::{Error, reason};
use crate::shell::progress::Progress;
use crate::shell::{apply, list, load_balancer};

/// Checks the cluster. If no broker has run, also deletes the objects of an earlier attempt that cannot be changed to `options`.
/// Returns what is installed afterwards.
///
/// # Errors
/// [`Error::Refused`] if a check fails; nothing is changed in this case.
pub async fn preflight(
    cluster: &Cluster,
    platform: Platform,
    options: &BrokerOptions,
    existing: Installed,
    progress: &mut dyn Progress,
) -> Result<Installed, Error> {
    let storage = async || storage(cluster).await.map_err(|error| reason(&error));
    let needed = usize::from(options.count).saturating_sub(existing.started_ids().len());

    let mut findings = match existing.has_run() {
        true => checks::of_running_group(platform, options),
        false => checks::of_new_group(platform, &storage().await, options),
    };
    if existing.has_run() && needed > 0 {
        findings.push(checks::of_disks(platform, &storage().await, options, needed));
    }
    let secrets = missing_pull_secret(cluster, options).await?;
    findings.extend(secrets.map(|finding| finding.tolerated_if(existing.has_run())));

    progress.checked(&findings);
    if verdict(&findings) == Verdict::Fail {
        return Err(Error::Refused {
            reason: "the brokers cannot be installed, because checks failed; nothing changed".to_owned(),
        });
    }

    if existing.has_run() {
        return Ok(existing);
    }

    delete_what_cannot_change(cluster, options, &existing, progress).await?;
    installed(cluster, options.namespace.as_str()).await
}

/// Without it, the first pod would fail only after all load balancers exist.
async fn missing_pull_secret(cluster: &Cluster, options: &BrokerOptions) -> Result<Option<Finding>, Error> {
    let namespace = options.namespace.as_str();

    for name in &options.pod_settings.pull_secrets {
        let secret = Object::named("v1", "Secret", Some(namespace), name);
        if !apply::exists(cluster, &secret).await? {
            return Ok(Some(Finding::fail(
                "pull-secret",
                format!("{secret} does not exist"),
                format!(
                    "create the namespace, then run `kubectl -n {namespace} create secret docker-registry {name} …`"
                ),
            )));
        }
    }
    Ok(None)
}

async fn storage(cluster: &Cluster) -> Result<Storage, kube::Error> {
    let name = |driver: CSIDriver| driver.metadata.name;
    let drivers = list::all(&Api::all(cluster.client()), ListParams::default(), name).await?;

    Ok(Storage {
        classes: list::all(&Api::all(cluster.client()), ListParams::default(), Some).await?,
        drivers: drivers.into_iter().collect(),
        volumes: list::all(&Api::all(cluster.client()), ListParams::default(), Some).await?,
    })
}

async fn delete_what_cannot_change(
    cluster: &Cluster,
    options: &BrokerOptions,
    existing: &Installed,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    let workloads = existing.with_other_disk(options);
    let workloads = workloads.flat_map(|id| brokers::workload_names(options.namespace.as_str(), id));
    for object in workloads.collect::<Vec<_>>() {
        if let Some(change) = apply::delete(cluster, &object, DELETE_TIMEOUT).await? {
            progress.object(&object, change);
        }
    }

    let ids = Vec::from_iter(existing.installed_ids());
    for object in brokers::shared(options, &ids) {
        load_balancer::delete_if_kind_changes(cluster, &object, false, progress).await?;
    }
    Ok(())
}
