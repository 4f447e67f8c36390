//! The name of a pod in a headless service. A pod keeps it across restarts, while its address goes to other pods.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use crate::model::endpoint::{Endpoint, EndpointSlice};
use crate::model::export::{ServiceSpec, ServiceType};
use crate::model::name::{Label, NameError};

/// What identifies a pod among those of one service, cluster and IP family.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PodName {
    /// Its host name.
    Host(Label),
    /// It has no host name of its own.
    Address(IpAddr),
}

impl PodName {
    /// The host name, if it is one.
    #[must_use]
    pub fn host(&self) -> Option<&Label> {
        match self {
            Self::Host(name) => Some(name),
            Self::Address(_) => None,
        }
    }

    /// The address that the pod has in `slices`. `earlier` gives the IP family, and decides among equal pods.
    #[must_use]
    pub fn current_address(&self, slices: &[EndpointSlice], earlier: IpAddr) -> Option<IpAddr> {
        let name = match self {
            Self::Host(name) => Some(name),
            Self::Address(address) => return Some(*address),
        };

        let all = || slices.iter().flat_map(|slice| &slice.endpoints);
        let named =
            all().filter(|pod| pod.hostname.as_ref() == name && pod.address.is_ipv4() == earlier.is_ipv4());
        let pod = named.min_by_key(|pod| (pod.readiness, pod.address != earlier))?;

        // Kubernetes can still list an ended pod when the next one has its address. With `publishNotReadyAddresses`, both are ready.
        let is_successor = |other: &Endpoint| {
            let is_equal_rival = other.readiness == pod.readiness
                && other.hostname.is_some()
                && other.hostname != pod.hostname;
            other.address == pod.address && (other.readiness < pod.readiness || is_equal_rival)
        };
        (!all().any(is_successor)).then_some(pod.address)
    }
}

impl fmt::Display for PodName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(name) => name.fmt(f),
            Self::Address(address) => address.fmt(f),
        }
    }
}

impl FromStr for PodName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        text.parse()
            .map(Self::Address)
            .or_else(|_| Label::parse(text).map(Self::Host))
    }
}

/// Whether clients can call the pods in `slices` by their names.
#[must_use]
pub fn has_named_pods(spec: &ServiceSpec, slices: &[EndpointSlice]) -> bool {
    let mut pods = slices.iter().flat_map(|slice| &slice.endpoints);
    spec.service_type == ServiceType::Headless && pods.any(|pod| pod.hostname.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{endpoint, slice};
    use crate::model::endpoint::Readiness::{NotReady, Ready};

    #[test]
    fn a_name_leads_to_its_own_pod_or_to_none() {
        let pods = [
            ("a", "10.0.0.1", NotReady),
            ("a", "10.0.0.2", Ready),
            ("a", "fd00::2", Ready),
            ("ended", "10.0.0.2", NotReady),
            ("old", "10.0.0.5", Ready),
            ("new", "10.0.0.5", Ready),
            ("twin", "10.0.0.3", Ready),
            ("twin", "10.0.0.4", Ready),
        ];
        let pods = pods.map(|(name, address, readiness)| Endpoint {
            hostname: Label::parse(name).ok(),
            readiness,
            ..endpoint(address, "")
        });
        let slices = [slice(&[], pods.to_vec())];

        for (name, earlier, expected) in [
            ("a", "10.0.0.1", Some("10.0.0.2")),
            ("a", "10.0.0.3", Some("10.0.0.2")),
            ("a", "fd00::9", Some("fd00::2")),
            ("ended", "10.0.0.2", None),
            ("old", "10.0.0.5", None),
            ("missing", "10.0.0.2", None),
            ("twin", "10.0.0.4", Some("10.0.0.4")),
            ("10.0.0.3", "240.0.0.0", Some("10.0.0.3")),
        ] {
            let name: PodName = name.parse().unwrap();
            let found = name.current_address(&slices, earlier.parse().unwrap());
            assert_eq!(found, expected.map(|text| text.parse().unwrap()), "{name}");
        }
    }
}
