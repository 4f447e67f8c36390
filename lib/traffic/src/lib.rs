//! Rules for requests: who may call, which backend serves a request, when it is sent again, and which limits hold.
//!
//! The crate is pure. Sidecars, `tombolo explain request`, `tombolo test` and the simulation call the same [`decide()`].
//!
//! This crate has the model and its decisions. `tombolo-traffic-api` makes the model from policy objects.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        reason = "tests fail by panicking, and start at any instant"
    )
)]

pub mod access;
pub mod backend_port;
pub mod budget;
pub mod callers;
mod claims;
pub mod connection;
pub mod decide;
pub mod egress;
pub mod external;
pub mod gateway;
pub mod holds;
pub mod hosts;
pub mod keys;
pub mod locality;
pub mod model;
pub mod mtls;
pub mod name;
pub mod path;
pub mod re2;
pub mod redirect;
pub mod request;
pub mod retry;
pub mod routes;
pub mod server;
pub mod telemetry;
pub mod template;
pub mod token;

pub use decide::{Decision, Verdict, decide};
pub use name::{Kind, ObjectName};
pub use request::Request;
