//! Installs Tombolo into Kubernetes clusters.
//!
//! Pure modules: [`values`] and [`options`] (the requested installation), [`platform`] (settings per platform),
//! [`permissions`] (RBAC rules with reasons), [`objects`] (options → Kubernetes objects) and [`yaml`]
//! (objects → text). [`shell`] holds all access to API servers.
//!
//! ```text
//! values.yaml ─▶ options ─▶ objects ─▶ yaml            tombolo install --print
//!                              └─────▶ apply           tombolo join --context
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod api_proxy;
pub mod application;
pub mod brokers;
pub mod capture_probe;
pub mod certificate;
mod changed_exports;
mod changed_policies;
pub mod cloud;
pub mod definitions;
pub mod dns_hook;
pub mod istio;
pub mod leave_plan;
mod load_balancer;
pub mod meshed;
mod object;
pub mod objects;
pub mod omitted_ports;
pub mod options;
pub mod outdated;
pub mod ownership;
pub mod permissions;
pub mod platform;
pub mod pod_state;
pub mod preflight;
pub mod probe_pod;
mod quantity;
pub mod shell;
pub mod values;
pub mod verify;
pub mod versions;
pub mod yaml;

/// Version of this build. Also the version of the created objects and of the matching image.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
