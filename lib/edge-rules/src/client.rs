//! The address of a client behind proxies.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

/// Whether the headers of the proxy at `address` are believed.
#[must_use]
pub fn is_trusted(address: IpAddr, proxies: &[IpNet]) -> bool {
    proxies
        .iter()
        .any(|range| range.contains(&address.to_canonical()))
}

/// The client of a request from `peer`. `X-Forwarded-For` is read from the right, up to the first address that is not a trusted proxy.
/// The client can write anything before that.
#[must_use]
pub fn client_address(peer: IpAddr, forwarded_for: &[u8], proxies: &[IpNet]) -> IpAddr {
    let parse = |text: &[u8]| {
        let text = std::str::from_utf8(text).ok()?.trim();
        // Azure's balancers add the port.
        let with_port = || text.parse().ok().map(|address: SocketAddr| address.ip());
        Some(text.parse::<IpAddr>().ok().or_else(with_port)?.to_canonical())
    };
    let mut client = peer;
    for address in forwarded_for.rsplit(|byte| *byte == b',').map_while(parse) {
        if !is_trusted(client, proxies) {
            break;
        }
        client = address;
    }
    client
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trusted_proxies_name_the_client() {
        let proxies = ["10.0.0.0/8".parse().unwrap()];
        for (peer, header, expected) in [
            ("192.0.2.1", "198.51.100.1", "192.0.2.1"),
            ("10.0.0.1", "", "10.0.0.1"),
            ("10.0.0.1", "198.51.100.1, 192.0.2.1", "192.0.2.1"),
            ("10.0.0.1", "198.51.100.1,192.0.2.1:5000, 10.0.0.2", "192.0.2.1"),
            ("10.0.0.1", "192.0.2.1, unknown", "10.0.0.1"),
            ("10.0.0.1", "::ffff:192.0.2.1", "192.0.2.1"),
        ] {
            let found = client_address(peer.parse().unwrap(), header.as_bytes(), &proxies);
            assert_eq!(found.to_string(), expected, "{peer} {header}");
        }
    }
}
