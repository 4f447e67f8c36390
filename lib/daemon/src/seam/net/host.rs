//! The host's network.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rustix::net::sockopt::{
    set_ipv6_v6only, set_socket_keepalive, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl,
};
use socket2::{Domain, Type};
use tokio::net::{TcpSocket, UdpSocket};

use super::{DialOptions, Listener, Network, Stream};
use crate::uds::{self, Socket, UdsError};

/// Connections that may wait for `accept`: one second of 1,000 new flows per second. The kernel limits it to
/// `net.core.somaxconn`.
const BACKLOG: u32 = 1024;

/// Idle time before the first keepalive probe. It is shorter than the idle timeouts of load balancers and NAT gateways
/// (four minutes at Azure, 350 s at AWS).
const KEEPALIVE_AFTER: Duration = Duration::from_secs(60);
/// Interval of the probes.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(15);
/// Unanswered probes before the connection is closed: two minutes in total.
const KEEPALIVE_PROBES: u32 = 4;

/// Idle time and interval of [`Keepalive::Fast`].
const FAST_KEEPALIVE: Duration = Duration::from_secs(2);

/// How soon the kernel closes an idle connection to a host that is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keepalive {
    /// After two minutes.
    Usual,
    /// After ten seconds.
    Fast,
}

impl Keepalive {
    /// Sets the times of `socket`.
    pub fn apply(self, socket: &impl AsFd) -> io::Result<()> {
        let (after, every) = match self {
            Self::Usual => (KEEPALIVE_AFTER, KEEPALIVE_EVERY),
            Self::Fast => (FAST_KEEPALIVE, FAST_KEEPALIVE),
        };

        // A shorter idle time can start the probes at once, so their interval comes first.
        set_tcp_keepintvl(socket, every)?;
        Ok(set_tcp_keepidle(socket, after)?)
    }
}

/// The host's network. Listeners use `SO_REUSEADDR`, connections use nodelay and keepalive.
#[derive(Clone, Copy, Debug, Default)]
pub struct HostNetwork;

impl HostNetwork {
    /// Whether a failed dial is the peer's fault. Running out of local resources (files, ports, buffers) is not.
    #[must_use]
    pub fn is_peer_fault(error: &io::Error) -> bool {
        use io::ErrorKind as Kind;
        matches!(
            error.kind(),
            Kind::ConnectionRefused
                | Kind::ConnectionReset
                | Kind::ConnectionAborted
                | Kind::HostUnreachable
                | Kind::NetworkUnreachable
                | Kind::TimedOut
                | Kind::BrokenPipe
                | Kind::UnexpectedEof
                // A wrong protocol or identity.
                | Kind::InvalidData
        )
    }
}

impl Network for HostNetwork {
    fn dial(&self, peer: SocketAddr) -> BoxFuture<'static, io::Result<Stream>> {
        self.dial_with(peer, DialOptions::default())
    }

    fn dial_with(&self, peer: SocketAddr, options: DialOptions) -> BoxFuture<'static, io::Result<Stream>> {
        connect(peer, options).boxed()
    }

    #[cfg(target_os = "linux")]
    fn dial_marked(
        &self,
        source: std::net::IpAddr,
        peer: SocketAddr,
        priority: u8,
    ) -> BoxFuture<'static, io::Result<Stream>> {
        use nix::sys::socket::{setsockopt, sockopt};

        async move {
            let socket = tcp_socket(peer)?;
            setsockopt(&socket, sockopt::Priority, &priority.into())?;
            // The port is chosen when the peer is known. Otherwise all peers would share one range of ports.
            setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
            if source.is_ipv6() {
                // Unlike IPv4, a local route is not enough to bind an address.
                setsockopt(&socket, sockopt::IpFreebind, &true)?;
            }
            socket.set_nodelay(true)?;
            keep_alive(&socket)?;
            socket.bind(SocketAddr::new(source, 0))?;
            socket.connect(peer).await.map(Stream::Tcp)
        }
        .boxed()
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        async move { bind(address).map_err(|error| explain(address, &error)) }.boxed()
    }

    fn dial_local(&self, path: PathBuf) -> BoxFuture<'static, io::Result<Stream>> {
        async move { uds::connect(&path).await.map(Stream::Unix) }.boxed()
    }

    fn listen_local(&self, path: PathBuf) -> BoxFuture<'static, Result<Socket, UdsError>> {
        async move { uds::listen(&path).await }.boxed()
    }

    fn udp(&self, address: SocketAddr) -> io::Result<UdpSocket> {
        bind_udp(address).map_err(|error| explain(address, &error))
    }
}

async fn connect(peer: SocketAddr, options: DialOptions) -> io::Result<Stream> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("cannot connect to {peer}: {error}"));
    let socket = tcp_socket(peer).map_err(named)?;
    set_options(&socket, options).map_err(named)?;

    let stream = socket.connect(peer).await.map_err(named)?;
    stream.set_nodelay(true)?;
    keep_alive(&stream)?;
    Ok(Stream::Tcp(stream))
}

#[cfg(target_os = "linux")]
fn set_options(socket: &TcpSocket, options: DialOptions) -> io::Result<()> {
    let socket = socket2::SockRef::from(socket);
    if let Some(mss) = options.mss {
        socket.set_tcp_mss(mss.into())?;
    }
    if options.defers_ack {
        socket.set_tcp_quickack(false)?;
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn set_options(_: &TcpSocket, _: DialOptions) -> io::Result<()> {
    Ok(())
}

fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    socket.set_nonblocking(true)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        set_ipv6_v6only(&socket, false)?;
    }
    rustix::net::bind(&socket, &address)?;
    UdpSocket::from_std(socket.into())
}

fn tcp_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }
}

fn bind(address: SocketAddr) -> io::Result<Listener> {
    let socket = tcp_socket(address)?;
    // A restart must not wait for old connections in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit it.
    keep_alive(&socket)?;
    socket.bind(address)?;
    socket.listen(BACKLOG).map(Listener::Tcp)
}

/// Enables keepalive, so that the kernel closes connections to hosts that are gone. Otherwise idle ones would stay open
/// forever.
fn keep_alive(socket: &impl AsFd) -> io::Result<()> {
    Keepalive::Usual.apply(socket)?;
    set_tcp_keepcnt(socket, KEEPALIVE_PROBES)?;
    Ok(set_socket_keepalive(socket, true)?)
}

fn explain(address: SocketAddr, error: &io::Error) -> io::Error {
    let text = match error.kind() {
        io::ErrorKind::AddrInUse => format!(
            "address already in use: another process listens on {address}, or on all addresses at that port; stop it, let it listen on one address only, or choose another port in the configuration"
        ),
        io::ErrorKind::AddrNotAvailable => format!(
            "cannot listen on {address}: this host has no such address; use one of `ip address`, or 0.0.0.0 or [::] for all"
        ),
        io::ErrorKind::PermissionDenied => format!(
            "cannot listen on {address}: permission denied; ports below 1024 need CAP_NET_BIND_SERVICE, or choose a higher port"
        ),
        _ => format!("cannot listen on {address}: {error}"),
    };
    io::Error::new(error.kind(), text)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const LOOPBACK: &str = "127.0.0.1:0";

    async fn pair() -> (Stream, Stream) {
        let listener = HostNetwork.listen(LOOPBACK.parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (dialed, accepted) = tokio::join!(HostNetwork.dial(address), listener.accept());
        (dialed.unwrap(), accepted.unwrap().0)
    }

    #[tokio::test]
    async fn data_and_ends_arrive() {
        let (mut near, mut far) = pair().await;
        assert_eq!(near.peer_addr().unwrap(), far.local_addr().unwrap());
        near.write_all(b"ping").await.unwrap();
        near.shutdown().await.unwrap();
        let mut received = Vec::new();
        far.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"ping");
    }

    #[tokio::test]
    async fn an_abort_sends_a_reset() {
        let (near, mut far) = pair().await;
        near.abort();
        let error = far.read(&mut [0; 1]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn nodelay_and_keepalive_are_on_at_both_ends() {
        for stream in <[Stream; 2]>::from(pair().await) {
            let Stream::Tcp(tcp) = stream else {
                panic!("expected a TCP socket")
            };
            assert!(tcp.nodelay().unwrap());
            assert!(rustix::net::sockopt::socket_keepalive(&tcp).unwrap());
            assert_eq!(rustix::net::sockopt::tcp_keepidle(&tcp).unwrap(), KEEPALIVE_AFTER);
        }
    }

    #[tokio::test]
    async fn the_error_for_an_address_in_use_has_a_solution() {
        for taken in [LOOPBACK, "0.0.0.0:0"] {
            let first = HostNetwork.listen(taken.parse().unwrap()).await.unwrap();
            let address = SocketAddr::from(([127, 0, 0, 1], first.local_addr().unwrap().port()));
            let error = HostNetwork.listen(address).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
            assert_eq!(
                error.to_string(),
                format!(
                    "address already in use: another process listens on {address}, or on all addresses at that port; stop it, let it listen on one address only, or choose another port in the configuration"
                )
            );
        }
    }

    #[tokio::test]
    async fn the_error_of_a_failed_dial_has_the_address() {
        // This socket reserves the port but does not listen.
        let silent = tokio::net::TcpSocket::new_v4().unwrap();
        silent.bind(LOOPBACK.parse().unwrap()).unwrap();
        let address = silent.local_addr().unwrap();
        let error = HostNetwork.dial(address).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        assert!(HostNetwork::is_peer_fault(&error));
        assert!(error.to_string().contains(&address.to_string()), "{error}");
    }

    #[test]
    fn running_out_of_local_resources_is_not_the_peers_fault() {
        use rustix::io::Errno;
        let is_peer_fault = |errno: Errno| HostNetwork::is_peer_fault(&errno.into());
        for own in [
            Errno::MFILE,
            Errno::NFILE,
            Errno::NOBUFS,
            Errno::NOMEM,
            Errno::ADDRNOTAVAIL,
        ] {
            assert!(!is_peer_fault(own), "{own}");
        }
        for theirs in [
            Errno::CONNREFUSED,
            Errno::CONNRESET,
            Errno::HOSTUNREACH,
            Errno::TIMEDOUT,
        ] {
            assert!(is_peer_fault(theirs), "{theirs}");
        }
    }
}
