//! Connections to the other brokers: two lazy gRPC channels each, over mutual TLS.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::net::{SilenceLimit, UNSENT_MAX};
use tombolo_trust::{CertStore, Permit, TrustStore, client_config};
use tombolo_wire::v1;
use tombolo_wire::v1::peer_client::PeerClient;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use crate::group_clock::GroupClock;
use crate::limits::{BROKERS_MAX, PEER_MESSAGE_MAX_BYTES};
use crate::stored::OutdatedBrokers;
use crate::succession::FailingTransfers;

/// Time limit for connecting, including the TLS handshake: several round trips across regions.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// An idle connection is pinged after this time, because a vanished peer does not close it.
const PING_AFTER: Duration = Duration::from_secs(1);

/// A ping may wait behind data for this long.
const PING_TIMEOUT: Duration = Duration::from_secs(60);
/// A connection without progress for this long is lost.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Which of the two connections to a broker a call takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Heartbeats, votes, lease renewals and reads. They are small, and must not wait.
    Control,
    /// Entries, snapshots and forwarded writes.
    Bulk,
}

/// The last answer of a broker to a call of Raft.
#[derive(Debug, Clone, Copy)]
pub struct Answer {
    /// When it arrived.
    pub at: Instant,
    /// Whether the broker's own calls to its leader fail.
    pub cannot_dial_leader: bool,
}

/// Client connections to the other brokers.
#[derive(Debug)]
pub struct Peers {
    /// The time that heartbeats carry.
    pub(super) group_clock: Mutex<GroupClock>,
    seams: Seams,
    trust: Arc<TrustStore>,
    certs: Arc<CertStore>,
    channels: Mutex<BTreeMap<(u64, SocketAddr, Lane), Channel>>,
    outdated: Mutex<OutdatedBrokers>,
    answers: Mutex<BTreeMap<u64, Answer>>,
    transfers: Mutex<FailingTransfers>,
}

impl Peers {
    /// Presents `certs`, and accepts brokers whose certificates `trust` verifies.
    #[must_use]
    pub fn new(seams: Seams, trust: Arc<TrustStore>, certs: Arc<CertStore>) -> Self {
        Self {
            seams,
            trust,
            certs,
            channels: Mutex::default(),
            outdated: Mutex::default(),
            answers: Mutex::default(),
            transfers: Mutex::default(),
            group_clock: Mutex::default(),
        }
    }

    /// A client for broker `id` at `address`. It connects on the first call, and reconnects after a connection loss.
    #[must_use]
    pub fn client(&self, id: u64, address: SocketAddr, lane: Lane) -> PeerClient<Channel> {
        let mut channels = self.channels.lock();
        // Channels of removed brokers are only dropped here. Removed ids are never reused, so their number must be
        // limited.
        if channels.len() > 4 * BROKERS_MAX {
            channels.clear();
        }
        let channel = channels
            .entry((id, address, lane))
            .or_insert_with(|| self.channel(id, address))
            .clone();
        PeerClient::new(channel)
            .max_decoding_message_size(PEER_MESSAGE_MAX_BYTES)
            .max_encoding_message_size(PEER_MESSAGE_MAX_BYTES)
    }

    /// Records an answer from broker `id`.
    pub fn record_answer(&self, id: u64, reply: &v1::RaftMessage) {
        let answer = Answer {
            at: self.seams.clock.now(),
            cannot_dial_leader: reply.cannot_dial_leader,
        };

        self.answers.lock().insert(id, answer);
        self.record_format(id, reply.reads_format);
    }

    /// Awaits a call of the leader to broker `id`, and records whether entries reach that broker.
    ///
    /// # Errors
    /// Those of `call`.
    pub async fn observe<T, E>(
        &self,
        id: u64,
        lane: Lane,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let began = self.seams.clock.now().into_std();
        let result = call.await;

        match (lane, result.is_ok()) {
            (Lane::Bulk, false) => self
                .transfers
                .lock()
                .record(id, began, self.seams.clock.now().into_std()),
            // A broker that misses heartbeats too is simply away.
            (Lane::Bulk, true) | (Lane::Control, false) => self.transfers.lock().forget(id),
            (Lane::Control, true) => {}
        }
        result
    }

    /// Whether heartbeats reach broker `id`, but entries do not.
    #[must_use]
    pub fn gets_no_entries(&self, id: u64, lease_term: Duration) -> bool {
        self.transfers
            .lock()
            .is_failing(id, self.seams.clock.now().into_std(), lease_term)
    }

    /// The time of the group for a heartbeat. 0 if it is unknown.
    #[must_use]
    pub fn group_time_ms(&self) -> u64 {
        self.group_clock
            .lock()
            .read(self.seams.clock.now().into_std())
            .unwrap_or(0)
    }

    /// The last answer of broker `id`.
    #[must_use]
    pub fn last_answer(&self, id: u64) -> Option<Answer> {
        self.answers.lock().get(&id).copied()
    }

    /// Records that broker `id` reads stored formats up to `format`.
    pub fn record_format(&self, id: u64, format: u32) {
        let now = self.seams.clock.now().into_std();
        self.outdated.lock().record(id, format, now);
    }

    /// Whether broker `id` runs, and cannot read `format`.
    #[must_use]
    pub fn cannot_read(&self, id: u64, format: u32) -> bool {
        let now = self.seams.clock.now().into_std();
        self.outdated.lock().cannot_read(id, format, now)
    }

    fn channel(&self, id: u64, address: SocketAddr) -> Channel {
        let tls = client_config(
            Arc::clone(&self.trust),
            Arc::clone(&self.certs),
            Permit::Broker(id),
            &[b"h2"],
        );
        let tls = TlsConnector::from(tls);
        let network = Arc::clone(&self.seams.network);
        let clock = Arc::clone(&self.seams.clock);
        let dial = move |_| {
            let clock = Arc::clone(&clock);
            let tls = tls.clone();
            let network = Arc::clone(&network);
            async move {
                let dialled = async {
                    let stream = network.dial(address).await?;
                    stream.set_nodelay(true)?;
                    stream.limit_unsent(UNSENT_MAX)?;
                    let stream = SilenceLimit::new(stream, SILENCE_MAX, clock);
                    // This name is neither sent nor verified; the SPIFFE id is checked instead.
                    tls.connect(ServerName::from(address.ip()), stream).await
                };
                let late = || {
                    std::io::Error::new(
                        std::io::ErrorKind::TimedOut,
                        format!("broker {id} at {address} does not answer"),
                    )
                };
                let stream = tokio::time::timeout(DIAL_TIMEOUT, dialled)
                    .await
                    .map_err(|_| late())??;
                Ok::<_, std::io::Error>(TokioIo::new(stream))
            }
        };
        Endpoint::from_static("http://broker")
            .http2_keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(service_fn(dial))
    }
}
