//! Simulated tunnels and their packets.

use std::net::IpAddr;
use std::time::Duration;

use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_tunnel::monitor::Sample;

/// A packet between two gateways.
#[derive(Debug, Clone)]
pub enum Packet {
    /// A gateway of `cluster` opens a tunnel.
    Dial { tunnel: u64, cluster: ClusterId },
    /// The tunnel is open.
    Dialled { tunnel: u64 },
    /// The other end has closed the tunnel, or does not know it.
    Closed { tunnel: u64 },
    /// A ping.
    Ping { tunnel: u64, sent: Duration },
    /// The answer to a ping.
    Pong { tunnel: u64, sent: Duration },
    /// A request for a new flow.
    Open {
        tunnel: u64,
        flow: u64,
        hop: usize,
        service: ServiceKey,
        port: u16,
        endpoint: Option<IpAddr>,
    },
    /// The answer to a request. `may_move` tells whether another cluster may be tried.
    Opened {
        flow: u64,
        hop: usize,
        connected: bool,
        may_move: bool,
    },
}

/// One end of a tunnel.
#[derive(Debug, Clone)]
pub struct Tunnel {
    /// Cluster number of the peer.
    pub peer: usize,
    /// Cluster of the peer, from its certificate.
    pub cluster: ClusterId,
    /// When the last packet arrived.
    pub last_received: Duration,
    /// What the product's monitor sees of it.
    pub sample: Sample,
    /// When a replaced tunnel closes. Until then, its flows can finish.
    pub ends_at: Option<Duration>,
}
