//! TLS and multiplexing: what carries a connection between two processes. `docs/internals/protocol.md` describes the
//! bytes.
//!
//! - To sidecars: [`mtls`], whose first message is an [`opening`] with a [`reply`]. [`nested`] puts it into a
//!   flow between clusters, and [`mux`] puts many streams into it.
//! - To others: [`foreign`] (other trust domains), [`host_tls`] and [`private_tls`] (hosts outside the
//!   clusterset).

pub(crate) mod alt_names;
pub(crate) mod foreign;
pub(crate) mod host_tls;
pub mod mtls;
pub mod mux;
pub(crate) mod nested;
pub(crate) mod opening;
pub(crate) mod private_tls;
pub(crate) mod reply;
