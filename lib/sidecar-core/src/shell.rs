//! Sockets, tunnels and tasks.

mod agent;
pub mod core;
pub mod drills;
mod gateways;
mod links;
pub mod member;
mod parts;
mod reports;
mod saturation;
pub mod tap;
mod tcp_probes;
