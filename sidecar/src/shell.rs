//! Sockets, tunnels and tasks.

mod capture;
mod core;
mod drills;
pub(crate) mod edge;
mod gateways;
mod links;
mod listeners;
pub(crate) mod pod;
pub(crate) mod run;
mod saturation;
pub(crate) mod tap;
mod tcp_probes;
mod tunnels;

#[cfg(test)]
mod tests;
