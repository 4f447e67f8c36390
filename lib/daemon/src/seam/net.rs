//! Interface to the host's network: TCP and Unix sockets to dial and listen on, and UDP sockets.
//!
//! [`Stream`] and [`Listener`] are enums and not boxes. So a host socket needs no virtual calls, and code that needs
//! the socket itself (`splice`, `SO_ORIGINAL_DST`) can match on `Tcp`.

mod acknowledgements;
mod host;
mod silence_limit;
mod stream;

use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::net::UdpSocket;

use crate::uds::{Socket, UdsError};

pub use acknowledgements::{Acknowledgements, RoundTrips, Segments};
pub use host::{HostNetwork, Keepalive};
pub use silence_limit::{SilenceLimit, UNSENT_MAX};
pub use stream::{Accept, Duplex, Listener, Stream};

/// Pause after a failed [`Listener::accept`]. In this time some connections end and release their descriptors.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Options of a TCP connection that must be set before it opens. They work only on Linux.
#[derive(Clone, Copy, Debug, Default)]
pub struct DialOptions {
    /// Both sides send segments of at most this size.
    pub mss: Option<u16>,
    /// The last ACK of the handshake waits up to 200 ms for the first data. So the peer gets connection and data together.
    pub defers_ack: bool,
}

/// Dials, listens and binds. Errors contain the address.
pub trait Network: Send + Sync + Debug {
    /// Connects to `peer`. The caller sets a timeout.
    fn dial(&self, peer: SocketAddr) -> BoxFuture<'static, io::Result<Stream>>;

    /// Like [`Network::dial`]. A simulated network ignores the options.
    fn dial_with(&self, peer: SocketAddr, _options: DialOptions) -> BoxFuture<'static, io::Result<Stream>> {
        self.dial(peer)
    }

    /// Connects from `source` to `peer`, on a socket with `SO_PRIORITY`, by which firewall rules recognise it. The caller sets a timeout.
    /// Errors do not contain the address. Only the host's network has such sockets.
    fn dial_marked(
        &self,
        _source: IpAddr,
        _peer: SocketAddr,
        _priority: u8,
    ) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    /// Listens on `address`. With port 0 the operating system chooses the port ([`Listener::local_addr`]).
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>>;

    /// Connects to the Unix socket at `path`.
    fn dial_local(&self, path: PathBuf) -> BoxFuture<'static, io::Result<Stream>>;

    /// Listens on the Unix socket at `path`, only for processes of the same user.
    fn listen_local(&self, path: PathBuf) -> BoxFuture<'static, Result<Socket, UdsError>>;

    /// Opens a UDP socket at `address`. With port 0 the operating system chooses the port. The unspecified IPv6 address
    /// also receives IPv4.
    fn udp(&self, address: SocketAddr) -> io::Result<UdpSocket>;
}
