//! Finds the servers of this machine that listen on all addresses.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::{Domain, Socket, Type};
use tombolo_clusterset::model::endpoint::Protocol;

use crate::taken::MachinePort;

/// No server listens at these addresses alone. They are reserved for documentation (RFC 5737, RFC 3849).
const UNUSED_V4: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 254);
const UNUSED_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 0xfffe);

/// Whether such a server has `port`. Only then does the kernel refuse to bind the port at an unused address.
pub(super) fn is_taken(port: MachinePort) -> bool {
    bind_unused(port).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

fn bind_unused(port: MachinePort) -> io::Result<()> {
    let address = match port.is_ipv6 {
        true => SocketAddr::from((UNUSED_V6, port.number)),
        false => SocketAddr::from((UNUSED_V4, port.number)),
    };
    let is_tcp = port.protocol == Protocol::Tcp;

    let socket = Socket::new(
        Domain::for_address(address),
        if is_tcp { Type::STREAM } else { Type::DGRAM },
        None,
    )?;
    // A TCP port is then in use only while a server listens there.
    socket.set_reuse_address(is_tcp)?;
    #[cfg(target_os = "linux")]
    socket.set_freebind_v4(true)?;

    socket.bind(&address.into())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn only_a_server_on_all_addresses_takes_a_port() {
        let on_all = TcpListener::bind("0.0.0.0:0").unwrap();
        let number = on_all.local_addr().unwrap().port();
        let port = |protocol, number| MachinePort {
            is_ipv6: false,
            protocol,
            number,
        };
        assert!(is_taken(port(Protocol::Tcp, number)));

        let on_one = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(!is_taken(port(
            Protocol::Tcp,
            on_one.local_addr().unwrap().port()
        )));

        let datagrams = UdpSocket::bind("0.0.0.0:0").unwrap();
        assert!(is_taken(port(
            Protocol::Udp,
            datagrams.local_addr().unwrap().port()
        )));
    }
}
