//! Compares the way between two clusters with plain TCP on the same imperfect link.
//!
//! - [`tombolo_lab::pair`] has the two clusters, and [`tombolo_lab::exchange`] what clients and server say.
//! - [`plan`] derives a link, disturbances and clients from a seed, and [`differential`] runs them.
//!   It begins with [`overhead`], and [`bounds`] has its limits.
//! - [`crowd`] checks a gateway's memory under many idle and stopped connections.
//! - [`capacity`] fills a sidecar or an ingress gateway with connections.
//! - [`liveness`] checks when calls leave a cluster.

mod bounds;
pub mod capacity;
mod clients;
pub mod crowd;
pub mod differential;
mod gateways;
pub mod liveness;
mod overhead;
pub mod plan;
pub mod requests;
