//! The data plane of gateways and sidecars. A module imports only those below it.
//!
//! ```text
//! drill                           sends the requests of drills
//! edge                            takes calls from outside, and forwards them as `outbound` does
//! inbound, outbound, gateway      one for each direction; each reads from top to bottom and owns its state
//! admission                       tokens, authorizers and rate limits of `edge` and `inbound`; it asks through `outbound`
//! listen                          accepts connections and datagrams
//! http                            serves the requests of a connection, and tries each one until it has a response
//! flow                            detects the protocol of a connection, and copies bytes and datagrams
//! upstream                        endpoints, their health and their connections; the same for TCP and HTTP
//! access                          asks access rules about a call
//! telemetry                       one record for a flow or a request
//! failover, moves                 moves calls between clusters by their results, and reports where they were served
//! receivers                       limits the calls of other clusters
//! transport                       TLS and multiplexing
//! codec                           HTTP/1 and HTTP/2
//! process                         clock, identity, snapshot, policies, and the signal that open calls must be checked
//! ```
//!
//! A *direct* connection goes from pod to pod between clusters on a flat network, and passes no gateway.
//! A *multiplexed* connection between two sidecars carries many streams.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        reason = "tests fail by panicking, and start at any instant"
    )
)]

mod access;
mod admission;
mod callee;
mod changes;
pub mod codec;
pub mod drill;
pub mod edge;
mod failover;
mod faults;
mod flow;
pub mod gateway;
mod generators;
mod http;
pub mod inbound;
mod keyed_semaphore;
pub mod listen;
mod moves;
pub mod outbound;
mod outdated_keys;
mod policies;
mod process;
mod receivers;
mod stream;
pub mod telemetry;
pub mod transport;
pub mod upstream;

pub use callee::{Callee, PortId};
pub use process::Process;
pub use receivers::Receivers;
