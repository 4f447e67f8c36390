//! The port names on a Service of Tombolo and its slices. kube-proxy matches both by name.
//!
//! A port keeps its name while its number stays, even if the exporter renames it. Otherwise Service and slices would not match
//! until both are written, and connections would be refused.

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::ServicePort;
use tombolo_clusterset::model::endpoint::Protocol;

/// The name of each port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortNames(BTreeMap<(Protocol, u16), String>);

impl PortNames {
    /// The names for `ports`. `existing` are the ports of the existing Service. A Service with several ports must name each one
    /// differently (`core/v1` ServicePort), so an unnamed port gets a generated name.
    #[must_use]
    pub fn new(ports: &[ServicePort], existing: &BTreeSet<ServicePort>) -> Self {
        let place = |port: &ServicePort| (port.protocol, port.port);
        let is_allowed = |name: &str| !name.is_empty() || ports.len() == 1;
        let mut names: BTreeMap<(Protocol, u16), String> = existing
            .iter()
            .filter(|old| is_allowed(&old.name) && ports.iter().any(|port| place(port) == place(old)))
            .map(|old| (place(old), old.name.clone()))
            .collect();
        for port in ports {
            if names.contains_key(&place(port)) {
                continue;
            }
            let is_taken = |name: &str| names.values().any(|taken| taken == name);
            let name = match is_allowed(&port.name) && !is_taken(&port.name) {
                true => port.name.clone(),
                false => {
                    let is_free =
                        |name: &String| !is_taken(name) && ports.iter().all(|port| port.name != *name);
                    let first = format!("port-{}-{}", port.port, port.protocol.as_str().to_lowercase());
                    let others = (2..=u32::MAX).map(|count| format!("{first}-{count}"));
                    let mut all = std::iter::once(first.clone()).chain(others);
                    all.find(is_free).unwrap_or_default()
                }
            };
            names.insert(place(port), name);
        }
        Self(names)
    }

    /// The name of `port`.
    #[must_use]
    pub fn of<'a>(&'a self, port: &'a ServicePort) -> &'a str {
        self.0
            .get(&(port.protocol, port.port))
            .map_or(port.name.as_str(), String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::endpoint::Protocol::Tcp;

    use super::*;
    use crate::fixtures::port;

    type Ports<'a> = &'a [(&'a str, u16)];

    fn check(existing: Ports<'_>, ports: Ports<'_>, expected: &[&str]) {
        let all = |ports: Ports<'_>| -> Vec<ServicePort> {
            ports
                .iter()
                .map(|(name, number)| port(name, Tcp, *number))
                .collect()
        };
        let old = all(existing).into_iter().collect();
        let new = all(ports);
        let names = PortNames::new(&new, &old);
        let found: Vec<&str> = new.iter().map(|port| names.of(port)).collect();
        assert_eq!(found, expected, "{existing:?} {ports:?}");
    }

    #[test]
    fn unnamed_port_among_several_gets_an_unused_name() {
        check(&[], &[("", 80)], &[""]);
        check(&[], &[("http", 80), ("dns", 53)], &["http", "dns"]);
        check(&[], &[("", 80), ("dns", 53)], &["port-80-tcp", "dns"]);
        check(
            &[],
            &[("", 80), ("port-80-tcp", 53)],
            &["port-80-tcp-2", "port-80-tcp"],
        );
    }

    #[test]
    fn port_keeps_its_name_while_its_number_stays() {
        check(&[("http", 80)], &[("web", 80)], &["http"]);
        check(&[("http", 80)], &[("", 80)], &["http"]);
        check(&[("", 80)], &[("http", 80)], &[""]);
        check(&[("http", 80)], &[("http", 81)], &["http"]);
        check(&[("", 80)], &[("http", 80), ("dns", 53)], &["http", "dns"]);
        check(&[("a", 80), ("b", 81)], &[("b", 80), ("a", 81)], &["a", "b"]);
        check(&[("a", 80)], &[("b", 80), ("a", 81)], &["a", "port-81-tcp"]);
    }
}
