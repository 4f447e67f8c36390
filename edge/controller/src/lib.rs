//! The controller of the edge in Kubernetes. It runs pods for each Gateway, sends them their routes and keys, and writes the status.
//!
//! ```text
//! API server ─▶ objects ─▶ served ─┬─▶ feeds ─▶ edge pods
//!                                  └─▶ plan (workload, status) ─▶ API server
//! ```
//! All modules but `shell` are pure. Every replica serves feeds, and the one with the Lease writes.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod config;
mod kinds;
mod objects;
mod parameters;
mod plan;
mod served;
mod shell;
mod status;
mod stored;
mod workload;

pub use config::Config;
pub use shell::{Error, run};
