//! Compares what drains and drills report with the counts of their clients and servers.
//!
//! - [`plan`] derives clusters, callers, a broken server and a command from a seed.
//! - `clusterset` starts its clusters.
//! - [`generated`] runs a plan, and `truth` judges what the command has said.

mod clusterset;
pub mod generated;
pub mod plan;
mod truth;
