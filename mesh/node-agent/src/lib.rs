//! The node agent writes the firewall rules of pods, so that they need no capability and no root.
//!
//! It listens on an abstract Unix socket in each network namespace of its node. Such a socket belongs to one namespace, so the agent
//! knows which pod asks. It needs no access to the API server.
//!
//! - [`protocol`] is pure: the messages, and who may send them.
//! - `watch` follows the namespaces of the node, `namespace` enters one, and `server` answers its pod.
//! - `client` runs in the init container of a pod.
//! - [`node_mode`] also runs the proxies of pods that have no sidecar container.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod client;
mod namespace;
pub mod node_mode;
pub mod protocol;
mod server;
mod watch;

pub use client::{request_rules, wait_for_proxy};
pub use watch::{Error, run};
