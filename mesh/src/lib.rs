//! The process that the sidecars in pods connect to. It faces every pod of the cluster, and therefore holds neither the key that
//! signs certificates nor a token of the API server. The agent gives it what it passes on.
//!
//! ```text
//! sidecars ── TLS: snapshots, drills, certificates ──▶ mesh ── mesh.sock ──▶ agent
//! API server, before Kubernetes 1.36 ── HTTPS: new pods ──▶ mesh
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod calls;
mod confirmations;
mod follower;
mod links;
mod run;
mod server;
mod view;
pub mod webhook;

pub use run::{Config, Error, Section, run};
