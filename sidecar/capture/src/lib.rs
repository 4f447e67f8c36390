//! Redirects the TCP connections of a pod to its sidecar, with nftables rules.
//!
//! [`load`] writes all rules in one netlink transaction, so no program is needed and the rules never apply in part.
//! It needs the capability `NET_ADMIN`, and affects only the network namespace of the calling thread.
//!
//! - Pure modules: [`exclusions`] (what the pod excepts), `rules` (which connections go where), `message` and
//!   `netlink` (the rules as the kernel reads them), `route` (the one route that a pod gets).
//! - `kernel` sends the messages and explains the kernel's answer.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod exclusions;
#[cfg(target_os = "linux")]
mod kernel;
#[cfg(target_os = "linux")]
mod message;
#[cfg(target_os = "linux")]
mod netlink;
#[cfg(target_os = "linux")]
mod route;
#[cfg(target_os = "linux")]
mod rules;

pub use exclusions::Exclusions;
#[cfg(target_os = "linux")]
pub use kernel::{Error, KernelSupport, load, load_for_running_pod, load_once, unload};
