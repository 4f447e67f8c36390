//! What one sidecar has received, and the events that it gets next.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::stream::{Stream, unfold};
use tokio::sync::watch;
use tombolo_clusterset::model::snapshot::{Change, PolicyObject, diff};
use tombolo_clusterset::{Namespace, ServiceKey, Snapshot};
use tombolo_traffic_api::policies::Audience;
use tombolo_wire::convert::{InvalidField, address, meta_of, service_key};
use tombolo_wire::local::{NEEDS_MAX, common_events, events_of_service, policy_event, policy_events};
use tombolo_wire::v1;
use tombolo_wire::v1::snapshot_event::Event;
use tombolo_wire::version::negotiate;
use tonic::{Status, Streaming};

use crate::view::View;

/// The needs of a sidecar and what it has.
#[derive(Debug)]
struct Follower {
    /// That of its certificate.
    namespace: Namespace,
    addresses: BTreeSet<IpAddr>,
    services: BTreeSet<ServiceKey>,
    /// How many addresses and Services the sidecar has asked for.
    needs: usize,
    /// Whether the last request still needs an answer.
    has_asked: bool,
    /// The Services that the sidecar has.
    held: BTreeSet<ServiceKey>,
    /// The policies that it has besides the common ones.
    policies: BTreeMap<String, Arc<PolicyObject>>,
    last: Option<Arc<View>>,
}

impl Follower {
    fn new(namespace: Namespace) -> Self {
        Self {
            namespace,
            addresses: BTreeSet::new(),
            services: BTreeSet::new(),
            needs: 0,
            has_asked: false,
            held: BTreeSet::new(),
            policies: BTreeMap::new(),
            last: None,
        }
    }

    /// Adds the needs of a request. Returns false if there is none, because the sidecar has ended the stream.
    fn ask(&mut self, request: Option<v1::NeedRequest>) -> Result<bool, Status> {
        let Some(request) = request else {
            return Ok(false);
        };
        let version = request.protocol_version;
        negotiate(version, version).map_err(|error| Status::failed_precondition(error.to_string()))?;
        self.needs += request.addresses.len() + request.services.len();
        if self.needs > NEEDS_MAX {
            return Err(Status::resource_exhausted(format!(
                "at most {NEEDS_MAX} addresses and services are allowed in one stream"
            )));
        }
        let invalid = |invalid: InvalidField| Status::invalid_argument(invalid.to_string());
        for bytes in &request.addresses {
            self.addresses
                .insert(address("addresses", bytes).map_err(invalid)?);
        }
        for key in &request.services {
            self.services
                .insert(service_key("services", Some(key)).map_err(invalid)?);
        }
        self.has_asked = true;
        Ok(true)
    }

    /// The events that bring the sidecar from its last view to `newest`. Empty if nothing is new for it.
    fn next(&mut self, newest: &Arc<View>) -> VecDeque<v1::SnapshotEvent> {
        let mut events = VecDeque::new();
        let last = self.last.replace(Arc::clone(newest));
        let snapshot = &newest.snapshot;
        let mut meta = meta_of(snapshot);
        meta.needs = self.needs as u64;
        let has_asked = std::mem::take(&mut self.has_asked);
        let Some(last) = last else {
            let everything = diff(&Snapshot::empty(snapshot.cluster.clone()), snapshot);
            events.push_back(Event::Init(v1::SnapshotInit {}).into());
            events.extend(common_events(&everything));
            events.extend(policy_events(&everything));
            self.held = newest.needed(&self.addresses, &self.services);
            let held = self.held.iter();
            events.extend(held.flat_map(|key| events_of_service(None, snapshot, key)));
            events.extend(self.policy_events(newest));
            events.push_back(Event::InitDone(meta).into());
            return events;
        };
        let changes = newest.changes_since(&last);
        events.extend(changes.common.iter().cloned());
        let mut held = std::mem::take(&mut self.held);
        if has_asked || changes.concern(&self.addresses) {
            let needed = newest.needed(&self.addresses, &self.services);
            let nothing = Snapshot::empty(snapshot.cluster.clone());
            let dropped = held.difference(&needed);
            events.extend(dropped.flat_map(|key| events_of_service(Some(&last.snapshot), &nothing, key)));
            let added = needed.difference(&held);
            events.extend(added.flat_map(|key| events_of_service(None, snapshot, key)));
            held.retain(|key| needed.contains(key));
            events.extend(changed(&changes.services, &held));
            self.held = needed;
            events.extend(self.policy_events(newest));
        } else {
            events.extend(changed(&changes.services, &held));
            self.held = held;
        }
        if has_asked || !events.is_empty() || last.snapshot.fresh != snapshot.fresh {
            events.push_back(Event::Commit(meta).into());
        }
        events
    }

    /// The events for the policies of the sidecar's namespace and Services. They must follow those for the common policies, because an
    /// object can move between the two.
    fn policy_events(&mut self, newest: &View) -> Vec<v1::SnapshotEvent> {
        let services = self.held.iter().cloned().map(Audience::Service);
        let needed = newest.policies_for(services.chain([Audience::Namespace(self.namespace.clone())]));
        let old = std::mem::replace(&mut self.policies, needed);
        let is_gone = |name: &&String| {
            !self.policies.contains_key(*name) && !newest.snapshot.policies.contains_key(*name)
        };
        let removed = old.keys().filter(is_gone).cloned().map(Change::Remove);
        let changed = self
            .policies
            .iter()
            .filter(|(name, object)| old.get(*name) != Some(object));
        let changed = changed.map(|(name, object)| Change::Upsert(name.clone(), Arc::clone(object)));
        removed
            .chain(changed)
            .map(|change| policy_event(&change))
            .collect()
    }
}

/// The events of `changes` for the Services in `held`. The smaller side decides how many look-ups there are.
fn changed(
    changes: &BTreeMap<ServiceKey, Vec<v1::SnapshotEvent>>,
    held: &BTreeSet<ServiceKey>,
) -> Vec<v1::SnapshotEvent> {
    if changes.len() <= held.len() {
        let of_held = changes.iter().filter(|(key, _)| held.contains(*key));
        return of_held.flat_map(|(_, events)| events.iter().cloned()).collect();
    }
    let of_held = held.iter().filter_map(|key| changes.get(key));
    of_held.flatten().cloned().collect()
}

/// The stream for one sidecar of `namespace`. It ends with the stream of requests.
///
/// # Errors
/// If the first request is invalid.
pub(crate) async fn follow(
    namespace: Namespace,
    mut views: watch::Receiver<Option<Arc<View>>>,
    mut requests: Streaming<v1::NeedRequest>,
) -> Result<impl Stream<Item = Result<v1::SnapshotEvent, Status>>, Status> {
    let mut follower = Follower::new(namespace);
    follower.ask(requests.message().await?)?;
    views.mark_changed();
    let state = (views, requests, follower, VecDeque::new());
    Ok(unfold(
        state,
        |(mut views, mut requests, mut follower, mut queue)| async move {
            while queue.is_empty() {
                let asked = tokio::select! {
                    request = requests.message() => request.and_then(|request| follower.ask(request)),
                    changed = views.changed() => changed.map(|()| true).map_err(|_| Status::unavailable("stopping")),
                };
                match asked {
                    Ok(true) => {}
                    Ok(false) => return None,
                    Err(status) => return Some((Err(status), (views, requests, follower, queue))),
                }
                let newest = views.borrow_and_update().clone();
                if let Some(newest) = newest {
                    queue = follower.next(&newest);
                }
            }
            let event = queue.pop_front()?;
            Some((Ok(event), (views, requests, follower, queue)))
        },
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use tombolo_clusterset::Import;
    use tombolo_clusterset::model::snapshot::PolicyObject;
    use tombolo_test_support::fixtures::{self, key};
    use tombolo_wire::convert::{SnapshotBatch, address_bytes};

    use super::*;

    /// Services `shop/a` to `shop/d`. Each has a ClusterIP and some pods. `route` sends requests for `shop/a` to `shop/d`.
    fn any_snapshot() -> impl Strategy<Value = Snapshot> {
        let pods = prop::collection::btree_set(0..6u8, 0..6);
        let services = prop::collection::btree_map(0..4u8, pods, 0..4);
        (services, any::<bool>()).prop_map(|(services, has_route)| {
            let mut snapshot = fixtures::snapshot();
            snapshot.imports = Default::default();
            snapshot.exports = Default::default();
            let template = fixtures::snapshot().imports[&key("shop/checkout")]
                .as_ref()
                .clone();
            for (number, pods) in services {
                let service = service(&template, &snapshot, number, &pods);
                snapshot.services.insert(service.key.clone(), Arc::new(service));
            }
            if has_route {
                let route = serde_json::json!({
                    "kind": "HTTPRoute",
                    "apiVersion": "gateway.networking.k8s.io/v1",
                    "metadata": { "name": "a", "namespace": "shop" },
                    "spec": {
                        "parentRefs": [{ "kind": "Service", "group": "", "name": "a" }],
                        "rules": [{ "backendRefs": [{ "name": "d", "port": 80 }] }],
                    },
                });
                let object = PolicyObject {
                    created_ms: 1,
                    document: route.to_string(),
                };
                snapshot
                    .policies
                    .insert("HTTPRoute/shop/a".to_owned(), Arc::new(object));
            }
            snapshot
        })
    }

    fn service(template: &Import, snapshot: &Snapshot, number: u8, pods: &BTreeSet<u8>) -> Import {
        let mut service = template.clone();
        service.key = key(&format!("shop/{}", char::from(b'a' + number)));
        service.ips = vec![IpAddr::from([10, 96, 0, number])];
        service.clusters.retain(|cluster, _| *cluster == snapshot.cluster);
        let own = service.clusters.values_mut().next().unwrap();
        let pod = own.slices[0].endpoints[0].clone();
        let pods = pods.iter().map(|pod_number| {
            let mut pod = pod.clone();
            pod.address = IpAddr::from([10, 1, 0, *pod_number]);
            pod
        });
        own.slices[0].endpoints = pods.collect();
        service
    }

    proptest! {
        #[test]
        fn a_sidecar_has_exactly_the_services_that_it_needs(
            series in prop::collection::vec((any_snapshot(), prop::option::of(0..10u8)), 1..6),
        ) {
            let mut follower = Follower::new("shop".parse().unwrap());
            follower.ask(Some(request(IpAddr::from([10, 1, 0, 0])))).unwrap();
            let (mut view, mut read): (Option<Arc<View>>, Option<Arc<Snapshot>>) = (None, None);
            let mut batch = SnapshotBatch::new(fixtures::snapshot().cluster);
            for (number, (mut snapshot, need)) in series.into_iter().enumerate() {
                snapshot.version.local = number as u64;
                let newest = Arc::new(View::new(&snapshot, view.as_deref()));
                view = Some(Arc::clone(&newest));
                if let Some(need) = need {
                    // Numbers from 4 on are pods.
                    let address = [10, if need < 4 { 96 } else { 1 }, 0, need % 4];
                    follower.ask(Some(request(address.into()))).unwrap();
                }
                for event in follower.next(&newest) {
                    read = batch.take(&event, |invalid| panic!("{invalid}")).unwrap().or(read);
                }
                let read = read.as_ref().unwrap();
                prop_assert_eq!(&read.addresses, &newest.snapshot.addresses);
                let needed = |service: &Import| {
                    let own = service.clusters.values().flat_map(|own| &own.slices);
                    let mut pods = own.flat_map(|slice| &slice.endpoints).map(|pod| pod.address);
                    service.ips.iter().any(|ip| follower.addresses.contains(ip))
                        || pods.any(|pod| follower.addresses.contains(&pod))
                };
                let called: BTreeSet<&str> = snapshot.services.values().filter(|service| needed(service))
                    .map(|service| service.key.name.as_str()).collect();
                let leads_to_d = called.contains("a") && !snapshot.policies.is_empty();
                if called.contains("a") {
                    prop_assert_eq!(&read.policies, &snapshot.policies);
                } else {
                    prop_assert!(read.policies.is_empty());
                }
                let expected: BTreeMap<_, _> = snapshot.services.iter()
                    .filter(|(key, _)| called.contains(key.name.as_str()) || leads_to_d && key.name.as_str() == "d")
                    .map(|(key, service)| (key.clone(), Arc::clone(service))).collect();
                let read: BTreeMap<_, _> = read.services.iter()
                    .map(|(key, service)| (key.clone(), Arc::clone(service))).collect();
                prop_assert_eq!(read, expected);
            }
        }
    }

    #[test]
    fn a_sidecar_has_the_policies_of_its_namespace_its_services_and_the_whole_mesh() {
        let mut snapshot = fixtures::snapshot();
        let mut follower = Follower::new("shop".parse().unwrap());
        let called = snapshot.imports[&key("shop/checkout")].ips[0];
        follower.ask(Some(request(called))).unwrap();
        let mut view = None;
        let mut batch = SnapshotBatch::new(snapshot.cluster.clone());
        let rule = |host: &str| serde_json::json!({ "host": host });
        let deny_all = serde_json::json!({});
        let entry = serde_json::json!({ "hosts": ["github.com"], "ports": [{ "number": 80, "name": "http", "protocol": "HTTP" }], "resolution": "DNS" });
        // Each object, and whether the sidecar has it afterwards.
        for (name, spec, is_sent) in [
            ("DestinationRule/shop/moving", rule("checkout"), true),
            ("DestinationRule/shop/moving", rule("other"), false),
            ("DestinationRule/shop/moving", rule("*.local"), true),
            ("DestinationRule/shop/moving", rule("checkout"), true),
            ("DestinationRule/shop/moving", rule("*.local"), true),
            ("DestinationRule/shop/moving", rule("other"), false),
            ("ServiceEntry/pay/github", entry, true),
            ("DestinationRule/pay/github", rule("github.com"), true),
            ("AuthorizationPolicy/shop/deny", deny_all.clone(), true),
            ("AuthorizationPolicy/pay/deny", deny_all.clone(), false),
            ("AuthorizationPolicy/istio-system/deny", deny_all, true),
            (
                "PeerAuthentication/pay/plain",
                serde_json::json!({ "mtls": { "mode": "DISABLE" } }),
                true,
            ),
        ] {
            let [kind, namespace, own] = name.split('/').collect::<Vec<_>>()[..] else {
                panic!("{name}");
            };
            let group = if kind.contains("Auth") {
                "security"
            } else {
                "networking"
            };
            let document = serde_json::json!({
                "apiVersion": format!("{group}.istio.io/v1"),
                "kind": kind,
                "metadata": { "name": own, "namespace": namespace },
                "spec": spec,
            });
            let object = Arc::new(PolicyObject {
                created_ms: 1,
                document: document.to_string(),
            });
            snapshot.policies.insert(name.to_owned(), Arc::clone(&object));
            snapshot.version.local += 1;
            let newest = Arc::new(View::new(&snapshot, view.as_deref()));
            follower.has_asked = true;
            let events = follower.next(view.insert(newest));
            let read = events
                .iter()
                .filter_map(|event| batch.take(event, |invalid| panic!("{invalid}")).unwrap());
            let read = read.last().unwrap();
            assert_eq!(read.policies.get(name), is_sent.then_some(&object), "{document}");
        }
    }

    fn request(address: IpAddr) -> v1::NeedRequest {
        v1::NeedRequest {
            protocol_version: tombolo_wire::version::PROTOCOL_VERSION,
            addresses: vec![address_bytes(address)],
            services: Vec::new(),
        }
    }

    #[test]
    fn nothing_is_sent_when_nothing_is_new_for_the_sidecar() {
        let mut snapshot = fixtures::snapshot();
        let first = Arc::new(View::new(&snapshot, None));
        let mut follower = Follower::new("shop".parse().unwrap());
        follower.ask(Some(request([10, 1, 0, 0].into()))).unwrap();
        assert!(!follower.next(&first).is_empty());
        snapshot.version.local += 1;
        let second = Arc::new(View::new(&snapshot, Some(&first)));
        assert!(follower.next(&second).is_empty());
        follower.ask(Some(request([10, 1, 0, 1].into()))).unwrap();
        let answer = follower.next(&second);
        let Some(Event::Commit(meta)) = answer.back().and_then(|event| event.event.as_ref()) else {
            panic!("each request gets an answer: {answer:?}");
        };
        assert_eq!(meta.needs, 2);
        let many = v1::NeedRequest {
            addresses: vec![address_bytes([10, 1, 0, 2].into()); NEEDS_MAX],
            ..request([10, 1, 0, 2].into())
        };
        assert_eq!(
            follower.ask(Some(many)).unwrap_err().code(),
            tonic::Code::ResourceExhausted
        );
    }
}
