//! Serves node agents, whose calls `mesh` passes on.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::sleep;
use tombolo_clusterset::fnv;
use tombolo_clusterset::mesh::node_mode::{LIST_WAIT, PodReport, REPORTS_MAX};
use tombolo_daemon::shutdown::Shutdown;
use tombolo_wire::v1;
use tombolo_wire::v1::nodes_server::Nodes;
use tonic::{Request, Response, Status};

use super::platform::NodeAgents;

#[derive(Debug)]
pub(super) struct NodeServer {
    pub(super) agents: Arc<dyn NodeAgents>,
    pub(super) shutdown: Shutdown,
}

#[tonic::async_trait]
impl Nodes for NodeServer {
    async fn list_pods(
        &self,
        request: Request<v1::ListPodsRequest>,
    ) -> Result<Response<v1::ListPodsReply>, Status> {
        let request = request.into_inner();
        let node = self.node_of(request.credential).await?;
        let mut patience = Box::pin(sleep(LIST_WAIT));

        loop {
            let (pods, changed) = self.agents.pods(&node).map_err(Status::unavailable)?;
            let pods = serde_json::to_string(&pods).map_err(|error| Status::internal(error.to_string()))?;
            let digest = fnv::of(&pods);
            if digest != request.digest {
                return Ok(Response::new(v1::ListPodsReply { digest, pods }));
            }

            drop(pods);
            tokio::select! {
                () = changed => {}
                () = &mut patience => return Ok(Response::new(v1::ListPodsReply { digest, pods: String::new() })),
                () = self.shutdown.drain() => return Err(Status::unavailable("the agent is stopping")),
            }
        }
    }

    async fn report_pods(
        &self,
        request: Request<v1::ReportPodsRequest>,
    ) -> Result<Response<v1::ReportPodsReply>, Status> {
        let request = request.into_inner();
        let node = self.node_of(request.credential).await?;
        let reports: Vec<PodReport> = serde_json::from_str(&request.reports)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if reports.len() > REPORTS_MAX {
            return Err(Status::invalid_argument(format!(
                "a request has at most {REPORTS_MAX} reports"
            )));
        }

        let results = join_all(
            reports
                .into_iter()
                .map(|report| self.agents.record(&node, report)),
        )
        .await;
        results
            .into_iter()
            .collect::<Result<(), String>>()
            .map_err(Status::unavailable)?;
        Ok(Response::new(v1::ReportPodsReply {}))
    }
}

impl NodeServer {
    async fn node_of(&self, credential: Option<v1::NodeCredential>) -> Result<String, Status> {
        let v1::NodeCredential { node, token } = credential.unwrap_or_default();
        self.agents
            .authenticate(&node, token)
            .await
            .map_err(Status::unauthenticated)?;
        Ok(node)
    }
}
