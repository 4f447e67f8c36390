//! The east-west gateway: carries flows between the clusters of a clusterset, and admits only calls to
//! exported services.
//!
//! Flows pass through [`tombolo_proxy::gateway`], and [`tombolo_pool`] keeps the tunnels.
//! This crate adds what only a gateway has:
//! - Pure modules: [`admission`] (what other clusters may reach), [`listeners`] (where to listen).
//! - `shell`: sockets, tunnels and tasks. [`run`] starts the gateway.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        reason = "tests fail by panicking, and start at any instant"
    )
)]

pub mod admission;
mod config;
#[cfg(test)]
mod fixtures;
pub mod listeners;
mod shell;

pub use config::{LinkProfileName, Section, Transport};
pub use shell::{Config, Error, run};
pub use tombolo_pool::links::LACKS_BBR;
