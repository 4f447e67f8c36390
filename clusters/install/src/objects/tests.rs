use serde_json::{Value, json};
use tombolo_clusterset::Label;
use tombolo_clusterset::mesh::{GATEWAY_PORT, MESH_PORT, WEBHOOK_PORT};

use super::*;
use crate::certificate::WebhookCertificate;
use crate::options::{DEFAULT_NAMESPACE, EVICTABLE_VOLUMES, OptionError};
use crate::permissions::{AGENT, INSTALLER, MESH_INSTALLER, PRIORITY_CLASS, Scope};
use crate::values::Layers;

fn rendered(text: &str) -> Vec<Object> {
    objects(&options(text)).unwrap()
}

/// With the service mesh in Kubernetes before 1.36.
fn rendered_with_webhook() -> Vec<Object> {
    let certificate = WebhookCertificate::new(DEFAULT_NAMESPACE).unwrap();
    objects(&InstallOptions {
        webhook: Some(WebhookKey::Given(certificate)),
        ..options("mesh: {enabled: true}")
    })
    .unwrap()
}

fn options(text: &str) -> InstallOptions {
    try_options(text).unwrap()
}

fn try_options(text: &str) -> Result<InstallOptions, OptionError> {
    let layers = Layers::new(None)
        .unwrap()
        .over("least", "{cluster: east, image: 'registry.example/tombolo:1'}")
        .unwrap()
        .over("test", text)
        .unwrap();
    InstallOptions::new(Label::parse(DEFAULT_NAMESPACE).unwrap(), layers)
}

fn find<'a>(objects: &'a [Object], kind: &str, name: &str) -> &'a Value {
    let found = objects
        .iter()
        .find(|object| object.kind == kind && object.name == name);
    &found.unwrap_or_else(|| panic!("no {kind} {name}")).value
}

/// The value at `pointer` as text, or "absent".
fn text_at(value: &Value, pointer: &str) -> String {
    match value.pointer(pointer) {
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
        None => "absent".to_owned(),
    }
}

#[test]
fn objects_follow_their_dependencies() {
    let all = rendered("join: {token: '', brokers: []}");
    let kinds: Vec<&str> = all.iter().map(|object| object.kind.as_str()).collect();
    let others: Vec<&str> = kinds
        .iter()
        .copied()
        .filter(|kind| *kind != "CustomResourceDefinition")
        .collect();
    let expected = [
        "Namespace",
        "ServiceAccount",
        "ClusterRole",
        "ClusterRoleBinding",
        "Role",
        "RoleBinding",
        "ConfigMap",
        "Service",
        "Service",
        "Service",
        "NetworkPolicy",
        "PriorityClass",
        "PodDisruptionBudget",
        "Deployment",
    ];
    assert_eq!(others, expected);
    assert!(
        kinds
            .iter()
            .skip(1)
            .take(crds().len())
            .all(|kind| *kind == "CustomResourceDefinition")
    );
}

#[test]
fn optional_objects_can_be_disabled() {
    let table = [
        ("createNamespace: false", "Namespace"),
        ("networkPolicy: false", "NetworkPolicy"),
        (
            "gateway: {service: None}",
            "Service tombolo-system/tombolo-gateway",
        ),
        ("{}", "Secret"),
    ];
    for (text, absent) in table {
        let named = |object: &Object| object.kind == absent || object.to_string() == absent;
        assert!(!rendered(text).iter().any(named), "{text}");
    }
}

#[test]
fn options_are_applied_to_the_objects() {
    let table = [
        (
            "gateway: {service: NodePort, nodePort: 30443}",
            "Service",
            GATEWAY_SERVICE,
            "/spec/ports/0/nodePort",
            "30443",
        ),
        (
            "gateway: {service: NodePort}",
            "Service",
            GATEWAY_SERVICE,
            "/spec/ports/0/nodePort",
            "absent",
        ),
        (
            "gateway: {protocols: [TCP]}",
            "Service",
            GATEWAY_SERVICE,
            "/spec/ports/0/protocol",
            "TCP",
        ),
        (
            "gateway: {protocols: [TCP]}",
            "Service",
            GATEWAY_SERVICE,
            "/spec/ports/1",
            "absent",
        ),
        (
            "gateway: {sourceRanges: [192.0.2.0/24]}",
            "Service",
            GATEWAY_SERVICE,
            "/spec/loadBalancerSourceRanges/0",
            "192.0.2.0/24",
        ),
        (
            "gateway: {annotations: {a.example/b: 'true'}}",
            "Service",
            GATEWAY_SERVICE,
            "/metadata/annotations/a.example~1b",
            "true",
        ),
        (
            "ipFamilies: [IPv6, IPv4]",
            "Service",
            DNS_SERVICE,
            "/spec/ipFamilyPolicy",
            "PreferDualStack",
        ),
        (
            "ipFamilies: [IPv6, IPv4]",
            "Service",
            DNS_SERVICE,
            "/spec/ipFamilies/0",
            "IPv6",
        ),
        (
            "dns: {clusterIP: 10.96.0.53}",
            "Service",
            DNS_SERVICE,
            "/spec/clusterIP",
            "10.96.0.53",
        ),
        (
            "dns: {internal: {enabled: true, address: 10.1.0.9}}",
            "Service",
            "tombolo-dns-internal-udp",
            "/spec/loadBalancerIP",
            "10.1.0.9",
        ),
        (
            "dns: {internal: {enabled: true, address: 10.1.0.9}}",
            "Service",
            "tombolo-dns-internal-tcp",
            "/spec/ports/0/protocol",
            "TCP",
        ),
        (
            "imagePullSecrets: [mine]",
            "Deployment",
            NAME,
            "/spec/template/spec/imagePullSecrets/0/name",
            "mine",
        ),
        ("replicas: 3", "Deployment", NAME, "/spec/replicas", "3"),
        (
            "gateway: {workers: 12}",
            "Deployment",
            NAME,
            "/spec/template/spec/containers/1/env/5/value",
            "12",
        ),
        (
            "resources: {gateway: {cpu: '2'}}",
            "Deployment",
            NAME,
            "/spec/template/spec/containers/1/env/5/valueFrom/resourceFieldRef/resource",
            "requests.cpu",
        ),
        (
            "resources: {gateway: {cpuLimit: '2'}}",
            "Deployment",
            NAME,
            "/spec/template/spec/containers/1/env/5/valueFrom/resourceFieldRef/resource",
            "limits.cpu",
        ),
        (
            "minReadySeconds: 180",
            "Deployment",
            NAME,
            "/spec/minReadySeconds",
            "180",
        ),
        (
            "gateway: {stopDelaySeconds: 120}",
            "Deployment",
            NAME,
            "/spec/template/spec/containers/1/lifecycle/preStop/sleep/seconds",
            "120",
        ),
        (
            "gateway: {stopDelaySeconds: 120}",
            "Deployment",
            NAME,
            "/spec/template/spec/containers/0/lifecycle/preStop/exec/command/4",
            "148",
        ),
        (
            "gateway: {stopDelaySeconds: 120}",
            "Deployment",
            NAME,
            "/spec/template/spec/terminationGracePeriodSeconds",
            "173",
        ),
        (
            "nodeSelector: {a: b}",
            "Deployment",
            NAME,
            "/spec/template/spec/nodeSelector/a",
            "b",
        ),
        (
            "tolerations: [{key: a, operator: Exists}]",
            "Deployment",
            NAME,
            "/spec/template/spec/tolerations/0/key",
            "a",
        ),
        (
            "resources: {dns: {cpu: 1m, memory: 2Mi}}",
            "Deployment",
            NAME,
            "/spec/template/spec/containers/2/resources/requests/memory",
            "2Mi",
        ),
    ];
    for (text, kind, name, pointer, expected) in table {
        assert_eq!(
            text_at(find(&rendered(text), kind, name), pointer),
            expected,
            "{text}: {kind} {name} {pointer}"
        );
    }
}

#[test]
fn pods_have_a_priority_class_of_their_own_unless_another_is_named() {
    for (text, class, is_created) in [
        ("", "tombolo", true),
        ("priorityClassName: platform", "platform", false),
        ("priorityClassName: ''", "absent", false),
        ("priorityClassName:", "absent", false),
    ] {
        let all = rendered(&format!("mesh: {{enabled: true, edge: true}}\n{text}"));
        assert_eq!(
            all.iter().any(|object| object.kind == "PriorityClass"),
            is_created
        );

        let pod = |name| &find(&all, "Deployment", name)["spec"]["template"]["spec"];
        assert_eq!(text_at(pod(NAME), "/priorityClassName"), class);
        assert_eq!(text_at(pod(EDGE_CONTROLLER), "/priorityClassName"), class);

        let config = text_at(pod(EDGE_CONTROLLER), "/containers/0/env/1/value");
        assert_eq!(
            text_at(&toml::from_str(&config).unwrap(), "/priority_class"),
            class
        );
    }
}

#[test]
fn an_affinity_replaces_only_the_default_of_its_kind() {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

    for (kind, keeps_default) in [("podAffinity", true), ("podAntiAffinity", false)] {
        let all =
            rendered(&json!({ "affinity": { kind: { REQUIRED: [{ "topologyKey": "rack" }] } } }).to_string());
        let affinity = &find(&all, "Deployment", NAME)["spec"]["template"]["spec"]["affinity"];

        assert_eq!(affinity[kind][REQUIRED][0]["topologyKey"], "rack");
        assert_eq!(affinity.to_string().contains("hostname"), keeps_default);
    }
}

#[test]
fn invalid_pod_settings_are_named() {
    for (option, value) in [
        ("affinity", "{nodeAffinity: {required: {}}}"),
        ("priorityClassName", "Very High"),
        ("podLabels", "{app.kubernetes.io/name: mine}"),
        ("podAnnotations", "{tombolo.io/config-sha256: a}"),
    ] {
        let error = try_options(&format!("{option}: {value}")).unwrap_err();
        assert!(error.to_string().contains(option), "{error}");
    }
}

#[test]
fn no_volume_keeps_the_cluster_autoscaler_from_removing_a_node() {
    let all = rendered("mesh: {enabled: true}");
    let pod = &find(&all, "Deployment", NAME)["spec"]["template"];

    let volumes = pod["spec"]["volumes"].as_array().unwrap().iter();
    let local = volumes.filter(|volume| volume["emptyDir"].is_object());
    let names: Vec<String> = local.map(|volume| text_at(volume, "/name")).collect();
    assert_eq!(pod["metadata"]["annotations"][EVICTABLE_VOLUMES], names.join(","));
}

#[test]
fn number_of_pods_can_be_left_to_an_autoscaler() {
    let all = rendered("replicas: null");
    assert_eq!(find(&all, "Deployment", NAME)["spec"].get("replicas"), None);
}

/// The import ports are plain TCP and UDP: any client that reaches them acts as this cluster.
#[test]
fn import_ports_are_open_only_to_this_cluster_and_the_client_ranges() {
    let imports = |text: &str| {
        let policy = find(&rendered(text), "NetworkPolicy", NAME).clone();
        let rules = policy["spec"]["ingress"].as_array().unwrap().clone();
        let admits = |rule: &Value, port: u16| {
            let Some(ports) = rule["ports"].as_array() else {
                return true;
            };
            ports.iter().any(|text_at| {
                let first = text_at["port"].as_u64().unwrap();
                (first..=text_at["endPort"].as_u64().unwrap_or(first)).contains(&port.into())
            })
        };
        let admitting = rules.into_iter().filter(|rule| admits(rule, 10_000));
        admitting.map(|rule| rule["from"].clone()).collect::<Vec<_>>()
    };
    // This rule has no ports, so it also works where `endPort` is ignored (kubernetes#110868, cilium#28684).
    let pods = json!([{ "namespaceSelector": {} }]);
    assert_eq!(imports("{}"), [Value::Null, pods.clone()], "open to everyone");
    let named = json!([{ "namespaceSelector": {} }, { "ipBlock": { "cidr": "10.0.0.0/20" } }]);
    assert_eq!(imports("gateway: {clientRanges: [10.0.0.0/20]}"), [named, pods]);
}

#[test]
fn options_are_written_to_cluster_toml() {
    let table = [
        ("{}", "network = \"east\"\n"),
        ("network: flat", "network = \"flat\"\n"),
        ("{}", "listen = \"0.0.0.0:7443\"\n"),
        ("ipFamilies: [IPv6]", "listen = \"[::]:5353\"\n"),
        ("gateway: {service: None}", "outbound_only = true\n"),
        (
            "dns: {upstreams: ['172.20.0.10:53']}",
            "upstreams = [\"172.20.0.10:53\"]\n",
        ),
        ("gateway: {protocols: [TCP]}", "transport = \"h2\"\n"),
        ("gateway: {protocols: [UDP]}", "transport = \"quic\"\n"),
        (
            "gateway: {advertise: ['192.0.2.1:7443']}",
            "advertise = [\"192.0.2.1:7443\"]\n",
        ),
        ("localFirst: false", "local_first = false\n"),
        (
            "{networkPolicy: false, gateway: {clientRanges: [10.0.0.0/8]}}",
            "client_ranges = [\"10.0.0.0/8\"]\n",
        ),
        ("nodeNotices: [a/b]", "node_notices = [\"a/b\"]\n"),
        ("dns: {hook: false}", "check_dns = false\n"),
        ("mesh: {enabled: true, istioKinds: true}", "istio_kinds = true\n"),
        ("brokers: ['192.0.2.1:7400']", "brokers = [\"192.0.2.1:7400\"]\n"),
        (
            "deniedNamespaces: [a]",
            "denied_namespaces = [\"a\", \"tombolo-system\"]\n",
        ),
        ("{region: r, zone: z}", "region = \"r\"\nzone = \"z\"\n"),
    ];
    for (text, expected) in table {
        let toml = text_at(find(&rendered(text), "ConfigMap", NAME), "/data/cluster.toml");
        assert!(toml.contains(expected), "{text}: {toml}");
    }
}

#[test]
fn changed_configuration_changes_the_pod_template() {
    let digest = |text: &str| {
        let pointer = "/spec/template/metadata/annotations/tombolo.io~1config-sha256";
        text_at(find(&rendered(text), "Deployment", NAME), pointer)
    };
    assert_eq!(digest("{}"), digest("{}"));
    assert_ne!(digest("{}"), digest("localFirst: false"));
    assert_eq!(digest("{}").len(), 64);
}

/// The requirements of the Pod Security Standards profile `restricted` that apply to these pods.
#[test]
fn pods_comply_with_the_restricted_profile() {
    let all = rendered("{}");
    let pod = &find(&all, "Deployment", NAME)["spec"]["template"]["spec"];
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    assert_eq!(pod["securityContext"]["seccompProfile"]["type"], "RuntimeDefault");
    assert_eq!(pod["automountServiceAccountToken"], false);
    for forbidden in ["hostNetwork", "hostPID", "hostIPC"] {
        assert!(pod.get(forbidden).is_none(), "{forbidden}");
    }
    let containers = pod["containers"].as_array().unwrap();
    assert_eq!(containers.len(), 3);
    for container in containers {
        let security = &container["securityContext"];
        assert_eq!(security["allowPrivilegeEscalation"], false, "{container}");
        assert_eq!(security["readOnlyRootFilesystem"], true, "{container}");
        assert_eq!(security["capabilities"]["drop"][0], "ALL", "{container}");
        assert!(security["capabilities"].get("add").is_none(), "{container}");
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            assert!(container[probe]["httpGet"]["port"].is_number(), "{container}");
        }
    }
    let mounts_token = |container: &&Value| {
        let mounts = container["volumeMounts"].as_array().unwrap();
        mounts.iter().any(|mount| mount["name"] == "token")
    };
    let with_token: Vec<&Value> = containers.iter().filter(mounts_token).collect();
    assert_eq!(with_token.len(), 1);
    assert_eq!(with_token[0]["name"], "agent");
    for volume in pod["volumes"].as_array().unwrap() {
        let kind = volume
            .as_object()
            .unwrap()
            .keys()
            .find(|key| *key != "name")
            .unwrap();
        assert!(
            ["configMap", "emptyDir", "projected"].contains(&kind.as_str()),
            "{volume}"
        );
    }
}

/// Strangers connect to all containers but the agent. These must not reach its key, its token or its sockets for other roles.
#[test]
fn only_the_agent_has_the_signing_key_and_the_token() {
    let volumes = |all: &[Object], name: &str| {
        let containers = &find(all, "Deployment", NAME)["spec"]["template"]["spec"]["containers"];
        let mut containers = containers.as_array().unwrap().iter();
        let container = containers.find(|container| container["name"] == name).unwrap();
        let mounts = container["volumeMounts"].as_array().unwrap().iter();
        mounts
            .map(|mount| text_at(mount, "/name"))
            .collect::<Vec<String>>()
    };
    let policy = rendered("mesh: {enabled: true}");
    let webhook = rendered_with_webhook();
    assert_eq!(volumes(&policy, "mesh"), ["config", "links", "mesh"]);
    assert_eq!(volumes(&webhook, "mesh"), ["config", "links", "mesh", "webhook"]);
    for all in [policy, webhook] {
        assert_eq!(
            volumes(&all, "agent"),
            [
                "config",
                "data",
                "tmp",
                "token",
                "gateway-socket",
                "dns-socket",
                "links",
                "mesh"
            ]
        );
        assert_eq!(
            volumes(&all, "gateway"),
            ["config", "gateway-data", "gateway-socket", "links"]
        );
        assert_eq!(
            volumes(&all, "dns"),
            ["config", "dns-data", "dns-socket", "links"]
        );
    }
}

/// Port names and selectors of Services must match the pods.
#[test]
fn services_match_the_ports_and_labels_of_the_pods() {
    check_services(&rendered(
        "{dns: {internal: {enabled: true, address: 10.1.0.9}}, mesh: {enabled: true}}",
    ));
    check_services(&rendered_with_webhook());
}

fn check_services(all: &[Object]) {
    let template = &find(all, "Deployment", NAME)["spec"]["template"];
    let labels = template["metadata"]["labels"].as_object().unwrap();
    let containers = template["spec"]["containers"].as_array().unwrap();
    let ports: Vec<&Value> = containers
        .iter()
        .flat_map(|container| container["ports"].as_array().unwrap())
        .collect();
    for service in all.iter().filter(|object| object.kind == "Service") {
        for (key, value) in service.value["spec"]["selector"].as_object().unwrap() {
            assert_eq!(labels.get(key), Some(value), "{service}");
        }
        for port in service.value["spec"]["ports"].as_array().unwrap() {
            let target = |known: &&&Value| {
                known["name"] == port["targetPort"] && known["protocol"] == port["protocol"]
            };
            assert_eq!(ports.iter().filter(target).count(), 1, "{service}: {port}");
        }
    }
}

/// The templates contain these names and numbers as text.
#[test]
fn templates_agree_with_the_code() {
    let all = rendered_with_webhook();
    let pod = &find(&all, "Deployment", NAME)["spec"]["template"]["spec"];
    assert_eq!(pod["serviceAccountName"], AGENT_ACCOUNT);
    assert_eq!(pod["volumes"][10]["secret"]["secretName"], WEBHOOK_SECRET);
    let port = |service: &str, at: usize| &find(&all, "Service", service)["spec"]["ports"][at]["port"];
    assert_eq!(port(GATEWAY_SERVICE, 0), GATEWAY_PORT);
    assert_eq!(port(MESH_SERVICE, 0), MESH_PORT);
    assert_eq!(port(MESH_SERVICE, 1), WEBHOOK_PORT);
    let admin_port = |container: usize| {
        let ports = pod["containers"][container]["ports"].as_array().unwrap();
        ports.last().unwrap()["containerPort"].clone()
    };
    assert_eq!(admin_port(0), crate::shell::admin::AGENT_PORT);
    assert_eq!(admin_port(2), crate::shell::admin::DNS_ADMIN_PORT);
    assert_eq!(
        pod["containers"][2]["ports"][1]["containerPort"],
        crate::shell::admin::DNS_PORT
    );
    assert_eq!(admin_port(1), crate::shell::admin::GATEWAY_PORT);
    assert_eq!(admin_port(3), tombolo_clusterset::mesh::MESH_ADMIN_PORT);
}

#[test]
fn texts_stay_texts() {
    for text in [
        "007",
        "no",
        "null",
        "1e3",
        "a: b # c",
        "'a' \"b\" \\",
        "a\n---\nb\n",
        "{{ . }}",
        "ä🙂",
    ] {
        let values = json!({
            "region": text, "imagePullSecrets": [text], "nodeSelector": { text: text }, "gateway": { "loadBalancerClass": text },
        });
        let all = rendered(&values.to_string());
        let pod = &find(&all, "Deployment", NAME)["spec"]["template"]["spec"];
        assert_eq!(pod["imagePullSecrets"][0]["name"], text);
        assert_eq!(pod["nodeSelector"][text], text);
        assert_eq!(
            find(&all, "Service", GATEWAY_SERVICE)["spec"]["loadBalancerClass"],
            text
        );
        let toml = text_at(find(&all, "ConfigMap", NAME), "/data/cluster.toml");
        assert_eq!(
            toml.parse::<toml::Table>().unwrap()["region"].as_str(),
            Some(text)
        );
    }
    let namespace = Label::parse("007").unwrap();
    for object in objects(&InstallOptions {
        namespace,
        ..options("{}")
    })
    .unwrap()
    {
        let namespace = &object.value["metadata"]["namespace"];
        assert!(namespace.is_null() || namespace == "007", "{object}");
    }
}

#[test]
fn yaml_can_be_parsed_into_the_same_objects() {
    let all = rendered("gateway: {annotations: {a: 'true', b: '7443', c: '', d: 'x: y', e: '~'}}");
    let text = crate::yaml::documents(&all).unwrap();
    let documents: Vec<Value> = serde_saphyr::from_multiple(&text).unwrap();
    assert_eq!(documents.len(), all.len());
    for (document, object) in documents.iter().zip(&all) {
        assert_eq!(document, &object.value, "{object}");
    }
    assert_eq!(
        text,
        crate::yaml::documents(&rendered(
            "gateway: {annotations: {a: 'true', b: '7443', c: '', d: 'x: y', e: '~'}}"
        ))
        .unwrap()
    );
}

#[test]
fn installer_has_all_permissions_of_the_agent() {
    let layers = Layers::new(None)
        .unwrap()
        .over("least", "{cluster: east, image: 'registry.example/tombolo:1'}")
        .unwrap();
    let options = InstallOptions::new(Label::parse(DEFAULT_NAMESPACE).unwrap(), layers).unwrap();
    let rules = |objects: &[Object], kind: &str, namespace: Option<&str>| -> Vec<Value> {
        objects
            .iter()
            .filter(|object| object.kind == kind && object.namespace.as_deref() == namespace)
            .flat_map(|object| object.value["rules"].as_array().unwrap().clone())
            .collect()
    };
    let agent = objects(&options).unwrap();
    let installer = installer_objects(&options);
    for (kind, namespace) in [("ClusterRole", None), ("Role", Some(DEFAULT_NAMESPACE))] {
        let held = rules(&installer, kind, namespace);
        for rule in rules(&agent, kind, namespace) {
            assert!(held.contains(&rule), "{rule}");
        }
    }
}

/// Evaluates the RBAC rules for all objects that `join` applies and `leave` deletes.
#[test]
fn installer_may_create_and_delete_every_object() {
    let may = |verb: &str, object: &Object| {
        let permissions = INSTALLER
            .iter()
            .chain(MESH_INSTALLER)
            .chain(AGENT)
            .chain([&PRIORITY_CLASS]);
        permissions.into_iter().any(|permission| {
            let reaches = match permission.scope {
                Scope::Cluster => true,
                Scope::Own => object.namespace.is_some() || object.kind == "Namespace",
                Scope::KubeSystem => false,
            };
            reaches
                && permission.group == object.group()
                && permission.resources.contains(&object.plural.as_str())
                && permission.verbs.contains(&verb)
                && (permission.names.is_empty() || permission.names.contains(&object.name.as_str()))
        })
    };
    let mut all = all_object_names(DEFAULT_NAMESPACE);
    all.push(crate::leave_plan::identity_secret(DEFAULT_NAMESPACE));
    all.extend(policy_names(DEFAULT_NAMESPACE));
    for object in &all {
        for verb in ["get", "list", "watch", "create", "patch", "delete"] {
            // The lease is only updated by the agent.
            let is_theirs = object.kind == "Lease" && verb == "patch";
            assert!(is_theirs || may(verb, object), "{verb} {object}");
        }
    }
}

/// Every object that can be installed must be known to `leave`.
#[test]
fn every_installed_object_can_be_deleted() {
    let known: Vec<String> = all_object_names(DEFAULT_NAMESPACE)
        .iter()
        .chain(&policy_names(DEFAULT_NAMESPACE))
        .chain(&node_agent_names(DEFAULT_NAMESPACE))
        .chain(&node_mode_names(DEFAULT_NAMESPACE))
        .chain([&priority_class(OBJECT_NAME)])
        .chain(&edge_names(DEFAULT_NAMESPACE))
        .map(ToString::to_string)
        .collect();
    let token = "join: {token: '', brokers: []}";
    let internal = "dns: {internal: {enabled: true, address: 10.1.0.9}}";
    let all = [
        token,
        internal,
        "mesh: {enabled: true, istioKinds: true, nodeAgent: true, nodeMode: true, edge: true}",
    ]
    .map(rendered);
    for object in all.iter().flatten().chain(&rendered_with_webhook()) {
        assert!(known.contains(&object.to_string()), "{object}");
    }
}
