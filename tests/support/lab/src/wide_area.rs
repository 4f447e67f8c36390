//! The network between the nodes: a network namespace for each node, a bridge between them, a relay that delays
//! packets, and faults that drop them.
//!
//! ```text
//!  node aks ── eth0 ══ veth ══╗                            ┌── faults (nftables, forward) ──┐
//!  node eks ── eth0 ══ veth ══╬══ wan0 (bridge) ── forward ──▶ relay0 (tun) ── delay ──▶ forward ──▶ wan0 ──▶ …
//!  broker-1 ── eth0 ══ veth ══╝      10.90.0.1
//! ```
//!
//! All packets between two nodes are routed through the bridge's address, and so through the relay and the faults. The
//! test itself uses 10.90.0.1, which is not affected, so it always reaches all nodes.

mod delay;
mod fault;
mod namespaces;
mod node;
mod relay;

pub use delay::Link;
pub use fault::Fault;
pub use namespaces::WideArea;
pub(crate) use namespaces::{join_thread, server_runtime, thread_within};
pub use node::{AKS, BROKERS, CLUSTERS, EKS, GKE, GROUP, Node};
