//! Which exported ports have a [limit for the calls of other clusters](super::receiver), and the part of it that one gateway has.

use crate::model::endpoint::Readiness;
use crate::model::export::ServicePort;
use crate::model::policy::{adaptive_choice, balances_requests};
use crate::model::remote_calls::RemoteCalls;
use crate::model::snapshot::{Import, LocalExport, Snapshot};

/// What the agent tells the proxies about an export that has `stated` this. The adaptive limit needs a service whose calls fail
/// over by their results. Sidecars do not know its `import`.
#[must_use]
pub fn effective(stated: RemoteCalls, import: Option<&Import>) -> RemoteCalls {
    let fails_over =
        |import: &Import| import.clusters.len() > 1 && adaptive_choice(&import.spec) != Some(false);

    if stated == RemoteCalls::Adaptive && !import.is_some_and(fails_over) {
        return RemoteCalls::Unlimited;
    }
    stated
}

/// Whether the calls of other clusters to `port` count against a limit.
#[must_use]
pub fn is_limited(export: &LocalExport, port: &ServicePort) -> bool {
    match export.remote_calls {
        // The agent has seen several exporters.
        RemoteCalls::Adaptive => balances_requests(&export.spec, port, usize::MAX),
        RemoteCalls::Unlimited => false,
        RemoteCalls::Capped { .. } => true,
    }
}

/// The ready pods of `port`, divided by the gateways of this cluster. For example, six pods and two gateways give 3.
///
/// Pods with a sidecar limit their requests themselves, so they count only if there are no others.
#[must_use]
pub fn pods_of_gateway(snapshot: &Snapshot, export: &LocalExport, port: &ServicePort) -> f64 {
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

    let pods = if plain > 0 { plain } else { ready.max(1) };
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
    use super::*;
    use crate::fixtures::{World, endpoint, id};
    use crate::model::policy::ADAPTIVE_ANNOTATION;

    fn world() -> World {
        let pods = (1..=6).map(|number| endpoint(&format!("10.0.0.{number}"), ""));
        World::new().member("far", "us").serves("home", pods.collect())
    }

    #[test]
    fn the_default_needs_calls_that_fail_over() {
        let cap = RemoteCalls::Capped { milli_per_pod: 1 };
        let alone = world().import;
        let mut shared = world().serves("far", vec![endpoint("10.1.0.1", "")]).import;

        assert_eq!(effective(cap, Some(&alone)), cap);
        assert_eq!(
            effective(RemoteCalls::Adaptive, Some(&alone)),
            RemoteCalls::Unlimited
        );
        assert_eq!(
            effective(RemoteCalls::Adaptive, Some(&shared)),
            RemoteCalls::Adaptive
        );

        let annotations = &mut shared.spec.annotations;
        annotations.insert(ADAPTIVE_ANNOTATION.to_owned(), "false".to_owned());
        assert_eq!(
            effective(RemoteCalls::Adaptive, Some(&shared)),
            RemoteCalls::Unlimited
        );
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
            remote_calls: RemoteCalls::Adaptive,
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

        assert_eq!(pods_of_gateway(&snapshot, &export, &import.spec.ports[0]), 2.5);
    }
}
