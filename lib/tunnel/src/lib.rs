//! Authenticated tunnels between gateways, and from sidecars to gateways. A tunnel carries many flows over
//! QUIC, or over TLS and HTTP/2.
//!
//! A module imports only those below it.
//!
//! ```text
//! endpoint                         listens and dials
//! tunnel                           opens and accepts flows, runs the control stream, and watches for silence
//! forward, udp                     carry the bytes of a TCP flow, and the payloads of a UDP flow
//! flow                             one stream with its credit
//! tunnel_state                     what a tunnel and its flows share
//! shell                            the two transports: QUIC and HTTP/2
//! flow_table, datagrams            the open flows of a tunnel, and their received datagrams
//! identity                         the certificate of this process
//! signals, monitor, health         when to ping a peer, and what its answers say
//! limits, metrics                  what a peer may use, and what it has used
//! window, pace, pieces             flow control, and the sizes of writes and reads
//! loss                             when a tunnel changes to BBR
//! promise                          until when the bytes of a flow may reach its server
//! liveness, udp_idle               when silence ends a tunnel or a flow
//! control, header, reply, capsule  the messages
//! when_woken                       skips needless polls
//! ```
//!
//! # On the wire
//!
//! ```text
//!  QUIC (ALPN tombolo/2)                        HTTP/2 (ALPN tombolo-h2/2)
//!  first bidirectional stream                   first CONNECT                  control stream: frames of `Control`
//!  each further one, opened by either side      each further CONNECT           one flow
//!  datagrams: flow id, payload                  capsules on the flow's stream  UDP payloads
//! ```
//! A flow works the same on both. The opener sends one frame, the [`FlowHeader`]. The other side answers with
//! one frame, *connected* or *refused* ([`reply`]). Then payload follows. The end or reset of a stream is the
//! end or reset of the flow's direction. A QUIC server opens streams itself; an HTTP/2 server uses streams
//! that its client keeps open for it (`shell::h2`). A TCP flow sends only as much as it has credit for.
//!
//! # Usage
//!
//! 1. [`LocalIdentity::start`] requests a certificate. [`LocalIdentity::fixed`] uses an existing one.
//! 2. [`Endpoint::bind`] creates an endpoint that listens and dials. An [`Accept`] handles the flows that
//!    peers open.
//! 3. [`Endpoint::dial`] returns a [`Tunnel`], and [`Tunnel::open`] a [`Flow`]. [`forward()`] connects it
//!    with a local connection.
//! 4. [`Tunnel::events`] reports changes of [`Tunnel::health`] and the end of a tunnel. [`Tunnel::is_usable`] and
//!    [`Tunnel::is_outdated`] tell when to dial another one.
//! 5. [`Endpoint::drain`] shuts down gracefully.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod capsule;
pub mod control;
mod datagrams;
pub mod endpoint;
pub mod flow;
mod flow_table;
pub mod forward;
pub mod header;
pub mod health;
pub mod identity;
pub mod limits;
pub mod liveness;
mod loss;
pub mod metrics;
pub mod monitor;
mod pace;
pub mod pieces;
pub mod promise;
pub mod reply;
mod shell;
mod signals;
pub mod tunnel;
mod tunnel_state;
mod turns;
pub mod udp;
mod udp_idle;
mod when_woken;
pub mod window;

pub use control::Kind;
pub use endpoint::{BindError, DialError, DrainSummary, Endpoint, EndpointConfig, TransportChoice};
pub use flow::{Flow, FlowError, FlowPath};
pub use forward::{ForwardEnd, forward, forward_counting, relay};
pub use header::{ClientPod, FlowHeader, HeaderError, Payload};
pub use identity::{IdentityConfig, LocalIdentity, LocalIdentityError};
pub use limits::Limits;
pub use metrics::{Direction, Metrics, ResetReason, Transport};
pub use reply::{Handling, Refusal};
pub use shell::gathered::Gathered;
pub use shell::read_ahead::ReadAhead;
pub use tunnel::{Accept, IncomingFlow, NoFlows, OpenError, Traffic, Tunnel, TunnelEvent};
pub use udp::{UdpFlow, UdpReceiver, UdpSender};
pub use udp_idle::{Silence, Speaker};
pub use when_woken::{WhenWoken, when_woken};

#[cfg(test)]
mod tests;
