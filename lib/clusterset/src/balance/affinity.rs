//! Stateless session affinity: every process that knows the same backends sends a client to the same one.
//!
//! It uses rendezvous hashing (Thaler and Ravishankar, 1998). The score of a backend depends only on the client and that backend.
//! When a backend is added or removed, only the clients that it gains or loses move.

use std::net::{IpAddr, Ipv6Addr};

use crate::fnv;

/// The score of a backend for a client. The backend with the highest score gets the client. Changing this function moves every
/// client once, so announce such a change.
#[must_use]
pub fn score(client: IpAddr, cluster: &str, address: IpAddr, port: u16) -> u64 {
    let mut hash = Fnv::new();
    hash.address(client);
    hash.bytes(cluster.as_bytes());
    hash.address(address);
    hash.bytes(&port.to_be_bytes());
    hash.finish()
}

/// The client address for scoring: `address`, or for loopback addresses, which all clients of a host share, a hash of `identity`.
#[must_use]
pub fn client(address: IpAddr, identity: &str) -> IpAddr {
    if !address.to_canonical().is_loopback() {
        return address;
    }
    let mut hash = Fnv::new();
    hash.bytes(identity.as_bytes());
    IpAddr::V6(Ipv6Addr::from_bits(u128::from(hash.finish())))
}

/// Maps a client to a number from 0 to `parts` - 1, the same in every process. It decides the tier of the client when load spills
/// over. 0 when `parts` is 0.
#[must_use]
pub fn position(client: IpAddr, parts: u32) -> u32 {
    let mut hash = Fnv::new();
    hash.address(client);
    // Scales the upper 32 bits to the range. The bias is negligible for 10,000 parts, and the regular lower bits are not used.
    let scaled = ((hash.finish() >> 32) * u64::from(parts)) >> 32;
    u32::try_from(scaled).unwrap_or(0)
}

/// FNV-1a followed by SplitMix64's mixer, because the upper bits of FNV-1a alone are too regular.
struct Fnv(u64);

impl Fnv {
    fn new() -> Self {
        Self(fnv::EMPTY)
    }

    /// Adds `bytes` after their length, so that different sequences of fields have different input.
    fn bytes(&mut self, bytes: &[u8]) {
        let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX).to_be_bytes();
        self.0 = fnv::fold(fnv::fold(self.0, &length), bytes);
    }

    /// Adds an address. An IPv4-mapped IPv6 address counts as the IPv4 address.
    fn address(&mut self, address: IpAddr) {
        match address.to_canonical() {
            IpAddr::V4(v4) => self.bytes(&v4.octets()),
            IpAddr::V6(v6) => self.bytes(&v6.octets()),
        }
    }

    fn finish(self) -> u64 {
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_keeps_its_backend_when_another_is_removed() {
        let address = |n: u8| IpAddr::from([10, 0, 0, n]);
        let best = |client: u8, backends: &[u8]| {
            backends
                .iter()
                .copied()
                .max_by_key(|n| score(address(client), "kind", address(*n), 80))
        };
        let mut clients_by_backend = std::collections::BTreeMap::<u8, u32>::new();
        for client in 0..=255 {
            let before = best(client, &[1, 2, 3, 4]).expect("one wins");
            *clients_by_backend.entry(before).or_default() += 1;
            let after = best(client, &[1, 2, 3]).expect("one wins");
            assert!(
                before == after || before == 4,
                "client {client} moved from {before} to {after}"
            );
        }
        assert!(
            clients_by_backend
                .values()
                .all(|clients| (32..=96).contains(clients)),
            "uneven: {clients_by_backend:?}"
        );
    }

    #[test]
    fn loopback_clients_are_distinguished_by_identity() {
        let local = IpAddr::from([127, 0, 0, 1]);
        let best = |workload: u8| {
            let client = client(local, &format!("ns/shop/sa/{workload}"));
            (1..=4_u8).max_by_key(|n| score(client, "kind", IpAddr::from([10, 0, 0, *n]), 80))
        };
        let used: std::collections::BTreeSet<_> = (0..50).map(best).collect();
        assert_eq!(used.len(), 4);
        let remote = IpAddr::from([10, 1, 0, 1]);
        assert_eq!(client(remote, "any"), remote);
    }

    #[test]
    fn positions_cover_the_range_evenly() {
        let below = (0..=255u8)
            .filter(|n| position(IpAddr::from([10, 1, 0, *n]), 10_000) < 5_000)
            .count();
        assert!((96..=160).contains(&below), "{below} of 256 in the lower half");
        assert_eq!(position(IpAddr::from([10, 0, 0, 1]), 0), 0);
    }
}
