//! The rules of the edge, which takes calls from outside the clusterset.
//!
//! ```text
//! documents ─▶ gateway_api, istio (listeners, and the routes that attach to them) ─▶ Gateway ─▶ listener, host, rule
//! ```
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        reason = "tests fail by panicking, and start at any instant"
    )
)]

mod backend_tls;
mod builder;
mod client;
mod document;
mod exits;
pub mod feed;
mod gateway;
mod gateway_api;
mod hostname;
mod ingress;
mod istio;
mod policies;
mod references;
mod report;
pub mod review;
mod route;
mod secret;
mod settings;
mod strays;
mod tls_offer;

pub use self::backend_tls::BackendPolicy;
pub use self::builder::{Builder, for_one_process, gateways, reviewed};
pub use self::client::{client_address, is_trusted};
pub use self::document::{CLASS, CONTROLLER, Document, GATEWAY_API, ISTIO, ISTIO_SECURITY, MESH, Name};
pub use self::exits::{Exit, Exits, Payload};
pub use self::gateway::{Gateway, Listener, ListenerTls, Protocol, Routing};
pub use self::hostname::{Hostname, requested_host};
pub use self::ingress::{Ingress, Ingresses};
pub use self::policies::Ambiguous;
pub use self::settings::{HealthPath, InvalidHealthPath, Settings};
pub use self::strays::strays;
pub use self::tls_offer::TlsOffer;
