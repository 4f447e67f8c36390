//! The multiplexed connections to sidecars. A stream in one of them takes the place of a connection for
//! HTTP/1.

mod choice;

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::window::Budget;

use super::delay::Delay;
use super::own::OwnConnection;
use crate::callee::PortId;
use crate::keyed_semaphore::{KeyedSemaphore, Permit};
use crate::transport::mux::{Growth, Multiplexer, NewStream, Side};
use crate::upstream::Places;
use crate::upstream::retirement::{Retirement, Way};

/// How long a connection takes new streams. The next one checks the certificates again.
const AGE_MAX: Duration = Duration::from_secs(600);

/// A connection without streams is kept so long, because a stream costs much less than a handshake.
const IDLE_MAX: Duration = Duration::from_secs(55);

/// A connection counts as lost if a stream is not accepted in this time, besides two round trips. Another pod
/// may have got the address of a failed one.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a stream that waits checks whether its flow is silent.
const SILENCE_CHECK_EVERY: Duration = Duration::from_millis(100);

/// What the streams of one connection have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Key {
    /// A sidecar that this process dials.
    Socket(Sidecar),
    /// An endpoint behind gateways. They check grants and rules for one port of one service.
    Flow {
        cluster: ClusterId,
        port: PortId,
        endpoint: IpAddr,
        /// A failover resets all streams or none.
        places: Places,
    },
}

/// The address of a sidecar, and the cluster and namespace that it must prove.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Sidecar {
    pub(super) address: SocketAddr,
    pub(super) cluster: ClusterId,
    pub(super) namespace: Namespace,
    /// The service port of a direct connection to another cluster. It is reset when that cluster is lost.
    pub(super) remote_port: Option<PortId>,
    /// Where the calls of such a connection can go instead.
    pub(super) places: Places,
}

/// A connection whose sidecar expects streams.
#[derive(Debug)]
pub(super) struct NewConnection {
    pub(super) stream: Stream,
    pub(super) own: Option<OwnConnection>,
    /// None within a cluster.
    pub(super) rtt: Option<Duration>,
    /// Its streams inherit it.
    pub(super) retirement: Retirement,
}

/// A stream that its sidecar has accepted.
#[derive(Debug)]
pub(super) struct MultiplexedStream {
    pub(super) stream: Stream,
    pub(super) retirement: Retirement,
}

#[derive(Debug)]
pub(super) struct MultiplexedConnections {
    all: Mutex<HashMap<Key, Vec<Entry>>>,
    budget: Arc<Budget>,
    dials: KeyedSemaphore<Key>,
}

#[derive(Debug, Clone)]
struct Entry {
    multiplexer: Multiplexer,
    rtt: Option<Duration>,
    retirement: Retirement,
    opened: Instant,
    /// When it last had a stream, as far as was noticed.
    used: Instant,
}

impl MultiplexedConnections {
    /// The windows of connections to other clusters grow within `budget`.
    pub(super) fn new(budget: Arc<Budget>) -> Self {
        Self {
            all: Mutex::default(),
            budget,
            dials: KeyedSemaphore::new(choice::SPREAD_MAX),
        }
    }

    /// A stream in a connection that exists. None: a new connection is needed.
    pub(super) async fn open(&self, key: &Key, now: Instant) -> Option<MultiplexedStream> {
        let (entry, stream) = self.begin(key, now)?;
        entry.confirmed(stream).await
    }

    /// Like [`MultiplexedConnections::open`]. In a burst, only some callers get a turn to dial, and the
    /// others use their connections.
    pub(super) async fn open_or_turn(
        &self,
        key: &Key,
        delay: &Delay,
        now: impl Fn() -> Instant,
    ) -> ControlFlow<MultiplexedStream, Option<Permit<Key>>> {
        if let Some(stream) = self.open(key, now()).await {
            return Break(stream);
        }

        if self.dials.is_exhausted(key) {
            delay.set();
        }
        let turn = self.dials.acquire(key.clone()).await;
        if !turn.has_waited {
            return Continue(Some(turn));
        }

        let Some((entry, stream)) = self.begin(key, now()) else {
            // A pod without streams needs a flow for each caller, so turns would only delay them.
            return Continue(self.all.lock().contains_key(key).then_some(turn));
        };
        drop(turn);
        entry.confirmed(stream).await.map_or(Continue(None), Break)
    }

    fn begin(&self, key: &Key, now: Instant) -> Option<(Entry, NewStream)> {
        begin(self.all.lock().get(key)?, now)
    }

    /// Keeps a new connection, and opens a stream. In a burst, another dial may have been faster; then its
    /// connection is used.
    pub(super) async fn add(
        &self,
        key: &Key,
        new: NewConnection,
        now: Instant,
    ) -> io::Result<MultiplexedStream> {
        let entry = self.entry(&new, now);
        if let Some(stream) = self.open(key, now).await {
            entry.multiplexer.go_away();
            entry.drive(new);
            return Ok(stream);
        }

        let stream = entry.multiplexer.open().ok_or(io::ErrorKind::ConnectionReset)?;
        entry.drive(new);
        self.all
            .lock()
            .entry(key.clone())
            .or_default()
            .push(entry.clone());

        // Only its answer shows that a sidecar takes the certificate. Behind gateways, that would cost a
        // further round trip.
        match entry.retirement.way {
            Some(Way::Flow(_)) => Ok(entry.hand_out(stream)),
            Some(Way::Direct(..)) | None => entry.accepted(stream).await,
        }
    }

    fn entry(&self, new: &NewConnection, now: Instant) -> Entry {
        let growth = new.rtt.map_or_else(Growth::none, |rtt| Growth {
            budget: Arc::clone(&self.budget),
            rtt,
        });

        Entry {
            multiplexer: Multiplexer::new(Side::Caller, growth),
            rtt: new.rtt,
            retirement: new.retirement.clone(),
            opened: now,
            used: now,
        }
    }

    /// Ends the connections that are old or unused, or whose way ends. A process that `stops` ends all.
    pub(super) fn sweep(&self, stops: bool, now: Instant) {
        self.all.lock().retain(|_, entries| {
            entries.retain_mut(|entry| {
                if entry.multiplexer.occupancy().streams > 0 {
                    entry.used = now;
                }

                let is_old = now > entry.opened + AGE_MAX || now > entry.used + IDLE_MAX;
                if stops || is_old || entry.retirement.is_final(0, now) {
                    entry.multiplexer.go_away();
                }
                !entry.multiplexer.is_going_away()
            });

            !entries.is_empty()
        });
    }
}

impl Entry {
    /// Runs the connection in a task.
    fn drive(&self, new: NewConnection) {
        let driver = self.multiplexer.drive(new.stream, drop);

        tokio::spawn(async move {
            let _while_open = new.own;
            if let Err(error) = driver.await {
                tracing::debug!(%error, "a multiplexed connection failed");
            }
        });
    }

    /// `stream`, unless the sidecar does not accept it. The wait continues in its own task when another
    /// attempt wins, because a lost connection must be recognised as lost.
    async fn confirmed(self, stream: NewStream) -> Option<MultiplexedStream> {
        let accepted = tokio::spawn(async move { self.accepted(stream).await }).await;

        (accepted.map_err(io::Error::other).flatten())
            .inspect_err(|error| tracing::debug!(%error, "a multiplexed connection has not taken a stream"))
            .ok()
    }

    /// Waits until the sidecar has accepted `stream`.
    async fn accepted(&self, mut stream: NewStream) -> io::Result<MultiplexedStream> {
        let limit = ACCEPT_TIMEOUT + 2 * self.rtt.unwrap_or_default();
        let silence = async {
            while !self.retirement.is_silent() {
                sleep(SILENCE_CHECK_EVERY).await;
            }
        };

        let answer = tokio::select! {
            biased;
            answer = timeout(limit, stream.accepted()) => answer.map_err(io::Error::from).flatten(),
            () = silence => return Err(io::Error::new(io::ErrorKind::TimedOut, "its tunnel is silent")),
        };
        answer.inspect_err(|_| self.multiplexer.go_away())?;
        Ok(self.hand_out(stream))
    }

    fn hand_out(&self, stream: NewStream) -> MultiplexedStream {
        MultiplexedStream {
            retirement: Retirement {
                stream: Some(stream.view()),
                ..self.retirement.clone()
            },
            stream: stream.into(),
        }
    }
}

/// Begins a stream in the best of `entries`.
fn begin(entries: &[Entry], now: Instant) -> Option<(Entry, NewStream)> {
    let usable: Vec<&Entry> = (entries.iter())
        .filter(|entry| !entry.retirement.is_due(0, now))
        .collect();
    let occupancies: Vec<_> = usable.iter().map(|entry| entry.multiplexer.occupancy()).collect();

    let best = usable[choice::choose(&occupancies, usable.last()?.rtt)?];
    Some((best.clone(), best.multiplexer.open()?))
}
