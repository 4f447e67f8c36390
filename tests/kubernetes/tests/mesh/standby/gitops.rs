//! A drain beside Helm and Flux's reconciler, with a chart of `helm create` and a load balancer that is slower than a step.

use std::fs;
use std::process::Command;
use std::thread;

use tempfile::{NamedTempFile, TempDir};
use tombolo_bed::{Cluster, Program, program_image};
use tombolo_test_support::{eventually, within};

use super::drain::start_haproxy;
use super::load::{self, Load, count};
use super::stage::{PAGE, Stage, await_condition, await_field, field, kubectl, manifest, open_gateway};
use crate::pools::now_ms;
use crate::recorded::{reconcile, reconciler};
use crate::{TIMEOUT, apply};

/// The line that the page tells users to delete.
const MINIMUM: &str = "  minReplicas: {{ .Values.autoscaling.minReplicas }}\n";

/// The settings of this application. The probes must not wait in its queue.
const VALUES: &str = "
image: {repository: queue}
service: {port: 8080}
autoscaling: {enabled: true, maxReplicas: 30}
livenessProbe: null
readinessProbe: {httpGet: null, tcpSocket: {port: http}, periodSeconds: 1}
";

#[test]
#[ignore = "needs real clusters; `make standby-gitops` runs it"]
fn a_drain_survives_syncs_and_a_release() {
    let reconciler = reconciler();
    let stage = Stage::without_application("--edge");
    let [one, two] = stage.clusters();
    let chart = Chart::create();
    for cluster in [one, two] {
        let name = format!("docker.io/library/queue:{}", cluster.name());
        let image =
            program_image(&name, &load::program(), &["serve", cluster.name()]).expect("the image is built");
        cluster.load_image(&image).expect("the image is loaded");
        apply(
            cluster,
            "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}",
        );
        apply(cluster, manifest(PAGE, "Role"));
    }

    println!("the unchanged chart causes a warning, but its upgrades go on");
    chart.helm(two, "install", "1");
    apply(two, &manifest(PAGE, "ServiceExport").replace("1-30", "2-30"));
    await_condition(two, "field manager helm of minReplicas");
    await_field(two, "hpa", ".spec.minReplicas", "2");
    stage.await_output("check --context=c2", "Helm also manages");
    chart.helm(two, "upgrade", "1");
    await_field(two, "hpa", ".spec.minReplicas", "2");

    println!("the chart is changed as the page says; Helm deploys c2, and Flux c1");
    chart.delete_minimum();
    apply(two, manifest(PAGE, "ServiceExport"));
    chart.helm(two, "upgrade", "1");
    let git = chart.folder.path().join("git.yaml");
    fs::write(&git, chart.helm(one, "template", "1")).expect("written");
    let first = reconcile(&reconciler, one, &git, "shop");
    apply(one, &manifest(PAGE, "ServiceExport").replace("1-30", "6-30"));
    await_condition(one, "usual size 6");
    await_field(one, "deployment", ".status.readyReplicas", "6");

    // Flux corrects the drift of a Helm release with the same library.
    let drift = chart.folder.path().join("drift.yaml");
    fs::write(&drift, chart.helm(two, "template", "1")).expect("written");
    let second = reconcile(&reconciler, two, &drift, "shop");
    within(TIMEOUT, "the warning ends", || {
        let (_, text) = stage.tombolo("drain c1 --dry-run");
        (text.contains("needs") && !text.contains("also manages"))
            .then_some(())
            .ok_or(text)
    });

    let gateways = stage
        .testbed
        .in_each(|cluster| Ok(open_gateway(cluster)))
        .expect("both have a Gateway");
    let config = NamedTempFile::new().expect("a file");
    let (_haproxy, front) = start_haproxy(&gateways, "8s", &config);
    let load = Load::start(&front, &[]);
    load.await_served_by("c1");
    let began_ms = now_ms();

    thread::scope(|scope| {
        let waited = "public calls to the Gateway shop/public have reached c1";
        scope.spawn(|| stage.expect("drain c1 --step-duration=15s", 0, waited));
        eventually(TIMEOUT, "a call moves", || {
            count(&load.calls_since(began_ms), "c2") > 0
        });

        fs::write(&drift, chart.helm(two, "template", "2")).expect("written");
        chart.helm(two, "upgrade", "2");
        kubectl(two, "rollout status deployment/checkout --timeout=120s");
    });
    load.await_served_by("c2");
    stage.expect("drain c1 --close-after=1s", 0, "you can switch c1 off");
    assert!(field(two, "deployment", ".spec.template.metadata.annotations").contains('2'));

    let calls = load.calls_since(began_ms);
    let failed = count(&calls, "failed");
    let syncs = [&first, &second].map(|one| one.text().matches("Deployment/shop/checkout").count());
    println!("{failed} of {} calls failed; {syncs:?} syncs", calls.len());
    assert!(100 * failed < calls.len());
    for reconciler in [first, second] {
        assert!(!reconciler.text().contains("failed"), "{}", reconciler.text());
    }
    assert!(syncs.iter().all(|syncs| *syncs >= 4));
}

struct Chart {
    folder: TempDir,
}

impl Chart {
    fn create() -> Self {
        let chart = Self {
            folder: TempDir::new().expect("a folder"),
        };
        chart.run(&["create", "checkout"]);
        fs::write(chart.folder.path().join("values.yaml"), VALUES).expect("written");
        chart
    }

    fn delete_minimum(&self) {
        assert!(PAGE.contains(MINIMUM.trim()));
        let file = self.folder.path().join("checkout/templates/hpa.yaml");
        let template = fs::read_to_string(&file).expect("the chart has an autoscaler");
        fs::write(file, template.replace(MINIMUM, "")).expect("written");
    }

    /// Returns the output.
    fn helm(&self, cluster: &Cluster, verb: &str, version: &str) -> String {
        let line = format!(
            "{verb} checkout ./checkout --namespace=shop --values=values.yaml --no-hooks --kubeconfig={} \
             --set-string=podAnnotations.version={version},image.tag={}",
            cluster.plane().kubeconfig().display(),
            cluster.name()
        );
        self.run(&Vec::from_iter(line.split_whitespace()))
    }

    fn run(&self, words: &[&str]) -> String {
        let mut helm = Command::new(Program::Helm.path().expect("helm"));
        let output = helm
            .current_dir(self.folder.path())
            .args(words)
            .output()
            .expect("helm starts");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).expect("text")
    }
}
