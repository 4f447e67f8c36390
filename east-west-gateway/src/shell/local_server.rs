//! Serves `gateway.sock`: the links for the agent, DNS, `mesh` and the sidecars of this cluster, and the
//! bound listeners for the agent.

use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Weak};

use futures_util::stream::{Stream, StreamExt};
use tokio::sync::{SetOnce, watch};
use tokio_stream::wrappers::WatchStream;
use tombolo_clusterset::model::places::BoundPlaces;
use tombolo_daemon::Shutdown;
use tombolo_daemon::supervise::TaskResult;
use tombolo_daemon::uds::Socket;
use tombolo_wire::convert::listeners_update;
use tombolo_wire::local::{LinkTable, incoming_uds};
use tombolo_wire::v1;
use tombolo_wire::v1::gateway_server::{Gateway, GatewayServer};
use tonic::{Request, Response, Status};

/// Concurrent calls over one connection. Each process of the cluster uses one connection.
const STREAMS_PER_CONNECTION: u32 = 16;

/// The `Gateway` service of `local.proto`.
pub(super) struct LocalServer {
    /// Weak, because a reader's connection can outlast the gateway, and must end with it.
    links: Weak<watch::Sender<Arc<LinkTable>>>,
    bound: Weak<watch::Sender<Arc<BoundPlaces>>>,
    relay: String,
    shutdown: Shutdown,
    handover: Arc<SetOnce<()>>,
}

type Updates<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn stopped() -> Status {
    Status::unavailable("the gateway has stopped")
}

#[tonic::async_trait]
impl Gateway for LocalServer {
    type WatchLinksStream = Updates<v1::LinksUpdate>;
    type WatchListenersStream = Updates<v1::ListenersUpdate>;

    async fn watch_links(
        &self,
        request: Request<v1::WatchLinksRequest>,
    ) -> Result<Response<Self::WatchLinksStream>, Status> {
        let links = self.links.upgrade().ok_or_else(stopped)?;
        let shutdown = self.shutdown.clone();
        let until_drain = request.get_ref().until_drain;
        if until_drain && shutdown.is_draining() {
            return Err(stopped());
        }

        let end = async move {
            match until_drain {
                true => shutdown.drain().await,
                false => std::future::pending().await,
            }
        };

        // A slow reader skips updates and always gets the newest one, so nothing is queued.
        let updates = WatchStream::new(links.subscribe()).take_until(end);
        let relay = self.relay.clone();
        let update = move |reports: Arc<LinkTable>| {
            let link = |report| v1::Link {
                relay: relay.clone(),
                ..v1::Link::from(report)
            };
            Ok(v1::LinksUpdate {
                links: reports.values().map(link).collect(),
            })
        };

        Ok(Response::new(Box::pin(updates.map(update))))
    }

    async fn watch_listeners(
        &self,
        _: Request<v1::WatchListenersRequest>,
    ) -> Result<Response<Self::WatchListenersStream>, Status> {
        let bound = self.bound.upgrade().ok_or_else(stopped)?;
        let mut last: Option<Arc<BoundPlaces>> = None;
        let update = move |now: Arc<BoundPlaces>| {
            let update = listeners_update(last.as_deref(), &now);
            last = Some(now);
            Ok(update)
        };
        let updates = WatchStream::new(bound.subscribe());
        Ok(Response::new(Box::pin(updates.map(update))))
    }

    async fn hand_over(
        &self,
        _: Request<v1::HandOverRequest>,
    ) -> Result<Response<v1::HandOverReply>, Status> {
        if !self.shutdown.is_draining() {
            return Err(Status::failed_precondition("the gateway is not shutting down"));
        }

        if self.handover.set(()).is_ok() {
            tracing::info!("the next gateway takes over; this one only finishes its flows");
        }
        Ok(Response::new(v1::HandOverReply {}))
    }
}

/// A socket that listens on all addresses also accepts IPv4.
fn on_this_machine(address: SocketAddr) -> SocketAddr {
    match address.ip().is_unspecified() {
        true => (Ipv4Addr::LOCALHOST, address.port()).into(),
        false => address,
    }
}

/// Serves until the process ends or hands over, because readers need the links during a drain too. Tunnels
/// are accepted at `tunnels`.
pub(super) async fn serve(
    socket: Socket,
    tunnels: Option<SocketAddr>,
    links: Arc<watch::Sender<Arc<LinkTable>>>,
    bound: Arc<watch::Sender<Arc<BoundPlaces>>>,
    shutdown: Shutdown,
    handover: Arc<SetOnce<()>>,
) -> TaskResult {
    let server = tonic::transport::Server::builder()
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .add_service(GatewayServer::new(LocalServer {
            links: Arc::downgrade(&links),
            bound: Arc::downgrade(&bound),
            shutdown: shutdown.clone(),
            handover: Arc::clone(&handover),
            relay: tunnels
                .map(|address| on_this_machine(address).to_string())
                .unwrap_or_default(),
        }))
        .serve_with_incoming_shutdown(
            incoming_uds(socket),
            async move { shutdown.deadline_passed().await },
        );

    tokio::select! {
        served = server => served?,
        () = handover.wait() => {}
    }

    // Kept until here, so that readers get the last values while the server runs.
    drop((links, bound));
    Ok(())
}
