//! The unmodified Flagger rolls out a Deployment. It writes Istio's objects, and reads the metrics of sidecars from Prometheus.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use tombolo_bed::node::command_in;
use tombolo_bed::{Cluster, ClusterSpec};
use tombolo_test_support::go::{Source, module};
use tombolo_test_support::{Running, within};

use crate::callers::Callers;
use crate::{apply, get, pods, run, start_joined};

/// Time limit for a rollout. It has about eight steps of 10 s.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(300);

const WEB: &str = "http://web.shop.svc.clusterset.local";

/// In the network of the node.
const PROMETHEUS: &str = "127.0.0.1:9090";

#[test]
#[ignore = "needs real clusters; `make flagger` runs it"]
fn a_good_canary_is_promoted_and_a_bad_one_is_rolled_back() {
    let source = Source {
        name: "flagger",
        folder: Path::new(env!("CARGO_MANIFEST_DIR")).join("go/flagger"),
        package: "github.com/fluxcd/flagger/cmd/flagger".to_owned(),
        linker_flags: "-s -w".to_owned(),
        is_test: false,
    };
    let flagger = source.binary().expect("Flagger is built");
    let (testbed, _installation) = start_joined(&[ClusterSpec::numbered(1).quick_dns()], "--istio-kinds");
    let cluster = testbed.cluster("c1");
    let folder = tempfile::tempdir().expect("a folder is created");
    let targets = folder.path().join("targets.json");
    define_canaries(cluster, &source);
    let _prometheus = start_prometheus(cluster, &targets);
    let _flagger = start_flagger(cluster, &flagger);
    apply(cluster, include_str!("flagger.yaml"));
    await_phase(cluster, &targets, "Initialized");

    // Only the clusterset name is called, so Flagger has no metrics unless these calls reach the canary.
    let start =
        |namespace, url: &str| Callers::with_options(cluster, namespace, "enabled", "--rate 20/s", url);
    let visitors = start("visitors", WEB);
    let buyers = start("buyers", &format!("{WEB}/cart"));

    println!("a good version is promoted");
    release(cluster, "202");
    await_phase(cluster, &targets, "Succeeded");
    assert_eq!(primary_version(cluster), "202");
    buyers.await_answers(&["202"]);

    println!("a version that answers /cart with 500 is rolled back");
    release(cluster, "500");
    await_phase(cluster, &targets, "Failed");
    assert_eq!(primary_version(cluster), "202");
    buyers.await_answers(&["202"]);
    let events = get(cluster, &["events", "--namespace=shop"]).to_string();
    assert!(
        events.contains("advancement success rate"),
        "the metrics were not the reason: {events}"
    );

    let mut statuses = buyers.failures_after_start();
    statuses.sort();
    statuses.dedup();
    assert_eq!(statuses, ["202", "500"]);
    println!("{} other calls to the clusterset name", visitors.count());
    assert_eq!(visitors.failures_after_start(), [""; 0]);
}

fn define_canaries(cluster: &Cluster, source: &Source) {
    let module = module(&source.folder, "github.com/fluxcd/flagger").expect("the module is downloaded");
    let definitions = fs::read_to_string(module.join("artifacts/flagger/crd.yaml"));
    apply(cluster, &definitions.expect("the module has the definitions"));
    run(cluster, &["wait", "--for=condition=Established", "crd", "--all"]);
}

/// Debian's Prometheus cannot ask Kubernetes for pods, so it reads them from the file `targets`.
fn start_prometheus(cluster: &Cluster, targets: &Path) -> Running {
    let job = json!({ "job_name": "sidecars", "file_sd_configs": [{ "files": [targets], "refresh_interval": "1s" }] });
    let config = json!({ "global": { "scrape_interval": "2s" }, "scrape_configs": [job] });
    let file = targets.with_file_name("prometheus.yaml");
    fs::write(&file, config.to_string()).expect("written");
    let mut command = command_in(cluster.nodes()[0].process_id(), "prometheus");
    command
        .arg("--config.file")
        .arg(file)
        .arg("--storage.tsdb.path")
        .arg(targets.with_file_name("data"))
        .args(["--web.listen-address", PROMETHEUS, "--log.level=warn"]);
    Running::start(&mut command)
}

fn start_flagger(cluster: &Cluster, program: &Path) -> Running {
    let node = cluster.nodes()[0].process_id();
    let mut command = command_in(node, program.to_str().expect("a path in UTF-8"));
    command
        .arg("-kubeconfig")
        .arg(cluster.plane().kubeconfig())
        .arg(format!("-metrics-server=http://{PROMETHEUS}"))
        .args(["-mesh-provider=istio", "-log-level=info", "-zap-encoding=console"])
        .stdout(Stdio::inherit());
    Running::start(&mut command)
}

fn release(cluster: &Cluster, version: &str) {
    let variable = format!("CART={version}");
    run(
        cluster,
        &["set", "env", "deployment/web", "--namespace=shop", &variable],
    );
}

fn primary_version(cluster: &Cluster) -> Value {
    let primary = get(cluster, &["deployment", "web-primary", "--namespace=shop"]);
    primary["spec"]["template"]["spec"]["containers"][0]["env"][0]["value"].clone()
}

/// Waits for a phase of the Canary, and keeps the file `targets` up to date meanwhile.
fn await_phase(cluster: &Cluster, targets: &Path, phase: &str) {
    let (_, took) = within(ROLLOUT_TIMEOUT, &format!("the canary is {phase}"), || {
        let address = |pod: &Value| Some(format!("{}:7448", pod["status"]["podIP"].as_str()?));
        let addresses: Vec<String> = pods(cluster).iter().filter_map(address).collect();
        let unfinished = targets.with_extension("unfinished");
        fs::write(&unfinished, json!([{ "targets": addresses }]).to_string()).expect("written");
        fs::rename(unfinished, targets).expect("moved");
        // kubectl returns as soon as the phase is reached, and fails after the time limit.
        let wanted = format!("--for=jsonpath={{.status.phase}}={phase}");
        let words = ["wait", "canary/web", "--namespace=shop", &wanted, "--timeout=2s"];
        let waited = cluster.plane().run_kubectl(&words);
        waited.map_err(|_| get(cluster, &["canary", "web", "--namespace=shop"])["status"].to_string())
    });
    println!("{phase} after {} s", took.as_secs());
}
