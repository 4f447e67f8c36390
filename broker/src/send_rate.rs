//! How often a watcher gets events.
//!
//! A small send costs as much as a large one: a wake-up, a TLS record and a system call. Occasional changes are sent at once.
//! Under constant change, the events of one [`SEND_INTERVAL`] are sent together. With 250 watchers and 300 changes a
//! second, that makes 12,500 sends a second instead of 75,000.

use std::time::Duration;

use tombolo_daemon::token_bucket::TokenBucket;

/// Average time between two sends under constant change. It is short compared with the latency between continents.
pub const SEND_INTERVAL: Duration = Duration::from_millis(20);

/// Sends allowed without a delay after a quiet period: half a second's worth.
pub const BURST: u32 = 25;

/// The sends of a new watcher. It waits after each send, so its first one needs a token too.
pub const NEW_WATCHER: TokenBucket = TokenBucket::new(BURST + 1, SEND_INTERVAL);
