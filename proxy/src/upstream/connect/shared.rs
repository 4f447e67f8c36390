//! The shared connections to sidecars. A stream in one of them takes the place of a connection for HTTP/1.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::TryFutureExt;
use parking_lot::Mutex;
use tokio::time::timeout;
use tombolo_clusterset::pods::PodAccount;
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_daemon::seam::net::Stream;
use tombolo_trust::SpiffeId;

use super::own::OwnConnection;
use crate::callee::PortId;
use crate::mux::{Multiplexer, Side};

/// A connection takes new streams for so long. The next one checks the certificates again.
const AGE_MAX: Duration = Duration::from_secs(600);

/// A connection without streams is kept so long, because a stream costs much less than a handshake.
const IDLE_MAX: Duration = Duration::from_secs(55);

/// A connection counts as lost if a stream is not accepted in this time. Another pod may have got the address of a failed one.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(1);

/// What the streams of one connection have in common.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Key {
    /// The sidecar, and the cluster and namespace that it must prove.
    pub(super) address: SocketAddr,
    pub(super) cluster: ClusterId,
    pub(super) namespace: Namespace,
    /// The caller that a gateway speaks for.
    pub(super) caller: Option<Arc<SpiffeId>>,
    /// The pod that a gateway has found at the address of its client.
    pub(super) pod: Option<Arc<PodAccount>>,
    /// Whether the sidecar of that caller offers its own TLS connection.
    pub(super) may_nest: bool,
    /// The service port of a direct connection to another cluster. It is reset when that cluster is lost.
    pub(super) remote_port: Option<PortId>,
}

#[derive(Debug, Default)]
pub(super) struct SharedConnections(Mutex<HashMap<Key, Vec<Entry>>>);

#[derive(Debug)]
struct Entry {
    multiplexer: Multiplexer,
    /// Whether each stream carries the TLS connection of a caller.
    is_nested: bool,
    opened: Instant,
    /// When it last had a stream, as far as was noticed.
    used: Instant,
}

impl SharedConnections {
    /// A stream in a connection that exists, and whether it is for nested TLS. None: a new connection is needed.
    pub(super) async fn open(&self, key: &Key) -> Option<(Stream, bool)> {
        let (multiplexer, opening) = begin(self.0.lock().get(key)?)?;
        let opened = timeout(ACCEPT_TIMEOUT, opening).await;
        let opened = opened.map_err(io::Error::from).flatten().inspect_err(|error| {
            tracing::debug!(address = %key.address, %error, "a shared connection takes no further streams");
            multiplexer.go_away();
        });
        opened.ok()
    }

    /// Keeps a new connection, and opens a stream. In a burst, another dial may have been faster; then its connection is used.
    pub(super) async fn add(
        &self,
        key: &Key,
        (connection, own): (Stream, Option<OwnConnection>),
        is_nested: bool,
        now: Instant,
    ) -> io::Result<(Stream, bool)> {
        let (multiplexer, address) = (Multiplexer::new(Side::Caller), key.address);
        let driver = multiplexer.drive(connection, drop);
        let opening = {
            let mut all = self.0.lock();
            let entries = all.entry(key.clone()).or_default();
            entries.push(Entry {
                multiplexer: multiplexer.clone(),
                is_nested,
                opened: now,
                used: now,
            });
            begin(entries).map(|(_, opening)| opening)
        };
        if multiplexer.is_idle() {
            multiplexer.go_away();
        }
        tokio::spawn(async move {
            let _while_open = own;
            if let Err(error) = driver.await {
                tracing::debug!(%address, %error, "a shared connection failed");
            }
        });
        opening.ok_or(io::ErrorKind::ConnectionReset)?.await
    }

    /// Ends the connections that are old or unused.
    pub(super) fn sweep(&self, now: Instant) {
        self.0.lock().retain(|_, entries| {
            entries.retain_mut(|entry| {
                if !entry.multiplexer.is_idle() {
                    entry.used = now;
                }
                if now > entry.opened + AGE_MAX || now > entry.used + IDLE_MAX {
                    entry.multiplexer.go_away();
                }
                !entry.multiplexer.is_going_away()
            });
            !entries.is_empty()
        });
    }
}

/// Begins a stream in the oldest connection that has room.
fn begin(
    entries: &[Entry],
) -> Option<(
    Multiplexer,
    impl Future<Output = io::Result<(Stream, bool)>> + use<>,
)> {
    let open = |entry: &Entry| {
        let (opening, is_nested) = (entry.multiplexer.open()?, entry.is_nested);
        Some((
            entry.multiplexer.clone(),
            opening.map_ok(move |stream| (stream, is_nested)),
        ))
    };
    entries.iter().find_map(open)
}
