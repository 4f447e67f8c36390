//! What sidecars may ask.

use std::net::IpAddr;
use std::sync::Arc;

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::watch;
use tombolo_clusterset::DrillId;
use tombolo_daemon::connection_limit::ConnectionLimit;
use tombolo_daemon::seam::clock::{Clock, unix_ms};
use tombolo_trust::{SpiffeId, Subject};
use tombolo_wire::listen::Caller;
use tombolo_wire::local::{
    AgentConnection, DrillFeed, Interest, LinkTable, Sidecars, SnapshotFeed, drill_stream, not_for_pods,
    sends_traffic, snapshot_stream,
};
use tombolo_wire::v1;
use tombolo_wire::v1::agent_server::Agent;
use tombolo_wire::v1::drain_reports_server::DrainReports;
use tombolo_wire::v1::mesh_server::Mesh;
use tombolo_wire::v1::nodes_server::Nodes;
use tombolo_wire::v1::token_keys_server::TokenKeys;
use tombolo_wire::version::negotiate;
use tonic::{Request, Response, Status, Streaming};

use crate::calls::CallReports;
use crate::confirmations::Confirmations;
use crate::follower::follow;
use crate::links;
use crate::view::View;

/// Serves sidecars from the feeds of the agent.
#[derive(Debug, Clone)]
pub(crate) struct SidecarServer {
    pub(crate) snapshots: SnapshotFeed,
    pub(crate) views: watch::Receiver<Option<Arc<View>>>,
    pub(crate) drills: DrillFeed,
    /// The links of the gateway, as sidecars get them.
    pub(crate) links: watch::Receiver<Arc<LinkTable>>,
    pub(crate) agent: AgentConnection,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) calls: CallReports,
    pub(crate) confirmations: Arc<Mutex<Confirmations>>,
    /// Becomes true when the sidecars must connect to another process.
    pub(crate) is_ending: watch::Receiver<bool>,
    /// Certificates that are being issued, by the address of the caller.
    pub(crate) issuing: ConnectionLimit<IpAddr>,
    /// Running calls of node agents, by the address of the caller.
    pub(crate) node_calls: ConnectionLimit<IpAddr>,
    /// The sidecars that follow the drills.
    pub(crate) sidecars: Sidecars,
    /// The sidecar that sends the requests of the newest drill with HTTP faults. No other one may report about it.
    pub(crate) sender: Arc<Mutex<Option<(DrillId, Pod)>>>,
}

/// Who a sidecar is: its identity and address. The pods of a workload share the identity, and those of a node may share the address.
type Pod = (SpiffeId, IpAddr);

#[tonic::async_trait]
impl Agent for SidecarServer {
    type WatchSnapshotStream = BoxStream<'static, Result<v1::SnapshotEvent, Status>>;
    type WatchDrillsStream = BoxStream<'static, Result<v1::DrillsUpdate, Status>>;

    async fn watch_snapshot(
        &self,
        request: Request<v1::WatchSnapshotRequest>,
    ) -> Result<Response<Self::WatchSnapshotStream>, Status> {
        certified(&request)?;
        let version = request.get_ref().protocol_version;
        negotiate(version, version).map_err(|error| Status::failed_precondition(error.to_string()))?;
        let interest = Interest::try_from(request.get_ref());
        let interest = interest.map_err(|invalid| Status::invalid_argument(invalid.to_string()))?;
        let events = snapshot_stream(self.snapshots.receiver(), interest);
        Ok(self.until_the_end(events.map(Ok)))
    }

    async fn watch_drills(
        &self,
        request: Request<v1::WatchDrillsRequest>,
    ) -> Result<Response<Self::WatchDrillsStream>, Status> {
        let pod = certified(&request)?;
        let request = request.into_inner();
        let interest = Interest::try_from(&v1::WatchSnapshotRequest {
            namespaces: request.namespaces,
            services: request.services,
            ..Default::default()
        });
        let interest = interest.map_err(|invalid| Status::invalid_argument(invalid.to_string()))?;
        let sidecar = request.http_faults.then(|| self.sidecars.add(interest));
        let sender = Arc::clone(&self.sender);
        let updates = drill_stream(self.drills.receiver(), Arc::clone(&self.clock), move |drill| {
            let sends = sends_traffic(drill, sidecar.as_ref())?;
            if sends && drill.kind.properties().is_in_sidecars {
                *sender.lock() = Some((drill.id, pod.clone()));
            }
            Some(sends)
        });
        Ok(self.until_the_end(updates.map(Ok)))
    }

    /// The agent checks the token in the request.
    async fn issue_leaf(
        &self,
        request: Request<v1::IssueLeafRequest>,
    ) -> Result<Response<v1::IssueLeafReply>, Status> {
        let _permit = admit(&self.issuing, &request)?;
        let request = request.into_inner();
        if request.token.is_empty() {
            return Err(Status::unauthenticated(
                "the request has no service account token",
            ));
        }
        self.agent.client().issue_leaf(request).await
    }

    async fn report_drill(
        &self,
        request: Request<v1::DrillReport>,
    ) -> Result<Response<v1::LocalReportDrillReply>, Status> {
        let pod = certified(&request)?;
        let report = request.into_inner();
        if *self.sender.lock() != Some((DrillId(report.drill), pod)) {
            return Err(Status::permission_denied(
                "another sidecar sends the requests of this drill",
            ));
        }
        self.agent.client().report_drill(report).await
    }

    async fn inspect(&self, _: Request<v1::InspectRequest>) -> Result<Response<v1::InspectReply>, Status> {
        Err(not_for_pods())
    }
}

#[tonic::async_trait]
impl Mesh for SidecarServer {
    type WatchNeededStream = BoxStream<'static, Result<v1::SnapshotEvent, Status>>;
    type WatchLinkStatesStream = BoxStream<'static, Result<v1::LinkChanges, Status>>;

    async fn watch_needed(
        &self,
        request: Request<Streaming<v1::NeedRequest>>,
    ) -> Result<Response<Self::WatchNeededStream>, Status> {
        let (id, _) = certified(&request)?;
        let Subject::Workload { namespace, .. } = id.subject() else {
            return Err(Status::permission_denied(
                "only sidecars of pods can watch what they need",
            ));
        };
        let events = follow(namespace.clone(), self.views.clone(), request.into_inner()).await?;
        Ok(self.until_the_end(events))
    }

    async fn watch_link_states(
        &self,
        request: Request<v1::WatchLinkStatesRequest>,
    ) -> Result<Response<Self::WatchLinkStatesStream>, Status> {
        certified(&request)?;
        Ok(self.until_the_end(links::changes(self.links.clone()).map(Ok)))
    }

    async fn report_calls(
        &self,
        request: Request<v1::CallReport>,
    ) -> Result<Response<v1::CallReportReply>, Status> {
        let (id, _) = certified(&request)?;
        self.calls
            .add(request.get_ref(), &id, unix_ms(self.clock.wall()) / 1_000)?;
        Ok(Response::new(v1::CallReportReply {}))
    }

    async fn confirm(
        &self,
        request: Request<v1::ConfirmRequest>,
    ) -> Result<Response<v1::ConfirmReply>, Status> {
        let (id, source) = certified(&request)?;
        let Subject::Workload { namespace, .. } = id.subject() else {
            return Err(Status::permission_denied("only pods confirm"));
        };
        let now = self.clock.now().into_std();
        self.confirmations
            .lock()
            .add(source, namespace.clone(), request.into_inner(), now)?;
        Ok(Response::new(v1::ConfirmReply {}))
    }
}

#[tonic::async_trait]
impl DrainReports for SidecarServer {
    async fn report(
        &self,
        request: Request<v1::DrainReport>,
    ) -> Result<Response<v1::DrainReportReply>, Status> {
        certified(&request)?;
        self.agent.drain_client().report(request.into_inner()).await
    }

    async fn report_callers(
        &self,
        request: Request<v1::CallerReport>,
    ) -> Result<Response<v1::DrainReportReply>, Status> {
        certified(&request)?;
        self.agent
            .drain_client()
            .report_callers(request.into_inner())
            .await
    }
}

#[tonic::async_trait]
impl TokenKeys for SidecarServer {
    async fn refresh(
        &self,
        request: Request<v1::RefreshKeysRequest>,
    ) -> Result<Response<v1::RefreshKeysReply>, Status> {
        certified(&request)?;
        self.agent.keys_client().refresh(request.into_inner()).await
    }
}

/// The agent checks the token in each request.
#[tonic::async_trait]
impl Nodes for SidecarServer {
    async fn list_pods(
        &self,
        request: Request<v1::ListPodsRequest>,
    ) -> Result<Response<v1::ListPodsReply>, Status> {
        let _permit = admit(&self.node_calls, &request)?;
        self.agent.nodes_client().list_pods(request.into_inner()).await
    }

    async fn report_pods(
        &self,
        request: Request<v1::ReportPodsRequest>,
    ) -> Result<Response<v1::ReportPodsReply>, Status> {
        let _permit = admit(&self.node_calls, &request)?;
        self.agent.nodes_client().report_pods(request.into_inner()).await
    }
}

impl SidecarServer {
    /// A response with `stream`, which ends when the sidecars must leave.
    fn until_the_end<T>(
        &self,
        stream: impl Stream<Item = T> + Send + 'static,
    ) -> Response<BoxStream<'static, T>> {
        let mut is_ending = self.is_ending.clone();
        // Without a sender, the server has ended too.
        let end = async move { drop(is_ending.wait_for(|is_ending| *is_ending).await) };
        Response::new(stream.take_until(end).boxed())
    }
}

/// Counts a call that needs no certificate, until the result is dropped.
fn admit<T>(limit: &ConnectionLimit<IpAddr>, request: &Request<T>) -> Result<impl Send + use<T>, Status> {
    let source = request.extensions().get::<Caller>().map(|caller| caller.source);
    let source = source.ok_or_else(|| Status::internal("the caller has no address"))?;
    limit
        .admit(source)
        .map_err(|full| Status::resource_exhausted(full.to_string()))
}

/// The caller. Refuses those without a certificate. The handshake has checked whose it is.
fn certified<T>(request: &Request<T>) -> Result<Pod, Status> {
    let caller = request.extensions().get::<Caller>();
    let pod = caller.and_then(|caller| Some((caller.id.clone()?, caller.source)));
    pod.ok_or_else(|| {
        Status::unauthenticated(
            "present a certificate of this cluster; IssueLeaf issues one for a service account token",
        )
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use tokio::sync::watch;
    use tombolo_clusterset::model::share::Share;
    use tombolo_clusterset::operations::drill::HttpFault;
    use tombolo_clusterset::{Drill, DrillKind};
    use tombolo_daemon::Seams;
    use tombolo_test_support::fixtures::{cluster, key};
    use tombolo_wire::local::RunningDrill;
    use tonic::Code;

    use super::*;

    fn request<T>(message: T, account: &str) -> Request<T> {
        let id = format!("spiffe://mesh/cluster/east/ns/shop/sa/{account}");
        let mut request = Request::new(message);
        request.extensions_mut().insert(Caller {
            id: Some(SpiffeId::parse(&id).expect("an identity")),
            chain: Arc::new([]),
            signers: Arc::new([]),
            source: IpAddr::from([127, 0, 0, 1]),
        });
        request
    }

    #[tokio::test]
    async fn http_faults_reach_all_sidecars_and_one_sends_and_reports() {
        let share = Share::of_steps(100).expect("a share");
        let fault = HttpFault {
            status: Some(503),
            delay: Duration::ZERO,
            share,
            error_budget: share,
        };
        let second = Duration::from_secs(1);
        let (drill, running) = watch::channel(None);
        let seams = Seams::host();
        let (_ending, is_ending) = watch::channel(false);
        let server = SidecarServer {
            confirmations: Arc::default(),
            is_ending,
            views: watch::channel(None).1,
            links: watch::channel(Arc::default()).1,
            calls: CallReports::new(),
            snapshots: SnapshotFeed::from_receiver(watch::channel(None).1),
            drills: DrillFeed::from_receiver(running),
            agent: AgentConnection::local(Path::new("/nowhere/mesh.sock"), Arc::clone(&seams.network)),
            clock: Arc::clone(&seams.clock),
            issuing: ConnectionLimit::new(1, 1),
            node_calls: ConnectionLimit::new(1, 1),
            sidecars: Sidecars::default(),
            sender: Arc::default(),
        };
        let mut streams = Vec::new();
        for (account, http_faults) in [("old", false), ("first", true), ("second", true)] {
            let watched = v1::WatchDrillsRequest {
                http_faults,
                ..Default::default()
            };
            let stream = server.watch_drills(request(watched, account)).await;
            let mut stream = stream.expect("served").into_inner();
            let none = stream.next().await.expect("an update").expect("an update");
            assert_eq!(none.drill, None);
            streams.push((account, stream));
        }
        drill.send_replace(Some(RunningDrill {
            drill: Drill {
                id: DrillId(7),
                kind: DrillKind::HttpFault(fault),
                target: cluster("east"),
                from: cluster("east"),
                service: key("shop/checkout"),
                port: None,
                http_get: None,
                rate_per_second: 1,
                baseline: second,
                duration: second,
                recovery: second,
                real: false,
            },
            began: seams.clock.now(),
            sends_traffic: true,
        }));
        let expected = [("old", None), ("first", Some(true)), ("second", Some(false))];
        for ((account, stream), (_, sends)) in streams.iter_mut().zip(expected) {
            let update = stream.next().await.expect("an update").expect("an update");
            let found = update.drill.map(|_| !update.sent_elsewhere);
            assert_eq!(found, sends, "{account}");
        }
        // No agent runs here, so the accepted report does not get further.
        for (account, drill, code) in [
            ("second", 7, Code::PermissionDenied),
            ("first", 6, Code::PermissionDenied),
            ("first", 7, Code::Unavailable),
        ] {
            let report = v1::DrillReport {
                drill,
                ..Default::default()
            };
            let refused = server
                .report_drill(request(report, account))
                .await
                .expect_err("refused");
            assert_eq!(refused.code(), code, "{account} {drill}: {refused}");
        }
    }

    #[test]
    fn only_callers_with_a_certificate_are_served() {
        let id = SpiffeId::parse("spiffe://mesh/cluster/east/ns/shop/sa/web").expect("an identity");
        let caller = |id| Caller {
            id,
            chain: Arc::new([]),
            signers: Arc::new([]),
            source: IpAddr::from([127, 0, 0, 1]),
        };
        for (caller, served) in [
            (None, false),
            (Some(caller(None)), false),
            (Some(caller(Some(id))), true),
        ] {
            let mut request = Request::new(());
            if let Some(caller) = caller {
                request.extensions_mut().insert(caller);
            }
            assert_eq!(certified(&request).is_ok(), served);
        }
    }
}
