//! The edge: the process that serves Gateways, as an ingress gateway or as an egress gateway.
//!
//! It is a sidecar whose callers are the clients of Gateways. `lib/edge-rules` reads Gateways and routes, [`tombolo_proxy::edge`] carries the
//! calls, and `controller/` runs the pods. [`run`] starts an edge outside Kubernetes, and [`run_in_pod`] one in a pod.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod config;
mod error;
pub mod placement;
mod shell;

pub use config::{Config, Objects, Section};
pub use error::Error;
pub use shell::local::run;
pub use shell::pod::run as run_in_pod;
