//! Background tasks of the agent: renew certificates and forward drill reports.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use rand::RngExt;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{sleep, timeout};
use tombolo_daemon::backoff::Backoff;
use tombolo_daemon::seam::Seams;
use tombolo_trust::{CertificateDer, PrivateKeyDer, new_key_and_csr};
use tombolo_wire::v1;
use tombolo_wire::v1::membership_client::MembershipClient;
use tombolo_wire::v1::sync_client::SyncClient;
use tombolo_wire::version::PROTOCOL_VERSION;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::broker_channel::MAX_MESSAGE;
use super::identity::{self, ClusterIdentity};
use super::sync::TrustAck;
use crate::platform::ClusterProblem;

/// Longest sleep before a task checks the wall clock again, because clocks can jump and machines can be suspended.
const RECHECK_EVERY: Duration = Duration::from_secs(60);

/// Delays between attempts of one call.
const RETRY_BASE: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// All clusters learn of new roots at once. Their renewals are spread over this time.
const ROTATION_SPREAD: Duration = Duration::from_secs(2);

/// Timeout of one call. It allows for an election.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Time after which a report is dropped. The broker has closed the drill by then.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Renews the agent's own leaf at half its life. A new intermediate replaces the leaf as well.
pub async fn renew_own_leaf(identity: Arc<ClusterIdentity>, seams: Seams) {
    let mut rng = seams.entropy.rng();
    loop {
        let random = rng.random();
        let validity = identity.certs().load().validity();
        wait_until(|| validity.renew_in(seams.clock.wall(), random)).await;
        match identity.renew_own_leaf() {
            Ok(()) => tracing::info!("renewed the agent's own certificate"),
            Err(error) => tracing::error!(%error, "cannot renew the agent's own certificate"),
        }
        // If the intermediate is about to expire, each new leaf is due for renewal at once.
        sleep(RECHECK_EVERY).await;
    }
}

/// Renews the cluster's intermediate at half its life, when a root rotation requires it, and when the brokers do not know it. Runs
/// only while this agent is the leader.
pub async fn renew_intermediate(
    identity: Arc<ClusterIdentity>,
    channel: watch::Receiver<Option<Channel>>,
    mut leading: watch::Receiver<Option<u64>>,
    trust_ack: Arc<watch::Sender<TrustAck>>,
    unknown_intermediate: Arc<Notify>,
    seams: Seams,
) {
    let mut trust = trust_ack.subscribe();
    let mut rng = seams.entropy.rng();
    let mut backoff = Backoff::full(RETRY_BASE, RETRY_MAX);
    // Whether the roots may have changed since the last check.
    let mut rotated = false;
    loop {
        if leading.borrow().is_none() {
            if leading.wait_for(Option::is_some).await.is_err() {
                return;
            }
            rotated = true;
        }
        let random = rng.random();
        let validity = identity.validity();
        let remaining = |now: SystemTime| match &validity {
            // Not `renew_in`: it treats a clock that is behind as a reason to renew. The next certificate would be invalid too,
            // and the brokers accept only a limited number of keys per member.
            Ok(validity) => validity.renew_at(random).duration_since(now).unwrap_or_default(),
            Err(_) => Duration::ZERO,
        };
        if std::mem::take(&mut rotated) && !identity.is_signed_by_newest_root() {
            sleep(ROTATION_SPREAD.mul_f64(rng.random())).await;
        } else {
            tokio::select! {
                () = wait_until(|| remaining(seams.clock.wall())) => {}
                () = unknown_intermediate.notified() => {}
                changed = trust.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    rotated = true;
                    continue;
                }
                stopped = leading.wait_for(Option::is_none) => {
                    if stopped.is_err() {
                        return;
                    }
                    continue;
                }
            }
        }
        let mut key_and_csr = None;
        loop {
            match renew(&identity, channel.clone(), &mut key_and_csr).await {
                Ok(()) => {
                    backoff.reset();
                    tracing::info!("renewed the cluster's intermediate");
                    report_lagging_leaves(&identity, &trust_ack);
                    break;
                }
                Err(error) => {
                    let left = identity
                        .validity()
                        .map(|validity| validity.remaining(seams.clock.wall()))
                        .unwrap_or_default();
                    tracing::warn!(%error, valid_for_s = left.as_secs(), "cannot renew the cluster's intermediate; retrying");
                    sleep(backoff.next(&mut rng)).await;
                }
            }
        }
    }
}

/// Updates the list of leaves that still use an old root. The brokers consider a root rotation complete only when it is empty.
pub fn report_lagging_leaves(identity: &ClusterIdentity, trust_ack: &watch::Sender<TrustAck>) {
    let lagging = identity.lagging();
    trust_ack.send_if_modified(|ack| std::mem::replace(&mut ack.lagging, lagging.clone()) != lagging);
}

/// Checks periodically whether leaves of an old root have expired.
pub async fn check_lagging_leaves(identity: Arc<ClusterIdentity>, trust_ack: Arc<watch::Sender<TrustAck>>) {
    loop {
        sleep(RECHECK_EVERY).await;
        report_lagging_leaves(&identity, &trust_ack);
    }
}

#[derive(Debug, thiserror::Error)]
enum RenewError {
    #[error("refused by the broker: {}", .0.message())]
    Broker(Status),
    #[error("no answer within {} s", CALL_TIMEOUT.as_secs())]
    TimedOut,
    #[error(transparent)]
    Issue(#[from] tombolo_trust::IssueError),
    #[error(transparent)]
    Identity(#[from] identity::Error),
    #[error("the agent is shutting down")]
    ShuttingDown,
}

/// Makes one attempt. The first attempt creates `key_and_csr`, a key and its signing request, and later attempts reuse it: the
/// broker may have signed it although the reply was lost, and it accepts only a limited number of keys per cluster.
async fn renew(
    identity: &ClusterIdentity,
    channel: watch::Receiver<Option<Channel>>,
    key_and_csr: &mut Option<(PrivateKeyDer<'static>, Bytes)>,
) -> Result<(), RenewError> {
    let channel = connected(channel).await.ok_or(RenewError::ShuttingDown)?;
    let (key, csr) = match key_and_csr {
        Some(existing) => existing,
        None => {
            let (key, csr) = new_key_and_csr()?;
            key_and_csr.insert((key, csr.to_vec().into()))
        }
    };
    let mut client = MembershipClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
    let request = v1::RenewRequest {
        protocol_version: PROTOCOL_VERSION,
        csr: csr.clone(),
    };
    let call = timeout(CALL_TIMEOUT, client.renew(request))
        .await
        .map_err(|_| RenewError::TimedOut)?;
    let reply = call.map_err(RenewError::Broker)?.into_inner();
    identity.install_intermediate(CertificateDer::from(reply.intermediate.to_vec()), key)?;
    Ok(())
}

/// Forwards each drill report to a broker, until a broker accepts or finally refuses it.
pub async fn report_drills(
    mut reports: mpsc::Receiver<v1::DrillReport>,
    channel: watch::Receiver<Option<Channel>>,
    seams: Seams,
) {
    let mut rng = seams.entropy.rng();
    while let Some(report) = reports.recv().await {
        let drill = report.drill;
        let mut backoff = Backoff::full(RETRY_BASE, RETRY_MAX);
        let until_accepted = async {
            loop {
                let Some(connected) = connected(channel.clone()).await else {
                    return;
                };
                let mut client = SyncClient::new(connected);
                match timeout(CALL_TIMEOUT, client.report_drill(report.clone())).await {
                    Ok(Ok(_)) => return tracing::info!(drill, "a broker accepted the drill's report"),
                    Ok(Err(status)) if is_final(status.code()) => {
                        return tracing::error!(
                            drill,
                            reason = status.message(),
                            "the broker refused the drill's report"
                        );
                    }
                    Ok(Err(status)) => tracing::warn!(
                        drill,
                        reason = status.message(),
                        "cannot forward the drill's report; retrying"
                    ),
                    Err(_) => tracing::warn!(
                        drill,
                        "the broker did not answer the drill's report in time; retrying"
                    ),
                }
                sleep(backoff.next(&mut rng)).await;
            }
        };
        if timeout(REPORT_TIMEOUT, until_accepted).await.is_err() {
            tracing::error!(drill, "dropped the drill's report: no broker accepted it in time");
        }
    }
}

/// Whether a retry cannot succeed.
fn is_final(code: Code) -> bool {
    matches!(
        code,
        Code::InvalidArgument
            | Code::NotFound
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::AlreadyExists
    )
}

/// Waits for a connection to a broker. None if the session has ended.
async fn connected(mut channel: watch::Receiver<Option<Channel>>) -> Option<Channel> {
    channel.wait_for(Option::is_some).await.ok()?.clone()
}

/// Sleeps until `remaining` returns zero.
async fn wait_until(remaining: impl Fn() -> Duration) {
    loop {
        let left = remaining();
        if left.is_zero() {
            return;
        }
        sleep(left.min(RECHECK_EVERY)).await;
    }
}

/// Keeps `all` equal to the problems of all sources. Runs until it is dropped.
pub(super) async fn collect_problems(
    mut sources: Vec<watch::Receiver<Vec<ClusterProblem>>>,
    all: watch::Sender<Vec<ClusterProblem>>,
) {
    loop {
        all.send_replace(
            sources
                .iter()
                .flat_map(|source| source.borrow().clone())
                .collect(),
        );

        let changes = sources.iter_mut().map(|source| Box::pin(source.changed()));
        if futures_util::future::select_ok(changes).await.is_err() {
            // All sources have ended.
            std::future::pending::<()>().await;
        }
    }
}
