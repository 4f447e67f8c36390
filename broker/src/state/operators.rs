//! The operators that were created or revoked. An operator that is not listed has access too: the first one, and those that were
//! certified before the stored state had this list.

use tombolo_trust::{OperatorName, SpiffeError};

use super::{Entry, Refusal, State, Verdict};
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

impl State {
    /// Whether `name` has lost its access. The operator on the disk of a broker loses it when that broker is removed.
    #[must_use]
    pub fn is_revoked(&self, name: &OperatorName) -> bool {
        self.operators.get(name) == Some(&Standing::Revoked)
            || name.broker().is_some_and(|id| self.brokers.retired.contains(&id))
    }

    /// The operator to whom a restore gives access. If the first one is revoked, it stays so, and a new one is created.
    ///
    /// # Errors
    /// If the name is not valid, which is a bug.
    pub fn restore_operator(&mut self) -> Result<OperatorName, SpiffeError> {
        let first = OperatorName::parse(OperatorName::FIRST)?;
        if self.operators.get(&first) != Some(&Standing::Revoked) {
            return Ok(first);
        }

        let name = OperatorName::parse(&format!("restored-{}", self.incarnation))?;
        self.operators.insert(name.clone(), Standing::Active);
        Ok(name)
    }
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
        self.delete_tokens_of_revoked();
        Ok(Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_gives_access_without_undoing_a_revocation() {
        let mut state = State::default();
        let first = state.restore_operator().unwrap();
        assert!(first.is_first() && state.operators.is_empty());

        state.operators.insert(first.clone(), Standing::Revoked);
        let new = state.restore_operator().unwrap();
        let standings = [&first, &new].map(|name| state.operators[name]);
        assert_eq!(standings, [Standing::Revoked, Standing::Active]);
    }
}
