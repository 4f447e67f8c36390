//! The addresses of pods on their way from the agent to the gateway.

use std::net::IpAddr;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, future};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_stream::wrappers::WatchStream;
use tombolo_clusterset::model::pods::{POD_ADDRESSES_MAX, PodAccount, PodTable, STALE_PODS_MAX, changes};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::at;
use tonic::{Request, Response, Status};
use tracing::warn;

use super::AgentConnection;
use super::subscription::{Event, TaskGuard, follow};
use crate::convert::{InvalidField, address, address_bytes, check_count};
use crate::v1;
use crate::v1::pod_addresses_server::PodAddresses;

/// Most addresses in one message. With the longest names, they take 700 KB.
const CHANGES_PER_UPDATE: usize = 2_000;

/// Serves the newest table of the agent. None: the pods are not known yet.
#[derive(Debug, Clone)]
pub struct PodServer(pub watch::Receiver<Option<PodTable>>);

#[tonic::async_trait]
impl PodAddresses for PodServer {
    type WatchPodsStream = BoxStream<'static, Result<v1::PodsUpdate, Status>>;

    async fn watch_pods(
        &self,
        _: Request<v1::WatchPodsRequest>,
    ) -> Result<Response<Self::WatchPodsStream>, Status> {
        if self.0.has_changed().is_err() {
            return Err(Status::unavailable("the agent does not follow the pods"));
        }
        let mut sent = PodTable::new();
        let tables = WatchStream::new(self.0.clone()).filter_map(future::ready);
        let batches = tables.flat_map(move |table| {
            let batch = updates(&sent, &table);
            sent = table;
            stream::iter(batch)
        });
        Ok(Response::new(batches.map(Ok).boxed()))
    }
}

/// Follows the table of the agent. It is empty before the first one, and [`STALE_PODS_MAX`] after the agent was lost.
#[derive(Debug, Clone)]
pub struct PodFeed {
    newest: watch::Receiver<PodTable>,
    _task: Arc<TaskGuard>,
}

impl PodFeed {
    /// Subscribes to `agent`. Must be called inside a tokio runtime.
    #[must_use]
    pub fn start(agent: &AgentConnection, seams: Seams) -> Self {
        let (sender, newest) = watch::channel(PodTable::new());
        let client = agent.pods_client();
        let task = tokio::spawn(async move {
            let open = || {
                let mut client = client.clone();
                async move { client.watch_pods(v1::WatchPodsRequest {}).await }
            };
            let (expiry, expires) = watch::channel(None);
            let clock = Arc::clone(&seams.clock);
            let mut next = PodTable::new();
            let following = follow("pods", seams, open, |event| {
                match event {
                    Event::Opened => next.clear(),
                    Event::Message(update) => {
                        if let Err(invalid) = apply(&mut next, &update) {
                            warn!(%invalid, "the agent sent invalid addresses of pods");
                            return false;
                        }
                        if !update.continues {
                            expiry.send_if_modified(|at| at.take().is_some());
                            sender.send_replace(next.clone());
                        }
                    }
                    Event::Lost => expiry.send_modify(|at| *at = at.or(Some(clock.now() + STALE_PODS_MAX))),
                }
                true
            });
            tokio::join!(following, expire(&sender, expires));
        });
        Self {
            newest,
            _task: Arc::new(TaskGuard::new(&task)),
        }
    }

    /// A receiver for the current table and all later ones. It may skip intermediate ones.
    #[must_use]
    pub fn receiver(&self) -> watch::Receiver<PodTable> {
        self.newest.clone()
    }
}

/// Empties the table whenever the time in `expires` has come.
async fn expire(table: &watch::Sender<PodTable>, mut expires: watch::Receiver<Option<Instant>>) {
    loop {
        let deadline = expires.borrow_and_update().filter(|_| !table.borrow().is_empty());
        tokio::select! {
            biased;
            Ok(()) = expires.changed() => {}
            () = at(deadline) => {
                warn!("the agent reports no pods, so clients are no longer named by their address; check whether it runs");
                table.send_replace(PodTable::new());
            }
        }
    }
}

/// At least one message.
fn updates(old: &PodTable, new: &PodTable) -> Vec<v1::PodsUpdate> {
    let entry = |(address, account): (IpAddr, Option<&PodAccount>)| v1::PodAddress {
        address: address_bytes(address),
        account: account.map(ToString::to_string).unwrap_or_default(),
    };
    let mut entries = changes(old, new).map(entry).peekable();
    let mut updates = Vec::new();
    loop {
        let changes = entries.by_ref().take(CHANGES_PER_UPDATE).collect();
        let continues = entries.peek().is_some();
        updates.push(v1::PodsUpdate { changes, continues });
        if !continues {
            return updates;
        }
    }
}

fn apply(table: &mut PodTable, update: &v1::PodsUpdate) -> Result<(), InvalidField> {
    for change in &update.changes {
        let address = address("changes.address", &change.address)?;
        if change.account.is_empty() {
            table.remove(&address);
        } else {
            let account = change.account.parse::<PodAccount>();
            let account = account.map_err(|reason| InvalidField::new("changes.account", reason))?;
            table.insert(address, Arc::new(account));
        }
    }
    // A change may add all new addresses before it removes the old ones.
    check_count("changes", table.len(), 2 * POD_ADDRESSES_MAX)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::ops::Range;
    use std::time::Duration;

    use tokio::net::UnixListener;

    use super::*;
    use crate::v1::pod_addresses_server::PodAddressesServer;

    fn table(numbers: Range<u32>, account: &str) -> PodTable {
        let account: Arc<PodAccount> = Arc::new(account.parse().unwrap());
        let entry = |number| (IpAddr::from(Ipv4Addr::from_bits(number)), Arc::clone(&account));
        numbers.map(entry).collect()
    }

    #[test]
    fn the_updates_between_two_tables_lead_to_the_second() {
        let mut old = PodTable::new();
        let mut received = PodTable::new();
        for (new, messages) in [
            (PodTable::new(), 1),
            (table(0..4_001, "shop/web"), 3),
            (table(1..4_002, "shop/web"), 1),
            (table(2_001..4_003, "jobs/report"), 3),
        ] {
            let batch = updates(&old, &new);
            assert_eq!(batch.iter().position(|one| !one.continues), Some(messages - 1));
            batch.iter().for_each(|one| apply(&mut received, one).unwrap());
            assert_eq!(received, new);
            old = new;
        }
    }

    #[tokio::test]
    async fn a_table_expires_while_the_agent_hangs() {
        let folder = tempfile::tempdir().unwrap();
        let seams = Seams::host();
        let socket = folder.path().join("agent.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let (mut near, far) = tokio::io::duplex(4096);
        let (_table, tables) = watch::channel(Some(table(0..1, "shop/web")));
        let server =
            tonic::transport::Server::builder().add_service(PodAddressesServer::new(PodServer(tables)));
        tokio::spawn(
            server.serve_with_incoming(stream::iter([std::io::Result::Ok(far)]).chain(stream::pending())),
        );
        let feed = PodFeed::start(
            &AgentConnection::local(&socket, Arc::clone(&seams.network)),
            seams,
        );
        let mut newest = feed.receiver();
        let (mut connection, _) = listener.accept().await.unwrap();
        tokio::select! {
            copied = tokio::io::copy_bidirectional(&mut connection, &mut near) => panic!("{copied:?}"),
            known = newest.wait_for(|table| !table.is_empty()) => drop(known.unwrap()),
        }
        // The connection stays open, but nothing answers.
        tokio::time::pause();
        let expired = tokio::time::timeout(2 * STALE_PODS_MAX, newest.wait_for(PodTable::is_empty));
        assert!(expired.await.unwrap().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_table_expires_unless_the_agent_returns() {
        let (sender, mut newest) = watch::channel(table(0..1, "shop/web"));
        let (expiry, expires) = watch::channel(Some(Instant::now() + Duration::from_secs(1)));
        tokio::spawn(async move { expire(&sender, expires).await });
        expiry.send_replace(None);
        assert!(
            tokio::time::timeout(STALE_PODS_MAX, newest.changed())
                .await
                .is_err()
        );
        let deadline = Instant::now() + STALE_PODS_MAX;
        expiry.send_replace(Some(deadline));
        newest.wait_for(PodTable::is_empty).await.unwrap();
        assert!(Instant::now() >= deadline);
    }
}
