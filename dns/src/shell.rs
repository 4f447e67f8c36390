//! I/O: sockets, threads, upstream queries, and the feeds from agent and gateway.

mod drills;
mod forward;
mod latency;
mod metrics;
mod own_servers;
pub mod run;
mod tcp;
#[cfg_attr(
    not(target_os = "linux"),
    expect(dead_code, reason = "the server runs only on Linux")
)]
mod udp;
mod zones;
