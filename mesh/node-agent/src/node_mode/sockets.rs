//! The TCP sockets of a pod, from `/proc/net/tcp` and `tcp6`, and which of them do not pass its proxy. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use data_encoding::HEXUPPER;
use tombolo_capture::Exclusions;
use tombolo_capture::exclusions::Ports;
use tombolo_clusterset::mesh::node_mode::PlainConnection;
use tombolo_clusterset::mesh::{
    INBOUND_PORT, OUTBOUND_PORT, SIDECAR_ADMIN_PORT, SIDECAR_UID, SWAP_PORT_MASK,
};

/// States of `include/net/tcp_states.h`.
const TIME_WAIT: &str = "06";
const LISTEN: &str = "0A";

#[derive(Debug, Clone, Copy)]
pub(super) struct Socket {
    local: SocketAddr,
    peer: SocketAddr,
    listens: bool,
    user: u32,
}

impl Socket {
    /// A socket has no user before it is accepted, and after it is closed.
    fn is_of_proxy(&self) -> bool {
        self.user == SIDECAR_UID
            || [OUTBOUND_PORT, INBOUND_PORT, SIDECAR_ADMIN_PORT].contains(&self.local.port())
    }
}

/// Leaves out the connections that have ended.
pub(super) fn parse(tables: &str) -> Vec<Socket> {
    let socket = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, peer, state, _, _, _, user, ..] if state != TIME_WAIT => Some(Socket {
            local: address(local)?,
            peer: address(peer)?,
            listens: state == LISTEN,
            user: user.parse().ok()?,
        }),
        _ => None,
    };

    tables.lines().filter_map(socket).collect()
}

/// The kernel prints an address as words of 32 bits in its own byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let printed = HEXUPPER.decode(ip.as_bytes()).ok()?;
    let words = printed.as_chunks::<4>().0.iter();
    let bytes: Vec<u8> = words
        .flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes())
        .collect();

    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(
        ip.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
}

pub(super) fn has_proxy(sockets: &[Socket]) -> bool {
    sockets.iter().any(Socket::is_of_proxy)
}

/// The connections of applications with other hosts that are neither redirected nor excluded.
pub(super) fn plain_connections(sockets: &[Socket], exclusions: &Exclusions) -> BTreeSet<PlainConnection> {
    let listened: BTreeSet<u16> = sockets
        .iter()
        .filter(|socket| socket.listens)
        .map(|socket| socket.local.port())
        .collect();
    let of_proxy = || sockets.iter().filter(|socket| socket.is_of_proxy());
    let clients: BTreeSet<SocketAddr> = of_proxy()
        .filter(|socket| socket.local.port() == OUTBOUND_PORT)
        .map(|socket| socket.peer)
        .collect();
    let swapped: BTreeSet<(SocketAddr, u16)> = of_proxy()
        .map(|socket| {
            (
                SocketAddr::new(socket.peer.ip(), socket.local.port()),
                socket.peer.port() ^ SWAP_PORT_MASK,
            )
        })
        .collect();

    let has = |ports: &Ports, port: u16| ports.0.iter().any(|range| range.contains(&port));
    let is_plain = |&PlainConnection {
                        local,
                        peer,
                        is_inbound,
                    }: &PlainConnection| match is_inbound {
        _ if peer.ip().is_loopback() || peer.ip() == local.ip() => false,
        true => !swapped.contains(&(peer, local.port())) && !has(&exclusions.inbound_ports, local.port()),
        false => {
            !clients.contains(&local)
                && !has(&exclusions.outbound_ports, peer.port())
                && !exclusions
                    .outbound_ranges
                    .0
                    .iter()
                    .any(|range| range.contains(&peer.ip()))
        }
    };

    sockets
        .iter()
        .filter(|socket| !socket.listens && !socket.is_of_proxy())
        .map(|socket| PlainConnection {
            local: socket.local,
            peer: socket.peer,
            is_inbound: listened.contains(&socket.local.port()),
        })
        .filter(is_plain)
        .collect()
}

pub(super) fn retain_open(plain: &mut BTreeSet<PlainConnection>, sockets: &[Socket]) {
    let open: BTreeSet<_> = sockets.iter().map(|socket| (socket.local, socket.peer)).collect();
    plain.retain(|connection| open.contains(&(connection.local, connection.peer)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connections_that_pass_the_proxy_by_are_plain() {
        let sockets = parse(
            "sl local_address rem_address st tx_queue rx_queue tr tm->when retrnsmt uid
             listener: 00000000:0050 00000000:0000 0A - - - 1000
             plain-inbound: 0000000000000000FFFF00000200090A:0050 0000000000000000FFFF00000100090A:9C40 01 - - - 1000
             plain-outbound: 0200090A:9C41 0100090A:1538 01 - - - 1000
             excluded: 0200090A:9C42 0100090A:0019 01 - - - 1000
             ended: 0200090A:9C43 0100090A:1538 06 - - - 0
             redirected: 0200090A:9C44 0100090A:1538 01 - - - 1000
             its-other-end: 0100007F:1D16 0200090A:9C44 01 - - - 0
             from-proxy: 0200090A:0050 0100090A:9C45 01 - - - 1000
             its-other-end: 0200090A:9C45 0100090A:FFAF 01 - - - 7474",
        );
        let exclusions = Exclusions {
            outbound_ports: "25".parse().unwrap(),
            ..Exclusions::default()
        };

        let plain = plain_connections(&sockets, &exclusions);
        let shown = plain
            .iter()
            .map(|one| format!("{} {} {}", one.local, one.peer, one.is_inbound));
        assert_eq!(
            Vec::from_iter(shown),
            [
                "10.9.0.2:80 10.9.0.1:40000 true",
                "10.9.0.2:40001 10.9.0.1:5432 false"
            ]
        );
    }
}
