//! Finds out whether sidecars can capture connections in a cluster. Every error becomes a warning.

use std::time::Duration;

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod};
use kube::api::{Api, ListParams};
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::error::{Error, reason};
use super::pods::{run_pod, unique_suffix};
use super::{apply, list};
use crate::capture_probe::{self, COMPONENT, NAMESPACE_PREFIX, Nodes, Sample};
use crate::options::InstallOptions;
use crate::preflight::Finding;
use crate::preflight::capture::{self, CILIUM_CONFIG};

/// Time limit for a pod, including the image pull.
const POD_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the controller manager may take to give a new namespace its ServiceAccount `default`. Pods are refused until then.
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause before such a pod is created again.
const ACCOUNT_PAUSE: Duration = Duration::from_millis(500);

/// A warning if Cilium's settings keep routes from applying, or if they cannot be read.
pub async fn cilium(cluster: &Cluster) -> Option<Finding> {
    let (namespace, name) = CILIUM_CONFIG;
    match Api::<ConfigMap>::namespaced(cluster.client(), namespace)
        .get_opt(name)
        .await
    {
        Ok(config) => capture::cilium(&config?.data?),
        Err(error) => Some(Finding::warn(
            "capture",
            format!(
                "Cilium's socket load balancing was not checked: {}",
                reason(&error)
            ),
            "if the cluster uses Cilium, check that `socketLB.hostNamespaceOnly` is true",
        )),
    }
}

/// Runs the probe on the samples of `nodes`, in a temporary namespace.
pub(super) async fn probe(cluster: &Cluster, options: &InstallOptions, nodes: &Nodes) -> Vec<Finding> {
    let mut findings = Vec::from_iter(nodes.has_fargate.then(capture::on_fargate));
    if nodes.samples.is_empty() {
        findings.push(capture::not_checked("no node is ready for the probe"));
        return findings;
    }
    let namespace = format!("{NAMESPACE_PREFIX}{}", unique_suffix());
    if let Err(error) = apply::apply(cluster, &capture_probe::namespace(&namespace), false).await {
        findings.push(capture::not_checked(&error.to_string()));
        return findings;
    }
    let probes = nodes.samples.iter().enumerate();
    let probes = probes.map(|(number, sample)| on_node(cluster, options, &namespace, number, sample));
    findings.extend(join_all(probes).await);
    if let Err(error) = remove_namespaces(cluster).await {
        findings.push(capture::not_removed(&namespace, &error.to_string()));
    }
    findings
}

async fn on_node(
    cluster: &Cluster,
    options: &InstallOptions,
    namespace: &str,
    number: usize,
    sample: &Sample,
) -> Finding {
    let failure = match capture_probe::pod(options, namespace, &format!("probe-{number}"), &sample.node) {
        Ok(pod) => match run(cluster, &pod).await {
            Ok(()) => None,
            Err(Error::Stuck { why, .. }) => Some(why),
            Err(Error::Forbidden { reason, .. }) => Some(reason),
            Err(error) => Some(error.to_string()),
        },
        Err(error) => Some(error.to_string()),
    };
    capture::on_node(sample, failure.as_deref())
}

async fn run(cluster: &Cluster, pod: &Pod) -> Result<(), Error> {
    let deadline = Instant::now() + ACCOUNT_TIMEOUT;
    loop {
        match run_pod(cluster, pod, POD_TIMEOUT).await {
            Err(Error::Forbidden { reason, .. })
                if reason.contains("error looking up service account") && Instant::now() < deadline =>
            {
                sleep(ACCOUNT_PAUSE).await;
            }
            ended => return ended.map(drop),
        }
    }
}

/// Deletes the namespace of this probe, and those that interrupted commands have left.
async fn remove_namespaces(cluster: &Cluster) -> Result<(), Error> {
    let selected = ListParams::default().labels(&format!("app.kubernetes.io/component={COMPONENT}"));
    let read = |namespace: Namespace| {
        let is_deleted = namespace.metadata.deletion_timestamp.is_some();
        namespace
            .metadata
            .name
            .filter(|name| name.starts_with(NAMESPACE_PREFIX) && !is_deleted)
    };
    let names = list::all(&Api::<Namespace>::all(cluster.client()), selected, read).await;
    for name in names.map_err(|error| Error::api("list the namespaces", &error))? {
        apply::delete_without_waiting(cluster, &capture_probe::namespace(&name)).await?;
    }
    Ok(())
}
