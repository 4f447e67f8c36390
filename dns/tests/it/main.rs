//! Tests of the DNS server from a client's point of view.
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests fail by panicking, and start at any instant"
)]

mod answers;
mod fixture;
mod large_services;
mod lookup;
mod packets;
mod reference;
mod running;
mod server;
mod taken;
mod upstreams;
mod zones;
