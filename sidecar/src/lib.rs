//! The sidecar of one workload. It picks the endpoint for each flow itself and fails over when an endpoint or a cluster fails.
//!
//! Flows pass through [`tombolo_proxy::outbound`] and [`tombolo_proxy::inbound`]. This crate adds what only a sidecar has:
//! - Pure modules: [`config`], [`listeners`] (where to listen), [`pools`] (when to dial the gateways of other
//!   clusters), [`combined_links`] (combines the link states from the gateway and from the sidecar's own tunnels).
//! - [`edge`]: the same process can serve Gateways instead of a workload. [`run_edge`] and [`run_edge_in_pod`] start it so.
//! - `shell`: sockets, tunnels, traffic capture and tasks. [`run`] starts the sidecar.
//!
//! ```text
//! workload ─▶ sidecar ─┬─▶ endpoint of this cluster (plain, or mTLS where the export requires it)
//!                      └─▶ tunnel to a gateway of this cluster, or without one to that of another cluster
//! caller ──▶ sidecar (mTLS, or plain where permitted) ──▶ application
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod combined_links;
pub mod config;
pub mod edge;
pub mod listeners;
pub mod metrics;
pub mod pod;
pub mod pools;
mod shell;

pub use config::{Config, Section};
pub use shell::edge::pod::run as run_edge_in_pod;
pub use shell::edge::run as run_edge;
pub use shell::pod::run as run_in_pod;
pub use shell::run::{Error, run};
pub use shell::tap::socket as tap_socket;
