//! What an idle link costs.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, sleep};

use super::WireBytes;

/// The connections of a client's pool.
pub const POOL_SIZE: usize = 20;

/// The budget of a link without connections, in GB a month.
pub const EMPTY_LINK_GB: f64 = 3.0;

/// The same with a pool of idle connections.
pub const POOLED_LINK_GB: f64 = 10.0;

/// Each tunnel sends one keepalive in this time. A shorter measurement could miss them all.
pub const KEEPALIVE_PERIOD: Duration = Duration::from_secs(5);

const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

/// Watches the lab's link for `time`. Returns what Tombolo would send in a month, in GB.
pub async fn monthly_gb(time: Duration) -> Result<f64> {
    WireBytes::take()?;
    let began = Instant::now();

    sleep(time).await;

    let gb = WireBytes::take()?.tombolo as f64 / 1e9;
    Ok(gb * MONTH.div_duration_f64(began.elapsed()))
}
