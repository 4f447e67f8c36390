//! Tombolo in Kubernetes. The agent reads from and writes to the API server of its cluster.
//!
//! - Pure: [`api`] (resource types, names, labels), [`observe`] (Kubernetes objects → the agent's manifests), [`objects`]
//!   (Tombolo's own objects), [`cache`] (objects that the watches delivered), [`desired`] (objects that should exist),
//!   [`plan`] (writes that turn observed into desired), [`queue`] (work queue), [`reconciler`] (the state of one replica),
//!   [`disks`] and [`scrapes`] (what limits the failover of a Service), [`notices`] (nodes that end soon), [`peers`] (nodes that have died), [`ports`] (gateway ports), [`pod_tokens`] (whom tokens belong to), [`leader`] (leader election), [`name_check`] (whether pods resolve names), [`rejoin`] (what to run when the certificate has expired),
//!   [`network`] (what gateways need for NetworkPolicies), [`node_mode`] (the pods of each node, and their tickets), [`scaling`] (replica floors), [`stored_state`] (what new replicas start from without a broker).
//! - I/O: [`shell`].
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "a test's time must start somewhere")
)]

pub mod api;
pub mod cache;
pub mod conditions;
pub mod desired;
pub mod disks;
pub mod failure;
#[cfg(test)]
mod fixtures;
pub mod leader;
pub mod limit;
pub mod name_check;
pub mod network;
pub mod node_mode;
pub mod notices;
pub mod objects;
pub mod observe;
pub mod peers;
pub mod plan;
pub mod pod_tokens;
pub mod ports;
pub mod queue;
pub mod reconciler;
pub mod rejoin;
pub mod scaling;
pub mod scrapes;
pub mod shell;
pub mod stored_state;

pub use shell::election::{Leadership, elect};
pub use shell::name_check::Resolver;
pub use shell::platform::{Kubernetes, PrepareError, Tunnels, client, client_of, own_pod};
pub use shell::token_reviews::TokenReviews;
pub use shell::watches::{WATCH_SECONDS, status as watch_status};
