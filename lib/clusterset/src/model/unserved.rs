//! Ports of an exported Service that none of its endpoints serves.

use crate::model::endpoint::{EndpointSlice, Readiness, SlicePort};
use crate::model::export::{Export, ServicePort};
use crate::model::name::ServiceKey;

/// Why calls of an exported Service fail in its own cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unserved {
    /// It has no endpoints.
    NoEndpoints,
    /// None of its endpoints takes new flows.
    NotReady,
    /// No slice has this port. Slices and Services match by the name and protocol of the port.
    NoSlice {
        /// The port of the Service.
        port: ServicePort,
        /// A slice with endpoints.
        slice: String,
        /// The name of its port that is probably meant.
        meant: Option<String>,
    },
}

impl Unserved {
    /// What is wrong with `service`.
    #[must_use]
    pub fn message(&self, service: &ServiceKey) -> String {
        match self {
            Self::NoEndpoints => format!("{service} has no endpoints"),
            Self::NotReady => format!("no endpoint of {service} is ready"),
            Self::NoSlice { port, .. } if port.name.is_empty() => {
                format!("no slice of {service} has an unnamed port ({})", port.protocol)
            }
            Self::NoSlice { port, .. } => {
                format!("no slice of {service} has port {} ({})", port.name, port.protocol)
            }
        }
    }

    /// What to do about it.
    #[must_use]
    pub fn advice(&self) -> String {
        let Self::NoSlice { port, slice, meant } = self else {
            return match self {
                Self::NotReady => "see why they are not ready",
                _ => "start its pods, or write an EndpointSlice",
            }
            .to_owned();
        };
        match (meant.as_deref(), port.name.as_str()) {
            (Some(""), name) => format!("{slice} has an unnamed one: give it `name: {name}`"),
            (Some(other), "") => {
                format!("{slice} has '{other}': remove this name, or give it to the Service's port")
            }
            (Some(other), name) => format!("{slice} has '{other}': write `name: {name}`"),
            (None, _) => format!("add it to {slice}"),
        }
    }
}

/// Why calls of a Service with `ports` fail. Empty if an endpoint in `slices` serves each port.
#[must_use]
pub fn unserved(ports: &[ServicePort], slices: &[&EndpointSlice]) -> Vec<Unserved> {
    let filled: Vec<&EndpointSlice> = slices
        .iter()
        .filter(|slice| !slice.endpoints.is_empty())
        .copied()
        .collect();
    if filled.is_empty() {
        return vec![Unserved::NoEndpoints];
    }
    let mut endpoints = filled.iter().flat_map(|slice| &slice.endpoints);
    if endpoints.all(|endpoint| endpoint.readiness == Readiness::NotReady) {
        return vec![Unserved::NotReady];
    }
    let is_served = |port: &&ServicePort| {
        let mut slices = filled.iter();
        slices.any(|slice| slice.port(&port.name, port.protocol).is_some())
    };
    let is_used = |other: &SlicePort| {
        let mut ports = ports.iter();
        ports.any(|port| port.name == other.name && port.protocol == other.protocol)
    };
    let without_slice = |port: &ServicePort| {
        let meant = |slice: &&EndpointSlice| {
            let mut others = slice.ports.iter();
            let meant = others.find(|other| other.protocol == port.protocol && !is_used(other))?;
            Some((slice.name.clone(), Some(meant.name.clone())))
        };
        let (slice, meant) = filled
            .iter()
            .find_map(meant)
            .unwrap_or_else(|| (filled[0].name.clone(), None));
        Unserved::NoSlice {
            port: port.clone(),
            slice,
            meant,
        }
    };
    ports
        .iter()
        .filter(|port| !is_served(port))
        .map(without_slice)
        .collect()
}

impl Export {
    /// Why calls of this export fail in its own cluster.
    #[must_use]
    pub fn unserved(&self) -> Vec<Unserved> {
        unserved(&self.spec.ports, &self.slices.iter().collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{endpoint, key, port, slice};

    #[test]
    fn each_unserved_port_has_a_reason() {
        let ready = || vec![endpoint("10.0.0.1", "")];
        let mut stopped = endpoint("10.0.0.2", "");
        stopped.readiness = Readiness::NotReady;
        let http = [port("http", 80)];
        let unnamed = [port("", 80)];
        let two = [port("http", 80), port("admin", 81)];
        let table: [(&[ServicePort], Vec<EndpointSlice>, &[&str]); 10] = [
            (&http, vec![slice(&[("http", 8080)], ready())], &[]),
            (&[], vec![slice(&[], ready())], &[]),
            (
                &http,
                vec![],
                &["shop/pg has no endpoints; start its pods, or write an EndpointSlice"],
            ),
            (
                &http,
                vec![slice(&[("http", 8080)], vec![])],
                &["shop/pg has no endpoints; start its pods, or write an EndpointSlice"],
            ),
            (
                &http,
                vec![slice(&[("http", 8080)], vec![stopped])],
                &["no endpoint of shop/pg is ready; see why they are not ready"],
            ),
            (
                &http,
                vec![slice(&[("", 8080)], ready())],
                &["no slice of shop/pg has port http (TCP); slice has an unnamed one: give it `name: http`"],
            ),
            (
                &unnamed,
                vec![slice(&[("web", 8080)], ready())],
                &[
                    "no slice of shop/pg has an unnamed port (TCP); slice has 'web': remove this name, or give it to the Service's port",
                ],
            ),
            (
                &two,
                vec![slice(&[("http", 8080), ("adm", 8081)], ready())],
                &["no slice of shop/pg has port admin (TCP); slice has 'adm': write `name: admin`"],
            ),
            (
                &two,
                vec![slice(&[("http", 8080)], ready())],
                &["no slice of shop/pg has port admin (TCP); add it to slice"],
            ),
            (
                &two,
                vec![
                    slice(&[("http", 8080)], ready()),
                    slice(&[("admin", 8081)], ready()),
                ],
                &[],
            ),
        ];
        for (ports, slices, expected) in table {
            let found: Vec<String> = unserved(ports, &slices.iter().collect::<Vec<_>>())
                .iter()
                .map(|reason| format!("{}; {}", reason.message(&key("shop/pg")), reason.advice()))
                .collect();
            assert_eq!(found, expected, "{slices:?}");
        }
    }
}
