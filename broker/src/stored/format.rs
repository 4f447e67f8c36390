//! The versions of the stored format, and the brokers that cannot read the current one.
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
//!
//! A broker reads all formats, and writes only [`FORMAT`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The format that this build writes, and the newest that it reads.
pub const FORMAT: u32 = 12;

/// A broker counts as stopped after this silence. That is many heartbeats in each profile.
const RUNNING_FOR: Duration = Duration::from_secs(10);

/// The running brokers that cannot read [`FORMAT`]. Such a broker would stop at the next entry, so the others write none.
///
/// A silent broker prevents no write. Otherwise the loss of one broker would stop a group that still has a quorum.
#[derive(Debug, Default)]
pub struct OutdatedBrokers {
    last_message: BTreeMap<u64, Instant>,
}

impl OutdatedBrokers {
    /// Records a message of broker `id`, which reads formats up to `reads_format`.
    pub fn record(&mut self, id: u64, reads_format: u32, now: Instant) {
        if reads_format < FORMAT {
            self.last_message.insert(id, now);
        } else {
            self.last_message.remove(&id);
        }
    }

    /// Whether broker `id` runs, and cannot read [`FORMAT`].
    #[must_use]
    pub fn contains(&self, id: u64, now: Instant) -> bool {
        self.last_message
            .get(&id)
            .is_some_and(|at| now < *at + RUNNING_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_is_outdated_until_it_is_upgraded_or_stopped() {
        let now = Instant::now();
        let mut outdated = OutdatedBrokers::default();
        assert!(!outdated.contains(2, now), "it has never answered");

        outdated.record(2, FORMAT - 1, now);
        assert!(outdated.contains(2, now));
        assert!(!outdated.contains(3, now));
        assert!(!outdated.contains(2, now + RUNNING_FOR));

        for format in [FORMAT, FORMAT + 1] {
            outdated.record(2, format, now);
            assert!(!outdated.contains(2, now));
        }
    }
}
