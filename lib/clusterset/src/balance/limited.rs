//! The part of an export's [cap for the calls of other clusters](super::receiver) that one gateway enforces.

use crate::model::endpoint::Readiness;
use crate::model::export::ServicePort;
use crate::model::snapshot::{LocalExport, Snapshot};

/// What counts as a call against a cap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unit {
    /// A request of HTTP or gRPC counts until its response begins.
    Request,
    /// A connection of another protocol counts until it ends.
    Connection,
}

/// The ready pods of `port`, divided by the gateways of this cluster. For example, six pods and two gateways give 3.
///
/// Pods with a sidecar limit their requests themselves. So for requests, they count only if there are no others.
#[must_use]
pub fn pods_of_gateway(snapshot: &Snapshot, export: &LocalExport, port: &ServicePort, unit: Unit) -> f64 {
    // A pod of a dual-stack Service has an endpoint in each family.
    let family = export.spec.ip_families.first();
    let slices = export.slices.iter();
    let slices = slices.filter(|slice| family.is_none_or(|family| slice.family == *family));

    let mut ready = 0_u32;
    let mut plain = 0_u32;
    for (endpoint, number) in slices.flat_map(|slice| port.endpoints_in(slice)) {
        if endpoint.readiness == Readiness::Ready {
            ready += 1;
            plain += u32::from(!endpoint.needs_mtls(number));
        }
    }

    let pods = if unit == Unit::Request && plain > 0 {
        plain
    } else {
        ready.max(1)
    };
    f64::from(pods) / gateways(snapshot) as f64
}

/// The gateways of this cluster. Each has an address in its network, or else an advertised one.
fn gateways(snapshot: &Snapshot) -> usize {
    let Some(own) = snapshot.clusters.get(&snapshot.cluster) else {
        return 1;
    };
    let addresses = own.gateways_for(&own.network);
    let of_family = |is_ipv4| addresses.iter().filter(|one| one.is_ipv4() == is_ipv4).count();

    of_family(true).max(of_family(false)).max(1)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fixtures::{World, endpoint, id};
    use crate::mesh::SIDECAR_LABEL;
    use crate::model::remote_calls::RemoteCalls;

    fn world() -> World {
        let pods = (1..=6).map(|number| endpoint(&format!("10.0.0.{number}"), ""));
        World::new().member("far", "us").serves("home", pods.collect())
    }

    #[test]
    fn the_gateways_divide_the_ready_pods() {
        let World {
            mut snapshot, import, ..
        } = world();
        let mut export = LocalExport {
            key: import.key.clone(),
            spec: import.spec.clone(),
            slices: import.clusters[&id("home")].slices.clone(),
            granted: None,
            remote_calls: RemoteCalls::Unlimited,
        };
        export.slices[0].endpoints[0].readiness = Readiness::NotReady;

        let addresses = [
            "10.9.0.1:7443",
            "10.9.0.2:7443",
            "[fd00::1]:7443",
            "[fd00::2]:7443",
        ];
        let own = snapshot.clusters.get_mut(&id("home")).unwrap();
        own.network_gateways = addresses.map(|one| one.parse().unwrap()).into();

        let pods = |export: &LocalExport| {
            [Unit::Request, Unit::Connection]
                .map(|unit| pods_of_gateway(&snapshot, export, &import.spec.ports[0], unit))
        };
        assert_eq!(pods(&export), [2.5, 2.5]);

        for endpoint in &mut export.slices[0].endpoints[2..] {
            Arc::make_mut(&mut endpoint.labels).insert(SIDECAR_LABEL.to_owned(), "0.8.0".to_owned());
        }
        assert_eq!(pods(&export), [0.5, 2.5], "four of the five have a sidecar");
    }
}
