//! The outcome of a call, which is the same for requests and for flows. Pure.

use std::time::{Duration, Instant};

/// A client that only half-closes does so at once. A later end means that it has given up.
const HALF_CLOSE_MAX: Duration = Duration::from_millis(100);

/// How a call has ended for its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallOutcome {
    /// The answer has its declared length. One without a length has begun.
    Served,
    /// The server, or the way to it, has ended the call before that.
    Failed,
    /// The client has left before that.
    Abandoned,
}

/// Whether a client that has `ended` its direction still wants the answer to what it has `sent`.
pub(crate) fn is_half_close(sent: Instant, ended: Instant) -> bool {
    ended < sent + HALF_CLOSE_MAX
}
