//! The network of the cluster on its way from the agent to the gateway.

mod file;
mod updates;

use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, future};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_stream::wrappers::WatchStream;
use tombolo_clusterset::network::{Age, EXPIRES_AFTER, Network};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::at;
use tonic::{Request, Response, Status};
use tracing::warn;

pub use self::file::NetworkFile;
use self::updates::{apply, updates};
use super::subscription::{Event, TaskGuard, follow};
use super::{AgentConnection, SNAPSHOT_MESSAGE_MAX};
use crate::v1;
use crate::v1::pod_addresses_server::PodAddresses;

/// Serves the newest network of the agent. None: it is not known yet.
#[derive(Debug, Clone)]
pub struct NetworkServer(pub watch::Receiver<Option<Network>>);

#[tonic::async_trait]
impl PodAddresses for NetworkServer {
    type WatchPodsStream = BoxStream<'static, Result<v1::PodsUpdate, Status>>;

    async fn watch_pods(
        &self,
        _: Request<v1::WatchPodsRequest>,
    ) -> Result<Response<Self::WatchPodsStream>, Status> {
        if self.0.has_changed().is_err() {
            return Err(Status::unavailable("the agent does not follow the pods"));
        }

        let mut sent = Network::default();
        let networks = WatchStream::new(self.0.clone()).filter_map(future::ready);
        let batches = networks.flat_map(move |network| {
            let batch = updates(&sent, &network);
            sent = network;
            stream::iter(batch)
        });
        Ok(Response::new(batches.map(Ok).boxed()))
    }
}

/// Follows the network of the agent. Without the agent, the last one stays and ages.
#[derive(Debug, Clone)]
pub struct NetworkFeed {
    newest: watch::Receiver<Option<Arc<Network>>>,
    _task: Arc<TaskGuard>,
}

impl NetworkFeed {
    /// Subscribes to `agent`. `first` counts until it answers, and `file` stores what it sends. Must be called inside a tokio runtime.
    #[must_use]
    pub fn start(
        agent: &AgentConnection,
        first: Option<Network>,
        file: Option<NetworkFile>,
        seams: Seams,
    ) -> Self {
        let (sender, newest) = watch::channel(first.map(Arc::new));
        let client = agent
            .pods_client()
            .max_decoding_message_size(SNAPSHOT_MESSAGE_MAX);
        let storing = future::OptionFuture::from(file.map(|file| file.keep(newest.clone())));

        let task = tokio::spawn(async move {
            let open = || {
                let mut client = client.clone();
                async move { client.watch_pods(v1::WatchPodsRequest {}).await }
            };
            let (expiry, expires) = watch::channel(None);
            let clock = Arc::clone(&seams.clock);
            let mut next = Network::default();

            let following = follow("pods", seams, open, |event| {
                match event {
                    Event::Opened => next = Network::default(),
                    Event::Message(update) => {
                        if let Err(invalid) = apply(&mut next, &update) {
                            warn!(%invalid, "the agent sent invalid pods or NetworkPolicies");
                            return false;
                        }
                        if !update.continues {
                            expiry.send_if_modified(|at| at.take().is_some());
                            sender.send_replace(Some(Arc::new(next.clone())));
                        }
                    }
                    Event::Lost => {
                        set_age(&sender, Age::Interrupted);
                        expiry.send_modify(|at| *at = at.or(Some(clock.now() + EXPIRES_AFTER)));
                    }
                }
                true
            });
            tokio::join!(following, expire(&sender, expires), storing);
        });

        Self {
            newest,
            _task: Arc::new(TaskGuard::new(&task)),
        }
    }

    /// A receiver for the current network and all later ones. It may skip intermediate ones.
    #[must_use]
    pub fn receiver(&self) -> watch::Receiver<Option<Arc<Network>>> {
        self.newest.clone()
    }
}

/// Lets the network expire whenever the time in `expires` has come.
async fn expire(
    network: &watch::Sender<Option<Arc<Network>>>,
    mut expires: watch::Receiver<Option<Instant>>,
) {
    let mut deadline = *expires.borrow_and_update();

    loop {
        tokio::select! {
            biased;
            Ok(()) = expires.changed() => deadline = *expires.borrow_and_update(),
            () = at(deadline) => {
                deadline = None;
                if set_age(network, Age::Expired) {
                    warn!("the agent reports no pods, so addresses no longer prove accounts; check whether it runs");
                }
            }
        }
    }
}

/// Returns whether the network was younger.
fn set_age(network: &watch::Sender<Option<Arc<Network>>>, age: Age) -> bool {
    network.send_if_modified(|network| {
        let younger = network.as_mut().filter(|network| network.age < age);
        younger.map(|network| Arc::make_mut(network).age = age).is_some()
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::UnixListener;

    use super::updates::tests::network;
    use super::*;
    use crate::v1::pod_addresses_server::PodAddressesServer;

    fn has_age(age: Age) -> impl Fn(&Option<Arc<Network>>) -> bool {
        move |network| network.as_ref().is_some_and(|network| network.age == age)
    }

    #[tokio::test]
    async fn a_network_expires_and_keeps_its_policies_while_the_agent_hangs() {
        let folder = tempfile::tempdir().unwrap();
        let seams = Seams::host();
        let socket = folder.path().join("agent.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let (mut near, far) = tokio::io::duplex(4096);

        let sent = network(0..1, "shop/web");
        let (_network, networks) = watch::channel(Some(sent.clone()));
        let server =
            tonic::transport::Server::builder().add_service(PodAddressesServer::new(NetworkServer(networks)));
        tokio::spawn(
            server.serve_with_incoming(stream::iter([std::io::Result::Ok(far)]).chain(stream::pending())),
        );

        let agent = AgentConnection::local(&socket, Arc::clone(&seams.network));
        let feed = NetworkFeed::start(&agent, None, None, seams);
        let mut newest = feed.receiver();
        let (mut connection, _) = listener.accept().await.unwrap();
        tokio::select! {
            copied = tokio::io::copy_bidirectional(&mut connection, &mut near) => panic!("{copied:?}"),
            known = newest.wait_for(has_age(Age::Current)) => drop(known.unwrap()),
        }

        // The connection stays open, but nothing answers.
        tokio::time::pause();
        let expired = tokio::time::timeout(2 * EXPIRES_AFTER, newest.wait_for(has_age(Age::Expired)));
        let kept = expired.await.unwrap().unwrap().clone().unwrap();
        assert_eq!((&kept.pods, &kept.policies), (&sent.pods, &sent.policies));
    }

    #[tokio::test(start_paused = true)]
    async fn a_network_expires_unless_the_agent_returns() {
        let (sender, mut newest) = watch::channel(Some(Arc::new(network(0..1, "shop/web"))));
        let (expiry, expires) = watch::channel(Some(Instant::now() + Duration::from_secs(1)));
        tokio::spawn(async move { expire(&sender, expires).await });

        expiry.send_replace(None);
        assert!(
            tokio::time::timeout(EXPIRES_AFTER, newest.changed())
                .await
                .is_err()
        );

        let deadline = Instant::now() + EXPIRES_AFTER;
        expiry.send_replace(Some(deadline));
        newest.wait_for(has_age(Age::Expired)).await.unwrap();
        assert!(Instant::now() >= deadline);
    }
}
