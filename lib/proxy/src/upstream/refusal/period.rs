//! How long clients are refused, and how many failed calls that counts as. Pure.
//!
//! The proxy does not see refused clients. So each period ends, and the time until the next client shows how often they come.

use std::time::Duration;

const LENGTH_MAX: Duration = Duration::from_secs(600);

/// Each period costs one client a reset.
const GROWTH: u32 = 4;

/// A later client belongs to another outage. The alerts look back for as long.
const GAP_MAX: Duration = Duration::from_secs(300);

/// A time in which all clients of a target are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) length: Duration,
    /// The estimated time between two clients. None: only one has come.
    pub(super) client_every: Option<Duration>,
}

impl Period {
    pub(super) const FIRST: Self = Self {
        length: Duration::from_secs(30),
        client_every: None,
    };

    /// The next period, if a client fails `gap` after the end of this one.
    pub(super) fn next(self, gap: Duration) -> Self {
        if gap > GAP_MAX {
            return Self::FIRST;
        }
        Self {
            length: (self.length * GROWTH).min(LENGTH_MAX),
            client_every: Some(gap),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_grow_only_while_clients_come() {
        let mut period = Period::FIRST;
        for (gap, length, client_every) in [
            (1, 120, Some(1)),
            (60, 480, Some(60)),
            (0, 600, Some(0)),
            (301, 30, None),
        ] {
            period = period.next(Duration::from_secs(gap));
            assert_eq!(
                (
                    period.length.as_secs(),
                    period.client_every.map(|time| time.as_secs())
                ),
                (length, client_every)
            );
        }
    }
}
