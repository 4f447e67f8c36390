//! What runs at a service port, for its limits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tombolo_clusterset::ClusterId;
use tombolo_traffic::budget::BudgetCounter;

/// Counts that last as long as the port is in use.
#[derive(Debug)]
pub(crate) struct Counts {
    pub(crate) retries: BudgetCounter,
    /// Requests that run.
    pub(crate) requests: AtomicU32,
    /// Requests that wait for a connection.
    pub(crate) pending: AtomicU32,
    /// Mirrored requests that run.
    pub(crate) mirrored: AtomicU32,
    /// Open connections.
    connections: AtomicU32,
    /// The same by cluster, while they are limited. Each permit refers to its entry.
    limited: Mutex<BTreeMap<ClusterId, Arc<()>>>,
    /// A connection was closed or is free for another request. All waiting requests look, because each waits for
    /// its own cluster.
    pub(crate) freed: Notify,
}

/// Counts a connection while it is open.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    counts: Arc<Counts>,
    in_cluster: Option<Arc<()>>,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.in_cluster = None;
        self.counts.connections.fetch_sub(1, Ordering::Relaxed);
        self.counts.freed.notify_waiters();
    }
}

impl Counts {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            retries: BudgetCounter::new(now),
            requests: AtomicU32::new(0),
            pending: AtomicU32::new(0),
            mirrored: AtomicU32::new(0),
            connections: AtomicU32::new(0),
            limited: Mutex::default(),
            freed: Notify::new(),
        }
    }

    /// Counts a new connection to `cluster`. None if there are `most` already. Each cluster may have one in any
    /// case. Otherwise the connections to a hanging cluster would prevent a failover.
    pub(crate) fn open(self: &Arc<Self>, most: Option<u32>, cluster: &ClusterId) -> Option<ConnectionPermit> {
        let mut in_cluster = None;
        if let Some(most) = most {
            let mut limited = self.limited.lock();
            let entry = limited.entry(cluster.clone()).or_default();
            if Arc::strong_count(entry) > 1 && self.connections.load(Ordering::Relaxed) >= most {
                return None;
            }
            in_cluster = Some(Arc::clone(entry));
            self.connections.fetch_add(1, Ordering::Relaxed);
        } else {
            self.connections.fetch_add(1, Ordering::Relaxed);
        }

        let counts = Arc::clone(self);
        Some(ConnectionPermit { counts, in_cluster })
    }
}

/// Counts a request while it runs.
#[derive(Debug)]
pub(crate) struct RequestPermit<'c> {
    count: &'c AtomicU32,
    has_ended: AtomicBool,
}

impl<'c> RequestPermit<'c> {
    /// None if `limit` is reached.
    pub(crate) fn begin(count: &'c AtomicU32, limit: Option<u32>) -> Option<Self> {
        let before = count.fetch_add(1, Ordering::Relaxed);
        let has_ended = AtomicBool::new(false);
        let running = Self { count, has_ended };
        limit.is_none_or(|limit| before < limit).then_some(running)
    }

    /// Stops counting, because the client has its response or has probably gone.
    pub(crate) fn end(&self) {
        if !self.has_ended.swap(true, Ordering::Relaxed) {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }
}

impl Drop for RequestPermit<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_limit_leaves_one_connection_for_each_other_cluster() {
        let counts = Arc::new(Counts::new(Instant::now()));
        let open = |cluster| counts.open(Some(2), &ClusterId::parse(cluster).unwrap());

        let permits = ["east", "east", "east", "west", "west"].map(open);
        assert_eq!(
            permits.each_ref().map(Option::is_some),
            [true, true, false, true, false]
        );
    }
}
