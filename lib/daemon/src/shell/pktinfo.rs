//! The local address of a received datagram, and replies from the same address (`IP_PKTINFO`, ip(7); `IPV6_PKTINFO`,
//! RFC 3542 §6).
//!
//! A socket on all addresses would send its reply from the address of the route to the client. Clients ignore replies
//! from an address that they did not ask.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::fd::{AsFd, AsRawFd};

use nix::libc;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};

/// Enables the option if `bound` is an unspecified address. Returns whether it did.
///
/// # Errors
/// The operating system does not support the option.
pub fn ask(socket: &impl AsFd, bound: SocketAddr) -> io::Result<bool> {
    match bound.ip() {
        IpAddr::V4(any) if any.is_unspecified() => {
            setsockopt(&socket.as_fd(), sockopt::Ipv4PacketInfo, &true)?
        }
        IpAddr::V6(any) if any.is_unspecified() => {
            setsockopt(&socket.as_fd(), sockopt::Ipv6RecvPacketInfo, &true)?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Whether a datagram was too long to send. That is the sender's fault, not the receiver's.
#[must_use]
pub fn is_too_long(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EMSGSIZE)
}

/// Buffer for the control message of a socket that is bound to `bound`. It has the exact size, because the kernel reads
/// all of it when sending.
#[must_use]
pub fn space(bound: SocketAddr) -> Vec<u8> {
    match bound {
        SocketAddr::V4(_) => nix::cmsg_space!(libc::in_pktinfo),
        SocketAddr::V6(_) => nix::cmsg_space!(libc::in6_pktinfo),
    }
}

/// The local address from the control messages of a datagram. IPv6 sockets return IPv4 addresses in their mapped form.
pub fn found(messages: impl IntoIterator<Item = ControlMessageOwned>) -> Option<IpAddr> {
    messages.into_iter().find_map(|message| match message {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            let local = u32::from_be(info.ipi_spec_dst.s_addr);
            Some(IpAddr::V4(Ipv4Addr::from_bits(local)))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::V6(Ipv6Addr::from(info.ipi6_addr.s6_addr))),
        _ => None,
    })
}

/// The local address for sending a datagram, as returned by [`found`].
#[derive(Debug, Clone, Copy)]
pub enum Source {
    /// For an IPv4 socket.
    V4(libc::in_pktinfo),
    /// For an IPv6 or dual-stack socket.
    V6(libc::in6_pktinfo),
}

impl Source {
    /// Sends from `local`.
    #[must_use]
    pub fn new(local: IpAddr) -> Self {
        match local {
            IpAddr::V4(local) => Self::V4(libc::in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: libc::in_addr {
                    s_addr: local.to_bits().to_be(),
                },
                ipi_addr: libc::in_addr { s_addr: 0 },
            }),
            IpAddr::V6(local) => Self::V6(libc::in6_pktinfo {
                ipi6_addr: libc::in6_addr {
                    s6_addr: local.octets(),
                },
                ipi6_ifindex: 0,
            }),
        }
    }

    /// The control message for sending.
    #[must_use]
    pub fn message(&self) -> ControlMessage<'_> {
        match self {
            Self::V4(info) => ControlMessage::Ipv4PacketInfo(info),
            Self::V6(info) => ControlMessage::Ipv6PacketInfo(info),
        }
    }
}

/// Converts a socket address. None if it is not an IP address.
#[must_use]
pub fn socket_addr(storage: &SockaddrStorage) -> Option<SocketAddr> {
    if let Some(v4) = storage.as_sockaddr_in() {
        return Some(SocketAddr::V4(SocketAddrV4::new(v4.ip(), v4.port())));
    }
    let v6 = storage.as_sockaddr_in6()?;
    Some(SocketAddr::V6(SocketAddrV6::new(
        v6.ip(),
        v6.port(),
        v6.flowinfo(),
        v6.scope_id(),
    )))
}

/// Receives one datagram: its length in `buffer`, its sender, and the local address if [`ask`] has enabled that.
///
/// # Errors
/// `WouldBlock` if there is none.
pub fn receive(socket: &impl AsFd, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr, Option<IpAddr>)> {
    let mut control = nix::cmsg_space!(libc::in_pktinfo, libc::in6_pktinfo);
    let mut slices = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::MSG_DONTWAIT;
    let fd = socket.as_fd().as_raw_fd();
    let received = recvmsg::<SockaddrStorage>(fd, &mut slices, Some(&mut control), flags)?;
    let sender = received.address.as_ref().and_then(socket_addr);
    let sender = sender.ok_or_else(|| io::Error::other("a datagram without the address of its sender"))?;
    Ok((received.bytes, sender, found(received.cmsgs()?)))
}

/// Sends one datagram, from `local` if given.
///
/// # Errors
/// `WouldBlock` if the send buffer is full.
pub fn send(socket: &impl AsFd, payload: &[u8], to: SocketAddr, local: Option<IpAddr>) -> io::Result<()> {
    let source = local.map(Source::new);
    let control: Vec<ControlMessage<'_>> = source.iter().map(Source::message).collect();
    let fd = socket.as_fd().as_raw_fd();
    let to = SockaddrStorage::from(to);
    sendmsg(
        fd,
        &[IoSlice::new(payload)],
        &control,
        MsgFlags::MSG_DONTWAIT,
        Some(&to),
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    /// A client at `client` sends to `asked`, and only accepts replies from there.
    fn check(bound: &str, asked: &str, client: &str) {
        let bound: SocketAddr = bound.parse().unwrap();
        let server = UdpSocket::bind(bound).unwrap();
        assert!(ask(&server, bound).unwrap());
        let port = server.local_addr().unwrap().port();
        let asked = SocketAddr::new(asked.parse().unwrap(), port);
        let client = UdpSocket::bind((client.parse::<IpAddr>().unwrap(), 0)).unwrap();
        client
            .set_read_timeout(Some(std::time::Duration::from_secs(60)))
            .unwrap();
        client.connect(asked).unwrap();
        client.send(b"question").unwrap();
        let mut buffer = [0; 32];
        let (length, from, at) = loop {
            match receive(&server, &mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::yield_now(),
                received => break received.unwrap(),
            }
        };
        assert_eq!(&buffer[..length], b"question");
        assert_eq!(at.map(|at| at.to_canonical()), Some(asked.ip()));
        send(&server, b"answer", from, at).unwrap();
        let length = client.recv(&mut buffer).expect("from the address that was asked");
        assert_eq!(&buffer[..length], b"answer");
    }

    #[test]
    fn replies_are_sent_from_the_address_that_was_asked() {
        // The kernel would choose 127.0.0.1 or the client's address, but not this one.
        check("0.0.0.0:0", "127.8.8.8", "127.9.9.9");
    }

    #[test]
    #[ignore = "needs IPv6; `make system` runs it"]
    fn an_ipv6_socket_replies_from_the_asked_address_of_both_families() {
        check("[::]:0", "127.8.8.8", "127.9.9.9");
        check("[::]:0", "::1", "::1");
    }

    #[test]
    fn a_socket_on_one_address_does_not_need_the_option() {
        let bound: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let socket = UdpSocket::bind(bound).unwrap();
        assert!(!ask(&socket, bound).unwrap());
    }
}
