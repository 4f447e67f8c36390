//! The sidecar of one workload. It picks the endpoint for each flow itself and fails over when an endpoint or a cluster fails.
//!
//! Flows pass through [`tombolo_proxy::outbound`] and [`tombolo_proxy::inbound`], and [`tombolo_sidecar_core`] has the tunnels.
//! This crate adds what only a sidecar has:
//! - Pure modules: [`config`], [`listeners`] (where to listen).
//! - `shell`: sockets, traffic capture and tasks. [`run`] starts the sidecar.
//!
//! ```text
//! workload ─▶ sidecar ─┬─▶ endpoint of this cluster (plain, or mTLS where the export requires it)
//!                      └─▶ tunnel to a gateway of this cluster, or without one to that of another cluster
//! caller ──▶ sidecar (mTLS, or plain where permitted) ──▶ application
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod config;
pub mod listeners;
mod shell;

pub use config::{Config, Section};
pub use shell::pod::{run as run_in_pod, run_for_node_agent};
pub use shell::run::{Error, run};
pub use tombolo_sidecar_core::pod;
pub use tombolo_sidecar_core::shell::tap::socket as tap_socket;
