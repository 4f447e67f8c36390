//! Checks that Helm and `tombolo install --print` create the same objects from the same values. They render the chart with
//! different libraries.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;
use tombolo_bed::{ControlPlane, Options, Program, Version};
use tombolo_clusterset::Label;
use tombolo_install::certificate::{WebhookCertificate, WebhookKey};
use tombolo_install::objects::manifests;
use tombolo_install::options::InstallOptions;
use tombolo_install::values::Layers;
use tombolo_test_support::repository;

const NAMESPACE: &str = "tombolo-system";

/// The last version without MutatingAdmissionPolicy.
const WITHOUT_POLICY: &str = "1.35.9";

/// Objects by kind, namespace and name.
type Objects = BTreeMap<(String, String, String), Value>;

fn by_key(values: impl IntoIterator<Item = Value>) -> Objects {
    let text = |value: &Value, pointer: &str| {
        let text = value.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        text.to_owned()
    };
    let key = |value: &Value| {
        (
            text(value, "/kind"),
            text(value, "/metadata/namespace"),
            text(value, "/metadata/name"),
        )
    };
    values.into_iter().map(|value| (key(&value), value)).collect()
}

/// The output of `helm template`. With `plane`, Helm can look objects up, as in an installation.
pub(crate) fn render(files: &[PathBuf], kubernetes: &str, plane: Option<&ControlPlane>) -> String {
    let mut helm = Command::new(Program::Helm.path().expect("helm"));
    helm.args([
        "template",
        "tombolo",
        "--include-crds",
        "--kube-version",
        kubernetes,
        "--namespace",
        NAMESPACE,
    ]);
    if let Some(plane) = plane {
        helm.args(["--dry-run=server", "--kubeconfig"])
            .arg(plane.kubeconfig());
    }
    for file in files {
        helm.arg("--values").arg(file);
    }
    let output = helm
        .arg(repository().join("clusters/chart"))
        .output()
        .expect("helm runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{files:?}: {errors}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

fn helm_objects(files: &[PathBuf], kubernetes: &str) -> Objects {
    parse(&render(files, kubernetes, None))
}

pub(crate) fn parse(text: &str) -> Objects {
    let documents: Vec<Value> = serde_saphyr::from_multiple(text).expect("YAML");
    // Templates with an unmet condition render to nothing.
    by_key(documents.into_iter().filter(|document| !document.is_null()))
}

fn own_objects(files: &[PathBuf], webhook: Option<WebhookKey>) -> Objects {
    let mut layers = Layers::new(None).expect("the defaults");
    for file in files {
        let text = fs::read_to_string(file).expect("a file of values");
        layers = layers.over(&file.display().to_string(), &text).expect("values");
    }
    let mut options = InstallOptions::new(Label::parse(NAMESPACE).expect("a name"), layers).expect("options");
    options.webhook = webhook;
    by_key(
        manifests(&options)
            .expect("objects")
            .into_iter()
            .map(|object| object.value),
    )
}

/// The certificate of the webhook among the objects of the chart.
fn certificate(helm: &Objects) -> Option<WebhookCertificate> {
    let key = ["Secret", NAMESPACE, "tombolo-webhook"].map(str::to_owned);
    let secret = helm.get(&key.into())?.clone();
    WebhookCertificate::stored(&serde_json::from_value(secret).expect("a Secret"))
}

/// A certificate that the chart has made for the webhook. With a cluster, it gives the same objects as `join`.
pub(crate) fn certificate_of_the_chart() -> WebhookCertificate {
    let files = [repository().join("clusters/chart/ci/mesh.yaml")];
    let options = Options {
        version: Version::Oldest,
        ..Options::default()
    };
    let plane = ControlPlane::start(options).expect("a control plane");
    plane.get(&["namespace", "kube-system"]).expect("a namespace");

    let helm = parse(&render(&files, WITHOUT_POLICY, Some(&plane)));
    let made = certificate(&helm).expect("a certificate");
    compare(&files, &helm, Some(WebhookKey::Given(made.clone())));
    made
}

fn check(files: &[PathBuf]) {
    check_with(files, "1.37.0");
}

fn check_with(files: &[PathBuf], kubernetes: &str) {
    let key = (kubernetes == WITHOUT_POLICY).then_some(WebhookKey::MadeInCluster);
    compare(files, &helm_objects(files, kubernetes), key);
}

fn compare(files: &[PathBuf], helm: &Objects, webhook: Option<WebhookKey>) {
    let ours = own_objects(files, webhook);
    let names = |objects: &Objects| objects.keys().cloned().collect::<Vec<_>>();
    assert_eq!(names(helm), names(&ours), "{files:?}");
    for (key, object) in &ours {
        let found = differences("", &helm[key], object);
        assert!(found.is_empty(), "{files:?}: {key:?}: {found:#?}");
    }
}

/// The paths and values where two objects differ.
fn differences(path: &str, helm: &Value, ours: &Value) -> Vec<String> {
    let children: Vec<(String, &Value, &Value)> = match (helm, ours) {
        (Value::Object(a), Value::Object(b)) => {
            let keys: std::collections::BTreeSet<&String> = a.keys().chain(b.keys()).collect();
            let child = |key: &String| (key.clone(), &helm[key], &ours[key]);
            keys.into_iter().map(child).collect()
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => (0..a.len())
            .map(|at| (at.to_string(), &helm[at], &ours[at]))
            .collect(),
        _ if helm == ours => return Vec::new(),
        _ => return vec![format!("{path}: helm {helm}, ours {ours}")],
    };
    let probe_pod = |(key, helm, ours)| differences(&format!("{path}/{key}"), helm, ours);
    children.into_iter().flat_map(probe_pod).collect()
}

#[test]
#[ignore = "needs an API server; `make installer` runs it"]
fn chart_and_print_create_the_same_objects() {
    let clusters = repository().join("clusters");
    let case = |name: &str| clusters.join("chart/ci").join(name);
    let minimal = case("least.yaml");
    for name in [
        "least.yaml",
        "everything.yaml",
        "outbound.yaml",
        "node-port.yaml",
        "monitoring.yaml",
        "mesh.yaml",
        "istio-kinds.yaml",
        "node-agent.yaml",
        "node-mode.yaml",
        "edge.yaml",
        "autoscaled.yaml",
        "join-hash.yaml",
    ] {
        check(&[case(name)]);
    }
    for cloud in ["aks", "eks", "gke", "kind"] {
        check(&[clusters.join(cloud).join("values.yaml"), minimal.clone()]);
    }
    for variant in ["eks/auto-mode.yaml", "eks/built-in.yaml"] {
        check(&[clusters.join(variant), minimal.clone()]);
    }
}

#[test]
#[ignore = "needs an API server; `make installer` runs it"]
fn chart_has_the_webhook_for_older_versions_of_kubernetes() {
    let mesh = repository().join("clusters/chart/ci/mesh.yaml");
    check_with(std::slice::from_ref(&mesh), WITHOUT_POLICY);
    check_with(&[mesh.with_file_name("istio-kinds.yaml")], WITHOUT_POLICY);
    check_with(&[mesh.with_file_name("node-agent.yaml")], WITHOUT_POLICY);
    check_with(&[mesh.with_file_name("node-mode.yaml")], WITHOUT_POLICY);
    let kinds = |kubernetes: &str| {
        let objects = helm_objects(std::slice::from_ref(&mesh), kubernetes);
        ["MutatingWebhookConfiguration", "MutatingAdmissionPolicy"]
            .map(|kind| objects.keys().any(|(found, _, _)| found == kind))
    };
    assert_eq!(kinds(WITHOUT_POLICY), [true, false]);
    // Some clouds add a suffix.
    assert_eq!(kinds("1.36.0-eks-1"), [false, true]);
}

/// Uses a well-formed token, because it is validated.
#[test]
#[ignore = "needs an API server; `make installer` runs it"]
fn chart_creates_the_same_join_secret() {
    let folder = tempfile::tempdir().expect("a folder");
    let token = crate::token("east");
    let text = format!(
        "join: {{token: '{token}', brokers: ['192.0.2.9:7400', '[2001:db8::9]:7400'], replace: true}}\n"
    );
    let file = folder.path().join("join.yaml");
    fs::write(&file, text).expect("written");
    let minimal = repository().join("clusters/chart/ci/least.yaml");
    check(&[minimal, file]);
}

/// The chart reports missing and invalid options before anything is applied.
#[test]
#[ignore = "needs an API server; `make installer` runs it"]
fn chart_refuses_missing_and_invalid_options() {
    for (values, expected) in [
        ("cluster=,image=tombolo", "give the cluster an id"),
        ("cluster=My_Cluster,image=tombolo", "at '/cluster'"),
        (
            "cluster=east,image=tombolo,gateway.sourceRange=192.0.2.0/24",
            "'sourceRange' not allowed",
        ),
        (
            "cluster=east,image=tombolo,gateway.protocols={SCTP}",
            "at '/gateway/protocols/0'",
        ),
        (
            "cluster=east,image=tombolo,gateway.drainSeconds=0",
            "at '/gateway/drainSeconds'",
        ),
        (
            "cluster=east,image=tombolo,mesh.istioKinds=true",
            "set mesh.enabled to true",
        ),
        (
            "cluster=east,image=tombolo,mesh.nodeAgent=true",
            "set mesh.enabled to true",
        ),
    ] {
        let output = Command::new(Program::Helm.path().expect("helm"))
            .args(["template", "tombolo", "--set", values])
            .arg(repository().join("clusters/chart"))
            .output()
            .expect("helm runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && errors.contains(expected), "{errors}");
    }
}
