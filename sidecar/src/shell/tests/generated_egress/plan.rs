//! What a seed chooses, and what the guide promises for each of its calls. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tombolo_traffic::Kind;

pub(super) const HTTP: u16 = 80;
pub(super) const HTTPS: u16 = 443;
pub(super) const REDIS: u16 = 6379;
/// Its server speaks first.
pub(super) const SMTP: u16 = 25;
/// The target ports of HTTP and SMTP if a rule begins TLS.
pub(super) const HTTP_IN_TLS: u16 = 8443;
pub(super) const SMTP_IN_TLS: u16 = 465;

/// The last two are below the wildcard.
pub(super) const NAMES: [&str; 4] = [
    "api.vendor.example",
    "www.vendor.example",
    "logs.files.vendor.example",
    "my_bucket.files.vendor.example",
];
const WILDCARD: &str = "*.files.vendor.example";

/// This site can share the addresses of the first one. It has only HTTP and HTTPS.
const WEB_SITE: usize = 1;

const CALLS: usize = 24;

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) mode: &'static str,
    /// One for each of [`NAMES`].
    pub(super) sites: Vec<Site>,
    /// The addresses that sites have left.
    pub(super) dead: Vec<IpAddr>,
    /// In any order of precedence.
    entries: Vec<Entry>,
    pub(super) calls: Vec<Call>,
}

#[derive(Debug, Clone)]
pub(super) struct Site {
    /// The last part of its addresses.
    number: u8,
    has_ipv6: bool,
    moves: bool,
    /// What a firewall does with port 80, in the words of nftables.
    pub(super) firewall: Option<&'static str>,
}

#[derive(Debug)]
struct Entry {
    hosts: Hosts,
    ports: Vec<u16>,
    has_gateway: bool,
    has_tls: bool,
    endpoint: Option<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hosts {
    Site(usize),
    Wildcard,
    /// The addresses of all sites, with the protocol TCP.
    Range,
}

/// One connection.
#[derive(Debug)]
pub(super) struct Call {
    /// The site whose address is called.
    site: usize,
    prefers_ipv6: bool,
    pub(super) port: u16,
    pub(super) has_own_tls: bool,
    pub(super) is_late: bool,
    /// Only HTTP has more than one.
    pub(super) messages: Vec<Message>,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) token: usize,
    /// The site in `Host` or SNI.
    pub(super) site: usize,
}

#[derive(Debug)]
pub(super) struct Expectation {
    pub(super) is_listed: bool,
    /// One of them gets the message.
    pub(super) servers: Vec<SocketAddr>,
    pub(super) has_gateway: bool,
    pub(super) has_tls: bool,
    /// Whether the server gets the very bytes of the client.
    pub(super) is_unchanged: bool,
}

impl Plan {
    pub(super) fn of(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let site = |number| Site {
            number,
            has_ipv6: rng.random(),
            moves: rng.random(),
            firewall: None,
        };
        let mut sites: Vec<Site> = (1..=4).map(site).collect();
        if rng.random() {
            sites[WEB_SITE] = sites[0].clone();
        }

        let all = (0..NAMES.len())
            .map(Hosts::Site)
            .chain([Hosts::Wildcard, Hosts::Range]);
        let mut entries: Vec<Entry> = all.filter_map(|hosts| Entry::random(hosts, rng)).collect();
        rand::seq::SliceRandom::shuffle(entries.as_mut_slice(), rng);

        let mut plan = Self {
            mode: ["Any", "Audit", "Registered"].choose(rng).unwrap(),
            sites,
            dead: Vec::new(),
            entries,
            calls: Vec::new(),
        };
        for site in WEB_SITE + 1..NAMES.len() {
            let is_useless = plan.named_entry(site, HTTP).is_some_and(|entry| entry.has_tls);
            let firewall = *[None, Some("drop"), Some("reject with tcp reset")]
                .choose(rng)
                .unwrap();
            plan.sites[site].firewall = firewall.filter(|_| is_useless);
        }

        plan.calls = (0..CALLS).map(|number| plan.random_call(number, rng)).collect();
        plan
    }

    fn random_call(&self, number: usize, rng: &mut StdRng) -> Call {
        let site = rng.random_range(0..NAMES.len());
        let ports: &[u16] = if site == WEB_SITE {
            &[HTTP, HTTPS]
        } else {
            &[HTTP, HTTP, HTTPS, REDIS, SMTP]
        };
        let port = *ports.choose(rng).unwrap();

        // Clients can name any site. Behind a firewall, only the listed one works.
        let is_free = matches!(port, HTTP | HTTPS) && self.sites[site].firewall.is_none();
        let count = if port == HTTP { rng.random_range(1..=3) } else { 1 };
        let message = |at| Message {
            token: number * 10 + at,
            site: if is_free && rng.random_bool(0.4) {
                rng.random_range(0..NAMES.len())
            } else {
                site
            },
        };

        Call {
            messages: (0..count).map(message).collect(),
            site,
            port,
            prefers_ipv6: rng.random(),
            has_own_tls: port == HTTPS || (port == REDIS && rng.random_bool(0.3)),
            is_late: rng.random_bool(0.4),
        }
    }

    pub(super) fn move_sites(&mut self) {
        for site in self.sites.iter_mut().filter(|site| site.moves) {
            self.dead.extend(site.addresses());
            site.number += 10;
        }
    }

    pub(super) fn address(&self, call: &Call) -> SocketAddr {
        let addresses = self.sites[call.site].addresses();
        let ip = if call.prefers_ipv6 {
            addresses.last()
        } else {
            addresses.first()
        };
        SocketAddr::new(*ip.unwrap(), call.port)
    }

    /// `has_printed_entries`: the called address may have an entry of its own.
    pub(super) fn expectation(
        &self,
        call: &Call,
        message: &Message,
        has_printed_entries: bool,
    ) -> Expectation {
        let called = self.address(call);
        let named = self.named_entry(message.site, call.port);
        let entry = named.or_else(|| self.entry(Hosts::Range, call.port));

        let of_name = self.sites[message.site].addresses();
        let mut ips = match named {
            Some(Entry {
                endpoint: Some(ip), ..
            }) => vec![*ip],
            Some(entry) if (entry.has_gateway && call.port == HTTP) || !of_name.contains(&called.ip()) => {
                of_name
            }
            _ => vec![called.ip()],
        };
        let only_allows = |entry: &Entry| !entry.has_gateway && !entry.has_tls && entry.endpoint.is_none();
        if has_printed_entries && named.is_some_and(only_allows) {
            ips.push(called.ip());
        }
        let port = entry.map_or(call.port, |entry| entry.target(call.port));

        // The sidecar serves a connection from its first request for an entry on.
        let mut so_far = call.messages.iter().filter(|other| other.token <= message.token);
        let is_served = call.port == HTTP && so_far.any(|other| self.named_entry(other.site, HTTP).is_some());
        Expectation {
            is_listed: entry.is_some(),
            servers: ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect(),
            has_gateway: entry.is_some_and(|entry| entry.has_gateway),
            has_tls: call.has_own_tls || entry.is_some_and(|entry| entry.has_tls),
            is_unchanged: !is_served,
        }
    }

    /// How many calls the sidecar counts in one round. It does not read a connection whose address alone decides.
    pub(super) fn counted_calls(&self) -> u64 {
        let entries: Vec<_> = self
            .entries
            .iter()
            .filter(|entry| entry.ports.contains(&HTTP))
            .collect();
        let is_unread = matches!(entries[..], [only] if only.hosts == Hosts::Range && !only.has_gateway);

        let counts = self
            .calls
            .iter()
            .map(|call| if is_unread { 1 } else { call.messages.len() as u64 });
        counts.sum()
    }

    fn named_entry(&self, site: usize, port: u16) -> Option<&Entry> {
        let wildcard = || {
            self.entry(Hosts::Wildcard, port)
                .filter(|_| NAMES[site].ends_with(&WILDCARD[1..]))
        };
        self.entry(Hosts::Site(site), port).or_else(wildcard)
    }

    fn entry(&self, hosts: Hosts, port: u16) -> Option<&Entry> {
        self.entries
            .iter()
            .find(|entry| entry.hosts == hosts && entry.ports.contains(&port))
    }

    pub(super) fn entries(&self) -> Vec<Value> {
        self.entries
            .iter()
            .enumerate()
            .map(|(number, entry)| entry.document(number))
            .collect()
    }

    /// Each entry has a rule. Otherwise the rule of the wildcard would count for its host.
    pub(super) fn rules(&self, authority: &Path) -> Vec<(Kind, Value)> {
        let rule = |(number, entry): (usize, &Entry)| {
            let tls = if entry.has_tls {
                json!({ "mode": "SIMPLE", "caCertificates": authority })
            } else {
                json!({ "mode": "DISABLE" })
            };
            let ports: Vec<_> = [HTTP, HTTPS, REDIS, SMTP]
                .into_iter()
                .filter_map(|port| {
                    let is_below = matches!(entry.hosts, Hosts::Site(_)) && !entry.ports.contains(&port);
                    let of_wildcard = self.entry(Hosts::Wildcard, port).filter(|_| is_below)?;
                    let mode = if of_wildcard.has_tls { "SIMPLE" } else { "DISABLE" };
                    Some(json!({ "port": { "number": port }, "tls": { "mode": mode, "caCertificates": authority } }))
                })
                .collect();

            let spec =
                json!({ "host": entry.host(), "trafficPolicy": { "tls": tls, "portLevelSettings": ports } });
            let metadata = json!({ "name": format!("rule-{number}"), "namespace": "shop" });
            (
                Kind::DestinationRule,
                json!({ "metadata": metadata, "spec": spec }),
            )
        };
        self.entries.iter().enumerate().map(rule).collect()
    }
}

impl Site {
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        let six = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, self.number.into());
        let four = Ipv4Addr::new(203, 0, 113, self.number);
        [four.into()]
            .into_iter()
            .chain(self.has_ipv6.then_some(six.into()))
            .collect()
    }
}

impl Entry {
    fn random(hosts: Hosts, rng: &mut StdRng) -> Option<Self> {
        let mut ports = match hosts {
            Hosts::Wildcard | Hosts::Site(WEB_SITE) => vec![HTTP, HTTPS],
            Hosts::Site(_) | Hosts::Range => vec![HTTP, HTTPS, REDIS, SMTP],
        };
        ports.retain(|_| rng.random_bool(0.7));
        let endpoint = Ipv4Addr::new(203, 0, 113, rng.random_range(100..200)).into();

        let entry = Self {
            hosts,
            ports,
            has_gateway: rng.random_bool(if hosts == Hosts::Range { 0.2 } else { 0.5 }),
            has_tls: hosts != Hosts::Range && rng.random(),
            endpoint: (hosts != Hosts::Range && rng.random_bool(0.2)).then_some(endpoint),
        };
        (rng.random_bool(0.6) && !entry.ports.is_empty()).then_some(entry)
    }

    fn host(&self) -> &'static str {
        match self.hosts {
            Hosts::Site(site) => NAMES[site],
            Hosts::Wildcard => WILDCARD,
            Hosts::Range => "range.partners.invalid",
        }
    }

    fn target(&self, port: u16) -> u16 {
        match port {
            HTTP if self.has_tls => HTTP_IN_TLS,
            SMTP if self.has_tls => SMTP_IN_TLS,
            port => port,
        }
    }

    fn document(&self, number: usize) -> Value {
        let port = |port: &u16| {
            let protocol = match (self.hosts, *port) {
                (Hosts::Range, _) | (_, REDIS | SMTP) => "TCP",
                (_, HTTP) => "HTTP",
                _ => "TLS",
            };
            json!({ "number": port, "name": format!("p{port}"), "protocol": protocol, "targetPort": self.target(*port) })
        };

        let mut spec =
            json!({ "hosts": [self.host()], "ports": self.ports.iter().map(port).collect::<Vec<_>>() });
        if self.hosts == Hosts::Range {
            spec["addresses"] = json!(["203.0.113.0/24", "2001:db8::/64"]);
        }
        if let Some(address) = self.endpoint {
            spec["resolution"] = "STATIC".into();
            spec["endpoints"] = json!([{ "address": address }]);
        }

        let labels =
            json!({ "tombolo.io/egress-gateway": if self.has_gateway { "exit.infra" } else { "none" } });
        json!({ "metadata": { "name": format!("entry-{number}"), "namespace": "shop", "labels": labels }, "spec": spec })
    }
}
