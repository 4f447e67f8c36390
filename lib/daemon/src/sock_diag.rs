//! Asks the kernel about one TCP connection of this network namespace, or resets it, as `ss` does. See sock_diag(7).

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use netlink_packet_core::{NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::inet::nlas::{Nla, TcpInfo};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags};
use netlink_packet_sock_diag::{
    AF_INET, AF_INET6, IPPROTO_TCP, SOCK_DESTROY, SOCK_DIAG_BY_FAMILY, SockDiagMessage,
};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

/// A cookie identifies one socket. This one matches all.
const ANY_COOKIE: [u8; 8] = [0xff; 8];

const ANSWER_BYTES_MAX: usize = 2048;

/// A netlink socket for questions about connections.
#[derive(Debug)]
pub struct SockDiag(OwnedFd);

impl SockDiag {
    /// Opens the socket.
    pub fn open() -> io::Result<Self> {
        let socket = socket_with(
            AddressFamily::NETLINK,
            SocketType::DGRAM,
            SocketFlags::CLOEXEC,
            Some(netlink::SOCK_DIAG),
        )?;
        Ok(Self(socket))
    }

    /// The `tcp_info` of a connection, and the bytes in its send queue. This needs no privilege.
    pub(crate) fn tcp_info(&self, local: SocketAddr, peer: SocketAddr) -> io::Result<(TcpInfo, u32)> {
        let found = self.exchange(SOCK_DIAG_BY_FAMILY, socket_id(local, peer))?;
        let InetResponse { header, nlas } = found.ok_or(io::ErrorKind::UnexpectedEof)?;

        let info = nlas.into_iter().find_map(|attribute| match attribute {
            Nla::TcpInfo(info) => Some(info),
            _ => None,
        });
        Ok((info.ok_or(io::ErrorKind::UnexpectedEof)?, header.send_queue))
    }

    /// Resets a connection of any process, unless it has ended. This needs `CAP_NET_ADMIN`, and a kernel with `INET_DIAG_DESTROY`.
    pub fn reset(&self, local: SocketAddr, peer: SocketAddr) -> io::Result<()> {
        // The kernel takes the listener for a connection that has just ended. So it must first show which socket it finds.
        let result = match self.exchange(SOCK_DIAG_BY_FAMILY, socket_id(local, peer)) {
            Ok(Some(found)) if found.header.socket_id.destination_port == peer.port() => {
                let exact = SocketId {
                    cookie: found.header.socket_id.cookie,
                    ..socket_id(local, peer)
                };
                self.exchange(SOCK_DESTROY, exact)
            }
            other => other,
        };

        match result {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::STALE)) => Ok(()),
            other => other.map(drop),
        }
    }

    /// The kernel handles a request while it is sent. It does not answer a successful reset.
    fn exchange(&self, kind: u16, socket_id: SocketId) -> io::Result<Option<InetResponse>> {
        send(&self.0, &request(kind, socket_id), SendFlags::empty())?;

        let mut answer = [0; ANSWER_BYTES_MAX];
        let length = match recv(&self.0, &mut answer[..], RecvFlags::DONTWAIT) {
            Err(Errno::WOULDBLOCK) => return Ok(None),
            received => received?.0,
        };

        let message = NetlinkMessage::deserialize(&answer[..length]).map_err(io::Error::other)?;
        match message.payload {
            NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found)) => Ok(Some(*found)),
            NetlinkPayload::Error(error) => Err(error.to_io()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

fn socket_id(local: SocketAddr, peer: SocketAddr) -> SocketId {
    SocketId {
        source_port: local.port(),
        destination_port: peer.port(),
        source_address: local.ip(),
        destination_address: peer.ip(),
        interface_id: 0,
        cookie: ANY_COOKIE,
    }
}

fn request(kind: u16, socket_id: SocketId) -> Vec<u8> {
    let request = SockDiagMessage::InetRequest(InetRequest {
        family: if socket_id.destination_address.is_ipv4() {
            AF_INET
        } else {
            AF_INET6
        },
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::INFO,
        states: StateFlags::all(),
        socket_id,
    });

    let mut message = NetlinkMessage::new(NetlinkHeader::default(), request.into());
    message.finalize();
    message.header.message_type = kind;
    message.header.flags = NLM_F_REQUEST;

    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}
