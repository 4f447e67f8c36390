//! The *judge*: decides from the counts of callers whether a drain or a drill has harmed their calls.
//!
//! **Problem.** Real services have some errors at all times, and a small sample has more by chance. A fixed threshold would roll
//! back healthy drains, and miss the failure of a quiet service beside a busy one.
//!
//! **Rule.** The *baseline* has the calls before the move. The *error budget* is the share of unsuccessful calls that a move may add.
//! The judge looks at each service alone, and at each of its callers. A move does harm if all of this holds:
//!
//! 1. The share of unsuccessful calls has risen by more than the budget, and by more than chance explains (`harm`).
//! 2. The calls that have moved are to blame, and their origin is not worse still (`moved`).
//!
//! **Example.** The budget is 1 %. In the baseline, 2 of 1,000 calls to `checkout` fail. Then half of the calls move from `east` to
//! `west`, and 60 of the next 1,000 fail, nearly all in `west`. That is harm, so the drain rolls back. With 8 failures, the rise is
//! within the budget. If 60 calls fail, but in `east`, a rollback would not help, and the drain goes on.

mod count;
mod harm;
mod latency;
mod moved;
mod tally;

pub use count::Count;
pub use harm::{CALLS_MIN, harm};
pub use latency::Latency;
pub use moved::{Budgets, Move};
pub use tally::{CALLER_NAME_MAX, CALLERS_MAX, CallerCount, CountedCall, SERVICES_MAX, StepTally, Tally};
