//! Real brokers, agents and DNS servers on slow links, with failures that leave a working majority.
//!
//! - [`lab`] has the processes, and `exports` what one cluster exports and the other one resolves.
//! - [`plan`] derives links, load and failures from a seed, and [`generated`] runs them.
//! - [`operations`] restarts, extends and upgrades a group.

mod exports;
pub mod generated;
pub mod lab;
pub mod operations;
pub mod plan;
