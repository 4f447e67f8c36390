//! Broker groups over real loopback sockets.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod backup;
mod harness;
mod hostile;
mod membership;
mod operators;
mod several;
mod start;
mod sync;
mod upgrade;
