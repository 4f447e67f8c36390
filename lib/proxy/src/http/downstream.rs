//! What belongs to the connection of one client, and ends with it.

use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::busy_servers::BusyServers;
use super::role::{Public, Role};
use crate::codec::Version;
use crate::codec::h2::keepalive::Servers;
use crate::codec::h2::settings::STREAMS_MAX;
use crate::keyed_semaphore::{KeyedSemaphore, Permit};
use crate::upstream::connection::{Http1, Http2Options};
use crate::upstream::endpoints::Endpoint;
use crate::upstream::pool::{Owner, Pool};
use crate::upstream::{Attempt, Backend, Upstream};

/// Maximum number of backend connections that are pinned to one client. It needs one for each backend at
/// which it has logged in.
const PINNED_MAX: usize = 8;

/// An offered connection is used within this time. Later, the application may have given up on it.
const OFFER_VALID: Duration = Duration::from_secs(1);

/// What all requests of a client's connection share.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    pub(crate) upstream: Arc<Upstream>,
    pub(crate) client: SocketAddr,
    /// The address by which session affinity knows the client.
    pub(crate) affinity: IpAddr,
    /// The version that the client speaks.
    pub(crate) version: Version,
    pub(crate) downstream: Arc<Downstream>,
}

/// The backend connections of one client.
#[derive(Debug)]
pub(crate) struct Downstream {
    pub(crate) owner: Owner,
    pub(super) role: Role,
    pub(super) busy_servers: BusyServers,
    /// The client of a gateway learns its first server's limit of streams. So it waits or opens another connection, as it would
    /// without a gateway.
    pub(crate) streams_max: AtomicU32,
    dials: KeyedSemaphore<Attempt>,
    /// Dials that have ended, with or without a connection.
    dialled: AtomicU32,
    /// The client should send no further request over this connection.
    pub(crate) going_away: Arc<Notify>,
    /// Whether the next HTTP/1 response ends the connection.
    is_retired: AtomicBool,
    is_new: AtomicBool,
    pinned: Mutex<Vec<PinnedConnection>>,
    /// A connection to the application that has carried nothing yet.
    offered: Mutex<Option<Box<(Backend, Instant)>>>,
}

/// An HTTP/1 connection that no other client may use: one to the application, or one with a login.
#[derive(Debug)]
pub(crate) struct PinnedConnection {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) connection: Box<Http1>,
    /// Whether the client's connection ends when this one does.
    pub(crate) ends_client: bool,
}

impl Servers for Arc<Downstream> {
    fn are_busy(&self) -> bool {
        !self.busy_servers.is_empty()
    }

    fn probe(&self, is_repeated: bool) -> BoxFuture<'static, ()> {
        let downstream = Arc::clone(self);
        let answered = CancellationToken::new();
        let answer = Box::pin(answered.clone().cancelled_owned());

        // The probes of silent servers go on after the answer. They end with the client's requests.
        tokio::spawn(async move { downstream.busy_servers.probe(&answered, is_repeated).await });
        answer
    }
}

impl Downstream {
    pub(crate) fn new(role: Role) -> Arc<Self> {
        Arc::new(Self {
            owner: Owner::default(),
            role,
            busy_servers: BusyServers::default(),
            streams_max: AtomicU32::new(STREAMS_MAX),
            dials: KeyedSemaphore::new(1),
            dialled: AtomicU32::new(0),
            going_away: Arc::default(),
            is_retired: AtomicBool::new(false),
            is_new: AtomicBool::new(false),
            pinned: Mutex::default(),
            offered: Mutex::default(),
        })
    }

    /// Set for a client of the edge.
    pub(crate) fn public(&self) -> Option<&Public> {
        self.role.public()
    }

    pub(super) fn is_inbound(&self) -> bool {
        self.role.application().is_some()
    }

    /// Calls `work` with the pool in which this client keeps its connections to `endpoint`.
    pub(crate) fn with_pool<T>(&self, endpoint: &Arc<Endpoint>, work: impl FnOnce(&Pool) -> T) -> T {
        match self.role.gateway() {
            Some(gateway) => work(&gateway.pools.find_or_add(endpoint)),
            None => work(&endpoint.pool),
        }
    }

    /// The options of a new HTTP/2 connection to a backend.
    pub(crate) fn backend_options(&self) -> Http2Options {
        let role = &self.role;

        Http2Options {
            window: role.response_window(),
            going_away: role.follows_server().then(|| Arc::clone(&self.going_away)),
            siblings: role.gateway().map(|gateway| Arc::clone(&gateway.connections)),
            growth: None,
        }
    }

    /// Ends the client's connection between requests: with `Connection: close`, or with GOAWAY.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
        self.going_away.notify_one();
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    /// Waits until no other request dials `endpoint`, because HTTP/2 requests can use its connection. None:
    /// such a dial has ended meanwhile. If it has failed, the waiting requests all dial at once, so that they
    /// do not fail one after the other. The client of a gateway takes turns for a whole cluster, where it keeps one pod.
    pub(crate) async fn turn_to_dial(&self, endpoint: &Endpoint) -> Option<Permit<Attempt>> {
        let way = match self.role.gateway() {
            Some(_) => Attempt::Cluster {
                cluster: endpoint.labels.cluster.clone(),
                endpoint: None,
            },
            None => endpoint.attempt.clone(),
        };

        let before = self.dialled.load(Ordering::Relaxed);
        let permit = self.dials.acquire(way).await;
        (!permit.has_waited || self.dialled.load(Ordering::Relaxed) == before).then_some(permit)
    }

    /// A dial has ended, and was not cancelled.
    pub(crate) fn has_dialled(&self) {
        self.dialled.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether the client sends the first request of an HTTP/1 connection.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new.load(Ordering::Relaxed)
    }

    pub(crate) fn set_new(&self, is_new: bool) {
        self.is_new.store(is_new, Ordering::Relaxed);
    }

    /// The first request can use `backend` instead of a new connection.
    pub(crate) fn offer(&self, backend: Backend, now: Instant) {
        *self.offered.lock() = Some(Box::new((backend, now)));
    }

    pub(crate) fn take_offer(&self, now: Instant) -> Option<Backend> {
        let (backend, since) = *self.offered.lock().take()?;
        (now < since + OFFER_VALID).then_some(backend)
    }

    /// Keeps a connection for the next request of this client.
    pub(crate) fn pin(&self, new: PinnedConnection) {
        let mut pinned = self.pinned.lock();
        if pinned.len() >= PINNED_MAX {
            pinned.remove(0);
        }
        // Most clients have one.
        pinned.reserve_exact(1);
        pinned.push(new);
    }

    /// Takes the pinned connection to an endpoint that `fits`, if it is still open.
    pub(crate) fn take(&self, fits: impl Fn(&Endpoint) -> bool) -> Option<PinnedConnection> {
        let mut pinned = self.pinned.lock();
        let at = pinned.iter().position(|one| fits(&one.endpoint))?;
        let mut found = pinned.remove(at);
        found.connection.is_quiet().then_some(found)
    }

    /// Resolves when a server has ended a pinned connection, and the client's connection must follow. Call it
    /// between requests.
    pub(crate) async fn ended(&self) {
        poll_fn(|cx| {
            let mut follows = false;
            self.pinned.lock().retain_mut(|one| {
                let is_open = one.connection.reader.is_quiet(cx);
                follows |= !is_open && one.ends_client;
                is_open
            });
            if follows { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}
