//! Calls by their class.

use super::Latency;
use crate::model::call_result::CallClass;

/// Some calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    /// Requests and connections.
    pub calls: u64,
    /// See [`CallClass::Failure`].
    pub failures: u64,
    /// See [`CallClass::Denial`].
    pub denied: u64,
    /// See [`CallClass::NotFound`].
    pub not_found: u64,
    /// See [`CallClass::RateLimit`].
    pub limited: u64,
    /// See [`CallClass::Rejection`].
    pub rejected: u64,
    /// See [`CallClass::Silence`].
    pub unanswered: u64,
    /// Those that were answered at the beginning of the baseline, when no call could be overdue yet.
    pub early: u64,
    /// Those that the drained cluster has served, although its share applied to them.
    pub kept: u64,
    /// How many it should have served if all its endpoints worked, in parts per 10,000.
    pub due: u64,
    /// The latency of the successful calls.
    pub latency: Latency,
}

impl Count {
    /// One call.
    #[must_use]
    pub fn one(outcome: CallClass) -> Self {
        let is = |other| u64::from(outcome == other);

        Self {
            calls: 1,
            failures: is(CallClass::Failure),
            denied: is(CallClass::Denial),
            not_found: is(CallClass::NotFound),
            limited: is(CallClass::RateLimit),
            rejected: is(CallClass::Rejection),
            unanswered: is(CallClass::Silence),
            ..Self::default()
        }
    }

    /// The calls with this outcome.
    #[must_use]
    pub fn of(&self, outcome: CallClass) -> u64 {
        match outcome {
            CallClass::Success => self.calls - self.unsuccessful(),
            CallClass::Failure => self.failures,
            CallClass::Denial => self.denied,
            CallClass::NotFound => self.not_found,
            CallClass::RateLimit => self.limited,
            CallClass::Rejection => self.rejected,
            CallClass::Silence => self.unanswered,
        }
    }

    /// The calls with any other outcome than success.
    #[must_use]
    pub fn unsuccessful(&self) -> u64 {
        let counts = CallClass::UNSUCCESSFUL.map(|outcome| self.of(outcome));
        counts.into_iter().fold(0, u64::saturating_add).min(self.calls)
    }

    /// Adds `other`.
    pub fn add(&mut self, other: Self) {
        *self = self.combined(other, u64::saturating_add);
    }

    /// These calls without `part` of them.
    pub(super) fn without(self, part: Self) -> Self {
        self.combined(part, u64::saturating_sub)
    }

    fn combined(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            calls: combine(self.calls, other.calls),
            failures: combine(self.failures, other.failures),
            denied: combine(self.denied, other.denied),
            not_found: combine(self.not_found, other.not_found),
            limited: combine(self.limited, other.limited),
            rejected: combine(self.rejected, other.rejected),
            unanswered: combine(self.unanswered, other.unanswered),
            early: combine(self.early, other.early),
            kept: combine(self.kept, other.kept),
            due: combine(self.due, other.due),
            latency: self.latency.combined(other.latency, combine),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_answer_has_a_class() {
        for (status, grpc, expected) in [
            (200, None, CallClass::Success),
            (304, None, CallClass::Success),
            (200, Some(0), CallClass::Success),
            (503, None, CallClass::Failure),
            (200, Some(14), CallClass::Failure),
            (403, None, CallClass::Denial),
            (200, Some(16), CallClass::Denial),
            (404, None, CallClass::NotFound),
            (200, Some(8), CallClass::RateLimit),
            (409, None, CallClass::Rejection),
            (200, Some(3), CallClass::Rejection),
        ] {
            assert_eq!(
                CallClass::of_response(status, grpc),
                expected,
                "{status} {grpc:?}"
            );
            assert_eq!(Count::one(expected).of(expected), 1);
        }
    }
}
