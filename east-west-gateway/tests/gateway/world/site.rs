//! A running test gateway.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tombolo_clusterset::model::places::BoundPlaces;
use tombolo_clusterset::{LinkState, Snapshot};
use tombolo_daemon::Shutdown;
use tombolo_gateway::{Config, Error};
use tombolo_wire::local::{LinksFeed, ListenersFeed};

use super::{TIMEOUT, eventually, within};
use crate::agent::TestAgent;

/// How long an address may stay in use after a stop. quinn keeps a connection whose first packet was its
/// close until its idle timeout of 30 s.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(50);

/// A running gateway.
pub(crate) struct Site {
    pub(crate) cluster: &'static str,
    pub(crate) agent: TestAgent,
    pub(crate) config: Config,
    pub(crate) shutdown: Shutdown,
    pub(crate) gateway: JoinHandle<Result<(), Error>>,
    pub(crate) links: LinksFeed,
    /// The links as `mesh` gets them.
    pub(crate) current_links: LinksFeed,
    pub(crate) bound: watch::Receiver<Arc<BoundPlaces>>,
    pub(crate) admin: SocketAddr,
    pub(crate) listen: SocketAddr,
    pub(super) _listeners: ListenersFeed,
    pub(super) _dir: tempfile::TempDir,
}

impl Site {
    /// Stops the gateway and waits until its addresses are free.
    pub(crate) async fn end(self) {
        self.shutdown.begin(tokio::time::Instant::now());
        self.gateway.await.unwrap().unwrap();
        within(ADDRESS_TIMEOUT, "addresses are free", async || {
            let tcp = [self.admin, self.listen].map(std::net::TcpListener::bind);
            let udp = std::net::UdpSocket::bind(self.listen);
            (tcp.iter().all(Result::is_ok) && udp.is_ok()).then_some(())
        })
        .await;
    }

    /// Publishes a changed snapshot.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Snapshot)) -> Arc<Snapshot> {
        let mut snapshot = self.agent.snapshots.borrow().as_ref().clone();
        change(&mut snapshot);
        snapshot.version.local += 1;
        let snapshot = Arc::new(snapshot);
        self.agent.snapshots.send_replace(Arc::clone(&snapshot));
        snapshot
    }

    /// Waits until the gateway reports whether `address` is bound, and whether that listener serves flows.
    pub(crate) async fn wait_bound(&self, address: SocketAddr, expected: Option<bool>) {
        let mut bound = self.bound.clone();
        let reported = bound.wait_for(|bound| {
            let place = bound.iter().find(|(place, _)| place.address == address);
            place.map(|(_, bound)| bound.serves) == expected
        });
        let what = format!("{address} of {} reported as {expected:?}", self.cluster);
        tokio::time::timeout(TIMEOUT, reported)
            .await
            .expect(&what)
            .unwrap();
    }

    /// Waits until the gateway serves its snapshot and has a link to each of `peers`.
    pub(crate) async fn wait_up(&self, peers: impl IntoIterator<Item = &'static str>) {
        for peer in peers {
            self.wait_state(peer, LinkState::Up).await;
        }
        self.wait_ready().await;
    }

    pub(crate) async fn wait_state(&self, peer: &str, state: LinkState) {
        let what = format!("link from {} to {peer} {state:?}", self.cluster);
        eventually(&what, async || (self.state_of(peer) == state).then_some(())).await;
    }

    pub(crate) fn state_of(&self, peer: &str) -> LinkState {
        self.links
            .current()
            .get(peer)
            .map_or(LinkState::Unknown, |report| report.state)
    }

    pub(crate) async fn wait_ready(&self) {
        eventually(&format!("{} ready", self.cluster), async || {
            let answer = self.http("/readyz").await?;
            answer.starts_with("HTTP/1.1 200").then_some(())
        })
        .await;
    }

    /// Headers and body of an admin page.
    pub(crate) async fn http(&self, path: &str) -> Option<String> {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let mut stream = tokio::net::TcpStream::connect(self.admin).await.ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: admin\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        Some(answer)
    }

    pub(crate) async fn metrics(&self) -> String {
        self.http("/metrics").await.unwrap()
    }
}
