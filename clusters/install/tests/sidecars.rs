//! Tests which pods get a sidecar, with real API servers: by the admission policy, and by the webhook.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use tombolo_bed::{ControlPlane, Options, Version};
use tombolo_install::certificate::{WebhookCertificate, WebhookKey};
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_test_support::within;

use crate::chart::certificate_of_the_chart;
use crate::test_cluster::install_options;
use crate::webhook::{SERVICE_RANGE, Webhook, apply_admission};

/// The API server reads new policies after about a second.
pub(crate) const POLICY_DEADLINE: Duration = Duration::from_secs(30);

const NAMESPACES: &str = "
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Namespace, metadata: {name: tombolo-system, labels: {tombolo.io/mesh: enabled}}}
- {apiVersion: v1, kind: Namespace, metadata: {name: kube-system, labels: {tombolo.io/mesh: enabled}}}
- {apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {tombolo.io/mesh: enabled}}}
- {apiVersion: v1, kind: Namespace, metadata: {name: plain}}
- apiVersion: v1
  kind: Namespace
  metadata: {name: secure, labels: {tombolo.io/mesh: enabled, pod-security.kubernetes.io/enforce: baseline}}
- apiVersion: v1
  kind: Namespace
  metadata: {name: restricted, labels: {tombolo.io/mesh: enabled, pod-security.kubernetes.io/enforce: restricted}}
";

const SETTINGS: &str = r#"{"cluster":"east"}"#;

/// An API server that adds sidecars to pods.
pub(crate) struct Stage {
    pub(crate) plane: ControlPlane,
    /// None if the policy adds them.
    webhook: Option<Webhook>,
}

impl Stage {
    fn set(version: Version, certificate: Option<WebhookCertificate>) -> Self {
        Self::with_values(
            version,
            certificate,
            "{mesh: {enabled: true}, resources: {sidecar: {cpuLimit: 500m}}}",
        )
    }

    pub(crate) fn with_values(
        version: Version,
        certificate: Option<WebhookCertificate>,
        values: &str,
    ) -> Self {
        let options = Options {
            version,
            service_cidrs: vec![SERVICE_RANGE.parse().unwrap()],
            ..Options::default()
        };
        let plane = ControlPlane::start(options).expect("a control plane");
        plane.apply(NAMESPACES).unwrap();
        for namespace in [
            "tombolo-system",
            "kube-system",
            "shop",
            "plain",
            "secure",
            "restricted",
        ] {
            plane
                .run_kubectl(&["create", "serviceaccount", "default", "-n", namespace])
                .unwrap();
        }
        let mut options = install_options(values);
        options.webhook = certificate.map(WebhookKey::Given);
        apply_admission(&plane, &options);
        let webhook = options
            .webhook
            .is_some()
            .then(|| Webhook::start(&plane, &options));
        Self { plane, webhook }
    }

    /// Does what the agent does once the cluster has joined.
    pub(crate) fn publish_settings(&self) {
        match &self.webhook {
            Some(webhook) => webhook.publish_settings(SETTINGS),
            None => {
                let map = json!({
                    "apiVersion": "v1", "kind": "ConfigMap", "data": { "settings.json": SETTINGS },
                    "metadata": { "name": "tombolo-sidecars", "namespace": DEFAULT_NAMESPACE },
                });
                self.plane.apply(&map.to_string()).unwrap();
            }
        }
    }
}

/// The pod that the API server would store, or its refusal.
pub(crate) fn create(plane: &ControlPlane, pod: &Value) -> Result<Value, String> {
    let mut command = plane.kubectl();
    command.args(["create", "--dry-run=server", "-o", "json", "-f", "-"]);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(pod.to_string().as_bytes())
        .unwrap();
    let output = child.wait_with_output().unwrap();
    match output.status.success() {
        true => Ok(serde_json::from_slice(&output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

/// A pod in namespace `shop`, with the fields of `spec`. Without a token, the API server adds no volume with a random name.
pub(crate) fn pod(spec: Value) -> Value {
    let mut pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": "checkout", "namespace": "shop" },
        "spec": { "automountServiceAccountToken": false, "containers": [{ "name": "app", "image": "app" }] },
    });
    pod["spec"]
        .as_object_mut()
        .unwrap()
        .extend(spec.as_object().unwrap().clone());
    pod
}

pub(crate) fn names(list: &Value) -> Vec<&str> {
    let elements = list.as_array().into_iter().flatten();
    elements
        .map(|element| element["name"].as_str().unwrap())
        .collect()
}

fn is_added(element: &Value) -> bool {
    element["name"].as_str().unwrap().starts_with("tombolo-")
}

/// The pod without the parts of its sidecar, and without values that differ between equal pods.
fn without_sidecar(mut pod: Value) -> Value {
    for list in ["initContainers", "volumes"] {
        let elements = pod["spec"][list].as_array().into_iter().flatten();
        let own: Vec<Value> = elements.filter(|element| !is_added(element)).cloned().collect();
        pod["spec"][list] = own.into();
    }
    let labels = pod["metadata"]["labels"].as_object().into_iter().flatten();
    let own = labels.filter(|(name, _)| *name != "tombolo.io/sidecar");
    pod["metadata"] =
        json!({ "labels": own.map(|(name, value)| (name.clone(), value.clone())).collect::<Value>() });
    pod["status"] = Value::Null;
    pod
}

/// What Tombolo has added to a pod.
fn sidecar_of(pod: &Value) -> Value {
    let added = |list: &str| {
        let elements = pod["spec"][list].as_array().into_iter().flatten();
        elements
            .filter(|element| is_added(element))
            .cloned()
            .collect::<Vec<Value>>()
    };
    json!([
        pod["metadata"]["labels"],
        added("initContainers"),
        added("volumes")
    ])
}

#[test]
#[ignore = "needs an API server; `make installer` runs it"]
fn in_node_mode_policy_and_webhook_add_only_an_init_container() {
    let certificate = WebhookCertificate::new(DEFAULT_NAMESPACE).unwrap();
    let [by_policy, by_webhook] = [None, Some(certificate)].map(|certificate| {
        let values = "{mesh: {enabled: true, nodeAgent: true, nodeMode: true}}";
        let stage = Stage::with_values(Version::Newest, certificate, values);
        stage.publish_settings();
        stage
            .plane
            .run_kubectl(&["label", "namespace", "plain", "tombolo.io/mesh=node"])
            .unwrap();

        [
            ("plain", json!({}), 1),
            ("shop", json!({}), 2),
            ("shop", json!({ "tombolo.io/mesh": "node" }), 1),
            ("plain", json!({ "tombolo.io/mesh": "enabled" }), 2),
            ("plain", json!({ "tombolo.io/mesh": "disabled" }), 0),
        ]
        .map(|(namespace, labels, containers)| {
            let mut pod = pod(json!({}));
            pod["metadata"] = json!({ "name": "checkout", "namespace": namespace, "labels": labels });
            let (added, _) = within(POLICY_DEADLINE, "the pod gets its containers", || {
                let created = create(&stage.plane, &pod)?;
                match names(&created["spec"]["initContainers"]).len() == containers {
                    true => Ok(sidecar_of(&created)),
                    false => Err(created.to_string()),
                }
            });
            added
        })
    });

    assert_eq!(by_policy, by_webhook);
}

#[test]
#[ignore = "needs an API server; `make installer` runs it"]
fn policy_and_webhook_add_the_same_sidecar() {
    let by_policy = check(&Stage::set(Version::Newest, None));
    let certificate = WebhookCertificate::new(DEFAULT_NAMESPACE).unwrap();
    let stage = Stage::set(Version::Newest, Some(certificate));
    assert_eq!(check(&stage), by_policy);
    check_without_webhook(stage);
}

#[test]
#[ignore = "needs a second version of Kubernetes; `make kubernetes` runs it"]
fn the_webhook_adds_sidecars_on_the_oldest_kubernetes() {
    let stage = Stage::set(Version::Oldest, Some(certificate_of_the_chart()));
    check(&stage);
    check_without_webhook(stage);
}

/// Pods that should have a sidecar are refused, and all others are created.
fn check_without_webhook(stage: Stage) {
    let Stage { plane, webhook } = stage;
    drop(webhook);
    let mut pod = pod(json!({}));
    let refusal = create(&plane, &pod).unwrap_err();
    assert!(
        refusal.contains("failed calling webhook \"namespaces.sidecar.tombolo.io\""),
        "{refusal}"
    );
    let mut on_host = pod.clone();
    on_host["spec"]["hostNetwork"] = true.into();
    create(&plane, &on_host).unwrap();
    pod["metadata"]["labels"] = json!({ "tombolo.io/mesh": "disabled" });
    create(&plane, &pod).unwrap();
    pod["metadata"] = json!({ "name": "checkout", "namespace": "plain" });
    create(&plane, &pod).unwrap();
}

/// Checks that requested pods get a sidecar and keep everything else. Returns the added parts of several pods.
fn check(stage: &Stage) -> Vec<Value> {
    let plane = &stage.plane;
    let plain = pod(json!({}));
    let (refusal, _) = within(POLICY_DEADLINE, "the policies apply", || {
        match create(plane, &plain) {
            Ok(pod) => Err(pod),
            Err(refusal) => Ok(refusal),
        }
    });
    assert!(
        refusal.contains("ConfigMap tombolo-sidecars in namespace tombolo-system is missing"),
        "{refusal}"
    );
    stage.publish_settings();
    within(POLICY_DEADLINE, "the settings apply", || create(plane, &plain));

    let mut added = Vec::new();
    let sidecar = json!({ "name": "logs", "image": "logs", "restartPolicy": "Always" });
    for (spec, expected) in [
        (json!({}), vec!["tombolo-rules", "tombolo-sidecar"]),
        (
            json!({
                "initContainers": [{ "name": "migrate", "image": "app" }, sidecar],
                "volumes": [{ "name": "data", "emptyDir": {} }],
                "securityContext": { "runAsUser": 1000, "runAsNonRoot": true },
            }),
            vec!["tombolo-rules", "tombolo-sidecar", "migrate", "logs"],
        ),
        // The pod of a Job.
        (
            json!({ "restartPolicy": "Never" }),
            vec!["tombolo-rules", "tombolo-sidecar"],
        ),
        (json!({ "hostNetwork": true }), vec![]),
    ] {
        let mut pod = pod(spec);
        let created = create(plane, &pod).unwrap();
        assert_eq!(names(&created["spec"]["initContainers"]), expected, "{pod}");
        added.push(sidecar_of(&created));
        let again = create(plane, &created).unwrap();
        assert_eq!(
            again["spec"], created["spec"],
            "a second injection changes the pod"
        );
        pod["metadata"]["namespace"] = "plain".into();
        let plain = create(plane, &pod).unwrap();
        assert_eq!(
            names(&plain["spec"]["initContainers"]),
            names(&pod["spec"]["initContainers"])
        );
        assert_eq!(without_sidecar(created), without_sidecar(plain));
    }

    for (namespace, label, expected) in [
        ("shop", "disabled", false),
        ("shop", "enabled", true),
        ("plain", "enabled", true),
        ("plain", "disabled", false),
        ("kube-system", "enabled", false),
        ("tombolo-system", "enabled", false),
    ] {
        let mut pod = plain.clone();
        pod["metadata"]["namespace"] = namespace.into();
        pod["metadata"]["labels"] = json!({ "tombolo.io/mesh": label });
        let created = create(plane, &pod).unwrap();
        let label_of_sidecar = &created["metadata"]["labels"]["tombolo.io/sidecar"];
        assert_eq!(
            label_of_sidecar == tombolo_install::VERSION,
            expected,
            "{namespace} {label}"
        );
        assert_eq!(
            created["spec"]["initContainers"].is_array(),
            expected,
            "{namespace} {label}"
        );
    }

    let created = check_values(plane);
    added.push(sidecar_of(&created));
    added.push(sidecar_of(&check_restored(plane, &created)));
    check_tcp_probes(plane);
    check_refusals(plane);
    added
}

/// The sidecar gets the settings of the cluster, the probes of the pod and the resources of its annotations. It does not get
/// the pod's token for the API server.
fn check_values(plane: &ControlPlane) -> Value {
    let hook = |port: Value| json!({ "httpGet": { "port": port, "path": "/stop" } });
    let mut pod = pod(json!({
        "automountServiceAccountToken": true,
        "containers": [
            {
                "name": "web",
                "image": "web",
                "ports": [{ "name": "http", "containerPort": 8080 }],
                "startupProbe": { "grpc": { "port": 9000 } },
                "livenessProbe": { "httpGet": { "port": "http", "path": "/healthz" } },
                "readinessProbe": { "httpGet": { "port": 8443, "path": "/ready", "scheme": "HTTPS" } },
                "lifecycle": { "preStop": hook(json!(8081)), "postStart": hook(json!("unknown")) },
            },
            {
                "name": "database",
                "image": "database",
                "livenessProbe": { "tcpSocket": { "port": 5432 } },
                "readinessProbe": { "exec": { "command": ["true"] } },
            },
        ],
    }));
    pod["metadata"]["annotations"] = json!({
        "tombolo.io/sidecar-cpu": "100m",
        "tombolo.io/sidecar-memory-limit": "64Mi",
        "tombolo.io/exclude-outbound-ports": "25, 3000-3100",
        "tombolo.io/exclude-outbound-ranges": "10.1.0.0/16, fd00::/8,192.0.2.1",
    });
    let created = create(plane, &pod).unwrap();
    let containers = created["spec"]["initContainers"].as_array().unwrap();
    let variables = containers[1]["env"].as_array().unwrap();
    let variable = |name: &str| {
        let found = variables.iter().find(|variable| variable["name"] == name);
        found.and_then(|variable| variable["value"].as_str()).unwrap()
    };
    assert_eq!(variable("TOMBOLO_SIDECAR_SETTINGS"), r#"{"cluster":"east"}"#);
    let probes = "9000 /grpc.health.v1.Health/Check\n8080 /healthz\n8443/https /ready\n8081 /stop\n5432";
    assert_eq!(variable("TOMBOLO_PROBES"), probes);
    let mounts = |container: &Value| {
        let mounts = container["volumeMounts"].as_array().unwrap().iter();
        let volumes = mounts.map(|mount| mount["name"].as_str().unwrap().to_owned());
        volumes.collect::<Vec<String>>()
    };
    for container in containers {
        let expected = json!({ "limits": { "cpu": "500m", "memory": "64Mi" }, "requests": { "cpu": "100m", "memory": "32Mi" } });
        assert_eq!(container["resources"], expected);
        assert!(
            mounts(container)
                .iter()
                .all(|volume| volume.starts_with("tombolo-")),
            "{container}"
        );
    }
    let application = mounts(&created["spec"]["containers"][0]);
    assert!(application[0].starts_with("kube-api-access-"), "{application:?}");
    created
}

/// A pod that is created with the sidecar of another cluster or version gets a new one. Changes to a current one stay.
fn check_restored(plane: &ControlPlane, created: &Value) -> Value {
    let mut changed = created.clone();
    changed["spec"]["initContainers"][1]["image"] = "mirror.example/tombolo".into();
    assert_eq!(create(plane, &changed).unwrap()["spec"], changed["spec"]);

    let mut older = changed.clone();
    older["metadata"]["labels"]["tombolo.io/sidecar"] = "0.7.0".into();
    let foreign = serde_json::from_str(&changed.to_string().replace("east", "west")).unwrap();
    let restored = [older, foreign].map(|pod| create(plane, &pod).unwrap());
    for restored in &restored {
        // The probe of the database has been replaced already.
        let expected = sidecar_of(created)
            .to_string()
            .replace("\\n5432", "\\n7448 /tcp/5432");
        assert_eq!(sidecar_of(restored).to_string(), expected);
        assert_eq!(restored["spec"]["containers"], created["spec"]["containers"]);
    }
    let [older, _] = restored;
    older
}

/// Probes of type `tcpSocket` ask the sidecar, unless they are for another host or for an unknown port.
fn check_tcp_probes(plane: &ControlPlane) {
    let tcp = |port: Value| json!({ "tcpSocket": { "port": port }, "periodSeconds": 3 });
    let mut pod = pod(json!({
        "initContainers": [{ "name": "logs", "image": "logs", "restartPolicy": "Always", "startupProbe": tcp(json!(514)) }],
        "containers": [{ "name": "idle", "image": "idle" }, {
            "name": "database",
            "image": "database",
            "ports": [{ "containerPort": 1 }, { "name": "sql", "containerPort": 5432 }],
            "startupProbe": tcp(json!("unknown")),
            "livenessProbe": { "tcpSocket": { "port": 25, "host": "192.0.2.1" } },
            "readinessProbe": tcp(json!("sql")),
        }],
    }));
    let created = create(plane, &pod).unwrap();
    let logs = &created["spec"]["initContainers"][2];
    let database = &created["spec"]["containers"][1];
    for (probe, path) in [
        (&logs["startupProbe"], "/tcp/514"),
        (&database["readinessProbe"], "/tcp/5432"),
    ] {
        assert_eq!(
            probe["httpGet"],
            json!({ "path": path, "port": 7448, "scheme": "HTTP" })
        );
        assert_eq!(
            (&probe["tcpSocket"], &probe["periodSeconds"]),
            (&Value::Null, &json!(3))
        );
    }
    assert_eq!(database["startupProbe"]["tcpSocket"]["port"], "unknown");
    assert_eq!(database["livenessProbe"]["tcpSocket"]["port"], 25);

    pod["metadata"]["annotations"] = json!({ "tombolo.io/rewrite-tcp-probes": "false" });
    let kept = create(plane, &pod).unwrap();
    assert_eq!(
        kept["spec"]["containers"][1]["readinessProbe"]["tcpSocket"]["port"],
        "sql"
    );
}

/// Refusals name the reason and the label that excepts the pod.
fn check_refusals(plane: &ControlPlane) {
    let annotated = |name: &str, value: &str| {
        let mut pod = pod(json!({}));
        pod["metadata"]["annotations"] = json!({ name: value });
        pod
    };
    let container = |fields: Value| {
        let mut pod = pod(json!({}));
        let container = pod["spec"]["containers"][0].as_object_mut().unwrap();
        container.extend(fields.as_object().unwrap().clone());
        pod
    };
    let mut secure = pod(json!({}));
    secure["metadata"]["namespace"] = "secure".into();
    let mut restricted = container(json!({ "securityContext": {
        "runAsNonRoot": true, "allowPrivilegeEscalation": false,
        "capabilities": { "drop": ["ALL"] }, "seccompProfile": { "type": "RuntimeDefault" },
    } }));
    restricted["metadata"]["namespace"] = "restricted".into();
    for (mut pod, reason) in [
        (secure, "pod security level baseline or restricted"),
        (restricted, "pod security level baseline or restricted"),
        (
            pod(json!({ "securityContext": { "runAsUser": 7474 } })),
            "runs as user 7474",
        ),
        (
            container(json!({ "securityContext": { "runAsUser": 7474 } })),
            "runs as user 7474",
        ),
        (
            container(json!({ "ports": [{ "containerPort": 7447 }] })),
            "uses port 7446, 7447 or 7448",
        ),
        (
            annotated("tombolo.io/sidecar-cpu", "much"),
            "tombolo.io/sidecar-cpu,",
        ),
        (
            annotated("tombolo.io/exclude-inbound-ports", "80;81"),
            "no list of ports",
        ),
        (
            annotated("tombolo.io/exclude-outbound-ports", "25, 70000"),
            "no list of ports",
        ),
        (
            annotated("tombolo.io/exclude-outbound-ports", "90-80"),
            "no list of ports",
        ),
        (
            annotated("tombolo.io/exclude-outbound-ranges", "10.1"),
            "no list of IP ranges",
        ),
    ] {
        let refusal = create(plane, &pod).unwrap_err();
        assert!(
            refusal.contains("is forbidden") && refusal.contains(reason),
            "{reason}: {refusal}"
        );
        assert!(refusal.contains("tombolo.io/mesh=disabled"), "{refusal}");
        pod["metadata"]["labels"] = json!({ "tombolo.io/mesh": "disabled" });
        create(plane, &pod).unwrap();
    }
}
