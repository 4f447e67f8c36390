//! The backend connections of one client of a gateway. No other client uses them.
//!
//! A connection to each pod would cost too much. So the balancer chooses the cluster of a request, and the
//! client keeps to the pod there to which it has a connection. It opens a further one when that pod fails a
//! request, or is much busier or slower than the one that the balancer has drawn.

use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use smallvec::SmallVec;

use super::endpoints::{Endpoint, Endpoints};
use super::pool::Pool;

/// The endpoints own the pools, so a pod that goes loses its connections. Most clients have one pool.
#[derive(Debug, Default)]
pub(crate) struct PrivatePools(Mutex<SmallVec<[Entry; 1]>>);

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
        entries.push(Entry {
            endpoint: Arc::downgrade(endpoint),
            pool: Arc::downgrade(&pool),
        });
        pool
    }

    /// The endpoint that the client should call instead of `drawn`, which is one of `endpoints`.
    pub(crate) fn instead_of(
        &self,
        drawn: &Arc<Endpoint>,
        endpoints: &Endpoints,
        now: Instant,
    ) -> Option<Arc<Endpoint>> {
        let entries = self.0.lock();
        if find(&entries, drawn).is_some_and(|pool| pool.has_connections()) {
            return None;
        }

        entries.iter().find_map(|entry| {
            let known = entry.endpoint.upgrade()?;
            let is_kept = entry.pool.upgrade()?.has_connections()
                && known.load.keeps_client(&drawn.load, now)
                && endpoints.are_in_one_tier(&known, drawn);
            is_kept.then_some(known)
        })
    }
}

impl Drop for PrivatePools {
    fn drop(&mut self) {
        let entries = self.0.get_mut().iter();
        entries
            .filter_map(|entry| entry.pool.upgrade())
            .for_each(|pool| pool.close());
    }
}

fn find(entries: &[Entry], endpoint: &Arc<Endpoint>) -> Option<Arc<Pool>> {
    let mut entries = entries.iter();
    let entry = entries.find(|entry| entry.endpoint.as_ptr() == Arc::as_ptr(endpoint))?;
    entry.pool.upgrade()
}
