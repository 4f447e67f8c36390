//! Connections to one endpoint that are used again.
//!
//! An HTTP/1 connection serves one request at a time, of any client. An HTTP/2 connection serves one client
//! at a time, because its streams share windows and limits. It gets all requests of that client: those above the
//! server's limit of streams wait, as they do on a direct connection. Only a stalled connection gets a second one beside it.
//!
//! A client that sends one request for each connection does not expect the risks of a used one. So its POST
//! gets a new connection, which the server cannot have closed meanwhile, and no other client gets a
//! connection in which the server may have left its body unread.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tombolo_clusterset::ClusterId;

use super::connection::{Connection, Http1, Http2, Terms};
use super::retirement::Signs;

/// How long a connection may wait for its next request, without a policy. Most servers close it later.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(55);

/// A request that must not be sent twice only gets a connection that was used so recently. Servers that close
/// waiting connections do it after two seconds or more.
const FRESH: Duration = Duration::from_secs(1);

/// How long a connection waits for another client after its last one has gone. Some servers serve only one
/// connection at a time.
const ORPHAN_MAX: Duration = Duration::from_millis(500);

/// Maximum number of waiting connections of one endpoint: enough for a thousand requests at once.
const WAITING_MAX: usize = 1024;

/// So many connections may wait beside transfers. Each holds a connection to the application.
const SKIPPED_MAX: usize = 8;

/// Identifies a client while its connection is open.
#[derive(Debug, Default)]
pub(crate) struct Owner(Arc<()>);

/// The connection that a request needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand<'o> {
    pub(crate) owner: &'o Owner,
    pub(crate) http2: bool,
    /// See [`Terms::tls`].
    pub(crate) tls: u64,
    /// See [`Places`](super::route::Places).
    pub(crate) places: Option<&'o [ClusterId]>,
    /// Whether the request may be sent again if the connection fails.
    pub(crate) is_read: bool,
    /// Whether it is the first request of an HTTP/1 client's connection.
    pub(crate) is_first: bool,
    /// How long the connection may have waited.
    pub(crate) idle: Duration,
}

impl Demand<'_> {
    /// A failover resets a whole connection to another cluster, or none of its requests. So they must all have the same places to go.
    fn accepts(&self, terms: &Terms) -> bool {
        terms.tls == self.tls && (terms.retirement.way.is_none() || terms.places.as_deref() == self.places)
    }
}

/// The connections to one endpoint.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    /// The last one was used most recently.
    waiting: Mutex<Vec<Entry<Box<Http1>>>>,
    http2: Mutex<Vec<Entry<Http2>>>,
    /// The requests of all clients. Each waiting HTTP/1 connection to a dead pod would take one more.
    pub(crate) signs: Signs,
    /// The pools of clients that share no connection. They are swept and dropped with this one.
    private: Mutex<Vec<Arc<Pool>>>,
}

#[derive(Debug)]
struct Entry<C> {
    connection: C,
    /// The client that used the connection last.
    owner: Weak<()>,
    /// No other client may use it next.
    is_reserved: bool,
    /// When the connection last carried a request, as far as was noticed.
    used: Instant,
}

impl<C> Entry<C> {
    fn new(connection: C, owner: &Owner, now: Instant) -> Self {
        Self {
            connection,
            owner: Arc::downgrade(&owner.0),
            is_reserved: false,
            used: now,
        }
    }

    fn belongs_to(&self, owner: &Owner) -> bool {
        self.owner.as_ptr() == Arc::as_ptr(&owner.0)
    }

    fn is_orphan(&self) -> bool {
        self.owner.strong_count() == 0
    }

    fn is_older(&self, limit: Duration, now: Instant) -> bool {
        now.saturating_duration_since(self.used) > limit
    }

    fn has_expired(&self, idle: Duration, now: Instant) -> bool {
        self.is_older(idle, now) || (self.is_orphan() && self.is_older(ORPHAN_MAX, now))
    }
}

impl Entry<Http2> {
    fn is_idle_and_silent(&self) -> bool {
        self.connection.requests() == 0 && self.connection.terms.retirement.is_silent()
    }
}

impl Pool {
    /// A connection that was used before.
    pub(crate) fn take(&self, demand: Demand<'_>, now: Instant) -> Option<Connection> {
        if demand.http2 {
            self.take_http2(demand, now).map(Connection::Http2)
        } else {
            self.take_http1(demand, now).map(Connection::Http1)
        }
    }

    fn take_http1(&self, demand: Demand<'_>, now: Instant) -> Option<Box<Http1>> {
        let oldest = if demand.is_read {
            demand.idle
        } else {
            demand.idle.min(FRESH)
        };
        let fits = |entry: &Entry<Box<Http1>>| {
            demand.accepts(&entry.connection.terms)
                && (demand.is_read || !demand.is_first)
                && (!entry.is_reserved || entry.belongs_to(demand.owner))
                && !entry.connection.terms.retirement.is_beside_transfer()
        };
        let replaceable = |waiting: &[Entry<Box<Http1>>]| {
            let skipped =
                (0..waiting.len()).filter(|at| waiting[*at].connection.terms.retirement.is_beside_transfer());
            (waiting.iter().position(Entry::is_orphan)).or_else(|| skipped.rev().nth(SKIPPED_MAX))
        };

        loop {
            let mut waiting = self.waiting.lock();
            let found = waiting.iter().rposition(fits);
            let at = found.or_else(|| replaceable(&waiting))?;
            let mut entry = waiting.remove(at);
            drop(waiting);
            let oldest = entry.connection.idle_max.map_or(oldest, |own| own.min(oldest));
            if found.is_none() || entry.is_older(oldest, now) || self.signs.is_overdue(now) {
                // The new connection replaces this one. A server with one thread accepts it only then.
                return None;
            }

            if !entry.connection.terms.retirement.is_due(0, now) && entry.connection.is_quiet() {
                return Some(entry.connection);
            }
        }
    }

    fn take_http2(&self, demand: Demand<'_>, now: Instant) -> Option<Http2> {
        let owner = demand.owner;
        let is_due = |connection: &Http2| connection.terms.retirement.is_due(connection.requests(), now);

        // A retired connection stays while it is busy, because it may be the only one that a limit of
        // connections allows. A silent one stays too: its client returns to it after a short gap.
        let mut all = self.http2.lock();
        all.retain_mut(|entry| !entry.belongs_to(owner) || entry.connection.is_open());
        all.retain(|entry| {
            let retirement = &entry.connection.terms.retirement;
            entry.connection.requests() > 0 || !(retirement.is_final(0, now) || retirement.is_stuck(now))
        });

        let own = all.iter().enumerate().filter(|(_, entry)| {
            let connection = &entry.connection;
            entry.belongs_to(owner)
                && demand.accepts(&connection.terms)
                && !is_due(connection)
                && !connection.is_stalled()
        });
        let own = own
            .min_by_key(|(_, entry)| entry.connection.is_full())
            .map(|(at, _)| at);
        let at = own.or_else(|| {
            all.iter_mut().position(|entry| {
                entry.is_orphan()
                    && demand.accepts(&entry.connection.terms)
                    && entry.connection.requests() == 0
                    && !is_due(&entry.connection)
                    && entry.connection.is_open()
            })
        })?;

        let entry = all.get_mut(at)?;
        entry.owner = Arc::downgrade(&owner.0);
        entry.used = now;
        Some(entry.connection.handle())
    }

    /// The HTTP/2 connection of any client, even if the request then waits for its turn. Only a limit of
    /// connections makes clients share.
    pub(crate) fn take_shared(&self, demand: Demand<'_>) -> Option<Connection> {
        let mut all = self.http2.lock();
        all.retain_mut(|entry| entry.connection.is_open());
        let first = all.iter().find(|one| {
            demand.http2 && one.connection.terms.tls == demand.tls && !one.is_idle_and_silent()
        })?;
        Some(Connection::Http2(first.connection.handle()))
    }

    /// Closes a connection that waits, after the request has found none that it can use. False if there is
    /// none.
    pub(crate) fn close_useless(&self, demand: Demand<'_>) -> bool {
        if self.waiting.lock().pop().is_some() {
            return true;
        }

        let mut all = self.http2.lock();
        let is_useless = |entry: &Entry<Http2>| {
            entry.is_idle_and_silent() || (!demand.http2 && entry.connection.requests() == 0)
        };
        let unused = all.iter().position(is_useless);
        unused.map(|at| all.remove(at)).is_some()
    }

    /// Keeps a connection for the next request. With `is_reserved`, that must be one of `owner`.
    pub(crate) fn put(&self, connection: Box<Http1>, owner: &Owner, is_reserved: bool, now: Instant) {
        let mut waiting = self.waiting.lock();
        if waiting.len() < WAITING_MAX {
            let entry = Entry::new(connection, owner, now);
            waiting.push(Entry { is_reserved, ..entry });
        }
    }

    /// Lets the other requests of `owner` use a new connection at once, if it can carry several.
    pub(crate) fn share(&self, connection: &Connection, owner: &Owner, now: Instant) {
        if let Connection::Http2(connection) = connection {
            self.http2
                .lock()
                .push(Entry::new(connection.handle(), owner, now));
        }
    }

    /// A further pool for the same endpoint and one client. This pool keeps it while anything else refers to it.
    pub(super) fn add_private(&self) -> Arc<Self> {
        let pool = Arc::default();
        self.private.lock().push(Arc::clone(&pool));
        pool
    }

    /// The requests that the client of `demand` runs here. None if it has no connection. A new HTTP/1 client has none.
    pub(crate) fn requests_of(&self, demand: Demand<'_>) -> Option<u32> {
        if !demand.http2 {
            return (!demand.is_first && !self.waiting.lock().is_empty()).then_some(0);
        }

        let all = self.http2.lock();
        let own = all.iter().filter(|entry| entry.belongs_to(demand.owner));
        own.map(|entry| entry.connection.requests() as u32)
            .reduce(u32::saturating_add)
    }

    /// Closes each connection as soon as it carries no request.
    pub(super) fn close(&self) {
        self.waiting.lock().clear();
        self.http2.lock().clear();
    }

    /// Closes connections that the server has ended, that have waited longer than `idle`, that are retired,
    /// or whose client has gone.
    pub(crate) fn sweep(&self, idle: Duration, now: Instant) {
        self.private.lock().retain(|pool| {
            pool.sweep(idle, now);
            Arc::strong_count(pool) > 1 || Arc::weak_count(pool) > 0
        });

        self.http2.lock().retain_mut(|entry| {
            let is_busy = entry.connection.requests() > 0;
            if is_busy {
                entry.used = now;
            }
            let is_retired = !is_busy && entry.connection.terms.retirement.is_final(0, now);
            !is_retired && !entry.has_expired(idle, now) && entry.connection.is_open()
        });

        let mut waiting = self.waiting.lock();
        let closed = waiting.extract_if(.., |entry| {
            entry.has_expired(idle, now)
                || entry.connection.terms.retirement.is_final(0, now)
                || !entry.connection.is_quiet()
        });
        let closed: Vec<_> = closed.collect();
        drop(waiting);
        drop(closed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixStream;
    use tombolo_daemon::Seams;
    use tombolo_daemon::seam::net::Stream;

    use super::*;
    use crate::codec::Version;
    use crate::upstream::connect::Backend;
    use crate::upstream::retirement::Retirement;

    const AGE_MAX: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn no_waiting_connection_gets_a_request_while_its_pod_answers_none() {
        let start = Seams::host().clock.now().into_std();
        let pool = Pool::default();
        let owner = Owner::default();
        let mut servers = Vec::new();
        for _ in 0..3 {
            let (near, far) = UnixStream::pair().unwrap();
            let backend = Backend::Connection(Stream::Unix(near), None);
            if let Connection::Http1(connection) = Connection::new(
                backend,
                Version::Http1,
                None,
                Terms::default(),
                Default::default(),
            )
            .await
            .unwrap()
            {
                pool.put(connection, &owner, false, start);
            }
            servers.push(far);
        }

        let demand = Demand {
            owner: &owner,
            http2: false,
            tls: 0,
            places: None,
            is_read: true,
            is_first: false,
            idle: IDLE_MAX,
        };
        let is_reused_after = |seconds| pool.take(demand, start + Duration::from_secs(seconds)).is_some();

        pool.signs.on_request(start);
        assert!(is_reused_after(1));
        assert!(!is_reused_after(3));

        pool.signs.on_response();
        assert!(is_reused_after(3));
    }

    #[tokio::test]
    async fn a_retired_connection_gets_no_further_request() {
        let start = Seams::host().clock.now().into_std();
        for version in [Version::Http1, Version::Http2] {
            let (near, _far) = UnixStream::pair().unwrap();
            let backend = Backend::Connection(Stream::Unix(near), None);
            let terms = Terms {
                retirement: Retirement::at(start + AGE_MAX),
                ..Terms::default()
            };
            let connection = Connection::new(backend, version, None, terms, Default::default())
                .await
                .unwrap();
            let pool = Pool::default();
            let owner = Owner::default();
            let demand = Demand {
                owner: &owner,
                http2: version == Version::Http2,
                tls: 0,
                places: None,
                is_read: true,
                is_first: false,
                idle: 2 * AGE_MAX,
            };
            let put_back = |connection| match connection {
                Connection::Http1(connection) => pool.put(connection, &owner, false, start),
                Connection::Http2(_) => {}
            };
            pool.share(&connection, &owner, start);
            put_back(connection);
            put_back(pool.take(demand, start).unwrap());
            assert!(pool.take(demand, start + AGE_MAX).is_none(), "{version:?}");
            assert!(pool.take_shared(demand).is_none(), "it is closed");
        }
    }
}
