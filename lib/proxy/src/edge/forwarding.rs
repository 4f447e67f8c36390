//! Tells the backend who the client is, and removes what a client must not claim. Pure.

use std::borrow::Cow;
use std::net::IpAddr;

use bytes::Bytes;
use ipnet::IpNet;
use rand::{Rng, RngExt};
use tombolo_edge_rules::{client_address, is_trusted};
use tombolo_traffic::Request;
use tombolo_traffic::path::normalized;

use crate::codec::message::{RequestHead, folded};

const FOR: &str = "x-forwarded-for";
const PROTO: &str = "x-forwarded-proto";
const HOST: &str = "x-forwarded-host";
const PORT: &str = "x-forwarded-port";
const PREFIX: &str = "x-forwarded-prefix";
const REQUEST_ID: &str = "x-request-id";

/// What a request says about its way to the edge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ForwardingInfo {
    /// The address behind all trusted proxies.
    pub(super) client: IpAddr,
    /// The port that the client has called. None unless a trusted proxy has named the scheme, to which it
    /// belongs.
    pub(super) port: Option<u16>,
}

/// Rewrites the head of a request from `peer`.
pub(super) fn prepare(
    head: &mut RequestHead,
    peer: IpAddr,
    has_tls: bool,
    proxies: &[IpNet],
) -> ForwardingInfo {
    let is_proxy = is_trusted(peer, proxies);
    let client = client_address(peer, &head.headers.merged(FOR).unwrap_or_default(), proxies);
    let believed = |name| {
        head.headers
            .get(name)
            .filter(|_| is_proxy)
            .map(Bytes::copy_from_slice)
    };
    let [scheme, host, port, prefix] = [PROTO, HOST, PORT, PREFIX].map(believed);

    head.is_secure = scheme.as_deref().map_or(has_tls, is_secure);
    let called = scheme.map(|_| called_port(head, port.as_deref()));

    head.headers.retain(|name| !is_claim(name));
    for (name, value) in [(PORT, port), (PREFIX, prefix)] {
        value
            .into_iter()
            .for_each(|value| head.headers.set_owned(name, value));
    }

    let chain = if client == peer {
        peer.to_string()
    } else {
        format!("{client}, {peer}")
    };
    head.headers.set_owned(FOR, chain.into());
    head.headers
        .set_owned(PROTO, if head.is_secure { "https" } else { "http" }.into());
    head.headers
        .set_owned(HOST, host.unwrap_or_else(|| head.authority.clone()));

    // The backend must see the host that the rules have seen.
    if !head.prefix.is_empty() {
        head.prefix = Bytes::new();
        head.headers.set("host", &head.authority);
    }

    // The same is true of the path.
    if let Cow::Owned(path) = normalized(head.path()) {
        head.path = [path.as_bytes(), &head.path[head.path().len()..]].concat().into();
    }

    // The next hop is plain, or has the TLS of the mesh.
    head.is_https = false;

    ForwardingInfo { client, port: called }
}

/// Gives a request without an id a random UUID (RFC 9562 §5.4), by which the logs of its backends can be
/// joined.
pub(super) fn identify(head: &mut RequestHead, rng: &mut impl Rng) {
    const VERSION_AND_VARIANT: u128 = 0x4000_8000 << 48;
    const THEIR_BITS: u128 = 0xf000_c000 << 48;
    if head.headers.get(REQUEST_ID).is_some() {
        return;
    }

    let mut id = format!(
        "{:032x}",
        rng.random::<u128>() & !THEIR_BITS | VERSION_AND_VARIANT
    );

    for at in [20, 16, 12, 8] {
        id.insert(at, '-');
    }
    head.headers.set_owned(REQUEST_ID, id.into());
}

/// Of a list, the first entry is that of the proxy which the client has called.
fn first_entry(list: &[u8]) -> &[u8] {
    list.split(|byte| *byte == b',')
        .next()
        .unwrap_or_default()
        .trim_ascii()
}

fn is_secure(schemes: &[u8]) -> bool {
    let scheme = first_entry(schemes);
    scheme.eq_ignore_ascii_case(b"https") || scheme.eq_ignore_ascii_case(b"wss")
}

/// The port that a proxy has `named`, or else that of the host, or else the usual one of the scheme.
fn called_port(head: &RequestHead, named: Option<&[u8]>) -> u16 {
    let named = named.and_then(|ports| std::str::from_utf8(first_entry(ports)).ok()?.parse().ok());
    let of_host = || head.authority().rsplit_once(':')?.1.parse().ok();

    named
        .or_else(of_host)
        .unwrap_or(if head.is_secure { 443 } else { 80 })
}

/// Whether applications or sidecars believe that a proxy has written the header. CGI and its relatives read
/// `_` as `-`.
fn is_claim(name: &[u8]) -> bool {
    let begins = |prefix: &str| folded(name).take(prefix.len()).eq(prefix.bytes());

    ["x-forwarded-", "x-tombolo-", "x-envoy-"].into_iter().any(begins)
        || ["forwarded", "x-real-ip", "true-client-ip", "proxy"]
            .into_iter()
            .any(|whole| name.len() == whole.len() && begins(whole))
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::codec::h1::head::{Search, take_request};

    const PROXY: [u8; 4] = [10, 0, 0, 1];
    const STRANGER: [u8; 4] = [192, 0, 2, 1];

    fn request(lines: &str) -> RequestHead {
        let text = format!("GET / HTTP/1.1\r\n{}\r\n\r\n", lines.replace("; ", "\r\n"));
        let taken = take_request(&mut BytesMut::from(text.as_bytes()), &mut Search::default());
        taken.unwrap().unwrap().0
    }

    #[test]
    fn a_request_keeps_its_id_or_gets_a_uuid() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut id_of = |lines| {
            let mut head = request(lines);
            identify(&mut head, &mut rng);
            String::from_utf8(head.headers.merged(REQUEST_ID).unwrap().into()).unwrap()
        };
        assert_eq!(id_of("Host: a; X-Request-Id: own"), "own");

        let id = id_of("Host: a");
        assert_eq!(id.split('-').map(str::len).collect::<Vec<_>>(), [8, 4, 4, 4, 12]);
        assert!(&id[14..15] == "4" && "89ab".contains(&id[19..20]), "{id}");
        assert_ne!(id_of("Host: a"), id);
    }

    /// The port for redirects, and the scheme, port and prefix that the backend gets.
    fn prepared(peer: [u8; 4], lines: &str) -> (Option<u16>, String) {
        let mut head = request(lines);
        let forwarded = prepare(&mut head, peer.into(), false, &[IpAddr::from(PROXY).into()]);
        let values =
            [PROTO, PORT, PREFIX].map(|name| String::from_utf8_lossy(head.headers.get(name).unwrap_or(b"-")));
        (forwarded.port, values.join(" "))
    }

    #[test]
    fn only_a_trusted_proxy_names_scheme_port_and_prefix() {
        let all = "Host: a; X-Forwarded-Proto: https; X-Forwarded-Port: 444; X-Forwarded-Prefix: /shop";
        let table = [
            (PROXY, all, Some(444), "https 444 /shop"),
            (STRANGER, all, None, "http - -"),
            (PROXY, "Host: a", None, "http - -"),
            (PROXY, "Host: a; X-Forwarded-Proto: wss", Some(443), "https - -"),
            (
                PROXY,
                "Host: a:8443; X-Forwarded-Proto: https, http",
                Some(8443),
                "https - -",
            ),
            (
                PROXY,
                "Host: [::1]; X-Forwarded-Proto: http",
                Some(80),
                "http - -",
            ),
        ];

        for (peer, lines, port, values) in table {
            assert_eq!(prepared(peer, lines), (port, values.to_owned()), "{lines}");
        }
    }
}
