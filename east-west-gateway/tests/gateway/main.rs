//! Complete gateways on the loopback interface, each with a data directory, a test agent and a real
//! certificate chain.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests fail by panicking, and start at any instant"
)]

mod agent;
mod backend;
mod client_pods;
mod drills;
mod flows;
mod http;
mod lifecycle;
mod members;
mod network_policies;
mod ports;
mod requests;
mod world;
