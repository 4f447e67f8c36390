//! Whether a broker repeats a failed attempt to propose, and what it tells the caller otherwise.

use crate::limits::{BATCH_MAX_BYTES, PROPOSE_TIMEOUT};

/// Why a proposal or a read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// There is no leader, or the leader has no quorum.
    #[error("no quorum of brokers answered within {} s; check that more than half of them run and reach each other", PROPOSE_TIMEOUT.as_secs())]
    Unanswered,
    /// The leader's heartbeats arrive, but writes do not reach it. The proposal may be repeated.
    #[error("this broker cannot forward writes to the leader ({0}); use another broker")]
    NotForwarded(String),
    /// Too many proposals are waiting.
    #[error("the broker is overloaded: too many writes wait; try again later")]
    Overloaded,
    /// The proposal is too large. Nothing was written.
    #[error("the change has {0} bytes, but one write can have at most {BATCH_MAX_BYTES}; split it")]
    TooLarge(usize),
    /// It is unknown whether the proposal was written, so it must not be repeated blindly.
    #[error(
        "the answer was lost ({0}); check with `tombolo status` whether the change was made before you repeat it"
    )]
    Unknown(String),
}

/// Why an attempt to propose or to read got no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptError {
    /// This broker is not the leader. Nothing was written.
    NotLeader,
    /// The leadership or the connection was lost. It is unknown whether the proposal was written.
    Lost(String),
    /// [`crate::limits::PROPOSALS_MAX`] proposals are waiting.
    Overloaded,
    /// The proposal has this many bytes, too many for one log entry. Nothing was written.
    TooLarge(usize),
}

/// The error that ends a proposal after a failed attempt. None if another attempt follows.
///
/// `is_one_way`: attempts have failed for a lease term, although the messages of the leader still arrive.
#[must_use]
pub fn final_error(attempt: &AttemptError, may_be_repeated: bool, is_one_way: bool) -> Option<GroupError> {
    match attempt {
        AttemptError::Overloaded => Some(GroupError::Overloaded),
        AttemptError::TooLarge(bytes) => Some(GroupError::TooLarge(*bytes)),
        AttemptError::Lost(why) if !may_be_repeated => Some(GroupError::Unknown(why.clone())),
        AttemptError::Lost(why) if is_one_way => Some(GroupError::NotForwarded(why.clone())),
        AttemptError::Lost(_) | AttemptError::NotLeader => None,
    }
}

/// The error after [`PROPOSE_TIMEOUT`]. An attempt in progress may still be committed.
#[must_use]
pub fn timeout_error(is_in_progress: bool, may_be_repeated: bool) -> GroupError {
    if is_in_progress && !may_be_repeated {
        return GroupError::Unknown(format!("no answer within {} s", PROPOSE_TIMEOUT.as_secs()));
    }
    GroupError::Unanswered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_proposal_is_only_repeated_if_that_is_safe_and_can_help() {
        let why = || "reset".to_owned();
        for (may_be_repeated, is_one_way, expected) in [
            (true, false, None),
            (true, true, Some(GroupError::NotForwarded(why()))),
            (false, false, Some(GroupError::Unknown(why()))),
            (false, true, Some(GroupError::Unknown(why()))),
        ] {
            let error = final_error(&AttemptError::Lost(why()), may_be_repeated, is_one_way);
            assert_eq!(error, expected);
        }
    }

    #[test]
    fn a_proposal_waits_for_a_leader_but_not_for_room() {
        for may_be_repeated in [true, false] {
            let error = |attempt| final_error(&attempt, may_be_repeated, true);

            assert_eq!(error(AttemptError::NotLeader), None);
            assert_eq!(error(AttemptError::Overloaded), Some(GroupError::Overloaded));
            assert_eq!(error(AttemptError::TooLarge(9)), Some(GroupError::TooLarge(9)));
        }
    }

    #[test]
    fn a_timeout_of_a_proposal_in_progress_has_an_unknown_result() {
        for (is_in_progress, may_be_repeated, is_unknown) in [
            (true, false, true),
            (true, true, false),
            (false, false, false),
            (false, true, false),
        ] {
            let error = timeout_error(is_in_progress, may_be_repeated);
            assert_eq!(
                matches!(error, GroupError::Unknown(_)),
                is_unknown,
                "{is_in_progress} {may_be_repeated}"
            );
        }
    }
}
