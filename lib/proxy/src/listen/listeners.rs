//! Keeps the bound listeners equal to the wanted ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::places::{Action, ListenAddress, Target, reconcile};
use tombolo_daemon::pktinfo;
use tombolo_daemon::seam::net::ACCEPT_PAUSE;

use super::{Serve, datagrams, refusing};
use crate::upstream::Upstream;

/// When to try again after a listener could not be bound: another process has to release the address.
pub const REBIND_AFTER: Duration = Duration::from_secs(2);

/// Linux lets only privileged processes listen on lower ports (ip(7), `ip_unprivileged_port_start`).
const FREE_PORTS: u16 = 1024;

/// A wanted listener as an operator sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerStatus {
    /// The service that it serves.
    pub target: Target,
    /// Why it is not bound. None when it is.
    pub failure: Option<String>,
}

/// The status of every wanted listener, shared with the role's `/state`.
pub type Statuses = Arc<Mutex<BTreeMap<ListenAddress, ListenerStatus>>>;

/// A bound listener.
#[derive(Debug)]
struct Binding {
    target: Arc<ArcSwap<Target>>,
    /// Whether it accepts new flows. Its task ends when it accepts none and none runs.
    accepts: watch::Sender<bool>,
}

/// The listeners of a gateway or sidecar.
pub struct Listeners {
    upstream: Arc<Upstream>,
    serve: Serve,
    open: BTreeMap<ListenAddress, Binding>,
    /// Listeners that accept no new flows. A UDP socket stays bound until its flows have ended.
    closing: BTreeMap<ListenAddress, Binding>,
    statuses: Statuses,
    tasks: JoinSet<()>,
}

impl fmt::Debug for Listeners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.open.fmt(f)
    }
}

impl Listeners {
    pub(crate) fn new(upstream: Arc<Upstream>, serve: Serve) -> Self {
        Self {
            upstream,
            serve,
            open: BTreeMap::new(),
            closing: BTreeMap::new(),
            statuses: Statuses::default(),
            tasks: JoinSet::new(),
        }
    }

    /// The status of every wanted listener.
    #[must_use]
    pub fn statuses(&self) -> Statuses {
        Arc::clone(&self.statuses)
    }

    /// The bound listeners and the services that they serve.
    pub fn bound(&self) -> impl Iterator<Item = (&ListenAddress, Arc<Target>)> {
        self.open
            .iter()
            .map(|(place, open)| (place, open.target.load_full()))
    }

    /// Whether `place` is bound.
    #[must_use]
    pub fn is_bound(&self, place: &ListenAddress) -> bool {
        self.open.contains_key(place)
    }

    /// How many listeners are bound.
    #[must_use]
    pub fn count(&self) -> usize {
        self.open.len()
    }

    /// Binds what is wanted and closes the rest. Returns whether every wanted listener is bound. If not, call
    /// again after [`REBIND_AFTER`].
    pub fn set<'a>(&'a mut self, wanted: &'a BTreeMap<ListenAddress, Target>) -> BoxFuture<'a, bool> {
        Box::pin(self.bind_and_unbind(wanted))
    }

    async fn bind_and_unbind(&mut self, wanted: &BTreeMap<ListenAddress, Target>) -> bool {
        let bound = self
            .bound()
            .map(|(place, target)| (*place, target.as_ref().clone()))
            .collect();
        let mut all_bound = true;

        for action in reconcile(&bound, wanted) {
            match action {
                Action::Unbind(place) => self.unbind(place),
                Action::Retarget(place, target) => {
                    if let Some(open) = self.open.get(&place) {
                        open.target.store(Arc::new(target.clone()));
                    }
                    self.note(place, target, None);
                }
                Action::Bind(place, target) => all_bound &= self.bind(place, target).await,
            }
        }

        self.statuses.lock().retain(|place, _| wanted.contains_key(place));
        all_bound
    }

    /// Waits until a listener's task has ended, and forgets the listener. A wanted listener is bound again by
    /// the next [`Listeners::set`]. Cancel-safe.
    pub async fn ended(&mut self) {
        match self.tasks.join_next().await {
            None => std::future::pending().await,
            Some(Ok(())) => {}
            Some(Err(error)) => {
                tracing::error!(%error, "a listener died; this is a bug, please report it with the log");
                // A listener that dies at once must not keep a core busy.
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }

        for listeners in [&mut self.closing, &mut self.open] {
            listeners.retain(|_, open| !open.accepts.is_closed());
        }
    }

    /// Accepts no new flows anywhere and waits until the last listener has ended.
    pub async fn close(mut self) {
        for open in self.open.values() {
            open.accepts.send_replace(false);
        }
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(%error, "a listener died; this is a bug, please report it with the log");
            }
        }
    }

    fn unbind(&mut self, place: ListenAddress) {
        if let Some(open) = self.open.remove(&place) {
            open.accepts.send_replace(false);
            self.closing.insert(place, open);
            tracing::info!(address = %place.address, protocol = %place.protocol, "stopped listening");
        }
    }

    fn note(&self, place: ListenAddress, target: Target, failure: Option<String>) {
        let status = ListenerStatus { target, failure };
        self.statuses.lock().insert(place, status);
    }

    async fn bind(&mut self, place: ListenAddress, target: Target) -> bool {
        // The socket may still be bound for flows that run.
        if let Some(closing) = self.closing.remove(&place)
            && !closing.accepts.is_closed()
            && *closing.target.load_full() == target
        {
            closing.accepts.send_replace(true);
            self.open.insert(place, closing);
            self.note(place, target, None);
            return true;
        }

        let current = Arc::new(ArcSwap::from_pointee(target.clone()));
        let (accepts, accepting) = watch::channel(true);
        let failure = match self.start(place, Arc::clone(&current), accepting).await {
            Ok(()) => {
                tracing::info!(address = %place.address, protocol = %place.protocol, service = %target.service, "listening");
                let target = current;
                self.open.insert(place, Binding { target, accepts });
                None
            }
            Err(error) => {
                let error = explain(place, &error);
                let service = &target.service;
                self.upstream.process.warn(|suppressed| {
                    tracing::warn!(%service, error, suppressed, "cannot listen; trying again");
                });
                Some(error)
            }
        };

        let is_bound = failure.is_none();
        self.note(place, target, failure);
        is_bound
    }

    async fn start(
        &mut self,
        place: ListenAddress,
        target: Arc<ArcSwap<Target>>,
        mut accepting: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let upstream = Arc::clone(&self.upstream);
        let serve = Arc::clone(&self.serve);
        let target = move || target.load().as_ref().clone();

        match place.protocol {
            Protocol::Tcp => {
                let listener = upstream.process.seams.network.listen(place.address).await?;
                self.tasks.spawn(async move {
                    // An error means that the listeners were dropped, which also ends this one.
                    let stop = async { drop(accepting.wait_for(|accepts| !accepts).await) };
                    tokio::select! {
                        () = stop => {}
                        error = refusing::serve(&upstream.process, listener, place.address, serve, target) => {
                            tracing::warn!(%error, "cannot listen after a refusal; trying again");
                        }
                    }
                });
            }
            Protocol::Udp => {
                let socket = tokio::net::UdpSocket::bind(place.address).await?;
                pktinfo::ask(&socket, place.address)?;
                self.tasks.spawn(async move {
                    datagrams::serve(
                        upstream,
                        serve,
                        Arc::new(socket),
                        place.address.port(),
                        target,
                        accepting,
                    )
                    .await;
                });
            }
            Protocol::Sctp => {
                return Err(io::Error::new(
                    io::ErrorKind::Unsupported,
                    "SCTP is not supported",
                ));
            }
        }

        Ok(())
    }
}

/// Why an address cannot be bound, and what to do.
fn explain(ListenAddress { address, protocol }: ListenAddress, error: &io::Error) -> String {
    let reason = match error.kind() {
        io::ErrorKind::AddrInUse => {
            "address already in use by another process, maybe one that listens on all addresses, so DNS does not name this address; let it listen on one address only"
        }
        io::ErrorKind::PermissionDenied if address.port() < FREE_PORTS => {
            "permission denied; to use ports below 1024, start Tombolo with the capability CAP_NET_BIND_SERVICE, or lower the sysctl net.ipv4.ip_unprivileged_port_start"
        }
        _ => return format!("cannot listen on {address} over {protocol}: {error}"),
    };
    format!("cannot listen on {address} over {protocol}: {reason}")
}
