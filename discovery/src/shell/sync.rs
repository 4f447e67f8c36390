//! The session with a broker: a publish stream and a watch stream over one connection. When it ends, the agent tries the next
//! broker.

mod dials;
mod publishing;
mod watching;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::sleep;
use tombolo_clusterset::Export;
use tombolo_daemon::backoff::Backoff;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::net::Stream;
use tombolo_trust::{Permit, Subject, client_config};
use tombolo_wire::local::{ClusterSite, RunningDrill};
use tombolo_wire::v1;
use tombolo_wire::v1::sync_client::SyncClient;
use tonic::Status;
use tonic::transport::Channel;

use self::dials::Dials;
use self::watching::watch_stream;
use super::broker_channel::{ALPN, ConnectError, MAX_MESSAGE, connect_over};
use super::identity::ClusterIdentity;
use super::metrics::Metrics;
use crate::description::Description;
use crate::platform::ClusterProblem;
use crate::publish::Publisher;

/// Delays between rounds over all brokers. When the brokers return, the longest delay limits 250 clusters to fewer than 250
/// connections per second, and every agent reconnects within two seconds.
const ROUND_BASE: Duration = Duration::from_millis(50);
const ROUND_MAX: Duration = Duration::from_secs(2);

/// A session that lasted this long was successful and resets the delays.
const GOOD_SESSION: Duration = Duration::from_secs(5);

/// Timeout for a broker to grant the publish stream and to open the watch. It allows the broker to ask its leader, but not to
/// wait for an election.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Messages from the session to the agent's loop.
#[derive(Debug)]
pub enum FromBroker {
    /// A watch is about to start. The agent replies with the position from which to resume.
    Opening {
        /// Address of the broker.
        broker: SocketAddr,
        /// (incarnation, revision).
        resume: oneshot::Sender<(u64, u64)>,
    },
    /// An event of the watch.
    Event(Box<v1::WatchEvent>),
    /// The watch ended.
    Lost,
    /// The broker refused an export, or accepted it after an earlier refusal.
    ExportAnswered {
        /// The export that was sent.
        export: Arc<Export>,
        /// The reason for the refusal; None if the broker accepted the export.
        refusal: Option<String>,
    },
}

/// The trust bundle in use, as reported to the brokers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrustAck {
    /// Revision in use; 0 for none.
    pub revision: u64,
    /// What still uses an older root; empty if nothing does.
    pub lagging: String,
}

/// Ids of removed brokers.
pub type RemovedBrokers = Arc<BTreeSet<u64>>;

/// Accepts the certificate of any broker that was not removed.
fn permit(removed: RemovedBrokers) -> Permit {
    Permit::custom("a broker that was not removed", move |id| match id.subject() {
        Subject::Broker(broker) => !removed.contains(broker),
        _ => false,
    })
}

/// The task that keeps a session with a broker.
#[derive(Debug)]
pub struct Session {
    /// Network, clocks, entropy.
    pub seams: Seams,
    /// Identity of this cluster.
    pub identity: Arc<ClusterIdentity>,
    /// Name, network and data directory of this cluster.
    pub site: ClusterSite,
    /// Locality, network and gateways to publish.
    pub description: watch::Receiver<Description>,
    /// Decides what to publish.
    pub publisher: Arc<Mutex<Publisher>>,
    /// Sends messages to the agent's loop.
    pub to_agent: mpsc::Sender<FromBroker>,
    /// Counts changes of the exports to publish; 0 before the objects were read.
    pub export_changes: watch::Receiver<u64>,
    /// The term in which this agent is the leader; None for a follower.
    pub leading: watch::Receiver<Option<u64>>,
    /// The IP addresses of the known brokers.
    pub brokers: watch::Receiver<Vec<SocketAddr>>,
    /// Their certificates are refused.
    pub removed_brokers: watch::Receiver<RemovedBrokers>,
    /// Notified when the brokers do not know this cluster's intermediate.
    pub unknown_intermediate: Arc<Notify>,
    /// The running drill.
    pub drill: watch::Receiver<Option<RunningDrill>>,
    /// The trust bundle to acknowledge.
    pub trust_ack: watch::Receiver<TrustAck>,
    /// Incarnation of the clusterset, from the watch.
    pub incarnation: watch::Receiver<u64>,
    /// Whether no agent publishes for this cluster, from the watch.
    pub no_publisher: watch::Receiver<bool>,
    /// Notified when the agent cannot follow the watch of the current broker.
    pub abandon_broker: Arc<Notify>,
    /// The current connection, for calls outside the two streams.
    pub channel: watch::Sender<Option<Channel>>,
    /// The problems of this cluster, to report with each lease renewal.
    pub problems: watch::Receiver<Vec<ClusterProblem>>,
    /// The agent's metrics.
    pub metrics: Metrics,
    /// Whether a newer agent of this cluster has taken over as publisher.
    pub superseded: watch::Sender<bool>,
}

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
enum SessionEnd {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("{stream} stream: {status}", status = .status.message())]
    Stream { stream: &'static str, status: Status },
    #[error("the broker closed the {0} stream")]
    Closed(&'static str),
    #[error("the broker did not open the {0} stream within {open} s", open = OPEN_TIMEOUT.as_secs())]
    OpenTimedOut(&'static str),
    #[error("the agent cannot follow this broker's watch stream")]
    WatchAbandoned,
    #[error("the broker confirmed no lease renewal for {} ms; it may be cut off from its group", .0.as_millis())]
    NotRenewed(Duration),
    #[error("the broker has had no quorum for {} ms", .0.as_millis())]
    Stale(Duration),
}

impl Session {
    /// Runs until the agent's loop has ended.
    pub async fn run(mut self) {
        let mut rng = self.seams.entropy.rng();
        let mut backoff = Backoff::full(ROUND_BASE, ROUND_MAX);
        let mut last = None;
        while !self.to_agent.is_closed() {
            let brokers = self.brokers.borrow_and_update().clone();
            let mut dials = Dials::new(Arc::clone(&self.seams.network), round(brokers, last, &mut rng));
            while let Some((broker, answer)) = dials.next().await {
                last = Some(broker);
                let began = self.seams.clock.now();
                let ended = match answer {
                    Ok(stream) => self.session(broker, stream).await,
                    Err(error) => error.into(),
                };
                self.channel.send_replace(None);
                self.publisher.lock().lost();
                if self.to_agent.send(FromBroker::Lost).await.is_err() {
                    return;
                }
                self.metrics.broker_failures.inc();
                if self.seams.clock.now().duration_since(began) >= GOOD_SESSION {
                    backoff.reset();
                    tracing::warn!(%broker, %ended, "lost the broker; trying the next one");
                    // Start a new round: brokers that failed earlier in this one may work again.
                    break;
                } else {
                    tracing::info!(%broker, %ended, "cannot use this broker; trying the next one");
                }
            }
            sleep(backoff.next(&mut rng)).await;
        }
    }

    async fn session(&mut self, broker: SocketAddr, stream: Stream) -> SessionEnd {
        let config = client_config(
            self.identity.trust(),
            self.identity.certs(),
            permit(self.removed_brokers.borrow().clone()),
            ALPN,
        );
        let channel = match connect_over(&self.seams, stream, config, broker).await {
            Ok(connected) => connected.channel,
            Err(error) => return error.into(),
        };
        self.metrics.broker_sessions.inc();
        self.channel.send_replace(Some(channel.clone()));
        let client = SyncClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
        let publisher = Arc::clone(&self.publisher);
        // An election takes less than a lease term. After that, another broker may have the quorum.
        let stale_after = move || publisher.lock().lease_term().unwrap_or(2 * OPEN_TIMEOUT);
        let clock = Arc::clone(&self.seams.clock);
        let watching = watch_stream(client.clone(), broker, self.to_agent.clone(), clock, stale_after);
        let abandon_broker = Arc::clone(&self.abandon_broker);
        let publishing = self.publish_while_leading(client);
        tokio::select! {
            ended = watching => ended,
            ended = publishing => ended,
            () = abandon_broker.notified() => SessionEnd::WatchAbandoned,
        }
    }
}

/// The order in which a round tries the brokers: random, but with the last used one at the end.
fn round(mut brokers: Vec<SocketAddr>, last: Option<SocketAddr>, rng: &mut StdRng) -> Vec<SocketAddr> {
    brokers.shuffle(rng);
    brokers.sort_by_key(|broker| Some(*broker) == last);
    brokers
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn last_used_broker_is_tried_last_in_the_next_round() {
        let brokers: Vec<SocketAddr> = (1..=3).map(|host| ([127, 0, 0, host], 7400).into()).collect();
        let mut rng = StdRng::seed_from_u64(1);
        let mut seen = std::collections::BTreeSet::new();
        for turn in 0..100 {
            let last = brokers[turn % 3];
            let order = round(brokers.clone(), Some(last), &mut rng);
            assert_eq!(order.last(), Some(&last));
            seen.insert(order);
        }
        assert_eq!(seen.len(), 6, "the order is otherwise random");
        let gone = Some(([127, 0, 0, 9], 7400).into());
        assert_eq!(round(brokers, gone, &mut rng).len(), 3);
    }
}
