//! Passes the leadership to another broker, which is faster than an election.

use tokio::time::timeout;

use super::group::Group;
use crate::succession::successor;

/// Hands over if this broker is the leader and has a successor. Waits until its term has ended, or until an election is due.
pub async fn hand_over(group: &Group, reason: &str) {
    let Some(to) = successor(&group.other_voters()).filter(|_| group.is_leader()) else {
        return;
    };
    tracing::info!(to, reason, "handing over the leadership");

    let transfer = async {
        group.raft().trigger().transfer_leader(to).await?;
        group.until_not_leader().await;
        Ok::<_, openraft::errors::Fatal<_>>(())
    };
    match timeout(2 * group.timing().election_max, transfer).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "cannot hand over the leadership"),
        Err(_) => tracing::warn!(
            to,
            "the successor did not take over in time; the brokers elect a leader"
        ),
    }
}
