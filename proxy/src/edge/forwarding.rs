//! Tells the backend who the client is, and removes what a client must not claim. Pure.

use std::borrow::Cow;
use std::net::IpAddr;

use bytes::Bytes;
use ipnet::IpNet;
use tombolo_traffic::Request;
use tombolo_traffic::edge::{client_address, is_trusted};
use tombolo_traffic::path::normalized;

use crate::codec::message::RequestHead;

const FOR: &str = "x-forwarded-for";
const PROTO: &str = "x-forwarded-proto";
const HOST: &str = "x-forwarded-host";

/// Rewrites the head of a request from `peer`. Returns the client's address.
pub(super) fn prepare(head: &mut RequestHead, peer: IpAddr, has_tls: bool, proxies: &[IpNet]) -> IpAddr {
    let is_proxy = is_trusted(peer, proxies);
    let client = client_address(peer, &head.headers.merged(FOR).unwrap_or_default(), proxies);
    head.is_secure = match head.headers.get(PROTO).filter(|_| is_proxy) {
        Some(scheme) => scheme.eq_ignore_ascii_case(b"https"),
        None => has_tls,
    };
    let host = head
        .headers
        .get(HOST)
        .filter(|_| is_proxy)
        .map(Bytes::copy_from_slice);
    head.headers.retain(|name| !is_claim(name));
    let chain = match client == peer {
        true => peer.to_string(),
        false => format!("{client}, {peer}"),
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
    client
}

/// Whether applications or sidecars believe that a proxy has written the header. CGI and its relatives read `_` as `-`.
fn is_claim(name: &[u8]) -> bool {
    let begins = |prefix: &str| {
        let plain = name.iter().map(|byte| {
            if *byte == b'_' {
                b'-'
            } else {
                byte.to_ascii_lowercase()
            }
        });
        plain.take(prefix.len()).eq(prefix.bytes())
    };
    ["x-forwarded-", "x-tombolo-", "x-envoy-"].into_iter().any(begins)
        || ["forwarded", "x-real-ip", "true-client-ip", "proxy"]
            .into_iter()
            .any(|whole| name.len() == whole.len() && begins(whole))
}
