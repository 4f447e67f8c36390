use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tombolo_clusterset::{EndpointSlice, ServiceKey};
use tombolo_kubernetes::observe;
use tombolo_traffic::Kind;
use tombolo_traffic_api::Object;

use super::*;

fn namespace(name: &str) -> Namespace {
    Namespace::parse(name).unwrap()
}

fn mesh(policies: &[Object]) -> Mesh {
    Mesh {
        system_namespace: namespace("tombolo-system"),
        installation: Installation::Version("0.8.0".into()),
        istio_kinds: Some(false),
        namespaces: [
            (namespace("shop"), NamespaceLabel::Own),
            (namespace("kube-system"), NamespaceLabel::Own),
            (namespace("legacy"), NamespaceLabel::Istio),
        ]
        .into(),
        modes: Some(Modes::new(policies, [web()], namespace("shop"))),
    }
}

/// The Service `web`, whose port `http` is port 8080 of the pod.
fn web() -> (ServiceKey, EndpointSlice) {
    let slice = serde_json::from_value(json!({
        "metadata": {"name": "web-1", "namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}], "endpoints": [{"addresses": ["10.1.0.1"]}],
    }));
    let found = observe::slice(&slice.unwrap()).unwrap().unwrap();
    (found.service, found.slice)
}

fn policy(name: &str, spec: Value) -> Object {
    let document = json!({"metadata": {"name": name, "namespace": "shop"}, "spec": spec});
    let (object, findings) = Object::read(Kind::AccessPolicy, document).unwrap();
    assert!(!findings.has_problems(), "{findings:?}");
    object
}

/// A pod of `namespace` with further fields of `metadata`, `spec` and `status`.
fn pod(namespace: &str, metadata: Value, spec: Value, status: Value) -> PodFacts {
    let mut pod = json!({
        "metadata": {"name": "web-1", "namespace": namespace},
        "spec": {"containers": [{"name": "web", "ports": [{"containerPort": 9090}, {"containerPort": 53, "protocol": "UDP"}]}]},
        "status": {"phase": "Running", "podIPs": [{"ip": "10.1.0.1"}]},
    });
    for (part, more) in [("metadata", metadata), ("spec", spec), ("status", status)] {
        let more = more.as_object().unwrap().clone();
        pod[part].as_object_mut().unwrap().extend(more);
    }
    let pod: Pod = serde_json::from_value(pod).unwrap();
    PodFacts::read(&pod).unwrap()
}

/// A pod with a sidecar of `version`.
fn meshed(namespace: &str, version: &str, annotations: Value, state: Value) -> PodFacts {
    let is_ready = state["ready"] == true;
    let status = json!({"name": "tombolo-sidecar", "ready": is_ready, "image": "", "imageID": "", "restartCount": 0, "state": state["state"]});
    pod(
        namespace,
        json!({"labels": {"tombolo.io/sidecar": version}, "annotations": annotations}),
        json!({"initContainers": [{"name": "tombolo-rules"}, {"name": "tombolo-sidecar"}]}),
        json!({"initContainerStatuses": [status]}),
    )
}

#[test]
fn each_pod_has_a_state_and_a_reason() {
    let plain = |namespace: &str, label: Option<&str>, spec: Value| {
        let labels = label.map(|value| json!({"tombolo.io/mesh": value}));
        pod(namespace, json!({"labels": labels}), spec, json!({}))
    };
    let ready = json!({"ready": true});
    let mesh = mesh(&[]);
    for (pod, state, note) in [
        (plain("shop", None, json!({})), State::Missing, "restart it"),
        (
            plain("shop", Some("disabled"), json!({})),
            State::Excepted,
            "tombolo.io/mesh=disabled",
        ),
        (
            plain("shop", None, json!({"hostNetwork": true})),
            State::Excepted,
            "network of its node",
        ),
        (
            plain("shop", None, json!({"os": {"name": "windows"}})),
            State::Excepted,
            "Linux",
        ),
        (
            plain("pay", None, json!({})),
            State::Outside,
            "neither the pod nor its namespace",
        ),
        (
            plain("pay", Some("enabled"), json!({})),
            State::Missing,
            "restart it",
        ),
        (plain("kube-system", None, json!({})), State::Outside, ""),
        (
            plain("tombolo-system", Some("enabled"), json!({})),
            State::Outside,
            "",
        ),
        (
            meshed("shop", "0.8.0", json!({}), ready.clone()),
            State::Ready,
            "",
        ),
        (
            meshed("shop", "0.7.0", json!({}), ready.clone()),
            State::Ready,
            "version 0.8.0 is installed; restart the pod to upgrade",
        ),
        (
            meshed("pay", "0.8.0", json!({}), ready),
            State::Ready,
            "restart the pod to remove it",
        ),
        (
            meshed("shop", "0.8.0", json!({}), json!({"state": {"running": {}}})),
            State::Starting,
            "kubectl -n shop logs web-1 -c tombolo-sidecar",
        ),
        (
            meshed(
                "shop",
                "0.8.0",
                json!({}),
                json!({"state": {"waiting": {"reason": "ImagePullBackOff"}}}),
            ),
            State::Starting,
            "ImagePullBackOff",
        ),
    ] {
        let found = mesh.describe(&pod);
        assert_eq!(found.state, state, "{found:?}");
        assert!(found.note.contains(note), "{found:?}");
        assert_eq!(
            found.note.is_empty(),
            state == State::Ready && note.is_empty(),
            "{found:?}"
        );
    }
}

#[test]
fn notes_say_what_the_labels_of_istio_do() {
    let plain = |metadata: Value, spec: Value| pod("legacy", metadata, spec, json!({}));
    let requested = plain(json!({}), json!({}));
    let excepted = plain(
        json!({"annotations": {"sidecar.istio.io/inject": "false"}}),
        json!({}),
    );
    let of_istio = plain(json!({}), json!({"initContainers": [{"name": "istio-proxy"}]}));
    let ready = meshed("legacy", "0.8.0", json!({}), json!({"ready": true}));
    for (istio_kinds, pod, state, note) in [
        (Some(true), &requested, State::Missing, "istio-injection=enabled"),
        (
            Some(true),
            &excepted,
            State::Excepted,
            "sidecar.istio.io/inject=false",
        ),
        (Some(true), &of_istio, State::Excepted, "has the sidecar of Istio"),
        (Some(true), &ready, State::Ready, ""),
        (Some(false), &requested, State::Outside, "--istio-kinds"),
        (Some(false), &ready, State::Ready, "restart the pod to remove it"),
        (None, &requested, State::Outside, "unknown"),
        (None, &ready, State::Ready, ""),
    ] {
        let found = Mesh {
            istio_kinds,
            ..mesh(&[])
        }
        .describe(pod);
        assert_eq!(found.state, state, "{istio_kinds:?} {found:?}");
        assert!(found.note.contains(note), "{istio_kinds:?} {found:?}");
        assert_eq!(
            found.note.is_empty(),
            note.is_empty(),
            "{istio_kinds:?} {found:?}"
        );
    }
}

#[test]
fn pods_wait_for_the_same_reason_once() {
    let pod = |state: State, note: &str| MeshedPod {
        namespace: namespace("shop"),
        pod: "web".into(),
        sidecar: None,
        is_in_node_mode: false,
        state,
        mtls: None,
        note: note.into(),
    };
    let mut pods = vec![pod(State::Ready, "restart"), pod(State::Excepted, "label")];
    assert_eq!(pending(&pods), None);
    for (state, note) in [
        (State::Missing, "old"),
        (State::Starting, "starts"),
        (State::Missing, "old"),
    ] {
        pods.push(pod(state, note));
    }
    let expected = "3 of 5 pods have no ready sidecar: 2× old, 1× starts";
    assert_eq!(pending(&pods).as_deref(), Some(expected));
}

#[test]
fn mode_of_a_pod_is_that_of_its_ports() {
    let strict = || policy("all", json!({"mtls": "Strict"}));
    let port = |name: &str| json!({"targetRefs": [{"kind": "Service", "name": "web", "sectionName": name}], "mtls": "Permissive"});
    let excluded = json!({"tombolo.io/exclude-inbound-ports": "9000-9100"});
    for (policies, annotations, expected) in [
        (vec![], json!({}), Mtls::Permissive),
        (vec![strict()], json!({}), Mtls::Strict),
        (
            vec![strict(), policy("web", port("http"))],
            json!({}),
            Mtls::Mixed,
        ),
        (
            vec![strict(), policy("web", port("other"))],
            json!({}),
            Mtls::Strict,
        ),
        (
            vec![strict(), policy("web", port("http"))],
            excluded,
            Mtls::Permissive,
        ),
    ] {
        let pod = meshed("shop", "0.8.0", annotations, json!({"ready": true}));
        assert_eq!(
            mesh(&policies).describe(&pod).mtls,
            Some(expected),
            "{policies:?}"
        );
    }
}

#[test]
fn explanation_names_the_object_that_decides() {
    let mesh = mesh(&[policy("all", json!({"mtls": "Strict"}))]);
    let excluded = json!({"tombolo.io/exclude-inbound-ports": "9090"});
    let pod = meshed("shop", "0.8.0", excluded, json!({"ready": true}));
    let deny = json!({"metadata": {"name": "deny"}, "spec": {"podSelector": {}, "policyTypes": ["Egress"]}});
    let policies = [serde_json::from_value(deny).unwrap()];
    let explained = explain::explain(&mesh, &pod, &policies, &network::MeshServer::default());
    let ports: Vec<_> = explained
        .ports
        .iter()
        .map(|port| (port.port, port.mtls.as_str(), port.decided_by.as_deref()))
        .collect();
    let decided = Some("AccessPolicy/shop/all");
    assert_eq!(
        ports,
        [
            (Some(8080), "strict", decided),
            (Some(9090), "excluded", None),
            (None, "strict", decided)
        ]
    );
    assert_eq!(
        explained.requested_by.as_deref(),
        Some("the label tombolo.io/mesh=enabled of its namespace")
    );
    assert_eq!(explained.network_policies.len(), 1);
    assert!(
        explained.warnings[0].contains("port 7450") && explained.warnings[1].contains("port 7443"),
        "{:?}",
        explained.warnings
    );

    let mut edge = pod.clone();
    edge.labels
        .insert("tombolo.io/edge".to_owned(), "public".to_owned());
    let explained = explain::explain(&mesh, &edge, &policies, &network::MeshServer::default());
    assert!(
        explained.warnings[2].contains("port 7470"),
        "{:?}",
        explained.warnings
    );
}

#[test]
fn an_exclusion_that_only_istio_reads_is_named() {
    let risks = |annotations: Value| {
        let pod = meshed("shop", "0.8.0", annotations, json!({"ready": true}));
        explain::explain(&mesh(&[]), &pod, &[], &network::MeshServer::default()).risks
    };
    let of_istio = "traffic.sidecar.istio.io/excludeInboundPorts";
    let own = "tombolo.io/exclude-inbound-ports";
    assert_eq!(
        risks(json!({of_istio: "9090"})),
        [format!("its annotation {of_istio} has no effect; use {own}")]
    );
    assert_eq!(risks(json!({of_istio: "9090", own: "9090"})), [""; 0]);
}

#[test]
fn the_ports_of_probes_and_hooks_have_a_mode() {
    let container = json!({
        "name": "web",
        "ports": [{"name": "web", "containerPort": 8443}],
        "readinessProbe": {"httpGet": {"port": "web"}},
        "livenessProbe": {"httpGet": {"port": 8444}},
        "startupProbe": {"httpGet": {"port": 8445, "host": "other.example"}},
        "lifecycle": {"preStop": {"httpGet": {"port": 8446}}},
    });
    let pod = pod("shop", json!({}), json!({"containers": [container]}), json!({}));

    let modes = mesh(&[]).modes.unwrap().of(&pod);
    let ports = Vec::from_iter(modes.iter().filter_map(|mode| mode.port));
    assert_eq!(ports, [8080, 8443, 8444, 8446]);
}
