use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};
use tombolo_clusterset::mesh::SIDECAR_LABEL;
use tombolo_clusterset::model::snapshot::GATEWAYS_MAX;
use tombolo_discovery::manifest::Change;
use tombolo_traffic::Kind;

use super::*;
use crate::api::ServiceExport;
use crate::fixtures::{Server, ip, key};

fn describe(change: &Change) -> String {
    match change {
        Change::Service(key, service) => format!("{}service {key}", sign(service.is_some())),
        Change::Slice(key, name, slice) => format!("{}slice {key} {name}", sign(slice.is_some())),
        Change::Export(key, export) => format!("{}export {key}", sign(export.is_some())),
        Change::Policy(name, policy) => format!("{}{name}", sign(policy.is_some())),
    }
}

fn sign(present: bool) -> &'static str {
    if present { "+" } else { "-" }
}

struct Test {
    server: Server,
}

impl Test {
    fn new() -> Self {
        let mut server = Server::new();
        let cache = &mut server.cache;
        let mut effects = Effects::default();
        cache.service_event(Event::Init, &mut effects);
        cache.service_event(Event::InitDone, &mut effects);
        cache.slice_event(Event::Init, &mut effects);
        cache.slice_event(Event::InitDone, &mut effects);
        cache.export_event(Event::Init, &mut effects);
        cache.export_event(Event::InitDone, &mut effects);
        cache.import_event(Event::Init, &mut effects);
        cache.import_event(Event::InitDone, &mut effects);
        Self { server }
    }

    fn apply<K: serde::de::DeserializeOwned>(
        &mut self,
        object: Value,
        handle: impl FnOnce(&mut Cache, Event<K>, &mut Effects),
    ) -> Vec<String> {
        let object = self.server.object(object);
        let mut effects = Effects::default();
        handle(&mut self.server.cache, Event::Apply(object), &mut effects);
        effects.changes.iter().map(describe).collect()
    }

    fn service(&mut self, name: &str) -> Vec<String> {
        let object =
            json!({"metadata": {"name": name, "namespace": "shop"}, "spec": {"ports": [{"port": 80}]}});
        self.apply(object, Cache::service_event)
    }

    fn slice(&mut self, name: &str, service: &str) -> Vec<String> {
        let object = json!({
            "metadata": {"name": name, "namespace": "shop", "labels": {"kubernetes.io/service-name": service}},
            "addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"]}],
        });
        self.apply(object, Cache::slice_event)
    }

    fn export(&mut self, name: &str) -> Vec<String> {
        self.apply(
            json!({"metadata": {"name": name, "namespace": "shop"}}),
            Cache::export_event,
        )
    }

    fn unexport(&mut self, name: &str) -> Vec<String> {
        let object = self
            .server
            .object(json!({"metadata": {"name": name, "namespace": "shop"}}));
        let mut effects = Effects::default();
        self.server
            .cache
            .export_event(Event::Delete(object), &mut effects);
        effects.changes.iter().map(describe).collect()
    }

    fn leaving(&mut self, leaving: bool) -> Vec<String> {
        let annotations = json!({"tombolo.io/leaving": leaving.to_string()});
        let object = json!({"metadata": {"name": "tombolo-system", "annotations": annotations}});
        self.apply(object, Cache::namespace_event)
    }
}

#[test]
fn only_exported_services_are_reported_to_the_agent() {
    let mut test = Test::new();
    test.service("web");
    test.slice("web-a", "web");
    test.export("web");
    test.server.cache.sync_remaining_kinds();
    let all = test.server.cache.initial_manifests().unwrap();
    assert_eq!(
        (all.services.len(), all.slices.len(), all.exports.len()),
        (1, 1, 1)
    );
    assert!(test.server.cache.initial_manifests().is_none(), "once");

    assert_eq!(test.service("other"), [] as [&str; 0]);
    assert_eq!(test.slice("other-a", "other"), [] as [&str; 0]);
    assert_eq!(
        test.export("other"),
        [
            "+service shop/other",
            "+slice shop/other other-a",
            "+export shop/other"
        ]
    );
    assert_eq!(test.slice("web-b", "web"), ["+slice shop/web web-b"]);
    assert_eq!(
        test.slice("web-b", "other"),
        ["-slice shop/web web-b", "+slice shop/other web-b"],
        "the slice moved to another Service"
    );
    assert_eq!(test.slice("web-b", "third"), ["-slice shop/other web-b"]);
    assert_eq!(
        test.unexport("other"),
        [
            "-export shop/other",
            "-service shop/other",
            "-slice shop/other other-a"
        ]
    );
    assert_eq!(test.slice("other-a", "other"), [] as [&str; 0]);
}

#[test]
fn leaving_cluster_withdraws_all_exports() {
    let mut test = Test::new();
    test.server.cache.sync_remaining_kinds();
    test.server.cache.initial_manifests().unwrap();
    test.service("web");
    test.export("web");
    assert_eq!(test.leaving(true), ["-export shop/web", "-service shop/web"]);
    assert_eq!(test.service("web"), [] as [&str; 0]);
    assert_eq!(test.export("more"), [] as [&str; 0]);
    assert_eq!(
        test.leaving(false),
        ["+export shop/more", "+service shop/web", "+export shop/web"]
    );
}

#[test]
fn nothing_is_reported_before_all_watches_are_synced() {
    let mut test = Test::new();
    assert_eq!(
        test.server.cache.unsynced_kinds(),
        [
            "namespaces",
            "nodes",
            "pods",
            "pod-labels",
            "servicecidrs",
            "clusterproperties",
            "configmaps",
            "sidecar-settings",
            "servicemonitors",
            "deployments",
            "statefulsets",
            "httproutes",
            "grpcroutes",
            "trafficpolicies",
            "accesspolicies",
            "telemetrypolicies"
        ]
    );
    assert!(test.server.cache.initial_manifests().is_none());
    assert_eq!(test.export("web"), [] as [&str; 0]);
}

#[test]
fn owned_objects_are_indexed_by_import() {
    let mut test = Test::new();
    let slice = json!({
        "metadata": {"name": "s", "namespace": "shop", "labels": {
            "endpointslice.kubernetes.io/managed-by": "agent.tombolo.io",
            "multicluster.kubernetes.io/service-name": "web", "multicluster.kubernetes.io/source-cluster": "east",
            "service.kubernetes.io/headless": "informational",
        }},
        "addressType": "IPv4", "endpoints": [],
    });
    test.apply(slice.clone(), Cache::slice_event);
    assert_eq!(test.server.cache.owned_objects(&key("shop/web")).slices.len(), 1);
    let mut broken = slice;
    broken["metadata"]["labels"]["multicluster.kubernetes.io/service-name"] = json!("not a name");
    test.apply(broken, Cache::slice_event);
    assert_eq!(test.server.cache.owned_objects(&key("shop/web")).slices.len(), 0);
    assert_eq!(
        test.server.cache.invalid_slices().count(),
        1,
        "the invalid slice must be deleted"
    );
}

fn node_event(cache: &mut Cache, event: Event<Node>, effects: &mut Effects) {
    cache.node_event(event, &[], effects);
}

#[test]
fn locality_comes_from_the_nodes() {
    let mut test = Test::new();
    let mut node = |name: &str, labels: Value| {
        let object = json!({"metadata": {"name": name, "labels": labels}});
        test.apply(object, node_event);
        test.server.cache.locality()
    };
    let labels =
        |zone: &str| json!({"topology.kubernetes.io/region": "eu", "topology.kubernetes.io/zone": zone});
    node("a", labels("eu-2"));
    let locality = node("b", labels("eu-2"));
    assert_eq!((locality.region.as_str(), locality.zone.as_str()), ("eu", "eu-2"));
    let locality = node("c", labels("eu-1"));
    assert_eq!(
        (locality.region.as_str(), locality.zone.as_str()),
        ("eu", ""),
        "nodes are in several zones"
    );
}

#[test]
fn gateway_addresses_come_from_pods_and_load_balancer() {
    let mut test = Test::new();
    let ready = |is: bool| {
        json!({"conditions": [{"type": "Ready", "status": if is { "True" } else { "False" }}],
        "addresses": [{"type": "InternalIP", "address": "192.168.0.1"}]})
    };
    test.apply(
        json!({"metadata": {"name": "n1"}, "status": ready(true)}),
        node_event,
    );
    test.apply(
        json!({"metadata": {"name": "n2"}, "status": ready(false)}),
        node_event,
    );
    let pod = |name: &str, node: &str, ip: &str, ready: bool| {
        json!({
            "metadata": {"name": name, "namespace": "tombolo-system"},
            "spec": {"nodeName": node, "containers": [{"name": "agent"}, {"name": "gateway"}]},
            "status": {"podIPs": [{"ip": ip}], "containerStatuses": [
                {"name": "gateway", "ready": ready, "image": "", "imageID": "", "restartCount": 0},
            ]},
        })
    };
    test.apply(pod("g1", "n1", "10.0.0.1", true), Cache::pod_event);
    test.apply(pod("g2", "n1", "10.0.0.2", false), Cache::pod_event);
    test.apply(pod("g3", "n2", "10.0.0.3", true), Cache::pod_event);
    test.apply(
        json!({"metadata": {"name": "job"}, "spec": {"containers": [{"name": "leave"}]}}),
        Cache::pod_event,
    );
    let serving: Vec<&str> = test.server.cache.serving_pods().map(|(name, _)| name).collect();
    assert_eq!(serving, ["g1"], "only ready pods on ready nodes");

    let load_balancer = |ingress: Value| {
        json!({
            "metadata": {"name": "tombolo-gateway", "namespace": "tombolo-system"},
            "spec": {"type": "LoadBalancer", "ports": [{"name": "tunnel-tcp", "port": 443, "nodePort": 30443}]},
            "status": {"loadBalancer": {"ingress": ingress}},
        })
    };
    let external = |test: &Test, resolved: &[&str]| {
        let resolved: Vec<IpAddr> = resolved.iter().map(|text| ip(text)).collect();
        let gateways = test.server.cache.gateways(7443, &resolved);
        assert_eq!(gateways.network, ["10.0.0.1:7443".parse().unwrap()]);
        gateways
            .external
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        external(&test, &[]),
        [] as [&str; 0],
        "there is no gateway Service"
    );
    test.apply(load_balancer(json!([{"ip": "20.0.0.1"}])), Cache::service_event);
    assert_eq!(external(&test, &[]), ["20.0.0.1:443"]);
    test.apply(
        load_balancer(json!([{"hostname": "lb.example"}])),
        Cache::service_event,
    );
    assert_eq!(test.server.cache.gateway_hostnames(), ["lb.example"]);
    assert_eq!(external(&test, &["20.0.0.7"]), ["20.0.0.7:443"]);
    let mut node_port = load_balancer(json!([]));
    node_port["spec"]["type"] = json!("NodePort");
    test.apply(node_port, Cache::service_event);
    assert_eq!(external(&test, &[]), ["192.168.0.1:30443"]);
    // The Service was deleted while the watch was disconnected.
    let mut effects = Effects::default();
    test.server.cache.service_event(Event::Init, &mut effects);
    test.server.cache.service_event(Event::InitDone, &mut effects);
    assert!(effects.gateways);
    assert_eq!(external(&test, &[]), [] as [&str; 0]);
}

#[test]
fn advertised_gateways_are_limited() {
    let mut test = Test::new();
    let node =
        json!({"metadata": {"name": "n1"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    test.apply(node, node_event);
    for at in 1..=9 {
        let pod = json!({
            "metadata": {"name": format!("g{at}"), "namespace": "tombolo-system"},
            "spec": {"nodeName": "n1", "containers": [{"name": "gateway"}]},
            "status": {"podIPs": [{"ip": format!("10.0.0.{at}")}, {"ip": format!("fd00::{at}")}], "containerStatuses": [
                {"name": "gateway", "ready": true, "image": "", "imageID": "", "restartCount": 0},
            ]},
        });
        test.apply(pod, Cache::pod_event);
    }
    let network = test.server.cache.gateways(7443, &[]).network;
    assert_eq!(network.len(), GATEWAYS_MAX);
    let first = network.iter().filter(|address| address.is_ipv4());
    assert_eq!(first.count(), 9, "every pod has at least one address");
}

#[test]
fn late_status_write_does_not_restore_a_deleted_export() {
    let mut test = Test::new();
    let mut effects = Effects::default();
    let manifest = json!({"metadata": {"name": "web", "namespace": "shop", "uid": "u-1"}});
    let seen: ServiceExport = test.server.object(manifest.clone());
    let with_status: ServiceExport = test.server.object(manifest.clone());
    let deleted: ServiceExport = test.server.object(manifest);
    let cache = &mut test.server.cache;
    cache.export_event(Event::Apply(seen), &mut effects);
    cache.export_event(Event::Apply(with_status.clone()), &mut effects);
    assert!(cache.cached_export(&key("shop/web")).is_some());
    cache.export_event(Event::Delete(deleted), &mut effects);
    // The response to the status write arrives after the deletion.
    cache.export_written(&with_status, &mut effects);
    assert!(cache.cached_export(&key("shop/web")).is_none());
}

impl Test {
    /// Applies a slice of `shop/web` whose endpoint is `pod`.
    fn slice_of_pod(&mut self, pod: &str) -> Vec<String> {
        let object = json!({
            "metadata": {"name": "web-a", "namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4",
            "endpoints": [{"addresses": ["10.0.0.1"], "targetRef": {"kind": "Pod", "namespace": "shop", "name": pod}}],
        });
        self.labels_after(object, Cache::slice_event)
    }

    fn pod(&mut self, name: &str, labels: &Value) -> Vec<String> {
        let object = json!({"metadata": {"name": name, "namespace": "shop", "labels": labels}});
        self.labels_after(object, Cache::pod_labels_event)
    }

    /// Applies `object`. Returns the labels of the endpoints in each reported slice.
    fn labels_after<K: serde::de::DeserializeOwned>(
        &mut self,
        object: Value,
        handle: impl FnOnce(&mut Cache, Event<K>, &mut Effects),
    ) -> Vec<String> {
        let object = self.server.object(object);
        let mut effects = Effects::default();
        handle(&mut self.server.cache, Event::Apply(object), &mut effects);
        labels(&effects.changes)
    }
}

/// The labels of the endpoints in each slice among `changes`.
fn labels(changes: &[Change]) -> Vec<String> {
    let slices = changes.iter().filter_map(|change| match change {
        Change::Slice(_, _, Some(slice)) => Some(&slice.slice.endpoints),
        _ => None,
    });
    let labels = slices.flatten().map(|endpoint| {
        let labels = endpoint.labels.iter();
        let labels: Vec<String> = labels.map(|(name, value)| format!("{name}={value}")).collect();
        labels.join(" ")
    });
    labels.collect()
}

#[test]
fn endpoints_have_the_labels_of_their_pods_that_policies_may_select_by() {
    let mut test = Test::new();
    test.server.cache.sync_remaining_kinds();
    test.server.cache.initial_manifests().unwrap();
    test.service("web");
    test.export("web");
    let labels =
        |version: &str| json!({"version": version, "track": "canary", "tombolo.io/sidecar": "0.2.0"});

    assert_eq!(test.slice_of_pod("web-1"), [""], "the pod is not known yet");
    assert_eq!(
        test.pod("web-1", &labels("1")),
        ["tombolo.io/sidecar=0.2.0 version=1"]
    );
    assert_eq!(
        test.pod("web-2", &labels("2")),
        [] as [&str; 0],
        "no slice has it"
    );
    assert_eq!(
        test.slice_of_pod("web-2"),
        ["tombolo.io/sidecar=0.2.0 version=2"],
        "the pod came first"
    );
    assert_eq!(test.pod("web-2", &json!({"version": "3"})), ["version=3"]);
    let other = json!({"version": "3", "pod-template-hash": "x"});
    assert_eq!(test.pod("web-2", &other), [] as [&str; 0], "nobody selects by it");

    // The export names another label.
    let export = json!({"metadata": {"name": "web", "namespace": "shop", "annotations": {"tombolo.io/subset-labels": "pod-template-hash"}}});
    assert_eq!(
        test.labels_after(export, Cache::export_event),
        ["pod-template-hash=x version=3"]
    );
}

#[test]
fn a_slice_with_only_addresses_has_the_labels_of_pods_that_other_slices_name() {
    let mut test = Test::new();
    test.server.cache.sync_remaining_kinds();
    test.server.cache.initial_manifests().unwrap();
    test.service("manual");
    test.export("manual");
    test.pod("web-1", &json!({"tombolo.io/sidecar": "0.3.0"}));
    assert_eq!(test.slice("manual-a", "manual"), ["+slice shop/manual manual-a"]);

    // Only `manual` is reported, so these are the labels of its endpoint.
    assert_eq!(test.slice_of_pod("web-1"), ["tombolo.io/sidecar=0.3.0"]);
    assert_eq!(test.pod("web-1", &json!({"version": "2"})), ["version=2"]);
    assert_eq!(
        test.slice_of_pod("web-2"),
        [""],
        "another pod has got the address"
    );
}

#[test]
fn endpoint_keeps_its_labels_until_its_slice_changes() {
    let mut test = Test::new();
    test.server.cache.sync_remaining_kinds();
    test.server.cache.initial_manifests().unwrap();
    test.service("web");
    test.export("web");
    test.pod("web-0", &json!({"version": "1"}));
    assert_eq!(test.slice_of_pod("web-0"), ["version=1"]);
    let pod = test
        .server
        .object(json!({"metadata": {"name": "web-0", "namespace": "shop"}}));
    let mut effects = Effects::default();
    test.server
        .cache
        .pod_labels_event(Event::Delete(pod), &mut effects);
    assert!(effects.changes.is_empty());
    // A StatefulSet creates a pod of the same name.
    assert_eq!(test.pod("web-0", &json!({"version": "2"})), ["version=2"]);
}

#[test]
fn all_services_are_reported_once_there_are_sidecars() {
    let mesh = json!({
        "metadata": {"name": "tombolo-mesh", "namespace": "tombolo-system"},
        "spec": {"clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"], "ports": [{"port": 7450}]},
    });
    let mut test = Test::new();
    test.server.cache.sync_remaining_kinds();
    test.server.cache.initial_manifests().unwrap();
    test.service("plain");
    test.slice("plain-a", "plain");
    test.service("web");
    test.export("web");
    let reported = test.apply(mesh.clone(), Cache::service_event);
    for change in [
        "+service shop/plain",
        "+slice shop/plain plain-a",
        "+service shop/web",
    ] {
        assert!(reported.iter().any(|reported| reported == change), "{reported:?}");
    }
    assert_eq!(test.slice("plain-b", "plain"), ["+slice shop/plain plain-b"]);
    assert_eq!(
        test.unexport("web"),
        ["-export shop/web"],
        "sidecars still need the Service"
    );
    assert_eq!(test.leaving(true), [] as [&str; 0]);
    assert_eq!(test.service("new"), ["+service shop/new"]);

    // A restarted agent reports the same.
    let mut test = Test::new();
    test.service("plain");
    test.slice("plain-a", "plain");
    test.apply(mesh, Cache::service_event);
    test.server.cache.sync_remaining_kinds();
    let all = test.server.cache.initial_manifests().unwrap();
    assert_eq!(
        (all.services.len(), all.slices.len(), all.exports.len()),
        (2, 1, 0)
    );
}

#[test]
fn policies_are_reported_one_by_one_and_their_labels_are_added_to_endpoints() {
    let mut test = Test::new();
    test.server.cache.sync_remaining_kinds();
    test.server.cache.initial_manifests().unwrap();
    test.service("web");
    test.export("web");
    test.pod("web-1", &json!({"track": "canary"}));
    assert_eq!(test.slice_of_pod("web-1"), [""]);
    let policy = |spec: Value| json!({"metadata": {"name": "tracks", "namespace": "shop"}, "spec": spec});
    let event = |cache: &mut Cache, event, effects: &mut Effects| {
        cache.policy_event(Kind::TrafficPolicy, event, effects);
    };

    let subsets = json!({"targetRefs": [{"name": "web"}], "subsets": [{"name": "canary", "labels": {"track": "canary"}}]});
    let object = test.server.object(policy(subsets.clone()));
    let mut effects = Effects::default();
    event(&mut test.server.cache, Event::Apply(object), &mut effects);
    let reported: Vec<String> = effects.changes.iter().map(describe).collect();
    assert_eq!(reported, ["+TrafficPolicy/shop/tracks", "+slice shop/web web-a"]);
    assert_eq!(labels(&effects.changes), ["track=canary"]);

    // Only its metadata changes.
    let mut labelled = policy(subsets);
    labelled["metadata"]["labels"] = json!({"team": "a"});
    assert_eq!(test.apply(labelled, event), [] as [&str; 0]);
    // It becomes invalid.
    assert_eq!(
        test.apply(policy(json!({"retry": {}})), event),
        ["-TrafficPolicy/shop/tracks", "+slice shop/web web-a"]
    );
    let object = test.server.object(policy(json!({"retrys": {}})));
    let mut effects = Effects::default();
    event(&mut test.server.cache, Event::Apply(object), &mut effects);
    let reason = effects.unusable[0].to_string();
    assert!(
        effects.changes.is_empty() && reason.contains("did you mean `retries`?"),
        "{reason}"
    );

    // Its definition disappears with all its objects.
    test.apply(policy(json!({"targetRefs": [{"name": "web"}]})), event);
    let mut effects = Effects::default();
    event(&mut test.server.cache, Event::Init, &mut effects);
    event(&mut test.server.cache, Event::InitDone, &mut effects);
    let reported: Vec<String> = effects.changes.iter().map(describe).collect();
    assert_eq!(reported, ["-TrafficPolicy/shop/tracks"]);
}

#[test]
fn access_policy_counts_the_pods_that_enforce_it() {
    let mut test = Test::new();
    test.server.cache.sync_remaining_kinds();
    test.server.cache.initial_manifests().unwrap();
    test.service("web");
    test.pod("web-1", &json!({SIDECAR_LABEL: "0.2.0"}));
    test.pod("cart-1", &json!({}));
    test.slice_of_pod("web-1");
    let count = |namespace: &str, spec: Value| {
        let yaml = json!({
            "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "AccessPolicy",
            "metadata": {"name": "closed", "namespace": namespace}, "spec": spec,
        });
        let (object, _) = tombolo_traffic_api::Object::read(Kind::AccessPolicy, yaml).unwrap();
        let pods = test.server.cache.enforcement(&object)?;
        Some((pods.with_sidecar, pods.selected))
    };
    assert_eq!(count("shop", json!({"rules": []})), Some((1, 2)));
    let web = json!({"targetRefs": [{"name": "web"}], "rules": []});
    assert_eq!(count("shop", web), Some((1, 1)));
    assert_eq!(count("bank", json!({"rules": []})), Some((0, 0)));
    assert_eq!(count("tombolo-system", json!({"mtls": "Strict"})), Some((1, 2)));
}

#[test]
fn policies_of_istio_are_an_option() {
    let kinds = |istio| policies::policy_kinds(istio).map(plural).collect::<Vec<_>>();
    assert_eq!(
        kinds(false),
        [
            "httproutes",
            "grpcroutes",
            "trafficpolicies",
            "accesspolicies",
            "telemetrypolicies"
        ]
    );
    assert_eq!(
        kinds(true)[5..],
        [
            "virtualservices",
            "destinationrules",
            "serviceentries",
            "sidecars",
            "peerauthentications",
            "authorizationpolicies",
            "requestauthentications",
            "telemetries"
        ]
    );
}
