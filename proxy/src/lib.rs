//! The data plane of gateways and sidecars. Every TCP and UDP flow passes the same steps.
//!
//! ```text
//! accept → detect protocol → identify caller → authorize → route → balance → connect → copy → record
//! ```
//! [`flow`] calls the steps in this order. Each step has a module of its own.
//!
//! - Pure: [`backends`] (the endpoints of a service port in tiers), [`balance`] (the attempts of one flow), [`detect::guess`].
//! - Computed when imports, links or health change, and only read by flows: [`plans`].
//! - [`access`] asks the rules of the application behind a sidecar, for each connection and each request.
//! - [`observe`] passes calls to the observer, writes the access log and exports spans.
//! - Supplied by the role: [`connect::Tunnels`] (the tunnels to other clusters), [`authorize::Authorize`] (who may call),
//!   [`record::Telemetry`] (its metrics).
//! - [`drill`] sends the requests of drills on the same ways.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        reason = "tests fail by panicking, and start at any instant"
    )
)]

pub mod accept;
pub mod access;
pub mod authorize;
pub mod backends;
pub mod balance;
pub mod calls;
pub mod client;
pub mod connect;
pub mod copy;
pub mod detect;
pub mod drill;
pub mod flow;
pub mod health;
pub mod http;
pub mod identify;
mod keyed_semaphore;
pub mod mtls;
pub mod observe;
pub mod plans;
mod policies;
mod proxy;
pub mod record;
pub mod route;

pub use client::Client;
pub use proxy::{Limits, Links, Proxy, Settings};
pub use route::{Address, Application, Destination};
