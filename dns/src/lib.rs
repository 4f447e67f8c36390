//! DNS for `clusterset.local`: the MCS DNS specification 1.0.0, answered from the snapshot.
//!
//! - Pure: [`service`] (import → names), [`zone`] (snapshot → [`index`] of names), [`answer`] (question → answer),
//!   [`fast`] and [`plain`] (packet → query), [`encode`] (answer → packet), [`hop`] (queries to upstreams), [`limit`] (response rate
//!   limiting), [`taken`] (addresses whose calls another server would get).
//! - I/O: [`shell`] has the sockets, threads, upstream queries and the feeds from agent and gateway.
//!
//! ```text
//! snapshot, links ─▶ verdicts ─▶ zone ──swap──▶ udp threads, tcp tasks ─▶ respond ─▶ fast | plain ─▶ answer ─▶ encode
//!                                                        └─ outside clusterset.local ─▶ forward ─▶ upstreams
//! ```
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        reason = "tests fail by panicking, and start at any instant"
    )
)]

pub mod answer;
pub mod edns;
pub mod encode;
pub mod fast;
pub mod hop;
pub mod index;
pub mod limit;
pub mod name;
pub mod plain;
pub mod respond;
mod reverse;
pub mod service;
pub mod shell;
pub mod taken;
pub mod zone;

pub use shell::run::{Config, Error, Feeds, Section, run, serve};
