//! Reads the policy objects of Gateway API, Istio and Tombolo, and compiles them into the model of
//! `tombolo-traffic`. The crate is pure.
//!
//! ```text
//! document → read (checked against its schema) → kinds (translated) → policies (merged)
//! ```
//!
//! To add a field, put it into its struct in [`kinds`], and translate it there.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        reason = "tests fail by panicking, and start at any instant"
    )
)]

mod annotations;
pub mod duration;
mod encoding;
pub mod finding;
pub mod foreign;
mod invalid;
pub mod kinds;
pub mod object;
pub mod policies;
pub mod read;
pub mod schema;
pub mod settings;
mod stored;

pub use finding::{Defect, Finding, Findings, Severity};
pub use object::Object;
pub use policies::Policies;
