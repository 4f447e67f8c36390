//! Whether a global load balancer should send public traffic to a Gateway of this cluster.

use crate::endpoint::ready_pods;
use crate::name::{ClusterId, ServiceKey};
use crate::reachability::{Lease, LinkState};
use crate::snapshot::Snapshot;

/// False if this cluster is drained or `drilled`, and another one can take over.
///
/// A serving cluster must run a `gateway` of the same name. One must also have a ready pod of one of the `backends`, if any is exported.
#[must_use]
pub fn wants_traffic<'a>(
    snapshot: &Snapshot,
    drilled: Option<&ClusterId>,
    gateway: &ServiceKey,
    backends: impl Iterator<Item = &'a ServiceKey>,
    link: impl Fn(&ClusterId) -> LinkState,
) -> bool {
    let is_out = |id: &ClusterId| {
        drilled == Some(id)
            || snapshot
                .clusters
                .get(id)
                .is_some_and(|view| view.steering.is_drained())
    };
    if !is_out(&snapshot.cluster) {
        return true;
    }

    let is_alive = |id: &ClusterId| match snapshot.lease(id) {
        Some(Lease::Alive) => true,
        // A drill cuts the links of its target.
        Some(Lease::Unknown) => drilled == Some(&snapshot.cluster) || link(id) != LinkState::Down,
        // Even if it runs, it may not have heard that its own drain is over.
        Some(Lease::Lost) | None => false,
    };
    let takes_over = |id: &ClusterId| !is_out(id) && is_alive(id);

    let mut imports = backends.filter_map(|key| snapshot.imports.get(key)).peekable();
    let has_backend = imports.peek().is_none()
        || imports.any(|import| {
            import
                .clusters
                .iter()
                .any(|(id, one)| takes_over(id) && ready_pods(&one.slices) > 0)
        });
    let has_gateway = snapshot
        .clusters
        .values()
        .any(|view| view.ingresses.contains(gateway) && takes_over(&view.id));

    !(has_gateway && has_backend)
}

/// The service as which a drain judges all requests to `gateway`. A real service often has the name of its Gateway.
#[must_use]
pub fn judged_as(gateway: &ServiceKey) -> Option<ServiceKey> {
    let name = format!("gateway-{:.55}", gateway.name.as_str());
    let name = name.trim_end_matches('-').parse().ok()?;
    Some(ServiceKey::new(gateway.namespace.clone(), name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{World, endpoint, id};

    #[test]
    fn it_fails_only_while_another_cluster_takes_over() {
        use Lease::{Alive, Lost, Unknown};
        use LinkState::{Down, Up};

        // The drained clusters, the drilled one, lease and link of `east`, and the result.
        for (drained, drilled, lease, link, expected) in [
            (&[][..], None, Alive, Up, true),
            (&["home"], None, Alive, Up, false),
            (&["home"], None, Unknown, Up, false),
            (&["home"], None, Unknown, Down, true),
            (&["home"], None, Lost, Up, true),
            (&["home", "east"], None, Alive, Up, true),
            (&["home"], Some("east"), Alive, Up, true),
            (&["east"], Some("home"), Alive, Down, true),
            (&[], Some("home"), Unknown, Down, false),
        ] {
            let world = World::new()
                .member("east", "us")
                .member("hub", "us")
                .lease("east", lease);
            let world = world
                .serves("home", Vec::new())
                .serves("east", vec![endpoint("10.0.0.1", "")]);
            let mut snapshot = world.whole();
            for cluster in drained {
                snapshot
                    .clusters
                    .get_mut(&id(cluster))
                    .unwrap()
                    .steering
                    .accepted_percent = 0;
            }

            let gateway = ServiceKey::parse("shop/public").unwrap();
            let wants = |snapshot: &Snapshot| {
                wants_traffic(
                    snapshot,
                    drilled.map(id).as_ref(),
                    &gateway,
                    [&world.import.key].into_iter(),
                    |_| link,
                )
            };
            assert!(wants(&snapshot), "no other cluster has the Gateway");

            snapshot.clusters.get_mut(&id("east")).unwrap().ingresses = vec![gateway.clone()];
            let found = wants(&snapshot);
            assert_eq!(found, expected, "{drained:?} {drilled:?} {lease:?} {link:?}");
        }
    }
}
