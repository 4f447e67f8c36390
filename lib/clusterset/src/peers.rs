//! Decides whether another cluster can be used.
//!
//! [`link`] turns pings into a state. [`reachability`] combines that state with the cluster's lease, and [`verdicts`] does so for all
//! members.

pub mod link;
pub mod reachability;
pub mod verdicts;
