//! The versions of the stored format, and the brokers that cannot read all of them.
//!
//! | format | adds |
//! |---|---|
//! | 1 | first format |
//! | 2 | gateways within a network: `Description`, `ClusterView` |
//! | 3 | positions in publish streams: `OpenStream`, `InStream`, `Member::last_write` |
//! | 4 | drills of kind `http-fault` |
//! | 5 | operators: `AddOperator`, `RevokeOperator`, `State::operators` |
//! | 6 | drains, settings and labels of clusters, confinements |
//! | 7 | trust beyond the clusterset: `External`, `Trust::external` |
//! | 8 | corrections of the replicated clock: `CorrectClock`. Drains that judge all answers, `CloseConnections`, drills of kind `service-down`. `SetBrokerAddress`, `Brokers::names` |
//! | 9 | drains that judge the moved calls of each caller, and their latency |
//! | 10 | `Export::capacity`, `Description::ingresses`, and drains that wait for pods |
//! | 11 | drains that wait for public calls; `Capacity::deployer` |
//! | 12 | drains that roll back when public calls reach no cluster; `Export::priority`; `Apply`, with declared clusters, join hashes and grants for all exporters; records of drills |
//! | 13 | the platform of members: `Join::platform`, `SetPlatform`. The creator of a token. The last restore, `Settle` |
//!
//! A broker reads all formats. It writes format 12 unless the data needs [`FORMAT`], so that a group works while it upgrades.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::command::Command;
use crate::state::{LastRestore, State};

/// The newest format that this build reads and writes.
pub const FORMAT: u32 = 13;

/// The oldest format that this build writes, and the newest that the last release reads.
const OLDEST_WRITTEN: u32 = 12;

/// A broker counts as stopped after this silence. That is many heartbeats in each profile.
const RUNNING_FOR: Duration = Duration::from_secs(10);

/// The lowest format that holds `commands`.
#[must_use]
pub fn format_of_commands(commands: &[Command]) -> u32 {
    lowest_format(commands.iter().any(needs_newest))
}

/// The lowest format that holds `state`. It rises only after an entry with the newest format, or after a restore.
pub(super) fn format_of_state(state: &State) -> u32 {
    let has_platforms = state
        .members
        .values()
        .any(|member| member.view.platform.is_some());
    let has_creators = state.tokens.values().any(|token| token.creator.is_some());

    lowest_format(has_platforms || has_creators || state.last_restore != LastRestore::default())
}

fn needs_newest(command: &Command) -> bool {
    match command {
        Command::CreateToken { creator, .. } => creator.is_some(),
        Command::Join(join) => join.platform.is_some(),
        Command::InStream { command, .. } => needs_newest(command),
        Command::SetPlatform { .. } | Command::Settle(_) => true,
        _ => false,
    }
}

fn lowest_format(needs_newest: bool) -> u32 {
    if needs_newest { FORMAT } else { OLDEST_WRITTEN }
}

/// The running brokers that cannot read [`FORMAT`]. Such a broker would stop at an entry that it cannot read, so the others write
/// none.
///
/// A silent broker prevents no write. Otherwise the loss of one broker would stop a group that still has a quorum.
#[derive(Debug, Default)]
pub struct OutdatedBrokers {
    /// The newest format that each one reads, and the time of its last message.
    last_message: BTreeMap<u64, (u32, Instant)>,
}

impl OutdatedBrokers {
    /// Records a message of broker `id`, which reads formats up to `reads_format`.
    pub fn record(&mut self, id: u64, reads_format: u32, now: Instant) {
        if reads_format < FORMAT {
            self.last_message.insert(id, (reads_format, now));
        } else {
            self.last_message.remove(&id);
        }
    }

    /// Whether broker `id` runs, and cannot read `format`.
    #[must_use]
    pub fn cannot_read(&self, id: u64, format: u32, now: Instant) -> bool {
        self.last_message
            .get(&id)
            .is_some_and(|(reads_format, at)| *reads_format < format && now < *at + RUNNING_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_is_outdated_until_it_is_upgraded_or_stopped() {
        let now = Instant::now();
        let mut outdated = OutdatedBrokers::default();
        assert!(!outdated.cannot_read(2, FORMAT, now), "it has never answered");

        outdated.record(2, FORMAT - 1, now);
        assert!(outdated.cannot_read(2, FORMAT, now));
        assert!(!outdated.cannot_read(3, FORMAT, now));
        assert!(!outdated.cannot_read(2, FORMAT, now + RUNNING_FOR));

        for format in [FORMAT, FORMAT + 1] {
            outdated.record(2, format, now);
            assert!(!outdated.cannot_read(2, FORMAT, now));
        }
    }

    #[test]
    fn only_a_broker_before_the_last_release_prevents_all_writes() {
        let now = Instant::now();
        let mut outdated = OutdatedBrokers::default();
        outdated.record(2, OLDEST_WRITTEN, now);
        outdated.record(3, OLDEST_WRITTEN - 1, now);

        let format = format_of_commands(&[Command::Tick]);
        assert_eq!(
            [2, 3].map(|id| outdated.cannot_read(id, format, now)),
            [false, true]
        );
    }
}
