//! Rate limit of failed joins for each source address. It slows down token guessing and protects the broker group.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tombolo_daemon::token_bucket::TokenBucket;

use crate::limits::{FAILED_JOIN_EXPIRY, FAILED_JOIN_HOSTS_MAX, FAILED_JOINS_MAX};

/// Counts failed joins. Call [`FailedJoins::check`] before a join is processed, and [`FailedJoins::record`] after its
/// token was refused.
#[derive(Debug, Default)]
pub struct FailedJoins {
    by_source: BTreeMap<IpAddr, TokenBucket>,
    /// The shared count of all hosts without an entry of their own.
    others: Option<TokenBucket>,
}

const NO_FAILURES: TokenBucket = TokenBucket::new(FAILED_JOINS_MAX, FAILED_JOIN_EXPIRY);

/// Too many joins from one host have failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many joins from this address have failed; check the token, and try again in {} s", .wait.as_secs() + 1)]
pub struct TooManyFailedJoins {
    /// Time until the next join from this host is accepted for processing.
    pub wait: Duration,
}

impl FailedJoins {
    /// Whether a join from `source` may be processed.
    ///
    /// # Errors
    /// [`TooManyFailedJoins`] holds the time to wait.
    pub fn check(&mut self, source: IpAddr, now: Instant) -> Result<(), TooManyFailedJoins> {
        let Some(failures) = self.by_source.get(&source).or(self.others.as_ref()) else {
            return Ok(());
        };

        let wait = failures.wait(now);
        if !wait.is_zero() {
            return Err(TooManyFailedJoins { wait });
        }
        if failures.is_full(now) {
            self.by_source.remove(&source);
        }
        Ok(())
    }

    /// Records a join from `source` that was refused because of its token.
    pub fn record(&mut self, source: IpAddr, now: Instant) {
        if self.by_source.len() >= FAILED_JOIN_HOSTS_MAX && !self.by_source.contains_key(&source) {
            self.by_source.retain(|_, failures| !failures.is_full(now));
        }

        let failures = if self.by_source.len() < FAILED_JOIN_HOSTS_MAX || self.by_source.contains_key(&source)
        {
            self.by_source.entry(source).or_insert(NO_FAILURES)
        } else {
            self.others.get_or_insert(NO_FAILURES)
        };
        failures.spend(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(n: u32) -> IpAddr {
        IpAddr::V4(n.into())
    }

    #[test]
    fn a_burst_is_allowed_and_then_one_join_per_interval() {
        let start = Instant::now();
        let mut failed_joins = FailedJoins::default();
        for _ in 0..FAILED_JOINS_MAX {
            assert_eq!(failed_joins.check(host(1), start), Ok(()));
            failed_joins.record(host(1), start);
        }
        let refused = failed_joins.check(host(1), start).unwrap_err();
        assert_eq!(refused.wait, FAILED_JOIN_EXPIRY);
        assert!(refused.to_string().ends_with("try again in 7 s"), "{refused}");
        assert_eq!(failed_joins.check(host(2), start), Ok(()), "another host");
        let later = start + FAILED_JOIN_EXPIRY;
        assert_eq!(failed_joins.check(host(1), later), Ok(()));
        failed_joins.record(host(1), later);
        assert!(failed_joins.check(host(1), later).is_err());
        assert_eq!(
            failed_joins.check(host(1), later + FAILED_JOIN_EXPIRY * FAILED_JOINS_MAX),
            Ok(())
        );
        assert!(
            failed_joins.by_source.is_empty(),
            "the entry is removed when all failures have expired"
        );
    }

    #[test]
    fn hosts_are_limited_and_expired_ones_are_removed() {
        let start = Instant::now();
        let mut failed_joins = FailedJoins::default();
        let many = u32::try_from(FAILED_JOIN_HOSTS_MAX).unwrap();
        for n in 0..many + FAILED_JOINS_MAX {
            failed_joins.record(host(n), start);
        }
        assert_eq!(failed_joins.by_source.len(), FAILED_JOIN_HOSTS_MAX);
        assert!(
            failed_joins.check(host(many + 999), start).is_err(),
            "the shared count is full"
        );
        assert_eq!(
            failed_joins.check(host(1), start),
            Ok(()),
            "a host with its own count is below the limit"
        );
        let later = start + FAILED_JOIN_EXPIRY * 2;
        failed_joins.record(host(many + 999), later);
        assert_eq!(failed_joins.by_source.len(), 1);
    }
}
