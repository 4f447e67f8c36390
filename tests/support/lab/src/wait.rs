//! Waits for conditions.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{Instant, sleep};

/// How long processes may take to start, to stop or to follow a change on a busy machine.
pub const SETTLE_LIMIT: Duration = Duration::from_secs(60);

const PAUSE: Duration = Duration::from_millis(50);

/// As the context of an error, it ends [`until`] at once.
#[derive(Debug)]
pub struct Fatal;

/// Repeats `attempt` until it succeeds. After `limit`, it returns the last error.
pub async fn until<T>(what: &str, limit: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + limit;

    loop {
        match attempt().await {
            Err(error) if !error.is::<Fatal>() && Instant::now() < deadline => sleep(PAUSE).await,
            result => return result.with_context(|| format!("waited up to {limit:.1?} until {what}")),
        }
    }
}

impl fmt::Display for Fatal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("waiting does not help")
    }
}
