//! The server on `agent.sock`: snapshots, drills, addresses of pods, leaf certificates, drill reports and `inspect`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use prost::Message;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tombolo_clusterset::Snapshot;
use tombolo_clusterset::model::name::excerpt;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_daemon::uds::Socket;
use tombolo_trust::{Role, SpiffeId, Subject};
use tombolo_wire::local::{
    Interest, LinkTable, NetworkServer, POD_REQUEST_MAX, RunningDrill, Sidecars, drill_stream,
    encode_snapshot, incoming_uds, sends_traffic, snapshot_stream,
};
use tombolo_wire::v1;
use tombolo_wire::v1::agent_server::{Agent, AgentServer};
use tombolo_wire::v1::drain_reports_server::DrainReportsServer;
use tombolo_wire::v1::pod_addresses_server::PodAddressesServer;
use tombolo_wire::v1::token_keys_server::TokenKeysServer;
use tombolo_wire::version::negotiate;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Request, Response, Status};

use super::background::report_lagging_leaves;
use super::drain_reports::DrainReporter;
use super::identity::ClusterIdentity;
use super::key_sets::KeyServer;
use super::metrics::Metrics;
use super::sync::TrustAck;
use crate::platform::ClusterProblem;
use crate::watched::Trust;

/// Most drill reports that wait for a broker. Drills run one at a time and last at least a second. If the queue is full, the
/// gateway's report is refused, and the gateway tries again.
pub const MAX_REPORTS: usize = 4;

/// Largest drill report, bytes: 1,000 requests per second for 15 minutes, 40 bytes each.
pub(super) const MAX_REPORT: usize = 40 << 20;

/// Most `inspect` queries that wait for the agent's loop.
pub const MAX_QUESTIONS: usize = 16;

/// Timeout for the agent's loop to answer a query. The loop is busy for a moment when everything changes at once.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// An `inspect` query. The agent's loop sends the reply.
pub type Question = oneshot::Sender<v1::InspectReply>;

/// The state of the server.
#[derive(Debug, Clone)]
pub struct LocalServer {
    /// The latest snapshot.
    pub snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    /// The running drill.
    pub drill: watch::Receiver<Option<RunningDrill>>,
    /// The sidecars that follow the drills.
    pub sidecars: Sidecars,
    /// Signs leaf certificates.
    pub identity: Arc<ClusterIdentity>,
    /// Lifetime of leaf certificates.
    pub leaf_ttl: Duration,
    /// Updated when the last leaf of an old root is replaced.
    pub trust_ack: Arc<watch::Sender<TrustAck>>,
    /// Queue of drill reports.
    pub reports: mpsc::Sender<v1::DrillReport>,
    /// Takes the counts of a drain.
    pub drains: DrainReporter,
    /// Takes requests for newer keys of token issuers.
    pub(super) keys: KeyServer,
    /// Serves the addresses of pods.
    pub pods: NetworkServer,
    /// Queue of `inspect` queries.
    pub questions: mpsc::Sender<Question>,
    /// The problems of this cluster.
    pub problems: watch::Receiver<Vec<ClusterProblem>>,
    /// Clocks.
    pub seams: Seams,
    /// The agent's metrics.
    pub metrics: Metrics,
}

impl LocalServer {
    /// Serves `socket` until the drain begins.
    ///
    /// # Errors
    /// If the socket fails.
    pub async fn serve(self, socket: Socket, shutdown: Shutdown) -> Result<(), tonic::transport::Error> {
        let drains = DrainReportsServer::new(self.drains.clone());
        let keys = TokenKeysServer::new(self.keys.clone()).max_decoding_message_size(POD_REQUEST_MAX);
        let pods = PodAddressesServer::new(self.pods.clone());
        let service = AgentServer::new(self).max_decoding_message_size(MAX_REPORT);
        tonic::transport::Server::builder()
            .add_service(service)
            .add_service(drains)
            .add_service(keys)
            .add_service(pods)
            .serve_with_incoming_shutdown(incoming_uds(socket), async move { shutdown.drain().await })
            .await
    }
}

type Events<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Agent for LocalServer {
    type WatchSnapshotStream = Events<v1::SnapshotEvent>;
    type WatchDrillsStream = Events<v1::DrillsUpdate>;

    async fn watch_snapshot(
        &self,
        request: Request<v1::WatchSnapshotRequest>,
    ) -> Result<Response<Self::WatchSnapshotStream>, Status> {
        let request = request.into_inner();
        negotiate(request.protocol_version, request.protocol_version)
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        let interest = Interest::try_from(&request);
        let interest = interest.map_err(|invalid| Status::invalid_argument(invalid.to_string()))?;
        let events = snapshot_stream(self.snapshots.clone(), interest);
        Ok(Response::new(Box::pin(events.map(Ok))))
    }

    async fn watch_drills(
        &self,
        request: Request<v1::WatchDrillsRequest>,
    ) -> Result<Response<Self::WatchDrillsStream>, Status> {
        let request = request.into_inner();
        let interest = Interest::try_from(&v1::WatchSnapshotRequest {
            namespaces: request.namespaces,
            services: request.services,
            ..Default::default()
        });
        let interest = interest.map_err(|invalid| Status::invalid_argument(invalid.to_string()))?;
        let sidecar = request.http_faults.then(|| self.sidecars.add(interest));
        let updates = drill_stream(self.drill.clone(), Arc::clone(&self.seams.clock), move |drill| {
            sends_traffic(drill, sidecar.as_ref())
        });
        Ok(Response::new(Box::pin(updates.map(Ok))))
    }

    async fn issue_leaf(
        &self,
        request: Request<v1::IssueLeafRequest>,
    ) -> Result<Response<v1::IssueLeafReply>, Status> {
        let peer = request.extensions().get::<UdsConnectInfo>();
        let uid = peer.and_then(|peer| Some(peer.peer_cred.as_ref()?.uid()));
        self.issue_if(permit_peer(uid), request.get_ref())
            .map(Response::new)
    }

    async fn report_drill(
        &self,
        request: Request<v1::DrillReport>,
    ) -> Result<Response<v1::LocalReportDrillReply>, Status> {
        self.reports.try_send(request.into_inner()).map_err(|_| {
            Status::resource_exhausted(format!(
                "{MAX_REPORTS} drill reports are already waiting for a broker; try again later"
            ))
        })?;
        Ok(Response::new(v1::LocalReportDrillReply {}))
    }

    async fn inspect(
        &self,
        _request: Request<v1::InspectRequest>,
    ) -> Result<Response<v1::InspectReply>, Status> {
        let (question, answer) = oneshot::channel();
        let busy = || Status::unavailable("the agent is starting, shutting down or busy; try again");
        self.questions.try_send(question).map_err(|_| busy())?;
        let mut reply = timeout(ANSWER_TIMEOUT, answer)
            .await
            .map_err(|_| busy())?
            .map_err(|_| busy())?;
        reply.problems = self.problems.borrow().iter().map(Into::into).collect();
        Ok(Response::new(reply))
    }
}

impl LocalServer {
    /// The encoded `AgentView`, for commands that reach this agent through its admin port.
    pub(super) async fn view(self, links: Arc<LinkTable>) -> Result<Vec<u8>, String> {
        let inspect = self.inspect(Request::new(v1::InspectRequest {})).await;
        let inspect = inspect
            .map_err(|status| status.message().to_owned())?
            .into_inner();
        let snapshot = self
            .snapshots
            .borrow()
            .clone()
            .ok_or("the agent has no snapshot yet")?;
        let encode = move || {
            let view = v1::AgentView {
                cluster: snapshot.cluster.to_string(),
                snapshot: encode_snapshot(&snapshot).into(),
                inspect: Some(inspect),
                links: links.values().map(v1::Link::from).collect(),
            };
            view.encode_to_vec()
        };
        self.seams
            .disk
            .blocking(encode)
            .await
            .map_err(|error| error.to_string())
    }

    /// Issues a leaf certificate if the caller may have it.
    pub(super) fn issue_if(
        &self,
        permitted: Result<(), Status>,
        request: &v1::IssueLeafRequest,
    ) -> Result<v1::IssueLeafReply, Status> {
        let issued = permitted.and_then(|()| self.issue(request));
        match &issued {
            Ok(_) => {
                report_lagging_leaves(&self.identity, &self.trust_ack);
                self.metrics.leaves_issued.inc();
            }
            Err(status) => {
                self.metrics.leaves_refused.inc();
                tracing::warn!(
                    subject = excerpt(&request.subject),
                    reason = status.message(),
                    "refused to issue a leaf certificate"
                );
            }
        }
        issued
    }

    fn issue(&self, request: &v1::IssueLeafRequest) -> Result<v1::IssueLeafReply, Status> {
        let id = subject(&self.identity, &request.subject)?;
        let chain = self
            .identity
            .issue(&request.csr, &id, self.leaf_ttl)
            .map_err(|error| {
                Status::failed_precondition(format!("cannot issue a certificate for {id}: {error}"))
            })?;
        let validity = chain.first().map(tombolo_trust::cert::validity);
        let validity = validity
            .transpose()
            .map_err(|error| Status::internal(error.to_string()))?;
        let denied = self
            .snapshots
            .borrow()
            .as_ref()
            .map(|snapshot| snapshot.denied.clone());
        let trust = Trust {
            denied: denied.unwrap_or_default(),
            ..self.identity.trust_in_use()
        };
        Ok(v1::IssueLeafReply {
            chain: chain.iter().map(|cert| cert.to_vec().into()).collect(),
            trust: Some(trust.to_bundle()),
            not_after_unix_ms: validity.map_or(0, |validity| unix_ms(validity.not_after)),
        })
    }
}

/// Issues leaf certificates only to the agent's own user and root. Both can read the intermediate's key anyway.
fn permit_peer(uid: Option<u32>) -> Result<(), Status> {
    let own = rustix::process::geteuid().as_raw();
    match uid {
        Some(uid) if uid == own || uid == 0 => Ok(()),
        Some(uid) => Err(Status::permission_denied(format!(
            "user {uid} may not request certificates; use the agent's user {own}, or root"
        ))),
        None => Err(Status::permission_denied(
            "cannot determine the user of the caller",
        )),
    }
}

/// Parses the subject of a leaf certificate: a role or a workload of this cluster, but not the agent itself.
fn subject(identity: &ClusterIdentity, subject: &str) -> Result<SpiffeId, Status> {
    let id = SpiffeId::parse(&format!(
        "spiffe://{}/cluster/{}/{subject}",
        identity.trust_domain(),
        identity.cluster()
    ))
    .map_err(|error| Status::invalid_argument(format!("subject '{subject}': {error}")))?;
    match id.subject() {
        Subject::Role {
            role: Role::Agent, ..
        } => Err(Status::permission_denied(
            "role/agent is this agent, which issues its own certificate; request another subject",
        )),
        Subject::Role { .. } | Subject::Workload { .. } => Ok(id),
        _ => Err(Status::invalid_argument(format!(
            "subject '{subject}' is neither role/NAME nor ns/NAMESPACE/sa/ACCOUNT"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_agents_own_user_and_root_get_leaves() {
        let own = rustix::process::geteuid().as_raw();
        for uid in [own, 0] {
            permit_peer(Some(uid)).unwrap();
        }
        for uid in [Some(own + 1), None] {
            let refused = permit_peer(uid).unwrap_err();
            assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{uid:?}");
        }
    }
}
