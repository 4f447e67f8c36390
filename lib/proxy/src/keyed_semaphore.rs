//! Limits how many tasks work on the same thing at once. The others wait in their order.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// For each key, its semaphore and the number of tasks that have a permit or wait for one.
type Table<K> = Arc<Mutex<BTreeMap<K, (Arc<Semaphore>, usize)>>>;

/// A semaphore for each key. A key takes memory only while it is in use.
#[derive(Debug)]
pub(crate) struct KeyedSemaphore<K> {
    permits: usize,
    table: Table<K>,
}

/// The right to work, until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit<K: Ord> {
    /// Whether all permits were taken when the task asked.
    pub(crate) has_waited: bool,
    key: K,
    table: Table<K>,
    granted: Option<OwnedSemaphorePermit>,
}

impl<K: Ord + Clone> KeyedSemaphore<K> {
    /// Each key has `permits`.
    pub(crate) fn new(permits: usize) -> Self {
        let table = Arc::default();
        Self { permits, table }
    }

    /// Whether the next task would have to wait.
    pub(crate) fn is_exhausted(&self, key: &K) -> bool {
        self.table
            .lock()
            .get(key)
            .is_some_and(|(_, users)| *users >= self.permits)
    }

    /// Waits for a permit. Cancel-safe.
    pub(crate) async fn acquire(&self, key: K) -> Permit<K> {
        let (semaphore, has_waited) = {
            let mut table = self.table.lock();
            let new = || (Arc::new(Semaphore::new(self.permits)), 0);
            let (semaphore, users) = table.entry(key.clone()).or_insert_with(new);
            *users += 1;
            (Arc::clone(semaphore), *users > self.permits)
        };
        let mut permit = Permit {
            has_waited,
            key,
            table: Arc::clone(&self.table),
            granted: None,
        };

        // The semaphore is never closed.
        permit.granted = semaphore.acquire_owned().await.ok();
        permit
    }
}

impl<K: Ord> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        if let Some((_, users)) = table.get_mut(&self.key) {
            *users -= 1;
            if *users == 0 {
                table.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn tasks_wait_only_for_their_own_key_and_leave_nothing_behind() {
        let semaphore = KeyedSemaphore::new(1);
        let first = semaphore.acquire("a").now_or_never().unwrap();
        assert!(!semaphore.acquire("b").now_or_never().unwrap().has_waited);
        assert!(semaphore.acquire("a").now_or_never().is_none());
        let mut second = pin!(semaphore.acquire("a"));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().unwrap().has_waited);
        assert!(semaphore.table.lock().is_empty());
    }
}
