//! Limits log lines that a peer can cause, so that it cannot flood the log.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::token_bucket::TokenBucket;

/// A token bucket for log lines.
#[derive(Clone, Debug)]
pub struct LogBudget {
    bucket: TokenBucket,
    suppressed: u64,
}

/// Whether to write a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Write the line.
    Write {
        /// Number of lines that were suppressed since the last written one.
        suppressed: u64,
    },
    /// Do not write the line.
    Suppress,
}

impl LogBudget {
    /// Allows `burst` lines at once, then one per `refill`. Zero counts as one.
    pub fn new(burst: u32, refill: Duration) -> LogBudget {
        LogBudget {
            bucket: TokenBucket::new(burst, refill),
            suppressed: 0,
        }
    }

    /// Decides about one line.
    pub fn admit(&mut self, now: Instant) -> Verdict {
        if self.bucket.take(now.into_std()).is_err() {
            self.suppressed += 1;
            return Verdict::Suppress;
        }
        Verdict::Write {
            suppressed: std::mem::take(&mut self.suppressed),
        }
    }
}

/// A [`LogBudget`] for several tasks.
///
/// ```
/// # use tombolo_daemon::log_limit::LogLimit;
/// # let now = tokio::time::Instant::now();
/// let limit = LogLimit::default();
/// limit.write(now, |suppressed| tracing::warn!(suppressed, "peer sent a bad frame"));
/// ```
#[derive(Debug)]
pub struct LogLimit {
    budget: Mutex<LogBudget>,
}

impl LogLimit {
    /// See [`LogBudget::new`].
    pub fn new(burst: u32, refill: Duration) -> LogLimit {
        LogLimit {
            budget: Mutex::new(LogBudget::new(burst, refill)),
        }
    }

    /// Calls `line` if the budget allows it, with the number of suppressed lines before it.
    pub fn write(&self, now: Instant, line: impl FnOnce(u64)) {
        // The lock is released before the line is written.
        let verdict = self.budget.lock().admit(now);
        if let Verdict::Write { suppressed } = verdict {
            line(suppressed);
        }
    }
}

impl Default for LogLimit {
    /// Five lines, then one per ten seconds.
    fn default() -> LogLimit {
        LogLimit::new(5, Duration::from_secs(10))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_then_one_per_interval() {
        const WRITE: Verdict = Verdict::Write { suppressed: 0 };
        let start = Instant::now();
        let mut budget = LogBudget::new(2, Duration::from_secs(10));
        let table = [
            (0, WRITE),
            (0, WRITE),
            (0, Verdict::Suppress),
            (9, Verdict::Suppress),
            (10, Verdict::Write { suppressed: 2 }),
            (15, Verdict::Suppress),
            (20, Verdict::Write { suppressed: 1 }),
            // A long pause earns at most a full burst.
            (500, WRITE),
            (500, WRITE),
            (500, Verdict::Suppress),
            // A clock that goes back earns nothing.
            (499, Verdict::Suppress),
        ];
        for (second, expected) in table {
            assert_eq!(
                budget.admit(start + Duration::from_secs(second)),
                expected,
                "at {second} s"
            );
        }
    }

    #[test]
    fn the_shared_limit_writes_only_allowed_lines() {
        let now = Instant::now();
        let limit = LogLimit::new(1, Duration::from_secs(1));
        let mut lines = Vec::new();
        for second in [0, 0, 0, 1] {
            limit.write(now + Duration::from_secs(second), |suppressed| {
                lines.push(suppressed)
            });
        }
        assert_eq!(lines, [0, 2]);
    }
}
