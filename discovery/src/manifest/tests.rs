use super::*;
use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::{LossPolicy, Readiness};

const SERVICE: &str = "apiVersion: v1\nkind: Service\nmetadata: {name: web, namespace: shop}\nspec:\n  ports:\n  - {name: http, port: 80, targetPort: 8080}\n";
const EXPORT: &str = "apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {name: web, namespace: shop}\n";

fn file(name: &str, text: &str) -> ManifestFile {
    ManifestFile {
        name: name.to_owned(),
        content: Ok(text.as_bytes().to_vec()),
    }
}

fn key(text: &str) -> ServiceKey {
    ServiceKey::parse(text).unwrap()
}

fn slice(body: &str) -> String {
    format!(
        "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {{name: web-1, namespace: shop, labels: {{kubernetes.io/service-name: web}}}}\n{body}"
    )
}

#[test]
fn invalid_document_does_not_affect_the_others() {
    let text = format!("{SERVICE}---\nkind: [oops\n  x: y\n---\n{EXPORT}");
    let parsed = read(&[
        file("b.yaml", &text),
        file("a.yaml", "{{{{"),
        ManifestFile {
            name: "c.yaml".into(),
            content: Err("permission denied".into()),
        },
    ]);
    assert_eq!(parsed.services.keys().collect::<Vec<_>>(), [&key("shop/web")]);
    assert_eq!(parsed.exports.keys().collect::<Vec<_>>(), [&key("shop/web")]);
    let places: Vec<(&str, u32)> = parsed
        .errors
        .iter()
        .map(|error| (error.file.as_str(), error.line))
        .collect();
    assert_eq!(places.len(), 3, "{:?}", parsed.errors);
    assert_eq!(places[0], ("a.yaml", 1));
    assert_eq!(places[1].0, "b.yaml");
    assert!((8..=10).contains(&places[1].1), "{:?}", parsed.errors);
    assert_eq!(places[2], ("c.yaml", 0));
}

#[test]
fn errors_name_the_problem_and_its_line() {
    let service = |spec: &str| {
        format!("apiVersion: v1\nkind: Service\nmetadata: {{name: web, namespace: shop}}\nspec:\n{spec}")
    };
    let table: &[(String, u32, &str)] = &[
        (
            service("  ports:\n  - port: 0\n"),
            6,
            "port 0 is out of range; use 1 to 65535",
        ),
        (
            service("  ports:\n  - port: 70000\n"),
            6,
            "port 70000 is out of range; use 1 to 65535",
        ),
        (
            service("  ports:\n  - port: 80\n    protocol: HTTP\n"),
            7,
            "protocol 'HTTP' is not supported; use TCP, UDP or SCTP",
        ),
        (
            service("  ports:\n  - {port: 80, name: A_b}\n"),
            6,
            "port name 'A_b' has 'A' at position 0",
        ),
        (
            service("  ports:\n  - port: 80\n  - port: 81\n"),
            1,
            "Service shop/web has several ports, but one has no name",
        ),
        (
            service("  ports:\n  - {port: 80, name: a}\n  - {port: 80, name: b}\n"),
            1,
            "Service shop/web has port TCP/80 twice",
        ),
        (
            service("  ports:\n  - {port: 80, name: a}\n  - {port: 81, name: a}\n"),
            1,
            "two ports named 'a'",
        ),
        (service("  type: ClusterIP\n"), 1, "Service shop/web has no ports"),
        (
            service("  ports: [{port: 80}]\n  ipFamilies: [IPv4, IPv5]\n"),
            6,
            "address family 'IPv5' is not supported; use IPv4 or IPv6",
        ),
        (
            service("  ports: [{port: 80}]\n  ipFamilies: [IPv4, IPv4]\n"),
            1,
            "has an address family twice",
        ),
        (
            "apiVersion: v1\nkind: Service\nmetadata: {name: Web}\n".into(),
            3,
            "service name 'Web' has 'W' at position 0",
        ),
        ("kind: Service\n".into(), 1, "apiVersion or kind is missing"),
        (
            "apiVersion: v2\nkind: Service\nmetadata: {name: web}\n".into(),
            1,
            "apiVersion 'v2' of Service is not supported",
        ),
        (
            slice("addressType: IPv4\nendpoints:\n- addresses: [127.0.0.300]\n"),
            6,
            "'127.0.0.300' is not an IP address",
        ),
        (
            slice("addressType: IPv4\nendpoints:\n- addresses: ['::1']\n"),
            1,
            "addressType IPv4, but an endpoint has the address ::1",
        ),
        (
            slice("addressType: IPv4\nendpoints:\n- addresses: [0.0.0.0]\n"),
            6,
            "0.0.0.0 cannot be the address of a backend",
        ),
        (
            slice("addressType: IPv4\nendpoints:\n- addresses: []\n"),
            1,
            "an endpoint without an address",
        ),
        (
            slice("addressType: FQDN\n"),
            4,
            "address family 'FQDN' is not supported",
        ),
        (
            slice("addressType: IPv4\nports:\n- {name: a, port: 1}\n- {name: a, port: 2}\n"),
            1,
            "two ports with the same name",
        ),
        (
            slice("addressType: IPv4\n").replace("kubernetes.io/service-name", "other"),
            1,
            "has no Service; add the label",
        ),
        (
            EXPORT.replace("shop}", "shop, annotations: {tombolo.io/on-loss: drop}}"),
            1,
            "tombolo.io/on-loss is 'drop'; use keep, degrade or withdraw",
        ),
        (
            "apiVersion: v1\nkind: Service\nmetadata:\n  name:\n".into(),
            4,
            "metadata.name is empty",
        ),
        (
            service("  ports:\n  - port: 80\n    port: 81\n"),
            7,
            "'port' stands twice; remove one of the two",
        ),
        (
            service("  type: Loadbalancer\n"),
            5,
            "spec.type is 'Loadbalancer'; use ClusterIP, NodePort, LoadBalancer, ExternalName",
        ),
        (
            EXPORT.replace("shop}", "shop, creationTimestamp: yesterday}"),
            3,
            "creationTimestamp 'yesterday' is not an RFC 3339 time",
        ),
    ];
    for (text, line, reason) in table {
        let parsed = read(&[file("x.yaml", text)]);
        assert_eq!(parsed.errors.len(), 1, "{text}\n{parsed:?}");
        let error = &parsed.errors[0];
        assert!(error.reason.contains(reason), "{text}\ngot: {error}");
        assert_eq!(error.line, *line, "{text}\ngot: {error}");
    }
}

#[test]
fn missing_service_fields_get_the_api_defaults() {
    let text = "apiVersion: v1\nkind: Service\nmetadata:\n  name: web\nspec:\n  sessionAffinity: ClientIP\n  ports:\n  - port: 53\n    protocol: UDP\n    appProtocol: dns\n";
    let parsed = read(&[file("x.yaml", text)]);
    assert_eq!(parsed.errors, []);
    let service = &parsed.services[&key("default/web")];
    assert_eq!(service.session_affinity, SessionAffinity::ClientIp);
    assert_eq!(service.session_affinity_timeout_seconds, Some(10_800));
    assert_eq!(service.internal_traffic_policy, "Cluster");
    assert_eq!(
        (service.ports[0].protocol, service.ports[0].port),
        (Protocol::Udp, 53)
    );
    assert_eq!(service.ports[0].app_protocol, "dns");
}

#[test]
fn service_kind_follows_type_and_cluster_ip() {
    for (spec, kind) in [
        ("{clusterIP: None}", ServiceKind::Headless),
        (
            "{clusterIP: 10.0.0.1, ports: [{port: 1}]}",
            ServiceKind::ClusterIp,
        ),
        ("{type: NodePort, ports: [{port: 1}]}", ServiceKind::ClusterIp),
        ("{type: LoadBalancer, ports: [{port: 1}]}", ServiceKind::ClusterIp),
        (
            "{type: ExternalName, externalName: example.com}",
            ServiceKind::ExternalName,
        ),
    ] {
        let text = format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: web, namespace: shop}}\nspec: {spec}\n"
        );
        let parsed = read(&[file("x.yaml", &text)]);
        assert_eq!(parsed.errors, [], "{spec}");
        assert_eq!(parsed.services[&key("shop/web")].kind, kind, "{spec}");
    }
}

#[test]
fn endpoint_conditions_determine_readiness() {
    let table = [
        ("", Readiness::Ready),
        ("ready: true", Readiness::Ready),
        ("ready: false", Readiness::NotReady),
        (
            "ready: false, serving: true, terminating: true",
            Readiness::Terminating,
        ),
        // Unset means true (`discovery/v1` EndpointConditions).
        ("ready: false, terminating: true", Readiness::Terminating),
        (
            "ready: false, serving: false, terminating: true",
            Readiness::NotReady,
        ),
        ("ready: true, serving: true, terminating: false", Readiness::Ready),
        // With `publishNotReadyAddresses`, an endpoint is always ready.
        ("ready: true, serving: true, terminating: true", Readiness::Ready),
        ("ready: true, serving: false, terminating: true", Readiness::Ready),
    ];
    for (conditions, expected) in table {
        let text = slice(&format!(
            "addressType: IPv4\nports: [{{name: http, port: 8080}}]\nendpoints:\n- {{addresses: [127.0.0.1], conditions: {{{conditions}}}, hostname: web-0, zone: z1, nodeName: n1}}\n"
        ));
        let parsed = read(&[file("x.yaml", &text)]);
        assert_eq!(parsed.errors, [], "{conditions}");
        let read = &parsed.slices[&key("shop/web")]["web-1"].slice;
        assert_eq!(read.family, IpFamily::V4);
        assert_eq!(read.port("http", Protocol::Tcp), Some(8080));
        let endpoint = &read.endpoints[0];
        assert_eq!(endpoint.readiness, expected, "{conditions}");
        assert_eq!(
            endpoint.hostname.as_ref().map(|name| name.as_str()),
            Some("web-0")
        );
        assert_eq!((endpoint.zone.as_str(), endpoint.node.as_str()), ("z1", "n1"));
    }
}

#[test]
fn export_fields_are_parsed() {
    let text = "apiVersion: multicluster.x-k8s.io/v1alpha1\nkind: ServiceExport\nmetadata:\n  name: web\n  namespace: shop\n  uid: u-1\n  creationTimestamp: 1970-01-01T00:00:02Z\n  annotations: {tombolo.io/on-loss: keep}\nspec:\n  exportedLabels: {team: a}\n  exportedAnnotations: {note: b}\n";
    let parsed = read(&[file("x.yaml", text)]);
    assert_eq!(parsed.errors, []);
    let export = &parsed.exports[&key("shop/web")];
    assert_eq!(
        (export.uid.as_deref(), export.created_ms),
        (Some("u-1"), Some(2_000))
    );
    assert_eq!(export.loss_policy, LossPolicy::Keep);
    assert_eq!(
        (
            export.labels["team"].as_str(),
            export.annotations["note"].as_str()
        ),
        ("a", "b")
    );
}

#[test]
fn creation_time_has_several_spellings() {
    for time in [
        "2025-11-04T09:20:02Z",
        "2025-11-04 09:20:02Z",
        "2025-11-04T09:20:02+00:00",
        "2025-11-04T14:50:02+05:30",
        "2025-11-04T09:20:02.000Z",
    ] {
        for quoted in [format!("'{time}'"), time.to_owned()] {
            let text = EXPORT.replace("shop}", &format!("shop, creationTimestamp: {quoted}}}"));
            let parsed = read(&[file("x.yaml", &text)]);
            assert_eq!(parsed.errors, [], "{text}");
            assert_eq!(
                parsed.exports[&key("shop/web")].created_ms,
                Some(1_762_248_002_000),
                "{quoted}"
            );
        }
    }
}

#[test]
fn first_of_two_duplicates_is_used() {
    let parsed = read(&[
        file("b.yaml", EXPORT),
        file("a.yaml", &format!("{EXPORT}---\n{EXPORT}")),
    ]);
    assert_eq!(parsed.exports.len(), 1);
    let errors: Vec<String> = parsed.errors.iter().map(ToString::to_string).collect();
    assert_eq!(
        errors,
        [
            "a.yaml:5: ServiceExport shop/web is already defined at a.yaml:1; remove one of the two",
            "b.yaml:1: ServiceExport shop/web is already defined at a.yaml:1; remove one of the two",
        ]
    );
}

#[test]
fn unsupported_kinds_are_ignored_without_an_error() {
    for (version, kind) in [("apps/v1", "Deployment"), ("serving.knative.dev/v1", "Service")] {
        let text = format!("apiVersion: {version}\nkind: {kind}\nmetadata: {{name: web}}\n");
        let parsed = read(&[file("x.yaml", &text)]);
        assert_eq!(parsed.errors, []);
        assert_eq!(
            parsed.ignored,
            [("x.yaml".to_owned(), 1, format!("{version} {kind}"))]
        );
    }
}

#[test]
fn file_without_a_document_is_ignored() {
    for text in ["", "\n", "# Source: chart/templates/service.yaml\n---\n"] {
        let parsed = read(&[file("x.yaml", text)]);
        assert_eq!(parsed.errors, []);
        assert_eq!(parsed.ignored.len(), 1, "{parsed:?}");
    }
}

#[test]
fn misspelt_kind_is_an_error() {
    for kind in [
        "service",
        "SERVICE",
        "Service.",
        "' Service'",
        "Ｓｅｒｖｉｃｅ",
        "Endpoint-Slice",
    ] {
        let parsed = read(&[file("x.yaml", &format!("apiVersion: v1\nkind: {kind}\n"))]);
        let errors: Vec<String> = parsed.errors.iter().map(ToString::to_string).collect();
        assert_eq!(errors.len(), 1, "{kind}: {parsed:?}");
        assert!(errors[0].contains("is not known; write "), "{errors:?}");
    }
}

/// `kubectl get service,endpointslice,serviceexport -o yaml`.
const LIST: &str = "apiVersion: v1
items:
- apiVersion: v1
  kind: Service
  metadata: {name: web, namespace: shop}
  spec:
    ports:
    - name: http
      port: 80
      protocol: TCP
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints:
  - addresses:
    - 127.0.0.1
  kind: EndpointSlice
  metadata:
    labels: {kubernetes.io/service-name: web}
    name: web-1
    namespace: shop
  ports:
  - name: http
    port: 8080
- apiVersion: multicluster.x-k8s.io/v1alpha1
  kind: ServiceExport
  metadata: {name: web, namespace: shop}
- apiVersion: v1
  kind: Service
  metadata: {name: Bad}
- apiVersion: v1
  kind: Pod
kind: List
metadata:
  resourceVersion: \"\"
";

#[test]
fn items_of_a_list_are_documents() {
    let parsed = read(&[file("x.yaml", LIST)]);
    let key = key("shop/web");
    assert_eq!(parsed.services[&key].line, 3);
    assert_eq!(parsed.slices[&key]["web-1"].line, 11);
    assert_eq!(parsed.exports[&key].line, 24);
    assert_eq!(parsed.errors.len(), 1, "{parsed:?}");
    assert_eq!(parsed.errors[0].line, 29, "{parsed:?}");
    assert_eq!(parsed.ignored, [("x.yaml".to_owned(), 30, "v1 Pod".to_owned())]);
}

#[test]
fn items_of_a_typed_list_have_its_kind() {
    // The API leaves out `apiVersion` and `kind` of the items.
    for (version, kind, item) in [
        ("v1", "Service", "spec: {ports: [{port: 80}]}"),
        ("v1", "Endpoints", "subsets: [{addresses: [{ip: 127.0.0.1}]}]"),
        (
            "discovery.k8s.io/v1",
            "EndpointSlice",
            "metadata: {name: web-1, namespace: shop, labels: {kubernetes.io/service-name: web}}, addressType: IPv4",
        ),
        ("multicluster.x-k8s.io/v1beta1", "ServiceExport", "spec:"),
    ] {
        let metadata = match item.contains("metadata") {
            true => "",
            false => "metadata: {name: web, namespace: shop}, ",
        };
        let text = format!("apiVersion: {version}\nkind: {kind}List\nitems:\n- {{{metadata}{item}}}\n");
        let parsed = read(&[file("x.yaml", &text)]);
        assert_eq!(parsed.errors, [], "{text}");
        let found = [parsed.services.len(), parsed.slices.len(), parsed.exports.len()];
        assert_eq!(found.iter().sum::<usize>(), 1, "{text}\n{parsed:?}");
    }
    for empty in ["[]", "null"] {
        let text = format!("apiVersion: v1\nkind: List\nitems: {empty}\n");
        assert_eq!(read(&[file("x.yaml", &text)]), Manifests::default());
    }
}

/// As a chart renders them when its values are not set.
#[test]
fn empty_fields_are_unset() {
    let with = |empty: &str| {
        let text = "apiVersion: v1
kind: Service
metadata: {name: web, namespace: EMPTY, labels: EMPTY, annotations: EMPTY, uid: EMPTY, creationTimestamp: EMPTY}
spec:
  type: EMPTY
  clusterIP: EMPTY
  ipFamilies: EMPTY
  sessionAffinity: EMPTY
  sessionAffinityConfig: EMPTY
  internalTrafficPolicy: EMPTY
  trafficDistribution: EMPTY
  ports: [{name: EMPTY, port: 80, targetPort: EMPTY, protocol: EMPTY, appProtocol: EMPTY}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, namespace: EMPTY, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: EMPTY, port: 8080, protocol: EMPTY}]
endpoints:
- {addresses: [127.0.0.1], conditions: EMPTY, hostname: EMPTY, zone: EMPTY, nodeName: EMPTY}
- {addresses: [127.0.0.2], conditions: {ready: EMPTY, serving: EMPTY, terminating: EMPTY}}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: web, namespace: EMPTY, creationTimestamp: EMPTY, uid: EMPTY, annotations: EMPTY}
spec: {exportedLabels: EMPTY, exportedAnnotations: EMPTY}
";
        read(&[file("x.yaml", &text.replace("EMPTY", empty))])
    };
    let parsed = with("");
    assert_eq!(parsed.errors, []);
    let service = &parsed.services[&key("default/web")];
    assert_eq!(service.kind, ServiceKind::ClusterIp);
    assert_eq!(service.ports[0].protocol, Protocol::Tcp);
    let slice = &parsed.slices[&key("default/web")]["web-1"].slice;
    assert_eq!(slice.port("", Protocol::Tcp), Some(8080));
    assert!(
        slice
            .endpoints
            .iter()
            .all(|endpoint| endpoint.readiness == Readiness::Ready)
    );
    assert_eq!(parsed.exports[&key("default/web")].uid, None);
    for empty in ["~", "null", "\"\"", "''"] {
        assert_eq!(with(empty), parsed, "{empty}");
    }
}

/// While a pod takes the address of another one over.
#[test]
fn readiest_endpoint_of_an_address_is_used() {
    let ready = "ready: true";
    let terminating = "ready: false, serving: true, terminating: true";
    let not_ready = "ready: false";
    for (first, second, expected) in [
        (not_ready, ready, Readiness::Ready),
        (ready, terminating, Readiness::Ready),
        (not_ready, terminating, Readiness::Terminating),
        (not_ready, not_ready, Readiness::NotReady),
    ] {
        let text = slice(&format!(
            "addressType: IPv4\nendpoints:\n- {{addresses: [127.0.0.1], conditions: {{{first}}}}}\n- {{addresses: [127.0.0.1], conditions: {{{second}}}}}\n- addresses: [127.0.0.2]\n"
        ));
        let parsed = read(&[file("x.yaml", &text)]);
        assert_eq!(parsed.errors, []);
        let endpoints = parsed.slices[&key("shop/web")]["web-1"].slice.endpoints.iter();
        let found: Vec<_> = endpoints
            .map(|endpoint| (endpoint.address.to_string(), endpoint.readiness))
            .collect();
        let expected = [
            ("127.0.0.1".to_owned(), expected),
            ("127.0.0.2".to_owned(), Readiness::Ready),
        ];
        assert_eq!(found, expected, "{first}, {second}");
    }
}

const ENDPOINTS: &str = "apiVersion: v1
kind: Endpoints
metadata: {name: web, namespace: shop}
subsets:
- addresses: [{ip: 127.0.0.1, hostname: db-0}, {ip: '::1'}]
  notReadyAddresses: [{ip: 127.0.0.2}]
  ports: [{name: http, port: 8080}]
- addresses: [{ip: 127.0.0.3}]
  ports: [{name: http, port: 8081}]
";

#[test]
fn endpoints_of_a_service_without_slices_are_mirrored() {
    let parsed = read(&[file("x.yaml", ENDPOINTS)]);
    assert_eq!((parsed.errors, parsed.ignored), (vec![], vec![]));
    let slices = parsed.slices[&key("shop/web")].values();
    let found: Vec<String> = slices
        .map(|SliceManifest { slice, line, .. }| {
            let endpoints = slice.endpoints.iter();
            let endpoints: Vec<_> = endpoints
                .map(|endpoint| format!("{} {:?}", endpoint.host_label(), endpoint.readiness))
                .collect();
            let port = slice.port("http", Protocol::Tcp);
            format!("{line} {} {:?}: {}", slice.name, port, endpoints.join(", "))
        })
        .collect();
    assert_eq!(
        found,
        [
            "1 web-1 Some(8080): db-0 Ready, 127-0-0-2 NotReady",
            "1 web-2 Some(8080): --1 Ready",
            "1 web-3 Some(8081): 127-0-0-3 Ready",
        ]
    );
}

#[test]
fn endpoints_are_not_mirrored_beside_slices_or_with_the_label() {
    let slice = slice("addressType: IPv4\nendpoints: [{addresses: [127.0.0.9]}]\n");
    let parsed = read(&[file("a.yaml", ENDPOINTS), file("b.yaml", &slice)]);
    assert_eq!(parsed.errors, []);
    assert_eq!(parsed.slices[&key("shop/web")].len(), 1);
    let label = "shop, labels: {endpointslice.kubernetes.io/skip-mirror: 'true'}}";
    let parsed = read(&[file("a.yaml", &ENDPOINTS.replace("shop}", label))]);
    assert_eq!(parsed, Manifests::default());
}

#[test]
fn slice_name_can_have_253_characters() {
    let named = |name: &str| {
        read(&[file(
            "x.yaml",
            &slice("addressType: IPv4\n").replace("web-1", name),
        )])
    };
    let longest = "a".repeat(253);
    for name in [longest.as_str(), "a.b-c.9"] {
        assert_eq!(named(name).errors, [], "{name}");
    }
    for name in [format!("{longest}a").as_str(), "a..b", "a-.b", "-a", "A", "ä"] {
        assert_eq!(named(name).errors.len(), 1, "{name}");
    }
}

/// The same Service as different programs and people save it.
#[test]
fn spelling_does_not_change_a_service() {
    let expected = read(&[file("x.yaml", SERVICE)]).services;
    let json = r#"{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"ports": [{"name": "http", "port": 80, "targetPort": 8080}]}}"#;
    let utf_16: Vec<u8> = [0xfeff]
        .into_iter()
        .chain(SERVICE.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    let texts: [(&str, Vec<u8>); 12] = [
        ("JSON", json.into()),
        ("JSON with tabs", json.replace("        ", "\t").into()),
        ("JSON in one line", json.replace('\n', "").into()),
        (
            "a JSON list",
            format!("{{\"apiVersion\": \"v1\", \"kind\": \"List\", \"items\": [{json}]}}").into(),
        ),
        ("a byte order mark", format!("\u{feff}{SERVICE}").into()),
        ("UTF-16, as PowerShell writes it", utf_16),
        ("Windows line ends", SERVICE.replace('\n', "\r\n").into()),
        ("old Mac line ends", SERVICE.replace('\n', "\r").into()),
        ("markers", format!("---\n{SERVICE}...\n").into()),
        ("trailing spaces", SERVICE.replace('\n', "  \n").into()),
        (
            "a number as a text",
            SERVICE.replace("port: 80,", "port: '80',").into(),
        ),
        ("a comment", SERVICE.replace("spec:", "spec: # words").into()),
    ];
    for (what, content) in texts {
        let name = "x.yaml".to_owned();
        let mut parsed = read(&[ManifestFile {
            name,
            content: Ok(content),
        }]);
        assert_eq!(parsed.errors, [], "{what}");
        for service in parsed.services.values_mut() {
            service.line = 1;
        }
        assert_eq!(parsed.services, expected, "{what}");
    }
}

#[test]
fn alias_bombs_and_invalid_utf8_are_errors() {
    let mut bomb = String::from("apiVersion: v1\nkind: Service\na0: &a0 [x, x, x, x, x, x, x, x, x, x]\n");
    for level in 1..12 {
        let aliases = vec![format!("*a{}", level - 1); 10].join(", ");
        bomb.push_str(&format!("a{level}: &a{level} [{aliases}]\n"));
    }
    let parsed = read(&[
        file("bomb.yaml", &bomb),
        ManifestFile {
            name: "latin.yaml".into(),
            content: Ok(b"a: 1\nb: \xff\n".to_vec()),
        },
        file("good.yaml", SERVICE),
    ]);
    assert_eq!(parsed.services.len(), 1);
    assert_eq!(parsed.errors.len(), 2, "{:?}", parsed.errors);
    assert_eq!(
        (parsed.errors[1].file.as_str(), parsed.errors[1].line),
        ("latin.yaml", 2)
    );
}

#[test]
fn a_route_is_not_served_without_the_policy_of_its_file() {
    let route = "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: a}, spec: {parentRefs: [{name: door}]}}";
    let policy = "{apiVersion: mesh.tombolo.io/v1alpha1, kind: AccessPolicy, metadata: {name: a}, spec: {rules: [{}]}}";
    let with = |policy: &str| read(&[file("a.yaml", &format!("{route}\n---\n{policy}"))]);

    for mistaken in [
        policy.replace("v1alpha1", "v1"),
        policy.replace("Access", "Acces"),
    ] {
        let policies = with(&mistaken).policies;
        assert!(policies.values().any(|one| one.problem.is_some()), "{mistaken}");
    }

    assert_eq!(with(policy).edge.len(), 1);
    assert_eq!(with(policy.trim_end_matches('}')).edge.len(), 0);
}

#[test]
fn the_edge_gets_a_route_that_sidecars_refuse() {
    let spec = "{hosts: [web], gateways: [mesh, door], http: [{timeout: 5}]}";
    let text = format!(
        "{{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {{name: a}}, spec: {spec}}}"
    );
    let parsed = read(&[file("a.yaml", &text)]);

    assert_eq!((parsed.policies.len(), parsed.edge.len()), (0, 1));
}

#[test]
fn an_ended_pod_loses_its_address_to_the_next_one() {
    let text = slice(
        "addressType: IPv4
endpoints:
- {addresses: [10.0.0.1], hostname: ended, conditions: {ready: true, terminating: true}}
- {addresses: [10.0.0.1], hostname: next}
",
    );
    let parsed = read(&[file("a.yaml", &text)]);
    let endpoints = &parsed.slices[&key("shop/web")]["web-1"].slice.endpoints;
    assert_eq!(endpoints[0].host_label(), "next");
}
