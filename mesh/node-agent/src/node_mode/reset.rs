//! Resets connections of other processes in this network namespace, as `ss --kill` does (`linux/inet_diag.h`).

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::ops::Range;

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use tombolo_clusterset::node_mode::PlainConnection;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;

/// A cookie identifies one socket. This one matches all.
const NO_COOKIE: [u8; 8] = [0xff; 8];

/// Fields of an answer with an `inet_diag_msg`.
const PEER_PORT: Range<usize> = 22..24;
const COOKIE: Range<usize> = 60..68;

/// `nlmsghdr` and `inet_diag_req_v2`, bytes.
const REQUEST_LENGTH: u32 = 72;

pub(super) fn connections(connections: &BTreeSet<PlainConnection>) -> io::Result<()> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let mut kernel = File::from(socket(
        AddressFamily::Netlink,
        SockType::Raw,
        flags,
        SockProtocol::NetlinkSockDiag,
    )?);

    for connection in connections {
        // The kernel takes the listener for a connection that has just ended. So it must first show which socket it finds.
        let Some(found) = exchange(&mut kernel, SOCK_DIAG_BY_FAMILY, connection, &NO_COOKIE)? else {
            continue;
        };
        if found[PEER_PORT] == connection.peer.port().to_be_bytes() {
            exchange(&mut kernel, SOCK_DESTROY, connection, &found[COOKIE])?;
        }
    }
    Ok(())
}

/// The start of the kernel's answer, if that describes a socket.
fn exchange(
    kernel: &mut File,
    kind: u16,
    connection: &PlainConnection,
    cookie: &[u8],
) -> io::Result<Option<[u8; COOKIE.end]>> {
    kernel.write_all(&request(kind, connection, cookie))?;

    let mut answer = [0; COOKIE.end];
    match kernel.read_exact(&mut answer) {
        // The kernel has handled the request by now, and does not answer a successful reset.
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
        read => read?,
    }
    if answer[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return Ok(Some(answer));
    }

    match Errno::from_raw(-i32::from_ne_bytes([
        answer[16], answer[17], answer[18], answer[19],
    ])) {
        Errno::ENOENT | Errno::ESTALE => Ok(None),
        error => Err(io::Error::other(format!(
            "a policy denies connections from before the pod joined, but the kernel cannot reset them ({error}); restart the pod"
        ))),
    }
}

fn request(kind: u16, PlainConnection { local, peer, .. }: &PlainConnection, cookie: &[u8]) -> Vec<u8> {
    let family = if local.is_ipv4() {
        libc::AF_INET
    } else {
        libc::AF_INET6
    };
    let padded = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };

    let fields: [&[u8]; 12] = [
        &REQUEST_LENGTH.to_ne_bytes(),
        &kind.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &[0; 8], // Sequence number and sender.
        &[family as u8, libc::IPPROTO_TCP as u8, 0, 0],
        &[0xff; 4], // All states.
        &local.port().to_be_bytes(),
        &peer.port().to_be_bytes(),
        &padded(local.ip()),
        &padded(peer.ip()),
        &[0; 4], // Any interface.
        cookie,
    ];
    fields.concat()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    #[ignore = "needs root; `make system` runs it"]
    fn a_connection_is_reset_and_its_listener_never() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let listener = TcpListener::bind(address).unwrap();
            let local = listener.local_addr().unwrap();
            let mut client = TcpStream::connect(local).unwrap();
            client
                .set_read_timeout(Some(std::time::Duration::from_secs(10)))
                .unwrap();
            let (_server, peer) = listener.accept().unwrap();
            let denied = [PlainConnection {
                local,
                peer,
                is_inbound: true,
            }]
            .into();

            connections(&denied).unwrap();
            assert_eq!(
                client.read(&mut [0]).unwrap_err().kind(),
                io::ErrorKind::ConnectionReset
            );

            connections(&denied).unwrap();
            TcpStream::connect(local).unwrap();
        }
    }
}
