//! Compares the way between two clusters with plain TCP and with a pair of HAProxy, on the same imperfect link.
//!
//! - [`lab`] has the two clusters, and [`exchange`] what clients and server say.
//! - [`plan`] derives a link, disturbances and clients from a seed, and [`differential`] runs them.
//!   It begins with [`overhead`], and [`bounds`] has its limits.
//! - [`crowd`] checks a gateway's memory under many idle and stopped connections.
//! - [`capacity`] fills a sidecar or an ingress gateway with connections.
//! - [`liveness`] checks when calls leave a cluster.
//! - [`speed`] and [`idle`] measure for the benchmarks.

mod bounds;
pub mod capacity;
mod clients;
pub mod crowd;
pub mod differential;
mod exchange;
pub mod idle;
pub mod lab;
pub mod liveness;
mod overhead;
pub mod plan;
pub mod speed;
