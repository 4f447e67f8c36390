//! Which pods get a sidecar by Istio's labels. `explain pod` must say the same as the API server does.

use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tombolo_bed::{ControlPlane, Version};
use tombolo_clusterset::Namespace;
use tombolo_install::certificate::WebhookCertificate;
use tombolo_install::meshed::State;
use tombolo_install::objects::objects;
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::meshed::explain_pod;
use tombolo_install::yaml;
use tombolo_test_support::within;

use super::{ISTIO_KINDS, injector};
use crate::sidecars::{POLICY_DEADLINE, Stage, create, names, pod};
use crate::test_cluster::{CONTEXT, install_options};

const INJECT: &str = "sidecar.istio.io/inject";
const MESH: &str = "tombolo.io/mesh";

/// The namespaces `shop` (Tombolo's label) and `plain` (no label) exist already.
const NAMESPACES: &str = "
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Namespace, metadata: {name: legacy, labels: {istio-injection: enabled}}}
- {apiVersion: v1, kind: Namespace, metadata: {name: both, labels: {istio-injection: enabled, tombolo.io/mesh: enabled}}}
- {apiVersion: v1, kind: Namespace, metadata: {name: later, labels: {istio-injection: enabled, tombolo.io/mesh: disabled}}}
- {apiVersion: v1, kind: Namespace, metadata: {name: never, labels: {istio-injection: disabled}}}
";

#[test]
#[ignore = "needs an API server; `make installer` runs it"]
fn without_istio_kinds_its_labels_have_no_effect() {
    let stage = start(Version::Newest, None, "mesh: {enabled: true}");
    check_pods(&stage.plane, false);
}

#[test]
#[ignore = "needs an API server; `make installer` runs it"]
fn the_policy_follows_the_labels_of_istio() {
    check(&start(Version::Newest, None, ISTIO_KINDS).plane);
}

#[test]
#[ignore = "needs an API server; `make installer` runs it"]
fn the_webhook_follows_the_labels_of_istio() {
    let certificate = WebhookCertificate::new(DEFAULT_NAMESPACE).unwrap();
    check(&start(Version::Newest, Some(certificate), ISTIO_KINDS).plane);
}

#[test]
#[ignore = "needs a second version of Kubernetes; `make kubernetes` runs it"]
fn the_labels_of_istio_apply_on_the_oldest_kubernetes() {
    let certificate = WebhookCertificate::new(DEFAULT_NAMESPACE).unwrap();
    check(&start(Version::Oldest, Some(certificate), ISTIO_KINDS).plane);
}

fn start(version: Version, certificate: Option<WebhookCertificate>, values: &str) -> Stage {
    let stage = Stage::with_values(version, certificate, values);
    let plane = &stage.plane;
    plane.apply(NAMESPACES).unwrap();
    for namespace in ["legacy", "both", "later", "never"] {
        let account = ["create", "serviceaccount", "default", "-n", namespace];
        plane.run_kubectl(&account).unwrap();
    }
    let mut config = objects(&install_options(values)).unwrap();
    config.retain(|object| object.kind == "ConfigMap");
    plane.apply(&yaml::documents(&config).unwrap()).unwrap();
    // Without the settings, requested pods are refused.
    let mut requested = vec!["shop"];
    requested.extend((values == ISTIO_KINDS).then_some("legacy"));
    for namespace in &requested {
        within(POLICY_DEADLINE, "the policies apply", || {
            create(plane, &pod_in(namespace, json!({})))
                .err()
                .ok_or("created")
        });
    }
    stage.publish_settings();
    for namespace in &requested {
        within(POLICY_DEADLINE, "the settings apply", || {
            create(plane, &pod_in(namespace, json!({})))
        });
    }
    stage
}

fn pod_in(namespace: &str, spec: Value) -> Value {
    let mut pod = pod(spec);
    pod["metadata"]["namespace"] = namespace.into();
    pod
}

fn check(plane: &ControlPlane) {
    check_pods(plane, true);
    let reserved = json!({ "securityContext": { "runAsUser": 7474 } });
    let refusal = create(plane, &pod_in("legacy", reserved)).unwrap_err();
    assert!(refusal.contains("runs as user 7474"), "{refusal}");
    check_beside_istio(plane);
}

fn check_pods(plane: &ControlPlane, istio_kinds: bool) {
    let labels = |labels: Value| json!({ "metadata": { "labels": labels } });
    let annotated = json!({ "metadata": { "annotations": { INJECT: "false" } } });
    let overruled =
        json!({ "metadata": { "labels": { INJECT: "true" }, "annotations": { INJECT: "false" } } });
    let proxy = json!([{ "name": "istio-proxy", "image": "proxy" }]);
    // The namespace, further fields of the pod, and whether it gets a sidecar without and with Istio's kinds.
    let table = [
        ("legacy", json!({}), [false, true]),
        ("legacy", labels(json!({ INJECT: "false" })), [false, false]),
        ("legacy", annotated.clone(), [false, false]),
        ("legacy", overruled, [false, true]),
        ("legacy", labels(json!({ MESH: "disabled" })), [false, false]),
        (
            "legacy",
            labels(json!({ MESH: "enabled", INJECT: "false" })),
            [true, true],
        ),
        (
            "legacy",
            json!({ "spec": { "containers": proxy } }),
            [false, false],
        ),
        (
            "legacy",
            json!({ "spec": { "initContainers": proxy } }),
            [false, false],
        ),
        ("both", json!({}), [true, true]),
        ("later", json!({}), [false, false]),
        ("never", json!({}), [false, false]),
        ("plain", labels(json!({ INJECT: "true" })), [false, false]),
        ("shop", labels(json!({ INJECT: "false" })), [true, false]),
        ("shop", annotated, [true, false]),
        ("shop", json!({ "spec": { "containers": proxy } }), [false, false]),
    ];
    let runtime = Runtime::new().unwrap();
    let cluster = runtime.block_on(Cluster::connect(CONTEXT, Some(plane.kubeconfig())));
    let cluster = cluster.unwrap();
    for (number, (namespace, fields, expected)) in table.into_iter().enumerate() {
        let name = format!("pod-{number}");
        let expected = expected[usize::from(istio_kinds)];
        let mut pod = pod_in(namespace, json!({}));
        pod["metadata"]["name"] = name.as_str().into();
        for (part, fields) in fields.as_object().unwrap() {
            let fields = fields.as_object().unwrap().clone();
            pod[part].as_object_mut().unwrap().extend(fields);
        }
        plane.apply(&pod.to_string()).unwrap();
        let [system, namespace] = [DEFAULT_NAMESPACE, namespace].map(|name| Namespace::parse(name).unwrap());
        let explained = runtime.block_on(explain_pod(&cluster, system, namespace, &name));
        let (explained, _) = explained.unwrap();
        assert_eq!(explained.pod.sidecar.is_some(), expected, "{pod}");
        let agrees = match expected {
            true => explained.requested_by.is_some(),
            false => matches!(explained.pod.state, State::Outside | State::Excepted),
        };
        assert!(agrees, "{pod}: {explained:?}");
    }
}

/// While Istio adds its sidecar, the pod contains nothing of Tombolo.
fn check_beside_istio(plane: &ControlPlane) {
    injector::install(plane);
    let spec = json!({
        "initContainers": [{ "name": "migrate", "image": "app" }],
        "containers": [{ "name": "app", "image": "app", "readinessProbe": { "tcpSocket": { "port": 80 } } }],
        "volumes": [{ "name": "data", "emptyDir": {} }],
    });
    for namespace in ["legacy", "both"] {
        let (created, _) = within(POLICY_DEADLINE, "Istio adds its sidecar", || {
            let created = create(plane, &pod_in(namespace, spec.clone()))?;
            let text = created.to_string();
            text.contains("istio-proxy").then_some(created).ok_or(text)
        });
        let containers = names(&created["spec"]["initContainers"]);
        assert_eq!(containers, ["istio-init", "istio-proxy", "migrate"]);
        assert_eq!(names(&created["spec"]["volumes"]), ["data"]);
        assert_eq!(
            created["spec"]["containers"][0]["readinessProbe"]["tcpSocket"]["port"],
            80
        );
        assert!(!created.to_string().contains("tombolo"), "{created}");
    }
}
