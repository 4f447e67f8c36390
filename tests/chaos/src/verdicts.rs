//! Compares what drains and drills report with the counts of their clients and servers.
//!
//! - [`plan`] derives clusters, callers, a broken server and a command from a seed.
//! - [`lab`] has the clusterset, `servers` and `clients` the traffic.
//! - [`generated`] runs a plan, and `truth` judges what the command has said.

mod clients;
mod distance;
pub mod generated;
pub mod lab;
pub mod plan;
mod servers;
mod truth;
