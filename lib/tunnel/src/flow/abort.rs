//! A reset that follows the data.
//!
//! A server often writes an error and closes with unread input, which TCP turns into a reset. Its client
//! still gets the error. The reset of a QUIC or HTTP/2 stream would discard the error. So this side sends the
//! number of bytes that it has written. The peer reads them, and then resets the flow.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::timeout;

use super::Flow;
use crate::liveness::SILENCE_MAX;

/// How long the last bytes may take, besides [`ROUND_TRIPS`]. After it, the reset reaches also a peer whose
/// reader has stopped.
const LINGER: Duration = Duration::from_secs(1);

/// Enough to repair a lost packet.
const ROUND_TRIPS: u32 = 4;

impl Flow {
    /// Ends both directions. The peer can read what was written, and then sees a reset.
    pub fn abort(self: Box<Self>) {
        let state = self.guard.state();
        let sent = state.sent.load(Ordering::Relaxed) + u64::from(self.send.is_finished());
        let runtime = Handle::try_current().ok();
        let Some(runtime) = runtime.filter(|_| sent > 0 && state.abort()) else {
            return self.reset();
        };

        let tunnel = Arc::clone(self.guard.tunnel());
        tunnel
            .table
            .send(state.id, |update| update.aborted_after = Some(sent));

        // What has been written up to its end is complete, so it waits for a slow reader too.
        let patience = if self.send.is_finished() {
            SILENCE_MAX
        } else {
            tunnel.table.stop_promising(state);
            LINGER + ROUND_TRIPS * tunnel.rtt_min()
        };
        tunnel.tasks().spawn_on(self.linger(patience), &runtime);
    }

    async fn linger(self: Box<Self>, patience: Duration) {
        let given_up = poll_fn(|cx| self.guard.state().poll_given_up(cx));
        if timeout(patience, given_up).await.is_err() {
            tracing::trace!("the last bytes of an aborted flow were not read");
        }

        self.reset();
    }
}
