//! The own name of a Service that has opted in to failover, such as `catalog` or `catalog.shop.svc.cluster.local`.
//!
//! A snapshot describes that Service as *local first*: other clusters get calls only while no local pod can answer. That holds for
//! ports without HTTP. On HTTP and gRPC ports, the name behaves like the clusterset name: it
//! follows results and drains.
//!
//! Only the export of the own cluster gives it annotations, so no other cluster can pull its calls away. The same holds for
//! priorities: calls leave for a lower number only if the own export has a number above 0.

use std::borrow::Cow;
use std::sync::Arc;

use crate::model::app_protocol::is_http;
use crate::model::export::ServicePort;
use crate::model::policy::{
    ADAPTIVE_ANNOTATION, LOCALITY_ANNOTATION, MIN_READY_ANNOTATION, is_local_first, prefers_cheapest,
};
use crate::model::snapshot::{Import, Scope, Snapshot};

/// The annotations of an export that decide where calls go. A snapshot keeps them in its own exports.
pub const ANNOTATIONS: [&str; 3] = [LOCALITY_ANNOTATION, MIN_READY_ANNOTATION, ADAPTIVE_ANNOTATION];

/// The import that calls to `port` of the Service `service` follow. None if they stay local first.
#[must_use]
pub fn followed_import<'s>(
    snapshot: &'s Snapshot,
    service: &Import,
    port: &ServicePort,
) -> Option<&'s Import> {
    let spans_clusters = service.clusters.len() > 1;
    if !spans_clusters || !is_http(port) || service.spec.internal_traffic_policy == "Local" {
        return None;
    }

    let export = snapshot.exports.get(&service.key);
    if export.is_some_and(|export| is_local_first(&export.spec)) {
        return None;
    }
    snapshot.imports.get(&service.key).map(Arc::as_ref)
}

/// `service` as the calls to its `port` see it.
#[must_use]
pub fn for_port<'s>(
    snapshot: &Snapshot,
    scope: Scope,
    service: &'s Import,
    port: &ServicePort,
) -> Cow<'s, Import> {
    let Some(import) = followed_import(snapshot, service, port).filter(|_| scope == Scope::Cluster) else {
        return Cow::Borrowed(service);
    };

    let mut service = service.clone();
    let export = snapshot.exports.get(&service.key);
    for name in ANNOTATIONS {
        match export.and_then(|export| export.spec.annotations.get(name)) {
            Some(value) => service.spec.annotations.insert(name.to_owned(), value.clone()),
            None => service.spec.annotations.remove(name),
        };
    }

    for (id, cluster) in &mut service.clusters {
        if let Some(imported) = import.clusters.get(id) {
            cluster.steering = imported.steering;
            cluster.priority = imported.priority;
        }
    }

    service.history = Arc::clone(&import.history);
    if !prefers_cheapest(&service.spec) {
        Arc::make_mut(&mut service.history).ramps.clear();
    }
    Cow::Owned(service)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::places::places;
    use crate::balance::select::{SHARE_ALL, plan_in};
    use crate::fixtures::{World, endpoint, id};
    use crate::model::locality::Locality;
    use crate::model::policy::{CHEAPEST, LOCAL_FIRST};
    use crate::model::snapshot::LocalExport;
    use crate::model::steering::Cost;

    /// Whether the plan keeps the calls at home, and whether results may move them. `change` gets the import.
    fn check(protocol: &str, own_locality: Option<&str>, change: fn(&mut Import)) -> (bool, bool) {
        let mut world = World::new()
            .member("far", "us")
            .serves("home", vec![endpoint("10.0.0.1", "")])
            .serves("far", vec![endpoint("10.1.0.1", "")]);
        world.import.spec.ports[0].app_protocol = protocol.to_owned();

        let locality = |value: &str| (LOCALITY_ANNOTATION.to_owned(), value.to_owned());
        let mut service = world.import.clone();
        service.spec.annotations.extend([locality(LOCAL_FIRST)]);
        let mut export = LocalExport {
            key: service.key.clone(),
            spec: world.import.spec.clone(),
            slices: Vec::new(),
            granted: None,
            remote_calls: Default::default(),
        };
        export.spec.annotations.extend(own_locality.map(locality));
        world
            .snapshot
            .exports
            .insert(service.key.clone(), Arc::new(export));
        change(&mut world.import);

        let snapshot = world.whole();
        let port = &service.spec.ports[0];
        let from = Locality::default();
        let seen = for_port(&snapshot, Scope::Cluster, &service, port);
        let plan = plan_in(
            &snapshot,
            Scope::Cluster,
            &seen,
            port,
            None,
            &from,
            &world.signals,
        );
        let places = places(&snapshot, &seen, &plan.tiers, &from, &world.signals);
        (plan.share_of(&id("home")) == SHARE_ALL, !places.is_empty())
    }

    #[test]
    fn only_http_ports_follow_results_and_drains() {
        let drain =
            |import: &mut Import| import.clusters.get_mut("home").unwrap().steering.accepted_percent = 0;

        assert_eq!(check("http", None, |_| ()), (true, true));
        assert!(!check("grpc", None, drain).0);
        assert_eq!(check("redis", None, drain), (true, false));
        assert_eq!(check("http", Some(LOCAL_FIRST), drain), (true, false));
    }

    #[test]
    fn no_other_cluster_can_pull_the_calls_away() {
        let cheaper = |import: &mut Import| {
            import
                .spec
                .annotations
                .insert(LOCALITY_ANNOTATION.to_owned(), CHEAPEST.to_owned());
            import.clusters.get_mut("far").unwrap().steering.cost = Some(Cost(1));
        };

        assert!(check("http", None, cheaper).0);
        assert!(!check("http", Some(CHEAPEST), cheaper).0);
    }

    #[test]
    fn only_the_own_priority_gives_the_calls_away() {
        fn set(import: &mut Import, cluster: &str, number: &str) {
            import.clusters.get_mut(cluster).unwrap().priority = number.parse().unwrap();
        }
        let standby = |import: &mut Import| set(import, "home", "1");
        let both = |import: &mut Import| ["home", "far"].into_iter().for_each(|one| set(import, one, "1"));

        assert!(!check("http", None, standby).0);
        assert!(check("http", None, both).0);
        assert!(check("http", None, |import| set(import, "far", "1")).0);
        assert!(check("http", Some(LOCAL_FIRST), standby).0);
        assert!(check("redis", None, standby).0);
    }
}
