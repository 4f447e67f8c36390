//! The socket options of a tunnel over TCP.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tombolo_daemon::seam::net::Stream;

use crate::limits::{IDLE_TIMEOUT, KEEPALIVE_EVERY};
use crate::metrics::Direction;

/// The smallest MTU of IPv6 (RFC 8200 §5). VPNs keep above it, and QUIC relies on it too.
const SAFE_MTU: u16 = 1280;

/// The largest segment to another cluster. It passes also where the MTU shrinks without ICMP.
pub(crate) fn safe_segment(peer: SocketAddr) -> u16 {
    let headers = if peer.ip().to_canonical().is_ipv4() {
        40
    } else {
        60
    };
    SAFE_MTU - headers
}

/// Lets the tunnel hold NATs open and survive gaps. A lost keepalive starts no backoff.
pub(crate) fn configure(stream: &Stream, direction: Direction) -> io::Result<()> {
    let Stream::Tcp(tcp) = stream else {
        return Ok(());
    };
    let socket = SockRef::from(tcp);

    // The keepalives of one side suffice for a NAT.
    let every = match direction {
        Direction::Outbound => KEEPALIVE_EVERY,
        Direction::Inbound => Duration::from_secs(60),
    };
    let keepalive = TcpKeepalive::new()
        .with_time(every)
        .with_interval(every)
        .with_retries(IDLE_TIMEOUT.div_duration_f32(every) as u32);
    socket.set_tcp_keepalive(&keepalive)?;

    #[cfg(target_os = "linux")]
    linux::configure(&socket)?;
    Ok(())
}

/// Changes the congestion control of a tunnel to BBR.
#[cfg(target_os = "linux")]
pub(crate) fn use_bbr(tcp: &TcpStream) -> io::Result<()> {
    SockRef::from(tcp).set_tcp_congestion(b"bbr")
}

/// Only Linux has BBR.
#[cfg(not(target_os = "linux"))]
pub(crate) fn use_bbr(_tcp: &TcpStream) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(target_os = "linux")]
mod linux {
    use std::io;

    use nix::libc;
    use nix::sys::socket::setsockopt;
    use nix::sys::socket::sockopt::SetUsize;
    use socket2::Socket;

    use crate::limits::{IDLE_TIMEOUT, RETRANSMIT_PAUSE_MAX};

    /// From `include/uapi/linux/tcp.h` of Linux 6.15.
    const TCP_RTO_MAX_MS: libc::c_int = 44;

    #[derive(Debug, Clone, Copy)]
    struct RtoMax;
    nix::setsockopt_impl!(RtoMax, libc::IPPROTO_TCP, TCP_RTO_MAX_MS, usize, SetUsize);

    pub(super) fn configure(socket: &Socket) -> io::Result<()> {
        // Without this, shorter pauses would also make the kernel give up sooner.
        socket.set_tcp_user_timeout(Some(IDLE_TIMEOUT))?;

        // With fewer than four packets in flight, the first six pauses do not double. That bridges gaps of 2 s. It does not apply
        // in slow start, which a change to BBR begins again.
        socket.set_tcp_thin_linear_timeouts(true)?;

        if let Err(error) = setsockopt(socket, RtoMax, &(RETRANSMIT_PAUSE_MAX.as_millis() as usize)) {
            tracing::debug!(%error, "the kernel cannot limit the pause between retransmissions");
        }
        Ok(())
    }
}
