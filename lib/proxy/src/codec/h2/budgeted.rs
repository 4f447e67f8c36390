//! Counts the unread uploads of one HTTP/2 client against the memory budget of its gateway.
//!
//! Only bytes that wait for a server count, so idle streams and connections take nothing. If the budget cannot cover them, the newest
//! waiting uploads are reset. A small window for the connection would instead stop all its calls, also those that the server reads.

use std::sync::Arc;

use tokio::sync::oneshot;
use tombolo_tunnel::window::{Backlog, Budget};

use super::body::{Gatherer, Receiver};

/// So many unread bytes of a connection are outside the budget. They are counted again after so many new ones.
const FREE_BYTES: usize = 64 * 1024;

/// The running uploads of one connection, the oldest first.
#[derive(Debug)]
pub(crate) struct BudgetedUploads {
    uploads: Vec<(Gatherer, oneshot::Sender<()>)>,
    backlog: Backlog,
    /// The bytes that have arrived since the last count.
    uncounted: usize,
}

/// Resolves with `Ok` when an upload must be reset.
pub(crate) type Eviction = oneshot::Receiver<()>;

impl BudgetedUploads {
    pub(crate) fn new(budget: &Arc<Budget>) -> Self {
        Self {
            uploads: Vec::new(),
            backlog: budget.backlog(),
            uncounted: 0,
        }
    }

    /// Adds an upload, which counts until its receiver is dropped.
    pub(crate) fn add(&mut self, stream: h2::RecvStream) -> (Receiver, Eviction) {
        let (receiver, gatherer) = Receiver::with_gatherer(stream);
        let (evict, eviction) = oneshot::channel();

        self.uploads.retain(|(gatherer, _)| gatherer.has_receiver());
        self.uploads.push((gatherer, evict));
        (receiver, eviction)
    }

    /// The connection has `received` further bytes. Call this whenever it has no further request.
    pub(crate) fn count(&mut self, received: usize) {
        self.uncounted += received;
        if self.uncounted < FREE_BYTES && self.backlog.size() == 0 {
            return;
        }
        self.uncounted = 0;

        let unread: usize = self.uploads.iter().map(|(gatherer, _)| gatherer.unread()).sum();
        let excess = u32::try_from(unread.saturating_sub(FREE_BYTES)).unwrap_or(u32::MAX);
        self.backlog.cover(excess);

        // Small calls are spared. They hold little, and pass quickly.
        let mut uncovered = (excess - self.backlog.size()) as usize;
        while uncovered > 0
            && let Some(newest) = self
                .uploads
                .iter()
                .rposition(|(gatherer, _)| gatherer.unread() > FREE_BYTES / 2)
        {
            let (gatherer, evict) = self.uploads.remove(newest);
            uncovered = uncovered.saturating_sub(gatherer.unread());
            // An error means that the request has just ended by itself.
            evict.send(()).unwrap_or_default();
        }
    }
}
