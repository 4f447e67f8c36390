//! The tunnels of a gateway or sidecar to each cluster: how many it dials, and which one a new flow takes.
//!
//! - Pure modules: [`choice`] (the tunnel for a flow), [`links`] (what to dial and to retire).
//! - `shell`: a [`Dialler`] carries that out and publishes a [`View`]. Flows ask the [`Pool`].
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        reason = "tests fail by panicking, and start at any instant"
    )
)]

pub mod choice;
pub mod links;
mod replicas;
mod shell;

pub use shell::dialler::{Dialler, Notice};
pub use shell::pool::{NoTunnel, Pool, Request};
pub use shell::view::{LinkTunnels, View};
