//! Starts an election early if the leader's process has ended.
//!
//! In openraft, a follower waits for one election timeout after the leader's last message, and for a second one
//! before it starts an election. If the leader's host refuses connections to its port, the process is gone, for
//! example because of an upgrade or a crash. One timeout is enough then: after it, no voter follows the old leader
//! any more. Starting an election is safe at any time.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout};
use tombolo_daemon::{Seams, Shutdown};

use super::group::Group;
use crate::shell::config::Timing;

/// Watches the leader's process.
#[derive(Debug)]
pub struct EarlyElection {
    /// The broker group.
    pub group: Arc<Group>,
    /// Clock and network.
    pub seams: Seams,
}

impl EarlyElection {
    /// Runs until shutdown, and does not delay it.
    pub async fn run(self, shutdown: Shutdown) {
        tokio::select! {
            () = shutdown.drain() => {}
            () = self.watch_leader() => {}
        }
    }

    async fn watch_leader(&self) {
        let mut ticker = interval(self.group.timing().heartbeat);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticker.tick().await;
            let Some(last_message) = self.leader_exited().await else {
                continue;
            };
            let leader = self.group.metrics().current_leader;
            sleep_until(
                last_message
                    + election_delay(self.group.timing(), &self.group.voters(), leader, self.group.id()),
            )
            .await;
            self.start_election(last_message).await;
            // The next heartbeat shows which leader this broker follows.
            ticker.reset();
        }
    }

    /// If the leader's process has ended, returns the time of its last message. Only voters check this.
    async fn leader_exited(&self) -> Option<Instant> {
        let heartbeat = self.group.timing().heartbeat;
        let (leader, last_message) = self.group.followed_leader()?;
        self.group.voters().contains(&self.group.id()).then_some(())?;
        if self.seams.clock.now().duration_since(last_message) < 2 * heartbeat {
            return None;
        }
        let dialled = timeout(heartbeat, self.seams.network.dial(leader)).await.ok()?;
        let refused = dialled.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
        refused.then_some(last_message)
    }

    /// Starts an election, unless a leader has sent a message since `last_message`.
    async fn start_election(&self, last_message: Instant) {
        if self
            .group
            .followed_leader()
            .is_none_or(|(_, last)| last != last_message)
        {
            return;
        }
        tracing::info!("the leader's process has ended; starting an election");
        if let Err(error) = self.group.raft().trigger().elect(true).await {
            tracing::warn!(%error, "cannot start an election");
        }
    }
}

/// How long the voter `own` waits after the last message of `leader` before it starts an election. By then all voters
/// accept a new candidate, with some margin for network latency. Voters wait for different times, because two
/// candidates at once may both fail.
fn election_delay(timing: Timing, voters: &BTreeSet<u64>, leader: Option<u64>, own: u64) -> Duration {
    let before = voters.range(..own).filter(|id| Some(**id) != leader).count();
    let turn = timing.heartbeat / 2 * u32::try_from(before).unwrap_or(u32::MAX);

    timing.election_max + timing.heartbeat / 4 + turn
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::config::Profile;

    #[test]
    fn followers_start_elections_one_after_another_and_before_raft_would() {
        for profile in [Profile::Lan, Profile::Wan] {
            let voters = BTreeSet::from([1, 2, 3]);
            for leader in [1, 2, 3] {
                let followers = voters.iter().filter(|id| **id != leader);
                let waits: Vec<Duration> = followers
                    .map(|id| election_delay(profile.timing(), &voters, Some(leader), *id))
                    .collect();
                let refusing = profile.timing().election_max;
                assert!(
                    waits[0] > refusing,
                    "{profile:?}: every voter accepts a candidate"
                );
                assert_eq!(waits[1] - waits[0], profile.timing().heartbeat / 2);
                assert!(waits[1] < 2 * profile.timing().election_min, "{profile:?}");
            }
        }
    }
}
