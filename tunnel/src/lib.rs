//! Authenticated tunnels between gateways, and from sidecars to gateways. A tunnel carries many flows over QUIC, or
//! over TLS and HTTP/2.
//!
//! - Pure modules: [`header`] (the caller and the called service), [`control`] (hello, pings, go-away), [`capsule`]
//!   (UDP payloads), [`limits`].
//! - Modules with I/O: [`identity`] (the certificate of this process), [`endpoint`] (listens and dials), [`tunnel`],
//!   [`flow`], [`udp`], [`forward`], and the two transports in `shell`.
//!
//! # On the wire
//!
//! ```text
//!  QUIC (ALPN tombolo/1)                        HTTP/2 (ALPN h2)
//!  first bidirectional stream                   first CONNECT                  control stream: frames of `Control`
//!  each further one, opened by either side      each further CONNECT           one flow
//!  datagrams: flow id, payload                  capsules on the flow's stream  UDP payloads
//! ```
//! A flow works the same on both. The opener sends one frame, the [`FlowHeader`]. The other side answers with one
//! frame, *connected* or *refused* ([`reply`]). Then payload follows. The end or reset of a stream is the end or reset
//! of the flow's direction. A QUIC server opens streams itself; an HTTP/2 server uses streams that its client keeps
//! open for it (`shell::h2`).
//!
//! # Usage
//!
//! 1. [`LocalIdentity::start`] requests a certificate. [`LocalIdentity::fixed`] uses an existing one.
//! 2. [`Endpoint::bind`] creates an endpoint that listens and dials. An [`Accept`] handles the flows that peers open.
//! 3. [`Endpoint::dial`] returns a [`Tunnel`], and [`Tunnel::open`] a [`Flow`]. [`forward()`] connects it with a local
//!    connection.
//! 4. [`Tunnel::events`] reports ping times and the end of a tunnel. [`Tunnel::is_usable`] and
//!    [`Tunnel::is_outdated`] tell when to dial another one.
//! 5. [`Endpoint::drain`] shuts down gracefully.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod capsule;
pub mod control;
mod direct;
pub mod endpoint;
pub mod flow;
pub mod forward;
pub mod header;
pub mod identity;
pub mod limits;
pub mod metrics;
pub mod pieces;
pub mod reply;
mod shell;
mod silence;
mod stall;
pub mod tunnel;
pub mod udp;

pub use control::Kind;
pub use endpoint::{
    Accept, BindError, DialError, DrainSummary, Endpoint, EndpointConfig, NoFlows, TransportChoice,
};
pub use flow::{Flow, FlowError, IncomingFlow};
pub use forward::{ForwardEnd, ForwardResult, forward, forward_telling};
pub use header::{ClientPod, FlowHeader, HeaderError};
pub use identity::{IdentityConfig, LocalIdentity, LocalIdentityError};
pub use limits::Limits;
pub use metrics::{Direction, Metrics, Transport};
pub use reply::Refusal;
pub use shell::gathered::Gathered;
pub use shell::read_ahead::ReadAhead;
pub use silence::{Silence, Speaker};
pub use tunnel::{OpenError, Tunnel, TunnelEvent};
pub use udp::{UdpFlow, UdpReceiver, UdpSender};

#[cfg(test)]
mod tests;
