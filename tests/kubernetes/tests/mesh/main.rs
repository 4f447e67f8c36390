//! Sidecars in the pods of two real clusters: a namespace joins the mesh, requires mTLS, and leaves the mesh, while callers in both
//! clusters send requests.
//!
//! Needs root, and `TOMBOLO_BIN`, the Tombolo binary.

mod access;
mod applications;
mod broker_chart;
mod callers;
mod cloud;
mod dist;
mod drains;
mod edge;
mod edge_scale;
mod egress;
mod end_to_end;
mod existing_application;
mod flagger;
mod gitops;
mod node_agent;
mod node_mode;
mod operator;
mod outage;
mod pools;
mod production;
mod recorded;
mod same_callers;
mod scheduled_drills;
mod sidecars;
mod standby;
mod verdicts;
mod walkthrough;

use std::time::Duration;

use rcgen::generate_simple_self_signed;
use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, Installation, Testbed, tombolo_image};
use tombolo_test_support::{binary, within};

use callers::Callers;

/// Time limit for changes to objects, on two processors.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Requests that callers with sidecars send meanwhile.
const REQUESTS_MIN: usize = 10_000;

#[test]
#[ignore = "needs real clusters; `make clusters` runs it"]
fn a_namespace_joins_the_mesh_requires_mtls_and_leaves() {
    join_require_mtls_and_leave("--mesh", "enabled");
}

/// The clusters join with `option`, and `mesh` is the value of the namespace's label. The callers have sidecars.
fn join_require_mtls_and_leave(option: &str, mesh: &str) {
    let specs = [1, 2].map(|number| ClusterSpec {
        enforces_policies: mesh == "node",
        ..ClusterSpec::numbered(number).quick_dns()
    });
    let (testbed, installation) = start_joined(&specs, option);
    let one = testbed.cluster("c1");
    let two = testbed.cluster("c2");
    apply(one, include_str!("shop.yaml"));
    // A cluster imports only into namespaces that it has.
    run(two, &["create", "namespace", "shop"]);
    one.plane()
        .apply(&tls_secret())
        .expect("the certificate is stored");
    await_rollout(one, "shop");

    let local = Callers::start(one, "http://web.shop.svc.cluster.local");
    let remote = Callers::start(two, "http://web.shop.svc.clusterset.local");
    let outsider = Callers::without_sidecar(one, "http://web.shop.svc.cluster.local");

    println!("permissive: pods get sidecars, and callers without one still reach them");
    label(one, &format!("tombolo.io/mesh={mesh}"));
    restart(one);
    assert!(has_sidecars(one), "every pod of the namespace has a sidecar");
    for callers in [&local, &remote, &outsider] {
        callers.await_answers(&["200"]);
    }
    check_other_protocols(one);

    await_calls(
        &installation,
        &testbed,
        ["cluster/c1/ns/callers/sa/default", "true", "200"],
    );
    await_calls(
        &installation,
        &testbed,
        ["cluster/c2/ns/callers/sa/default", "true", "200"],
    );

    println!("strict: callers without a sidecar are refused");
    let strict = json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "AccessPolicy",
        "metadata": { "name": "default", "namespace": "shop" }, "spec": { "mtls": "Strict" },
    });
    apply(one, &strict.to_string());
    outsider.await_answers(&["403"]);
    for callers in [&local, &remote] {
        callers.await_answers(&["200"]);
    }
    // The kubelet has no sidecar, and its probes must still succeed.
    restart(one);
    check_other_protocols(one);

    println!("disabled: callers with a sidecar use plain text");
    // A caller may learn of a change before the called sidecar, so mTLS becomes optional first.
    apply(one, &strict.to_string().replace("Strict", "Permissive"));
    await_enforced(one, "True", "");
    let disabled = strict.to_string().replace("Strict", "Disabled");
    apply(one, &disabled);
    for callers in [&local, &remote, &outsider] {
        callers.await_answers(&["200"]);
    }

    println!("no mesh: the pods contain nothing of Tombolo");
    run(one, &["delete", "accesspolicy", "default", "--namespace=shop"]);
    outsider.await_answers(&["200"]);
    label(one, "tombolo.io/mesh-");
    restart(one);
    for pod in pods(one) {
        let text = pod["spec"].to_string() + &pod["metadata"]["labels"].to_string();
        assert!(!text.contains("tombolo"), "{text}");
    }
    outsider.await_answers(&["200"]);
    for callers in [&local, &remote] {
        callers.await_count(REQUESTS_MIN / 2);
        let failed = callers.failures();
        println!("{} requests, failed: {failed:?}", callers.count());
        assert!(failed.is_empty(), "{failed:?}");
    }
}

/// Starts clusters and a broker. All clusters join with `options`.
/// In `options`, `@CLUSTER@` means the name of each cluster.
fn start_joined(specs: &[ClusterSpec], options: &str) -> (Testbed, Installation) {
    let image = tombolo_image(&binary()).expect("the image is built");
    let testbed = Testbed::start(specs).expect("the testbed starts");
    let installation = Installation::without_members(&testbed, &binary()).expect("the broker starts");
    let join = |cluster: &Cluster| {
        cluster.load_image(&image)?;
        installation.join(
            cluster,
            testbed.kubeconfig().as_os_str(),
            &Vec::from_iter(options.replace("@CLUSTER@", cluster.name()).split_whitespace()),
        )
    };
    testbed.in_each(join).expect("the clusters join");
    (testbed, installation)
}

/// Waits until `tombolo get access` lists calls of `web` with this caller, mTLS and status.
fn await_calls(installation: &Installation, testbed: &Testbed, wanted: [&str; 3]) {
    within(TIMEOUT, &format!("the calls {wanted:?} are reported"), || {
        let mut command = installation.tombolo();
        command
            .args([
                "get",
                "access",
                "--context=c1",
                "--namespace=shop",
                "-o=json",
                "--kubeconfig",
            ])
            .arg(testbed.kubeconfig());
        let output = command.output().expect("the binary runs");
        let text = String::from_utf8_lossy(&output.stdout);
        let list: Value = serde_json::from_str(&text).map_err(|_| format!("{output:?}"))?;
        let items = list["items"].as_array().cloned().unwrap_or_default();
        let is_wanted = |item: &Value| {
            let fields = ["caller", "mtls", "status"].map(|name| item[name].to_string());
            item["service"] == "shop/web"
                && fields
                    .iter()
                    .zip(wanted)
                    .all(|(field, one)| field.trim_matches('"') == one)
        };
        items
            .iter()
            .any(is_wanted)
            .then_some(())
            .ok_or_else(|| text.into_owned())
    });
}

/// Waits until the condition `Enforced` is about the current policy, and has this status and beginning of a message.
fn await_enforced(cluster: &Cluster, status: &str, message: &str) {
    within(TIMEOUT, message, || {
        let policy = get(cluster, &["accesspolicy", "default", "--namespace=shop"]);
        let condition = &policy["status"]["conditions"][1];
        let is_current = condition["observedGeneration"] == policy["metadata"]["generation"];
        let has_message = condition["message"]
            .as_str()
            .is_some_and(|text| text.starts_with(message));
        (is_current && has_message && condition["status"] == status)
            .then_some(())
            .ok_or(condition.to_string())
    });
}

/// Waits until an agent of the cluster has a line of metrics that begins with `wanted`.
fn await_agent_metric(cluster: &Cluster, wanted: &str) {
    let kubectl = |line: &str| {
        let line = format!("--namespace=tombolo-system {line}");
        let printed = cluster.plane().run_kubectl(&Vec::from_iter(line.split(' ')));
        printed.map_err(|error| error.to_string())
    };

    within(TIMEOUT, wanted, || {
        let mut metrics = String::new();
        for pod in kubectl("get pods --selector=app.kubernetes.io/component=cluster -o=name")?.lines() {
            metrics += &kubectl(&format!(
                "exec {pod} --container=agent -- curl --silent localhost:7412/metrics"
            ))?;
        }

        let is_there = metrics.lines().any(|line| line.starts_with(wanted));
        is_there.then_some(()).ok_or_else(|| "it is missing".to_owned())
    });
}

/// A server that speaks first, an application with its own TLS, and a Job.
fn check_other_protocols(cluster: &Cluster) {
    let job = "once";
    run(
        cluster,
        &["delete", "job", job, "--namespace=shop", "--ignore-not-found"],
    );
    apply(cluster, include_str!("job.yaml"));
    within(TIMEOUT, "the Job completes", || {
        let status = get(cluster, &["job", job, "--namespace=shop"])["status"].clone();
        match status["succeeded"].as_u64() {
            Some(1) => Ok(()),
            _ => Err(status.to_string()),
        }
    });
    let printed = run(
        cluster,
        &["logs", "job/once", "--namespace=shop", "--container=once"],
    );
    assert_eq!(
        printed.trim(),
        "220 ready\n200",
        "the greeting, and the status over TLS"
    );
}

fn apply(cluster: &Cluster, manifests: &str) {
    cluster.plane().apply(manifests).expect("the objects are applied");
}

fn run(cluster: &Cluster, words: &[&str]) -> String {
    cluster.plane().run_kubectl(words).expect("kubectl succeeds")
}

fn get(cluster: &Cluster, words: &[&str]) -> Value {
    let words = [words, &["-o", "json"]].concat();
    let text = cluster.plane().get(&words).expect("the API server answers");
    serde_json::from_str(&text).expect("JSON")
}

fn label(cluster: &Cluster, label: &str) {
    run(cluster, &["label", "namespace", "shop", label]);
}

/// Replaces all pods of the namespace.
fn restart(cluster: &Cluster) {
    run(
        cluster,
        &["rollout", "restart", "deployment,statefulset", "--namespace=shop"],
    );
    await_rollout(cluster, "shop");
}

fn await_rollout(cluster: &Cluster, namespace: &str) {
    let namespace = format!("--namespace={namespace}");
    for name in ["deployment/web", "deployment/secure", "statefulset/greeter"] {
        run(
            cluster,
            &["rollout", "status", name, &namespace, "--timeout=120s"],
        );
    }
}

/// The pods that are not being deleted.
fn pods(cluster: &Cluster) -> Vec<Value> {
    let list = get(cluster, &["pods", "--namespace=shop"]);
    let pods = list["items"].as_array().cloned().unwrap_or_default();
    let current = pods.into_iter().filter(|pod| {
        let is_ended = ["Succeeded", "Failed"].contains(&pod["status"]["phase"].as_str().unwrap_or_default());
        pod["metadata"]["deletionTimestamp"].is_null() && !is_ended
    });
    current.collect()
}

fn has_sidecars(cluster: &Cluster) -> bool {
    let pods = pods(cluster);
    let has_sidecar = |pod: &Value| !pod["metadata"]["labels"]["tombolo.io/sidecar"].is_null();
    !pods.is_empty() && pods.iter().all(has_sidecar)
}

/// The certificate of the application with its own TLS.
fn tls_secret() -> String {
    let own = generate_simple_self_signed(["secure.shop".to_owned()]).expect("a certificate is made");
    let both = own.cert.pem() + &own.signing_key.serialize_pem();
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": { "name": "secure", "namespace": "shop" }, "stringData": { "both.pem": both },
    });
    secret.to_string()
}
