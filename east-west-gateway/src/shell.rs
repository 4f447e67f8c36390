//! Sockets, tunnels and tasks. Each file applies the rules of a pure module.

mod context;
mod drill;
mod inbound;
mod listeners;
mod load;
mod local_server;
mod metrics;
mod peers;
mod run;
mod state;
mod takeover;

pub use run::{Config, Error, run};
