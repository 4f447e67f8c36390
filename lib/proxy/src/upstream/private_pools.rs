//! The backend connections of one client of a gateway. No other client uses them.
//!
//! The client [keeps one pod](tombolo_clusterset::balance::choice) in each cluster. A connection to another pod there replaces
//! those to the first one.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use smallvec::SmallVec;

use super::endpoints::Endpoint;
use super::pool::{Demand, Pool};

/// The endpoints own the pools, so a pod that goes loses its connections. Most clients have one pool.
#[derive(Debug, Default)]
pub(crate) struct PrivatePools(Mutex<SmallVec<Entry, 1>>);

#[derive(Debug)]
struct Entry {
    endpoint: Weak<Endpoint>,
    pool: Weak<Pool>,
}

impl PrivatePools {
    /// The client's pool for `endpoint`, if it has called it.
    pub(crate) fn find(&self, endpoint: &Arc<Endpoint>) -> Option<Arc<Pool>> {
        find(&self.0.lock(), endpoint)
    }

    pub(crate) fn find_or_add(&self, endpoint: &Arc<Endpoint>) -> Arc<Pool> {
        let mut entries = self.0.lock();
        if let Some(pool) = find(&entries, endpoint) {
            return pool;
        }

        entries.retain(|entry| entry.pool.strong_count() > 0);
        let pool = endpoint.pool.add_private();
        let new = Entry {
            endpoint: Arc::downgrade(endpoint),
            pool: Arc::downgrade(&pool),
        };

        let is_in_cluster = |old: Arc<Endpoint>| old.labels.cluster == endpoint.labels.cluster;
        match entries
            .iter_mut()
            .find(|old| old.endpoint.upgrade().is_some_and(is_in_cluster))
        {
            Some(old) => *old = new,
            None => entries.push(new),
        }
        pool
    }

    /// The pods to which the client has a connection, each with the requests that it runs there. The oldest comes first.
    pub(crate) fn kept(&self, demand: Demand<'_>) -> SmallVec<(Arc<Endpoint>, u32), 2> {
        let kept = |entry: &Entry| {
            Some((
                entry.endpoint.upgrade()?,
                entry.pool.upgrade()?.requests_of(demand)?,
            ))
        };

        self.0.lock().iter().filter_map(kept).collect()
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some(pool) = self.pool.upgrade() {
            pool.close();
        }
    }
}

fn find(entries: &[Entry], endpoint: &Arc<Endpoint>) -> Option<Arc<Pool>> {
    let mut entries = entries.iter();
    let entry = entries.find(|entry| entry.endpoint.as_ptr() == Arc::as_ptr(endpoint))?;
    entry.pool.upgrade()
}
