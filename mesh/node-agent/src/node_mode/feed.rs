//! Gets the pods of this node from `mesh`, and reports their status.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use data_encoding::BASE64;
use tokio::time::{Instant, sleep, timeout};
use tombolo_clusterset::mesh::node_mode::{LIST_WAIT, REPORTS_MAX};
use tombolo_clusterset::mesh::sidecar_settings::SidecarSettings;
use tombolo_daemon::log_limit::LogLimit;
use tombolo_daemon::supervise::{TaskError, TaskResult};
use tombolo_daemon::{Seams, Shutdown};
use tombolo_trust::{
    CertificateDer, Permit, Role, TrustDomain, TrustState, TrustStore, WallClock, anonymous_client_config,
};
use tombolo_wire::local::{AgentConnection, MeshAddresses};
use tombolo_wire::v1;
use tonic::{Code, Status};

use super::plan::due_reports;
use super::removal::{self, Evidence};
use super::{Node, SETTINGS, TOKEN};

/// Time limit of a call, besides the time that the agent waits for a change.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// A connection gets new calls for so long. They end before `mesh` closes it.
const CONNECTION_USE: Duration = Duration::from_secs(15);

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Pause between two lists. Changes that follow each other closely arrive together.
const LIST_PAUSE: Duration = Duration::from_millis(100);

/// Time for the list to show a report. Otherwise the report is sent again.
const REPORT_PAUSE: Duration = Duration::from_millis(400);

pub(super) async fn follow(node: Arc<Node>, seams: Seams, shutdown: Shutdown) {
    let warnings = LogLimit::default();
    let pause_after = |result: TaskResult, usual| {
        let Err(error) = result else {
            return sleep(usual);
        };
        warnings.write(Instant::now(), |suppressed| {
            tracing::warn!(%error, suppressed, "a call to `mesh` has failed; running proxies continue");
        });
        sleep(RETRY_AFTER)
    };

    let listing = async {
        let mut digest = 0;
        let mut evidence = Evidence::default();
        loop {
            let listed = list(&node, &mut digest, &mut evidence, &seams).await;
            if let Err(error) = &listed {
                node.metrics.list_failures.inc();
                let is_removed = evidence.add(shows_removal(error, &shutdown).await, Instant::now());
                if is_removed && !node.is_mode_removed.swap(true, Ordering::Relaxed) {
                    tracing::warn!(
                        "node mode was removed from the cluster, so all pods of this node leave the mesh"
                    );
                    node.pods.send_replace(Some(Arc::default()));
                    digest = 0;
                }
            }
            pause_after(listed, Duration::ZERO).await;
        }
    };
    let reporting = async {
        loop {
            pause_after(report(&node, &seams).await, REPORT_PAUSE).await;
        }
    };
    tokio::join!(listing, reporting);
}

async fn shows_removal(error: &TaskError, shutdown: &Shutdown) -> bool {
    if error
        .downcast_ref::<Status>()
        .is_some_and(|status| status.code() == Code::Unimplemented)
    {
        return true;
    }
    if !shutdown.is_draining() {
        return false;
    }

    let is_deleted =
        async { removal::is_deleted(&settings()?.mesh_service.ok_or("the settings name no Service")?).await };
    is_deleted.await.unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot tell whether the Service of `mesh` exists");
        false
    })
}

/// Follows the list over one connection.
async fn list(node: &Node, digest: &mut u64, evidence: &mut Evidence, seams: &Seams) -> TaskResult {
    let mut mesh = connect(seams)?.nodes_client();
    let opened = Instant::now();

    while opened.elapsed() < CONNECTION_USE {
        let request = v1::ListPodsRequest {
            credential: Some(credential(node)?),
            digest: *digest,
        };
        let reply = timeout(LIST_WAIT + CALL_TIMEOUT, mesh.list_pods(request))
            .await??
            .into_inner();
        *evidence = Evidence::default();
        node.is_mode_removed.store(false, Ordering::Relaxed);
        if reply.digest != *digest {
            node.pods
                .send_replace(Some(Arc::new(serde_json::from_str(&reply.pods)?)));
            *digest = reply.digest;
        }
        sleep(LIST_PAUSE).await;
    }
    Ok(())
}

/// Waits until reports are due, and sends them.
async fn report(node: &Node, seams: &Seams) -> TaskResult {
    let mut lists = node.pods.subscribe();
    let mut outcomes = node.outcomes.subscribe();
    let reports = loop {
        let pods = lists.borrow_and_update().clone().unwrap_or_default();
        let reports = due_reports(&pods, &outcomes.borrow_and_update());
        if !reports.is_empty() {
            break reports;
        }
        tokio::select! {
            changed = lists.changed() => changed?,
            changed = outcomes.changed() => changed?,
        }
    };

    let mut mesh = connect(seams)?.nodes_client();
    let mut result = Ok(());
    for part in reports.chunks(REPORTS_MAX) {
        let request = v1::ReportPodsRequest {
            credential: Some(credential(node)?),
            reports: serde_json::to_string(part)?,
        };
        // A pod that cannot be written must not hold back the others.
        let sent = timeout(CALL_TIMEOUT, mesh.report_pods(request)).await?;
        result = result.and(sent.map(drop));
    }
    Ok(result?)
}

fn credential(node: &Node) -> std::io::Result<v1::NodeCredential> {
    Ok(v1::NodeCredential {
        node: node.name.clone(),
        token: fs::read_to_string(TOKEN)?,
    })
}

/// The kubelet keeps the settings up to date, with the roots and the addresses of `mesh`.
fn settings() -> Result<SidecarSettings, TaskError> {
    Ok(serde_json::from_slice(&fs::read(SETTINGS)?)?)
}

fn connect(seams: &Seams) -> Result<AgentConnection, TaskError> {
    let settings = settings()?;
    let roots = settings
        .roots
        .iter()
        .map(|root| BASE64.decode(root.as_bytes()).map(CertificateDer::from));
    let roots = roots.collect::<Result<Vec<_>, _>>()?;
    let trust = TrustState::new(
        TrustDomain::parse(&settings.trust_domain)?,
        roots,
        Default::default(),
        0,
    )?;

    let trust = TrustStore::with_clock(trust, WallClock::new(seams.wall()));
    let tls = anonymous_client_config(trust, Permit::Role(settings.cluster, Role::Mesh), &[b"h2"]);
    let addresses = MeshAddresses::new(settings.mesh, None, Arc::clone(&seams.clock));
    Ok(AgentConnection::secured(
        Arc::new(addresses),
        Arc::clone(&seams.network),
        move || Box::pin(std::future::ready(Arc::clone(&tls))),
    ))
}
