//! The names of all servers, and the queries for them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use anyhow::Result;
use tombolo_clusterset::{ClusterId, Import, ServiceKey, Snapshot};

use crate::services::http;

/// The cluster whose server is measured.
pub(crate) const CLUSTER: &str = "here";

/// Services in one namespace.
const PER_NAMESPACE: u32 = 100;

/// Initial port of every service.
const PORT: u16 = 80;

/// Records of a service with its port: the SRV records of the service and of its port.
pub(crate) const RECORDS_WITH_PORT: u32 = 2;

/// Queried record types (RFC 1035, RFC 2782).
const A: u8 = 1;
const SRV: u8 = 33;

/// Step through the names. It is a prime, so each name is visited once, and neighbours are never consecutive.
const STRIDE: u32 = 7_919;

/// Services `service-0`, `service-1`, … of some namespaces.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Names {
    /// Number of services.
    pub(crate) count: u32,
}

/// A query and the address in its answer.
#[derive(Debug)]
pub(crate) struct Question {
    /// The message, with id 0.
    pub(crate) packet: Vec<u8>,
    /// The address of the A record.
    pub(crate) address: [u8; 4],
}

impl Names {
    /// The names as a snapshot of Tombolo's agent.
    pub(crate) fn snapshot(self) -> Result<Snapshot> {
        let mut snapshot = Snapshot::empty(ClusterId::parse(CLUSTER)?);
        snapshot.fresh = true;
        snapshot.version.incarnation = 1;
        for at in 0..self.count {
            let import = import(at, PORT)?;
            snapshot.imports.insert(import.key.clone(), Arc::new(import));
        }
        Ok(snapshot)
    }

    /// Applies the `n`-th change: one service after the other gets another port. Addresses stay, so that answers can be
    /// checked.
    pub(crate) fn change(self, snapshot: &mut Snapshot, n: u32) -> Result<()> {
        let import = import(n % self.count, self.port_after(n))?;
        snapshot.imports.insert(import.key.clone(), Arc::new(import));
        snapshot.version.revision += 1;
        Ok(())
    }

    /// A query for the port of the `n`-th change, and that port.
    pub(crate) fn changed(self, n: u32) -> (Vec<u8>, u16) {
        (packet(&name(n % self.count), SRV, false), self.port_after(n))
    }

    fn port_after(self, n: u32) -> u16 {
        PORT + 1 + (n / self.count % 1_000) as u16
    }

    /// The names as a zone file, with the same records as in Tombolo.
    pub(crate) fn zone_file(self) -> String {
        let mut zone = String::from(
            "$ORIGIN clusterset.local.\n$TTL 5\n\
             @ SOA ns.dns hostmaster 1 7200 1800 86400 1\n@ NS ns.dns\nns.dns A 127.0.0.1\n\
             dns-version TXT \"1.0.0\"\n",
        );
        for at in 0..self.count {
            let name = format!("{}.{}.svc", service(at), namespace(at));
            let _ = writeln!(zone, "{name} A {}", address(at));
            for owner in [name.clone(), format!("_http._tcp.{name}")] {
                let _ = writeln!(zone, "{owner} SRV 0 100 {PORT} {name}");
            }
        }
        zone
    }

    /// An A query for each name, in scattered order, optionally with an EDNS record.
    pub(crate) fn questions(self, edns: bool) -> Vec<Question> {
        let stride = u64::from(STRIDE);
        let order = (0..u64::from(self.count)).map(|n| n * stride % u64::from(self.count));
        order
            .filter_map(|at| u32::try_from(at).ok())
            .map(|at| Question {
                packet: packet(&name(at), A, edns),
                address: address(at).octets(),
            })
            .collect()
    }

    /// The same queries in the format of dnsperf.
    pub(crate) fn question_file(self) -> String {
        (0..self.count).fold(String::new(), |mut text, at| {
            let _ = writeln!(text, "{} A", name(at));
            text
        })
    }
}

/// Full name of the `at`-th service, without its final dot.
fn name(at: u32) -> String {
    format!("{}.{}.svc.clusterset.local", service(at), namespace(at))
}

fn service(at: u32) -> String {
    format!("service-{at}")
}

fn namespace(at: u32) -> String {
    format!("team-{}", at / PER_NAMESPACE)
}

fn address(at: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 0, 0, 0).to_bits() + at)
}

/// The `at`-th service with its clusterset IP.
fn import(at: u32, port: u16) -> Result<Import> {
    Ok(Import {
        key: ServiceKey::parse(&format!("{}/{}", namespace(at), service(at)))?,
        spec: http(port),
        ips: vec![IpAddr::V4(address(at))],
        clusters: BTreeMap::new(),
        gateway_ports: BTreeMap::new(),
        has_detour: false,
        history: Default::default(),
        external_ips: Vec::new(),
    })
}

/// A query (RFC 1035 §4.1) with recursion desired, as stub resolvers send it.
fn packet(name: &str, rtype: u8, edns: bool) -> Vec<u8> {
    let mut packet = vec![0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, u8::from(edns)];
    for label in name.split('.') {
        packet.push(label.len() as u8);
        packet.extend_from_slice(label.as_bytes());
    }
    packet.extend_from_slice(&[0, 0, rtype, 0, 1]);
    if edns {
        // The root, OPT, 1,232 octets, no flags, no options (RFC 6891 §6.1.2).
        packet.extend_from_slice(&[0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 0]);
    }
    packet
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const NAMES: Names = Names { count: 250 };

    #[test]
    fn all_names_are_in_the_queries_the_snapshot_and_the_zone_file() {
        let snapshot = NAMES.snapshot().unwrap();
        let zone = NAMES.zone_file();
        let questions = NAMES.questions(false);
        let packets: BTreeSet<_> = questions.iter().map(|question| question.packet.clone()).collect();
        assert_eq!(packets.len(), 250);
        let asked: BTreeSet<_> = questions
            .iter()
            .map(|question| Ipv4Addr::from(question.address))
            .collect();
        let held = snapshot.imports.values().flat_map(|import| import.ips.clone());
        assert_eq!(
            held.collect::<BTreeSet<_>>(),
            asked.iter().copied().map(IpAddr::V4).collect()
        );
        for address in asked {
            assert!(zone.contains(&format!(" A {address}\n")), "{address}");
        }
        assert_eq!(zone.matches(" SRV ").count(), 500);
    }

    #[test]
    fn a_change_only_affects_ports() {
        let before = NAMES.snapshot().unwrap();
        let mut after = before.clone();
        for n in 240..260 {
            NAMES.change(&mut after, n).unwrap();
        }
        let changed = before
            .imports
            .iter()
            .filter(|(key, import)| after.imports[*key] != **import);
        assert_eq!(changed.count(), 20);
        assert!(
            before
                .imports
                .iter()
                .all(|(key, import)| after.imports[key].ips == import.ips)
        );
        assert!(after.version > before.version);
    }

    #[test]
    fn queries_follow_the_rfc() {
        let plain = packet("a.svc.clusterset.local", A, false);
        assert_eq!(&plain[..12], [0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(
            &plain[12..],
            b"\x01a\x03svc\x0aclusterset\x05local\x00\x00\x01\x00\x01"
        );
        let edns = packet("a.svc.clusterset.local", A, true);
        assert_eq!((edns[11], edns.len()), (1, plain.len() + 11));
    }
}
