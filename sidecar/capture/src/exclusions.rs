//! Connections that a pod excepts from the redirection, as its annotations name them.

use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;

use ipnet::IpNet;

/// Most entries in one list. The kernel compares each new connection with every entry.
const MAX_ENTRIES: usize = 64;

/// Connections that are not redirected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Exclusions {
    /// Destination ports of outgoing connections.
    pub outbound_ports: Ports,
    /// Destination addresses of outgoing connections.
    pub outbound_ranges: Ranges,
    /// Ports of the pod.
    pub inbound_ports: Ports,
}

impl Exclusions {
    /// No new connection is redirected. The rules still translate the open ones.
    #[must_use]
    pub fn everything() -> Self {
        let all = Ports(vec![1..=u16::MAX]);

        Self {
            outbound_ports: all.clone(),
            outbound_ranges: Ranges::default(),
            inbound_ports: all,
        }
    }
}

/// Ports and port ranges, separated by commas: `25,3000-3100`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ports(pub Vec<RangeInclusive<u16>>);

/// Addresses and address ranges, separated by commas: `10.1.0.0/16,fd00::/8,192.0.2.1`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ranges(pub Vec<IpNet>);

impl FromStr for Ports {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        entries(text, |entry| {
            let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
            let port = |text: &str| text.trim().parse::<u16>().ok().filter(|port| *port > 0);
            let range = port(first).zip(port(last)).filter(|(first, last)| first <= last);
            range.map(|(first, last)| first..=last).ok_or_else(|| {
                format!("`{entry}` is no port from 1 to 65535 and no range of ports such as 3000-3100")
            })
        })
        .map(Self)
    }
}

impl FromStr for Ranges {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        entries(text, |entry| {
            let range = entry
                .parse()
                .or_else(|_| entry.parse::<IpAddr>().map(IpNet::from));
            range.map_err(|_| format!("`{entry}` is no IP address and no range such as 10.1.0.0/16"))
        })
        .map(Self)
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry = |ports: &RangeInclusive<u16>| format!("{}-{}", ports.start(), ports.end());
        f.write_str(&self.0.iter().map(entry).collect::<Vec<_>>().join(","))
    }
}

impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(IpNet::to_string).collect::<Vec<_>>().join(","))
    }
}

/// Parses a list that is separated by commas. An empty text is an empty list, because a pod without the annotation has
/// an empty variable.
fn entries<T>(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    let entries: Vec<&str> = entries.take(MAX_ENTRIES + 1).collect();
    if entries.len() > MAX_ENTRIES {
        return Err(format!(
            "the list has more than {MAX_ENTRIES} entries; combine them into ranges"
        ));
    }
    entries.into_iter().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_numbers_and_ranges() {
        for (text, expected) in [
            ("", vec![]),
            ("25", vec![25..=25]),
            (" 25, 3000-3100 ,", vec![25..=25, 3000..=3100]),
            ("1-65535", vec![1..=65535]),
        ] {
            assert_eq!(text.parse(), Ok(Ports(expected)), "{text}");
        }
        for text in ["0", "http", "65536", "3100-3000", "1-2-3", "-5", "25;26"] {
            let error = text.parse::<Ports>().unwrap_err();
            assert!(error.contains(&format!("`{text}`")), "{error}");
        }
    }

    #[test]
    fn ranges_are_addresses_and_networks_of_both_families() {
        let parsed: Ranges = "10.1.0.0/16, fd00::/8,192.0.2.1,::2".parse().unwrap();
        let texts: Vec<String> = parsed.0.iter().map(ToString::to_string).collect();
        assert_eq!(texts, ["10.1.0.0/16", "fd00::/8", "192.0.2.1/32", "::2/128"]);
        for text in ["10.1.0.0/33", "shop.example", "10.1"] {
            assert!(text.parse::<Ranges>().unwrap_err().contains(text), "{text}");
        }
    }

    #[test]
    fn long_lists_are_rejected() {
        let list = |length: usize| vec!["80"; length].join(",");
        assert_eq!(list(MAX_ENTRIES).parse::<Ports>().unwrap().0.len(), MAX_ENTRIES);
        assert!(
            list(MAX_ENTRIES + 1)
                .parse::<Ports>()
                .unwrap_err()
                .contains("more than 64")
        );
    }
}
