//! Ties the identity to one Kubernetes cluster, by the UID of `kube-system`. A back-up that is restored in another cluster has the
//! Secret too, and would take the member's calls.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, Client, ResourceExt};
use tokio::time::{Instant, timeout};
use tombolo_daemon::seam::Seams;
use tombolo_discovery::Config;
use tombolo_discovery::shell::known_brokers::{COPY_REPORT_INTERVAL, report_waiting_copy};

use super::{Files, IdentityError, IdentityFiles, REQUEST_TIMEOUT};
use crate::api::well_known::IDENTIFYING_NAMESPACE;

/// The folder in the data directory where a copy keeps the member's identity. No role reads it there.
const COPY_DIR: &str = "copy";

/// The UID that identifies this Kubernetes cluster.
pub(super) async fn cluster_uid(client: &Client) -> Result<String, String> {
    let namespaces: Api<Namespace> = Api::all(client.clone());
    let failed = |reason: String| format!("cannot read the Namespace {IDENTIFYING_NAMESPACE}: {reason}");

    match timeout(REQUEST_TIMEOUT, namespaces.get_metadata(IDENTIFYING_NAMESPACE)).await {
        Ok(Ok(namespace)) => namespace.uid().ok_or_else(|| failed("it has no UID".to_owned())),
        Ok(Err(error)) => Err(failed(error.to_string())),
        Err(_) => Err(failed("the API server does not answer".to_owned())),
    }
}

/// Why a copy waits, and what the operator can do.
pub(super) fn reason_of_copy(config: &Config) -> String {
    let member = &config.site.cluster;

    format!(
        "this cluster is a copy: the identity of {member} belongs to another Kubernetes cluster. If it replaces that one, run \
         `TOMBOLO_TOKEN=$(tombolo token create --cluster {member}) tombolo join --context CONTEXT --replace`. Otherwise run \
         `tombolo leave --context CONTEXT`, which does not affect {member}"
    )
}

/// Tells the brokers about a copy, at an interval.
#[derive(Debug)]
pub(super) struct CopyReporter {
    data_dir: PathBuf,
    next_report: Instant,
}

impl CopyReporter {
    pub(super) fn new(config: &Config, seams: &Seams) -> Self {
        Self {
            data_dir: config.site.data_dir.join(COPY_DIR),
            next_report: seams.clock.now(),
        }
    }

    pub(super) async fn report_if_due(
        &mut self,
        files: &Files,
        config: &Config,
        seams: &Seams,
    ) -> Result<(), IdentityError> {
        if seams.clock.now() < self.next_report {
            return Ok(());
        }
        self.next_report = seams.clock.now() + COPY_REPORT_INTERVAL;

        IdentityFiles::new(&self.data_dir, seams).write(files).await?;
        if let Err(error) = report_waiting_copy(&self.data_dir, config, seams).await {
            tracing::info!(%error, "cannot tell the brokers about this copy");
        }
        Ok(())
    }
}
