//! A simulated agent. It sends snapshots of any size to other roles, signs their certificates, and lists the pods of a node.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tombolo_clusterset::mesh::node_mode::{NodePods, PodReport};
use tombolo_clusterset::{Snapshot, fnv};
use tombolo_daemon::Seams;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_trust::issue::LEAF_TTL;
use tombolo_wire::local::{Interest, incoming_uds, snapshot_stream};
use tombolo_wire::v1;
use tombolo_wire::v1::agent_server::{Agent, AgentServer};
use tombolo_wire::v1::nodes_server::{Nodes, NodesServer};
use tonic::{Request, Response, Status};

use crate::signer::Signer;

/// The real agent answers when the list has changed. This one answers after a pause.
const LIST_PAUSE: Duration = Duration::from_millis(500);

type Events<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Serves the newest of `snapshots` at `socket`, until the runtime ends. Without a `signer`, the clients get no certificates.
/// Each node agent gets `pods`, and its reports are written there.
///
/// # Errors
/// If it cannot listen.
pub async fn serve(
    socket: &Path,
    snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    signer: Option<Arc<Signer>>,
    pods: Arc<Mutex<NodePods>>,
) -> Result<()> {
    let socket = Seams::host().network.listen_local(socket.to_owned()).await?;
    let service = AgentServer::new(Served { snapshots, signer });
    let server = tonic::transport::Server::builder()
        .add_service(service)
        .add_service(NodesServer::new(Pods(pods)));
    tokio::spawn(async move {
        if let Err(error) = server.serve_with_incoming(incoming_uds(socket)).await {
            eprintln!("the simulated agent stopped: {error}");
        }
    });
    Ok(())
}

struct Served {
    snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    signer: Option<Arc<Signer>>,
}

#[tonic::async_trait]
impl Agent for Served {
    type WatchSnapshotStream = Events<v1::SnapshotEvent>;
    type WatchDrillsStream = Events<v1::DrillsUpdate>;

    async fn watch_snapshot(
        &self,
        request: Request<v1::WatchSnapshotRequest>,
    ) -> Result<Response<Self::WatchSnapshotStream>, Status> {
        let interest = Interest::try_from(request.get_ref());
        let interest = interest.map_err(|invalid| Status::invalid_argument(invalid.to_string()))?;
        let events = snapshot_stream(self.snapshots.clone(), interest);
        Ok(Response::new(Box::pin(events.map(Ok))))
    }

    async fn watch_drills(
        &self,
        _: Request<v1::WatchDrillsRequest>,
    ) -> Result<Response<Self::WatchDrillsStream>, Status> {
        let none = stream::once(async { Ok(v1::DrillsUpdate::default()) });
        Ok(Response::new(Box::pin(none.chain(stream::pending()))))
    }

    async fn issue_leaf(
        &self,
        request: Request<v1::IssueLeafRequest>,
    ) -> Result<Response<v1::IssueLeafReply>, Status> {
        let signer = self.signer.as_ref();
        let signer = signer.ok_or_else(|| Status::unimplemented("the simulated agent has no identity"))?;
        let v1::IssueLeafRequest { subject, csr, .. } = request.into_inner();
        let chain = signer
            .sign(&subject, &csr)
            .map_err(|error| Status::internal(format!("{error:#}")))?;
        Ok(Response::new(v1::IssueLeafReply {
            chain: chain.iter().map(|cert| cert.to_vec().into()).collect(),
            trust: Some(v1::TrustBundle {
                trust_domain: signer.trust_domain().to_string(),
                roots: vec![signer.root().to_vec().into()],
                denied: Vec::new(),
                foreign: Default::default(),
                revision: 1,
            }),
            not_after_unix_ms: unix_ms(std::time::SystemTime::now() + LEAF_TTL),
        }))
    }

    async fn report_drill(
        &self,
        _: Request<v1::DrillReport>,
    ) -> Result<Response<v1::LocalReportDrillReply>, Status> {
        Err(Status::unimplemented("not simulated"))
    }

    async fn inspect(&self, _: Request<v1::InspectRequest>) -> Result<Response<v1::InspectReply>, Status> {
        Err(Status::unimplemented("not simulated"))
    }
}

struct Pods(Arc<Mutex<NodePods>>);

#[tonic::async_trait]
impl Nodes for Pods {
    async fn list_pods(
        &self,
        _: Request<v1::ListPodsRequest>,
    ) -> Result<Response<v1::ListPodsReply>, Status> {
        tokio::time::sleep(LIST_PAUSE).await;
        let pods = serde_json::json!(*self.0.lock()).to_string();
        let digest = fnv::of(&pods);

        Ok(Response::new(v1::ListPodsReply { digest, pods }))
    }

    async fn report_pods(
        &self,
        request: Request<v1::ReportPodsRequest>,
    ) -> Result<Response<v1::ReportPodsReply>, Status> {
        let reports: Vec<PodReport> = serde_json::from_str(&request.get_ref().reports)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;

        for PodReport { uid, status } in reports {
            self.0.lock().entry(uid).and_modify(|pod| pod.status = status);
        }
        Ok(Response::new(v1::ReportPodsReply {}))
    }
}
