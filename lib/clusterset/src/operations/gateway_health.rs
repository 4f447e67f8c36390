//! Whether a global load balancer should send public traffic to a Gateway of this cluster.

use crate::model::endpoint::ready_pods;
use crate::model::lease::Lease;
use crate::model::name::{ClusterId, ServiceKey};
use crate::model::snapshot::{Scope, Snapshot};
use crate::peers::reachability::LinkState;

/// False if this cluster is drained or `drilled`, and another one can take over. A serving cluster must then run a `gateway` of the same
/// name. One must also have a ready pod of one of the `backends`, if any is exported.
///
/// Also false if no backend can be reached from here, and another cluster that is neither drained nor lost runs that Gateway.
#[must_use]
pub fn wants_traffic(
    snapshot: &Snapshot,
    drilled: Option<&ClusterId>,
    gateway: &ServiceKey,
    backends: &[(Scope, ServiceKey)],
    link: impl Fn(&ClusterId) -> LinkState,
) -> bool {
    let is_out = |id: &ClusterId| {
        drilled == Some(id)
            || snapshot
                .clusters
                .get(id)
                .is_some_and(|view| view.steering.is_drained())
    };
    let others = || {
        let views = snapshot.clusters.values();
        views.filter(|view| view.id != snapshot.cluster && view.ingresses.contains(gateway))
    };

    let is_reachable = |(scope, key): &(Scope, ServiceKey)| {
        // Tombolo does not know the state of an external host, so it counts as reachable.
        if key.name.host().is_some() {
            return true;
        }
        let mut clusters = snapshot
            .service(*scope, key)
            .into_iter()
            .flat_map(|service| &service.clusters);
        clusters.any(|(id, one)| {
            ready_pods(&one.slices) > 0 && (*id == snapshot.cluster || link(id) != LinkState::Down)
        })
    };
    let is_cut_off = !backends.is_empty() && !backends.iter().any(is_reachable);
    // A drained cluster cannot see these backends, so its path fails. This one must then attract the calls, so that the drain sees them fail.
    let may_serve = |id: &ClusterId| !is_out(id) && snapshot.lease(id) != Some(Lease::Lost);
    if is_cut_off && others().any(|view| may_serve(&view.id)) {
        return false;
    }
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

    let mut imports = backends
        .iter()
        .filter_map(|(_, key)| snapshot.imports.get(key))
        .peekable();
    let has_backend = imports.peek().is_none()
        || imports.any(|import| {
            import
                .clusters
                .iter()
                .any(|(id, one)| takes_over(id) && ready_pods(&one.slices) > 0)
        });
    let has_gateway = others().any(|view| takes_over(&view.id));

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
                .serves("home", vec![endpoint("10.1.0.1", "")])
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
                    &[(Scope::Clusterset, world.import.key.clone())],
                    |_| link,
                )
            };
            assert!(wants(&snapshot), "no other cluster has the Gateway");

            snapshot.clusters.get_mut(&id("east")).unwrap().ingresses = vec![gateway.clone()];
            let found = wants(&snapshot);
            assert_eq!(found, expected, "{drained:?} {drilled:?} {lease:?} {link:?}");
        }
    }

    #[test]
    fn it_fails_while_no_backend_can_be_reached_unless_it_is_the_last_gateway() {
        use Lease::{Alive, Lost};
        use LinkState::{Down, Up};

        // Lease, link and accepted share of `east`, and the result.
        for (lease, link, percent, expected) in [
            (Alive, Up, 100, true),
            (Alive, Down, 100, false),
            (Alive, Down, 0, true),
            (Lost, Down, 100, true),
        ] {
            let world = World::new().member("east", "us").lease("east", lease);
            let world = world
                .serves("home", Vec::new())
                .serves("east", vec![endpoint("10.0.0.1", "")]);
            let gateway = ServiceKey::parse("shop/public").unwrap();
            let mut snapshot = world.whole();
            let east = snapshot.clusters.get_mut(&id("east")).unwrap();
            east.ingresses = vec![gateway.clone()];
            east.steering.accepted_percent = percent;

            let backends = [(Scope::Clusterset, world.import.key.clone())];
            assert_eq!(
                wants_traffic(&snapshot, None, &gateway, &backends, |_| link),
                expected
            );
        }
    }
}
