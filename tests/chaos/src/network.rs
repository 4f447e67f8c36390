//! Compares the way between two clusters with plain TCP and with a pair of HAProxy, on the same imperfect link.
//!
//! - [`lab`] has the two clusters, and [`exchange`] what clients and server say.
//! - [`plan`] derives a link, disturbances and clients from a seed, and [`differential`] runs them.
//! - [`crowd`] checks a gateway's memory under many idle and stopped connections.
//! - [`speed`] measures for the benchmarks.

mod clients;
pub mod crowd;
pub mod differential;
mod exchange;
pub mod lab;
pub mod plan;
pub mod speed;
