//! The rate limit for all requests of this process.

use std::sync::Arc;

use parking_lot::Mutex;
use tombolo_daemon::seam::clock::Clock;

use crate::limit::RequestRate;
use crate::queue::Priority;

/// A shared [`RequestRate`].
#[derive(Debug, Clone)]
pub(super) struct Limiter {
    bucket: Arc<Mutex<RequestRate>>,
    clock: Arc<dyn Clock>,
}

impl Limiter {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            bucket: Arc::default(),
            clock,
        }
    }

    /// Waits until a request with this priority may be sent.
    pub(super) async fn wait_for_token(&self, priority: Priority) {
        loop {
            let result = self.bucket.lock().take(priority, self.clock.now().into_std());
            match result {
                Ok(()) => return,
                Err(wait) => tokio::time::sleep(wait).await,
            }
        }
    }
}
