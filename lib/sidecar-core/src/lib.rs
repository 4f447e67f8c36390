//! What the sidecar and the edge have in common: an identity, tunnels to gateways, the outbound proxy and the admin server.
//!
//! - Pure modules: [`pod`] (the configuration in a pod), [`topology`] (which gateways to dial), [`combined_links`] (the link states
//!   from the gateway and from the own tunnels).
//! - [`shell::core`] starts the common parts. [`shell::member`] does so in a pod.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod combined_links;
mod error;
pub mod metrics;
pub mod pod;
pub mod shell;
pub mod topology;

pub use error::Error;
