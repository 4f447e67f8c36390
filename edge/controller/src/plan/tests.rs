use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::*;
use crate::config::Config;
use crate::kinds::{self, DEPLOYMENT, Kind, ROUTES, SERVICE};
use crate::objects::{Change, Object};

/// A cluster that stores every write.
struct Cluster {
    stored: BTreeMap<Id, Value>,
    template: Template,
    applied: Applied,
}

impl Cluster {
    fn new() -> Self {
        let config = json!({
            "cluster": "east", "namespace": "system", "listen": "0.0.0.0:1", "admin": "0.0.0.0:2",
            "image": "tombolo", "image_pull_policy": "Never", "image_pull_secrets": [], "istio_kinds": true,
        });
        let config: Config = serde_json::from_value(config).unwrap();
        let certificate = String::new();
        let mut cluster = Self {
            stored: BTreeMap::new(),
            applied: Applied::new(),
            template: Template { config, certificate },
        };
        cluster.put(
            kinds::CONFIG_MAP,
            "system/tombolo-sidecars",
            "{data: {settings.json: '{}'}}",
        );
        cluster
    }

    fn put(&mut self, kind: &'static Kind, name: &str, fields: &str) {
        let (namespace, name) = name.split_once('/').unwrap();
        let mut value: Value = serde_saphyr::from_str(fields).unwrap();
        value["metadata"] =
            json!({ "namespace": namespace, "name": name, "uid": name, "resourceVersion": fields });
        if namespace.is_empty() {
            value["metadata"]["namespace"] = Value::Null;
        }
        self.stored.insert(Id::new(kind, namespace, name), value);
    }

    fn gateway(&mut self, rest: &str) {
        let listeners = "{name: web, protocol: HTTP, port: 80}, {name: admin, protocol: TCP, port: 7448}";
        let spec = format!("{{spec: {{gatewayClassName: tombolo, listeners: [{listeners}], {rest}}}}}");
        self.put(GATEWAY, "shop/door", &spec);
    }

    fn built(&self) -> (Objects, Built) {
        let mut objects = Objects::default();
        for kind in kinds::watched(true) {
            let of_kind = self.stored.iter().filter(|(id, _)| id.kind == kind);
            let all = of_kind
                .map(|(_, value)| Object::read(kind, value.clone()))
                .collect();
            objects.apply(Change::Listed(kind, Some("v1"), all), &BTreeSet::new());
        }
        let mut builder = tombolo_edge_rules::Builder::default();
        let wanted = Built::new(&objects, &self.template.config, &mut builder).wanted;
        for (name, version) in objects.outdated(&wanted) {
            let value = self.stored.get(&Id::fetched(&name)).cloned();
            objects.set_content(
                name.clone(),
                version,
                tombolo_edge_rules::Document::read("v1", name.kind, || value),
            );
        }
        let built = Built::new(&objects, &self.template.config, &mut builder);
        (objects, built)
    }

    /// Writes until nothing is left to write.
    fn settle(&mut self) {
        for second in 0..5 {
            let (objects, built) = self.built();
            let now = jiff::Timestamp::from_second(second).unwrap();
            let writes = Plan::new(
                &built,
                &objects,
                &self.template,
                &self.applied,
                &Failures::new(),
                now,
            )
            .writes;
            if writes.is_empty() {
                return;
            }
            for write in writes {
                match write {
                    Write::Class(name) => self.put(
                        CLASS,
                        &format!("/{name}"),
                        "{spec: {controllerName: tombolo.io/edge}}",
                    ),
                    Write::Apply(_, all) => {
                        for DesiredObject { id, value } in all {
                            self.applied
                                .insert(id.clone(), Arc::new((value.clone(), String::new())));
                            self.stored.insert(id, value);
                        }
                    }
                    Write::Delete(id, _) => drop(self.stored.remove(&id)),
                    Write::Status(status) => {
                        self.stored.get_mut(&status.id).unwrap()["status"] = status.fields
                    }
                }
            }
        }
        panic!("the writes do not end");
    }

    fn get(&self, kind: &'static Kind, name: &str) -> Option<&Value> {
        let (namespace, name) = name.split_once('/').unwrap();
        self.stored.get(&Id::new(kind, namespace, name))
    }
}

#[test]
fn the_pods_of_a_gateway_have_the_priority_of_the_installation() {
    for class in [Some("tombolo"), None] {
        let mut cluster = Cluster::new();
        cluster.template.config.priority_class = class.map(str::to_owned);
        cluster.gateway("");
        cluster.settle();

        let pod = &cluster.get(DEPLOYMENT, "shop/door-tombolo").unwrap()["spec"]["template"]["spec"];
        assert_eq!(pod.get("priorityClassName"), class.map(Value::from).as_ref());
    }
}

#[test]
fn an_egress_gateway_gets_the_service_that_sidecars_look_for_and_no_balancer() {
    let mut cluster = Cluster::new();
    let spec =
        "{spec: {gatewayClassName: tombolo-egress, listeners: [{name: mesh, protocol: TCP, port: 15008}]}}";
    cluster.put(GATEWAY, "infra/exit", spec);
    cluster.settle();
    let service = cluster.get(SERVICE, "infra/exit-tombolo-egress").unwrap();
    assert_eq!(service["spec"]["type"], "ClusterIP");
}

#[test]
fn the_pods_of_a_gateway_have_no_way_to_the_api_server_and_their_number_is_left_to_autoscalers() {
    let mut cluster = Cluster::new();
    cluster.gateway("");
    cluster.settle();
    let spec = &cluster.get(DEPLOYMENT, "shop/door-tombolo").unwrap()["spec"];
    assert_eq!(spec.get("replicas"), None);
    let pod = &spec["template"]["spec"];
    assert_eq!(pod["automountServiceAccountToken"], false);
    let sources = pod["volumes"][0]["projected"]["sources"].as_array().unwrap();
    let audiences = sources.iter().filter_map(|one| one.get("serviceAccountToken"));
    let audiences: Vec<&Value> = audiences.map(|token| &token["audience"]).collect();
    assert_eq!(audiences, ["mesh.tombolo.io", "edge.tombolo.io"]);
    let ports = &cluster.get(SERVICE, "shop/door-tombolo").unwrap()["spec"]["ports"];
    assert_eq!(
        *ports,
        json!([{ "name": "tcp-80", "protocol": "TCP", "port": 80, "targetPort": 80 }])
    );
}

#[test]
fn rollouts_can_wait_for_a_slow_load_balancer() {
    let times = |cluster: &Cluster| {
        let spec = &cluster.get(kinds::DEPLOYMENT, "shop/door-tombolo").unwrap()["spec"];
        [
            "/minReadySeconds",
            "/template/spec/containers/0/lifecycle/preStop/sleep/seconds",
            "/template/spec/terminationGracePeriodSeconds",
        ]
        .map(|pointer| spec.pointer(pointer).and_then(serde_json::Value::as_u64))
    };
    let mut cluster = Cluster::new();
    cluster.gateway("");
    cluster.settle();
    assert_eq!(times(&cluster), [None, Some(15), Some(45)]);

    cluster.put(
        kinds::CONFIG_MAP,
        "shop/settings",
        "{data: {parameters: '{stopDelaySeconds: 120, minReadySeconds: \"180\", tolerations: null}'}}",
    );
    cluster.gateway("infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: settings}}");
    cluster.settle();
    assert_eq!(times(&cluster), [Some(180), Some(120), Some(150)]);
}

#[test]
fn a_mistake_in_the_parameters_keeps_the_address_but_another_class_ends_the_pods() {
    let mut cluster = Cluster::new();
    cluster.gateway("");
    cluster.settle();
    cluster.put(
        kinds::CONFIG_MAP,
        "shop/settings",
        "{data: {parameters: 'replica: 3'}}",
    );
    cluster.gateway("infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: settings}}");
    cluster.settle();
    let accepted = &cluster.get(GATEWAY, "shop/door").unwrap()["status"]["conditions"][0];
    assert!(
        accepted["message"]
            .as_str()
            .unwrap()
            .contains("unknown field `replica`"),
        "{accepted}"
    );
    assert!(cluster.get(SERVICE, "shop/door-tombolo").is_some());

    cluster.put(GATEWAY, "shop/door", "{spec: {gatewayClassName: other}}");
    cluster.settle();
    assert!(!cluster.stored.keys().any(|id| id.name == "door-tombolo"));
}

#[test]
fn an_address_has_the_routability_that_it_asks_for() {
    let table = [
        ("{type: IPAddress}", Some("LoadBalancer")),
        ("{routability: Cluster}", Some("ClusterIP")),
        ("{routability: Cluster}, {type: IPAddress}", None),
        ("{routability: example.com/Campus}", None),
    ];

    for (addresses, expected) in table {
        let mut cluster = Cluster::new();
        cluster.gateway(&format!("addresses: [{addresses}]"));
        cluster.settle();

        let service = cluster.get(SERVICE, "shop/door-tombolo");
        let accepted = &cluster.get(GATEWAY, "shop/door").unwrap()["status"]["conditions"][0];
        assert_eq!(
            service.and_then(|one| one["spec"]["type"].as_str()),
            expected,
            "{addresses}"
        );
        assert_eq!(
            accepted["reason"] == "UnsupportedAddress",
            expected.is_none(),
            "{accepted}"
        );
    }
}

#[test]
fn pods_get_only_the_secrets_that_their_gateway_may_use() {
    let mut cluster = Cluster::new();
    for name in ["shop/own", "shop/unnamed", "bank/granted", "bank/private"] {
        cluster.put(kinds::SECRET, name, "{data: {tls.crt: '', password: c2VjcmV0}}");
    }
    let from = "[{group: gateway.networking.k8s.io, kind: Gateway, namespace: shop}]";
    let grant = format!("{{spec: {{from: {from}, to: [{{group: '', kind: Secret, name: granted}}]}}}}");
    cluster.put(kinds::GRANT, "bank/grant", &grant);
    let named = "[{name: own}, {namespace: bank, name: granted}, {namespace: bank, name: private}]";
    let listener = format!("{{name: tls, protocol: HTTPS, port: 443, tls: {{certificateRefs: {named}}}}}");
    cluster.put(
        GATEWAY,
        "shop/door",
        &format!("{{spec: {{gatewayClassName: tombolo, listeners: [{listener}]}}}}"),
    );
    assert!(
        cluster.built().1.feeds.is_empty(),
        "the account is not the controller's yet"
    );
    cluster.settle();
    let feeds = cluster.built().1.feeds;
    let documents = &feeds[&("shop".to_owned(), "door-tombolo".to_owned())].documents;
    let secrets: Vec<_> = documents.iter().filter(|one| one.kind == "Secret").collect();
    assert_eq!(format!("{secrets:?}"), "[Secret/bank/granted, Secret/shop/own]");
    assert!(!json!(documents).to_string().contains("password"));
}

#[test]
fn a_route_keeps_the_entries_of_other_controllers_and_loses_its_own_with_its_parent() {
    let mut cluster = Cluster::new();
    cluster.gateway("");
    let route = "{spec: {parentRefs: [{name: door}], rules: [{backendRefs: [{name: web, port: 80}]}]}, \
                 status: {parents: [{controllerName: other, parentRef: {name: door}}]}}";
    cluster.put(ROUTES[0], "shop/route", route);
    cluster.settle();
    let parents =
        |cluster: &Cluster| cluster.get(ROUTES[0], "shop/route").unwrap()["status"]["parents"].clone();
    assert_eq!(parents(&cluster)[1]["conditions"][1]["reason"], "BackendNotFound");
    cluster.stored.retain(|id, _| id.kind != GATEWAY);
    cluster.settle();
    assert_eq!(
        parents(&cluster),
        json!([{ "controllerName": "other", "parentRef": { "name": "door" } }])
    );
}

#[test]
fn a_backend_without_its_port_is_not_resolved() {
    let service = "{backendRefs: [{name: web, port: PORT}]}";
    let import =
        "{backendRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: web, port: PORT}]}";
    let mirror = "{backendRefs: [{name: web, port: 80}], \
                  filters: [{type: RequestMirror, requestMirror: {backendRef: {name: web, port: PORT}}}]}";

    let of_service = |port| format!("the Service shop/web has no port {port} (it has 80, 53/UDP)");
    let of_import = "the ServiceImport shop/web has no port 80 (it has 81)".to_owned();
    let table = [
        ("HTTPRoute", service, "80", "81", of_service("81")),
        ("HTTPRoute", mirror, "80", "81", of_service("81")),
        ("HTTPRoute", import, "81", "80", of_import),
        ("GRPCRoute", service, "80", "81", of_service("81")),
        ("TLSRoute", service, "80", "81", of_service("81")),
        ("TCPRoute", service, "80", "53", of_service("53")),
        ("UDPRoute", service, "53", "80", of_service("80/UDP")),
    ];

    let mut cluster = Cluster::new();
    cluster.gateway("");
    cluster.put(
        SERVICE,
        "shop/web",
        "{spec: {ports: [{port: 80}, {port: 53, protocol: UDP}]}}",
    );
    cluster.put(
        kinds::IMPORT,
        "shop/web",
        "{spec: {ports: [{port: 81, protocol: TCP}]}}",
    );

    for (kind, rule, right, wrong, message) in table {
        let kind = ROUTES.into_iter().find(|route| route.name == kind).unwrap();
        let mut resolved = |port| {
            let rule = rule.replace("PORT", port);
            let route = format!("{{spec: {{parentRefs: [{{name: door}}], rules: [{rule}]}}}}");
            cluster.put(kind, "shop/route", &route);
            cluster.settle();

            cluster.get(kind, "shop/route").unwrap()["status"]["parents"][0]["conditions"][1].clone()
        };

        assert_eq!(resolved(right)["status"], "True", "{kind:?} {rule}");

        let condition = resolved(wrong);
        assert_eq!(
            [&condition["status"], &condition["reason"], &condition["message"]],
            ["False", "BackendNotFound", &message],
            "{kind:?} {rule}"
        );
    }
}

#[test]
fn a_plan_after_a_change_equals_a_first_plan() {
    let mut cluster = Cluster::new();
    cluster.gateway("");
    let route = "{spec: {parentRefs: [{name: door}], rules: [{backendRefs: [{name: web, port: 80}]}]}}";
    cluster.put(ROUTES[0], "shop/route", route);
    cluster.put(SERVICE, "shop/web", "{spec: {}}");
    cluster.settle();
    let writes = |objects: &Objects| {
        let built = Built::new(
            objects,
            &cluster.template.config,
            &mut tombolo_edge_rules::Builder::default(),
        );
        Plan::new(
            &built,
            objects,
            &cluster.template,
            &cluster.applied,
            &Failures::new(),
            jiff::Timestamp::UNIX_EPOCH,
        )
        .writes
    };
    let id = Id::new(ROUTES[0], "shop", "route");
    let mut without_status = cluster.stored[&id].clone();
    without_status["status"] = Value::Null;
    for (changed, object) in [
        (Id::new(SERVICE, "shop", "web"), None),
        (Id::new(GATEWAY, "shop", "door"), None),
        (id.clone(), Some(Object::read(id.kind, without_status).1)),
    ] {
        let mut both = [cluster.built().0, cluster.built().0];
        assert_eq!(writes(&both[0]), []);
        for objects in &mut both {
            let change = Change::Changed(changed.clone(), object.clone().map(Box::new));
            objects.apply(change, &BTreeSet::new());
        }
        let [later, first] = both.each_ref().map(writes);
        assert_eq!(later, first, "{changed}");
        assert!(
            later
                .iter()
                .any(|one| matches!(one, Write::Status(status) if status.id == id))
        );
        assert_eq!(
            writes(&both[0]),
            later,
            "a write is planned until it has succeeded"
        );
    }
}

#[test]
fn a_gateway_that_is_created_again_waits_for_pods_of_its_own() {
    let mut cluster = Cluster::new();
    let is_programmed_with_a_pod = |cluster: &mut Cluster| {
        cluster.settle();
        for (kind, status) in [
            (
                SERVICE,
                json!({ "loadBalancer": { "ingress": [{ "ip": "192.0.2.1" }] } }),
            ),
            (DEPLOYMENT, json!({ "availableReplicas": 1 })),
        ] {
            cluster
                .stored
                .get_mut(&Id::new(kind, "shop", "door-tombolo"))
                .unwrap()["status"] = status;
        }
        cluster.settle();
        cluster.get(GATEWAY, "shop/door").unwrap()["status"]["conditions"][1]["status"] == "True"
    };
    cluster.gateway("");
    assert!(is_programmed_with_a_pod(&mut cluster));

    cluster.gateway("");
    cluster.stored.get_mut(&Id::new(GATEWAY, "shop", "door")).unwrap()["metadata"]["uid"] = "second".into();
    assert!(!is_programmed_with_a_pod(&mut cluster));

    // Kubernetes removes the objects of the first one.
    cluster
        .stored
        .retain(|_, one| one["metadata"]["ownerReferences"][0]["uid"] != "door");
    assert_eq!(cluster.get(DEPLOYMENT, "shop/door-tombolo"), None);
    assert!(is_programmed_with_a_pod(&mut cluster));
}

#[test]
fn an_edit_of_the_service_is_undone() {
    let mut cluster = Cluster::new();
    cluster.gateway("");
    cluster.settle();
    let before = cluster.get(SERVICE, "shop/door-tombolo").cloned();
    let service = cluster
        .stored
        .get_mut(&Id::new(SERVICE, "shop", "door-tombolo"))
        .unwrap();
    service["spec"]["selector"] = json!({ "app": "other" });
    service["metadata"]["resourceVersion"] = "2".into();
    cluster.settle();
    assert_eq!(cluster.get(SERVICE, "shop/door-tombolo").cloned(), before);
}

#[test]
fn a_further_selector_gets_pods_only_once_the_user_names_it() {
    let gateway = |label: &str| {
        format!(
            "{{spec: {{selector: {{istio: {label}}}, servers: [{{port: {{number: 80, protocol: HTTP}}, hosts: [{label}.test]}}]}}}}"
        )
    };
    let name = |cluster: &mut Cluster, entry: &str| {
        let data = json!({ "data": { "office.inner": entry } });
        cluster.put(
            kinds::CONFIG_MAP,
            "istio-system/tombolo-gateways",
            &data.to_string(),
        );
        cluster.settle();
    };
    let services = |cluster: &Cluster| cluster.stored.keys().filter(|id| id.kind == SERVICE).count();

    let mut cluster = Cluster::new();
    cluster.put(ISTIO_GATEWAY, "shop/public", &gateway("ingressgateway"));
    cluster.put(ISTIO_GATEWAY, "shop/staff", &gateway("internal"));
    cluster.settle();
    assert_eq!(services(&cluster), 1);
    let advice = cluster.built().1.unserved.remove(0).warnings.remove(0);
    assert!(
        advice.contains(r#"`istio-internal: 'labels: {"istio":"internal"}'`"#),
        "{advice}"
    );

    name(
        &mut cluster,
        "{labels: {istio: internal}, parameters: {service: {type: ClusterIP}}}",
    );
    assert_eq!(
        cluster.get(SERVICE, "inner/office").unwrap()["spec"]["type"],
        "ClusterIP"
    );
    let pod = &cluster.get(DEPLOYMENT, "inner/office").unwrap()["spec"]["template"];
    assert_eq!(pod["metadata"]["labels"]["istio"], "internal");
    assert_eq!(pod["spec"]["serviceAccountName"], "office");

    // Each pod builds its own Gateway from its feed, and no other.
    let (_, built) = cluster.built();
    let hosts = built.feeds.values().map(|feed| {
        let all = tombolo_edge_rules::gateways(&feed.documents);
        let listeners = all
            .iter()
            .flat_map(|one| one.listeners.iter().map(move |listener| (one, listener)));
        listeners
            .map(|(one, listener)| format!("{} {}", one.name, listener.hostname))
            .collect::<String>()
    });
    assert_eq!(
        hosts.collect::<Vec<_>>(),
        [
            "inner/office internal.test",
            "istio-system/istio-ingressgateway ingressgateway.test"
        ]
    );

    // A mistake must neither cost the address nor make it public.
    for mistake in [
        "{labels: {istio: internal}, paramters: {}}",
        "{labels: {istio: internal}, parameters: {servce: {}}}",
    ] {
        name(&mut cluster, mistake);
        assert_eq!(
            cluster.get(SERVICE, "inner/office").unwrap()["spec"]["type"],
            "ClusterIP"
        );
        assert_eq!(services(&cluster), 2);
    }
}

const ISTIO_SPEC: &str = "{spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 80, protocol: HTTP}, hosts: [admin.test]}]}}";

/// Gives the usual ingress gateway these settings of its Service, and returns the type that it then has.
fn type_with(cluster: &mut Cluster, service: &str) -> Value {
    let data = json!({ "data": { "istio-ingressgateway": format!("parameters: {{service: {service}}}") } });
    cluster.put(
        kinds::CONFIG_MAP,
        "istio-system/tombolo-gateways",
        &data.to_string(),
    );
    cluster.settle();

    cluster.get(SERVICE, "istio-system/istio-ingressgateway").unwrap()["spec"]["type"].clone()
}

#[test]
fn a_gateway_for_istio_is_public_only_while_its_parameters_say_so() {
    let mut cluster = Cluster::new();
    cluster.put(ISTIO_GATEWAY, "shop/admin", ISTIO_SPEC);
    cluster.settle();
    let service = cluster.get(SERVICE, "istio-system/istio-ingressgateway").unwrap();
    assert_eq!(service["spec"]["type"], "ClusterIP");

    assert_eq!(
        type_with(&mut cluster, "{annotations: {internal: 'true'}}"),
        "ClusterIP"
    );
    assert_eq!(
        type_with(
            &mut cluster,
            "{type: LoadBalancer, annotations: {internal: 'true'}}"
        ),
        "LoadBalancer"
    );
    assert_eq!(type_with(&mut cluster, "{}"), "ClusterIP");
}

#[test]
fn a_gateway_for_istio_keeps_the_load_balancer_of_the_last_release() {
    let mut cluster = Cluster::new();
    cluster.put(ISTIO_GATEWAY, "shop/admin", ISTIO_SPEC);
    type_with(&mut cluster, "{type: LoadBalancer}");
    let id = Id::new(SERVICE, "istio-system", "istio-ingressgateway");
    cluster.stored.get_mut(&id).unwrap()["metadata"]["annotations"] = json!({});
    cluster.applied = Applied::new();

    assert_eq!(type_with(&mut cluster, "{}"), "LoadBalancer");
    assert_eq!(type_with(&mut cluster, "{annotations: {a: b}}"), "LoadBalancer");
    assert_eq!(type_with(&mut cluster, "{type: NodePort}"), "NodePort");
    assert_eq!(type_with(&mut cluster, "{}"), "ClusterIP");
}

#[test]
fn a_route_reaches_its_pods_together_with_its_policies() {
    let [access, traffic] = kinds::OWN_POLICIES;
    let feed = |cluster: &Cluster| {
        Arc::clone(&cluster.built().1.feeds[&("shop".to_owned(), "door-tombolo".to_owned())])
    };
    let mut cluster = Cluster::new();
    let listener = "{name: web, protocol: HTTP, port: 80, allowedRoutes: {namespaces: {from: All}}}";
    cluster.put(
        GATEWAY,
        "shop/door",
        &format!("{{spec: {{gatewayClassName: tombolo, listeners: [{listener}]}}}}"),
    );
    cluster.settle();

    let target = "targetRefs: [{kind: HTTPRoute, name: admin}]";
    let staff = format!("{{spec: {{{target}, rules: [{{addresses: [10.0.0.0/8]}}]}}}}");
    cluster.put(access, "bank/staff", &staff);
    cluster.put(access, "other/staff", &staff);
    cluster.put(access, "tombolo-system/wrong", "{spec: {rulez: []}}");
    cluster.put(
        traffic,
        "bank/limit",
        &format!("{{spec: {{{target}, rateLimits: [{{requests: 1}}]}}}}"),
    );
    cluster.put(
        traffic,
        "bank/of-pods",
        "{spec: {targetRefs: [{name: web}], rateLimits: [{requests: 1}]}}",
    );
    cluster.put(kinds::ISTIO_POLICIES[0], "shop/closed", "{spec: {}}");
    let before = feed(&cluster);
    let objects = cluster.built().0;

    let route = "{spec: {parentRefs: [{namespace: shop, name: door}], rules: [{backendRefs: [{name: web, port: 80}]}]}}";
    cluster.put(ROUTES[0], "bank/admin", route);
    let mut of_pod = tombolo_edge_rules::feed::Feed::default();
    for update in [before.since(&of_pod), feed(&cluster).since(&before)] {
        of_pod.apply(serde_json::from_value(json!(update)).unwrap());
    }

    assert_eq!(
        tombolo_edge_rules::gateways(&of_pod.routing())[0].listeners[0].routes,
        1
    );
    let policies = of_pod.policies().unwrap_or_default();
    let names: Vec<String> = policies.iter().map(|policy| policy.name.to_string()).collect();
    assert_eq!(
        names,
        [
            "AccessPolicy/bank/staff",
            "AccessPolicy/tombolo-system/wrong",
            "TrafficPolicy/bank/limit",
            "AuthorizationPolicy/shop/closed"
        ]
    );
    assert!(policies[1].problems.is_some());

    // The controller reads the policies of this namespace again, because their watch can lag.
    assert_eq!(
        cluster.built().0.namespaces_with_new_routes(&objects),
        ["bank".to_owned()].into()
    );
}
