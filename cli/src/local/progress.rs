//! Decides how long `up` waits for its processes and links.
//!
//! A start has no deadline, because a slow machine only needs longer. It fails when it has *stalled*: the number of awaited
//! things has not reached a new minimum for a minute. For example, ten processes may take five minutes if one of them becomes ready
//! every 30 s.

use std::time::Duration;

use tokio::time::Instant;

/// How long a start may go without progress. A step takes less than a second on an idle machine.
pub(crate) const STALL_LIMIT: Duration = Duration::from_secs(60);

/// The progress of one wait.
#[derive(Debug)]
pub(crate) struct Progress {
    /// Only a new minimum counts. Otherwise a link that comes and goes would prolong the wait for ever.
    fewest_awaited: usize,
    last_step: Instant,
}

impl Progress {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            fewest_awaited: usize::MAX,
            last_step: now,
        }
    }

    /// Notes how many things are still `awaited`. Returns whether the wait must end.
    pub(crate) fn has_stalled(&mut self, awaited: usize, now: Instant) -> bool {
        if awaited < self.fewest_awaited {
            self.fewest_awaited = awaited;
            self.last_step = now;
        }

        now - self.last_step >= STALL_LIMIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_a_minute_after_its_last_progress() {
        // What is awaited every 30 s, and the second at which the wait ends.
        let table: [(&[usize], _); 4] = [
            (&[9, 8, 7, 6, 5, 4, 3, 2, 1], None),
            (&[3, 3, 3, 3], Some(60)),
            (&[3, 3, 2, 2, 2, 2], Some(120)),
            (&[2, 1, 2, 1, 2, 1], Some(90)),
        ];

        for (awaited, expected) in table {
            let start = Instant::now();
            let mut progress = Progress::new(start);

            let mut samples = (0..).step_by(30).zip(awaited);
            let stalled = samples.find(|(second, awaited)| {
                progress.has_stalled(**awaited, start + Duration::from_secs(*second))
            });

            assert_eq!(stalled.map(|(second, _)| second), expected, "{awaited:?}");
        }
    }
}
