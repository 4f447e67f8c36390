//! Pods follow calls: each cluster keeps a floor under the replicas of its own workloads.
//!
//! An export opts in with a [`Request`]. `need` says how many pods the state of the clusterset calls for. [`Floor`]
//! turns that into writes, takes them back, and measures the [capacity](crate::model::capacity) that the export publishes.

mod claims;
mod floor;
mod losses;
mod need;
mod others;
mod request;
mod size;
#[cfg(test)]
mod tests;
mod workload;

pub use floor::{Floor, Memory, RELEASE_AFTER};
pub use losses::Losses;
pub use need::{ScaledService, Situation, ramps};
pub use request::{Range, Request, RequestError, SERVICES_MAX, ScaleTarget};
pub use workload::{Autoscaler, Workload, Write};
