//! What callers count during a drain or a drill, and the one judge of these counts.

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
