//! The links of the gateway on their way to the sidecars.

use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::watch;
use tombolo_daemon::uds;
use tombolo_test_seams::count_only_idle_time;
use tombolo_wire::local::{GATEWAY_SOCKET, incoming_uds};
use tombolo_wire::v1;
use tombolo_wire::v1::gateway_server::{Gateway, GatewayServer};
use tonic::{Request, Response, Status};

use crate::{Cluster, STEP, within};

/// A gateway with one link. None: it drains.
struct TestGateway(watch::Receiver<Option<v1::LinkState>>);

#[tonic::async_trait]
impl Gateway for TestGateway {
    type WatchLinksStream = BoxStream<'static, Result<v1::LinksUpdate, Status>>;
    type WatchListenersStream = BoxStream<'static, Result<v1::ListenersUpdate, Status>>;

    async fn watch_links(
        &self,
        request: Request<v1::WatchLinksRequest>,
    ) -> Result<Response<Self::WatchLinksStream>, Status> {
        assert!(request.get_ref().until_drain);
        let mut states = self.0.clone();
        states.mark_changed();
        let updates = stream::unfold(states, async |mut states| {
            states.changed().await.ok()?;
            let link = v1::Link {
                cluster: "gke".to_owned(),
                state: (*states.borrow_and_update())?.into(),
                ..Default::default()
            };
            Some((Ok(v1::LinksUpdate { links: vec![link] }), states))
        });
        Ok(Response::new(updates.boxed()))
    }

    async fn watch_listeners(
        &self,
        _: Request<v1::WatchListenersRequest>,
    ) -> Result<Response<Self::WatchListenersStream>, Status> {
        Err(Status::unimplemented("mesh does not need the listeners"))
    }

    async fn hand_over(
        &self,
        _: Request<v1::HandOverRequest>,
    ) -> Result<Response<v1::HandOverReply>, Status> {
        Err(Status::unimplemented("only a gateway takes over"))
    }
}

#[tokio::test]
async fn a_sidecar_knows_a_link_only_while_gateway_and_mesh_report_it() {
    count_only_idle_time();

    let mut cluster = Cluster::start().await;
    let (gateway, states) = watch::channel(None);
    let socket = uds::listen(&cluster.folder.path().join(GATEWAY_SOCKET))
        .await
        .unwrap();
    let server = tonic::transport::Server::builder().add_service(GatewayServer::new(TestGateway(states)));
    tokio::spawn(server.serve_with_incoming(incoming_uds(socket)));
    let pods = cluster.pods(1).await;
    let has_state = async |state: &str| pods[0].state().await["links"]["gke"]["state"] == state;
    for (reported, expected) in [
        (Some(v1::LinkState::Up), "up"),
        (Some(v1::LinkState::Down), "down"),
        (None, "unknown"),
        (Some(v1::LinkState::Up), "up"),
    ] {
        gateway.send_replace(reported);
        within(STEP, expected, || has_state(expected)).await;
    }
    cluster.stop().await;
    within(STEP, "the report has ended with mesh", || has_state("unknown")).await;
}
