//! The operators that were created or revoked. An operator that is not listed has access too: the first one, and those that earlier
//! releases have certified.

use tombolo_trust::OperatorName;

use super::{Entry, Refusal, Verdict};
use crate::command::Reply;
use crate::limits::OPERATORS_MAX;

/// Whether the certificates of an operator are accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// They are.
    Active,
    /// They are not, and the name is never used again.
    Revoked,
}

impl Entry<'_> {
    /// A name is given out once. Otherwise an operator could outlive its revocation under the name of another one.
    pub(super) fn add_operator(&mut self, name: OperatorName) -> Verdict {
        if name.is_first() || self.state.operators.contains_key(&name) {
            return Err(Refusal::OperatorExists(name));
        }
        if self.state.operators.len() >= OPERATORS_MAX {
            return Err(Refusal::TooManyOperators);
        }
        self.state.operators.insert(name, Standing::Active);
        Ok(Reply::Done)
    }

    /// The operator `by` revokes `name`. A revoked operator cannot revoke others, so at least one operator keeps access.
    pub(super) fn revoke_operator(&mut self, name: OperatorName, by: OperatorName) -> Verdict {
        let operators = &mut self.state.operators;
        if operators.get(&by) == Some(&Standing::Revoked) {
            return Err(Refusal::OperatorRevoked(by));
        }
        if name == by {
            return Err(Refusal::OperatorRevokesItself);
        }
        // The second half of the places is for revocations, so that an operator cannot prevent its own.
        if !operators.contains_key(&name) && !name.is_first() && operators.len() >= 2 * OPERATORS_MAX {
            return Err(Refusal::TooManyOperators);
        }
        operators.insert(name, Standing::Revoked);
        Ok(Reply::Done)
    }
}
