//! When a connection without acknowledgements counts as dead. Pure.

use std::time::{Duration, Instant};

use tombolo_daemon::seam::net::Acknowledgements;

/// As long as TCP keepalive needs for an idle connection.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(120);

/// The same after the endpoint has left its Service. Within a cluster, TCP has repeated a segment five times by then.
const UNACKNOWLEDGED_AFTER_LEAVING_MAX: Duration = Duration::from_secs(7);

/// What a Service says about the host of a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Membership {
    /// It was never an endpoint.
    #[default]
    Stranger,
    Listed,
    /// It was an endpoint, and is now missing or not ready.
    Left,
}

impl Membership {
    pub(super) fn next(self, is_listed: bool) -> Self {
        match (self, is_listed) {
            (_, true) => Self::Listed,
            (Self::Stranger, false) => Self::Stranger,
            (Self::Listed | Self::Left, false) => Self::Left,
        }
    }
}

/// Since when acknowledgements are known to be overdue. The idle time before does not count.
#[derive(Debug, Default)]
pub(super) struct Silence(Option<Instant>);

impl Silence {
    /// Takes what the kernel says now. Returns whether the host is dead.
    pub(super) fn observe(&mut self, seen: Acknowledgements, membership: Membership, now: Instant) -> bool {
        let unbroken = self.0.filter(|since| seen.age >= now - *since);
        self.0 = seen.is_overdue.then(|| unbroken.unwrap_or(now));

        let limit = match membership {
            Membership::Left => UNACKNOWLEDGED_AFTER_LEAVING_MAX,
            Membership::Stranger | Membership::Listed => UNACKNOWLEDGED_MAX,
        };
        self.0.is_some_and(|since| now - since >= limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second of the reset, if the last acknowledgement has the `age` in each second.
    fn reset_at(listed: [bool; 2], is_overdue: bool, age: fn(u64) -> u64) -> Option<u64> {
        let membership = listed.into_iter().fold(Membership::default(), Membership::next);
        let start = Instant::now();
        let mut silence = Silence::default();

        (0..300).find(|second| {
            let seen = Acknowledgements {
                segments: Default::default(),
                round_trips: Default::default(),
                is_sending: true,
                is_overdue,
                age: Duration::from_secs(age(*second)),
            };
            silence.observe(seen, membership, start + Duration::from_secs(*second))
        })
    }

    #[test]
    fn only_a_silent_host_that_has_left_is_given_up_early() {
        let after_idling = |second| 50 + second;

        assert_eq!(reset_at([true, false], true, after_idling), Some(7));
        assert_eq!(reset_at([true, true], true, after_idling), Some(120));
        assert_eq!(reset_at([false, false], true, after_idling), Some(120));
        assert_eq!(
            reset_at([true, false], false, after_idling),
            None,
            "a stopped reader"
        );
        assert_eq!(
            reset_at([true, false], true, |second| second % 6),
            None,
            "short gaps"
        );
    }
}
