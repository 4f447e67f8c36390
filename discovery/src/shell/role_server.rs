//! The server on the socket of one role. Strangers can reach gateway, DNS server and `mesh`. So each of them gets only snapshots, the
//! running drill and a certificate for itself. `mesh` also gets certificates for pods whose token proves who they are, and may
//! ask for newer keys of token issuers. The gateway gets the addresses of pods.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use tombolo_clusterset::model::name::excerpt;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_daemon::uds::Socket;
use tombolo_trust::Role;
use tombolo_wire::local::{POD_REQUEST_MAX, incoming_uds};
use tombolo_wire::v1;
use tombolo_wire::v1::agent_server::{Agent, AgentServer};
use tombolo_wire::v1::drain_reports_server::DrainReportsServer;
use tombolo_wire::v1::nodes_server::NodesServer;
use tombolo_wire::v1::pod_addresses_server::PodAddressesServer;
use tombolo_wire::v1::token_keys_server::TokenKeysServer;
use tonic::{Request, Response, Status};

use super::local_server::{LocalServer, MAX_REPORT};
use super::node_server::NodeServer;
use super::platform::{PodIdentity, PodTokens};

/// Serves the socket of one role.
#[derive(Debug)]
pub struct RoleServer {
    /// Answers what all sockets serve.
    pub local: LocalServer,
    /// The only role that can reach the socket.
    pub role: Role,
    /// Checks the tokens of pods. None if the role does not speak for pods.
    pub tokens: Option<Arc<dyn PodTokens>>,
}

impl RoleServer {
    /// Serves `socket` until the drain begins.
    ///
    /// # Errors
    /// If the socket fails.
    pub async fn serve(self, socket: Socket, shutdown: Shutdown) -> Result<(), tonic::transport::Error> {
        let request_max = match self.role {
            Role::Gateway => MAX_REPORT,
            _ => POD_REQUEST_MAX,
        };
        let drains = (self.role != Role::Dns).then(|| DrainReportsServer::new(self.local.drains.clone()));
        let pods = (self.role == Role::Gateway).then(|| PodAddressesServer::new(self.local.pods.clone()));
        let keys = TokenKeysServer::new(self.local.keys.clone()).max_decoding_message_size(POD_REQUEST_MAX);
        let nodes = self
            .tokens
            .clone()
            .and_then(PodTokens::node_agents)
            .map(|agents| {
                let shutdown = shutdown.clone();
                NodesServer::new(NodeServer { agents, shutdown }).max_decoding_message_size(POD_REQUEST_MAX)
            });
        tonic::transport::Server::builder()
            .add_optional_service(nodes)
            .add_optional_service(self.tokens.is_some().then_some(keys))
            .add_optional_service(pods)
            .add_optional_service(drains)
            .add_service(AgentServer::new(self).max_decoding_message_size(request_max))
            .serve_with_incoming_shutdown(incoming_uds(socket), async move { shutdown.drain().await })
            .await
    }

    /// Whether the caller may have the requested certificate: its own, or that of a pod.
    async fn may_have(&self, request: &v1::IssueLeafRequest) -> Result<(), Status> {
        let own = format!("role/{}", self.role);
        if request.subject == own && request.token.is_empty() {
            return Ok(());
        }
        let Some(tokens) = &self.tokens else {
            return Err(Status::permission_denied(format!(
                "this socket issues only the certificate of {own}"
            )));
        };
        let pod = tokens.identify(request.token.clone()).await;
        permit(&request.subject, &pod.map_err(Status::unauthenticated)?)
    }
}

/// Refuses a subject other than the service account of `pod`.
fn permit(requested: &str, pod: &PodIdentity) -> Result<(), Status> {
    let subject = format!("ns/{}/sa/{}", pod.namespace, pod.service_account);
    if requested == subject {
        return Ok(());
    }
    Err(Status::permission_denied(format!(
        "the token belongs to {subject}, not to {}",
        excerpt(requested)
    )))
}

#[tonic::async_trait]
impl Agent for RoleServer {
    type WatchSnapshotStream = BoxStream<'static, Result<v1::SnapshotEvent, Status>>;
    type WatchDrillsStream = BoxStream<'static, Result<v1::DrillsUpdate, Status>>;

    async fn watch_snapshot(
        &self,
        request: Request<v1::WatchSnapshotRequest>,
    ) -> Result<Response<Self::WatchSnapshotStream>, Status> {
        self.local.watch_snapshot(request).await
    }

    async fn watch_drills(
        &self,
        request: Request<v1::WatchDrillsRequest>,
    ) -> Result<Response<Self::WatchDrillsStream>, Status> {
        self.local.watch_drills(request).await
    }

    async fn issue_leaf(
        &self,
        request: Request<v1::IssueLeafRequest>,
    ) -> Result<Response<v1::IssueLeafReply>, Status> {
        let request = request.into_inner();
        let permitted = self.may_have(&request).await;
        self.local.issue_if(permitted, &request).map(Response::new)
    }

    async fn report_drill(
        &self,
        request: Request<v1::DrillReport>,
    ) -> Result<Response<v1::LocalReportDrillReply>, Status> {
        if self.role == Role::Dns {
            return Err(Status::permission_denied(
                "the DNS server sends no traffic of drills",
            ));
        }
        self.local.report_drill(request).await
    }

    async fn inspect(&self, _: Request<v1::InspectRequest>) -> Result<Response<v1::InspectReply>, Status> {
        Err(Status::permission_denied(
            "this call is only for the agent's own socket",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_gets_only_the_identity_of_its_service_account() {
        let pod = PodIdentity {
            namespace: "shop".parse().expect("a namespace"),
            service_account: "web".to_owned(),
            pod: "web-1".to_owned(),
        };
        assert!(permit("ns/shop/sa/web", &pod).is_ok());
        for foreign in ["ns/shop/sa/admin", "ns/bank/sa/web", "role/mesh", ""] {
            assert!(permit(foreign, &pod).is_err(), "{foreign}");
        }
    }
}
