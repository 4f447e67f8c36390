//! Prepares a reset that a drain or a drill has ordered. The bytes that are under way must arrive before it, or never.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep_until, timeout};

use super::FlowPath;
use crate::metrics::ResetReason;

/// How long the bytes may take, besides [`ROUND_TRIPS`]. After that, the path is lost or the server has stopped reading.
const DELIVERY_WAIT: Duration = Duration::from_secs(2);

/// Enough to repair a lost packet.
const ROUND_TRIPS: u32 = 4;

impl FlowPath {
    /// Resolves when none of the bytes that were sent so far can reach the server later. That usually takes one round trip. A flow
    /// whose bytes do not arrive is reset at the end of its promise.
    pub async fn settle(&self) {
        let Self { tunnel, state } = self;
        let sent = state.sent.load(Ordering::Relaxed);
        let Some(mut delivered) = tunnel.table.ask_for_delivery(state, sent) else {
            return;
        };

        let limit = DELIVERY_WAIT + ROUND_TRIPS * tunnel.rtt_min();
        let has_arrived = async { delivered.wait_for(|bytes| *bytes >= sent).await.is_ok() };
        if timeout(limit, has_arrived).await == Ok(true) {
            return;
        }

        tunnel.table.stop_promising(state);
        if let Some(until) = state.kept_until() {
            sleep_until(until).await;
            tunnel.reset_flow(state, ResetReason::Failover);
        }
    }
}
