//! Marks an attempt that waits for Tombolo itself. That wait must not start the next attempt.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Clones share the mark.
#[derive(Debug, Clone, Default)]
pub(super) struct Delay(Arc<AtomicBool>);

impl Delay {
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
