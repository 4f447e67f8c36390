//! The edge in real clusters: a client outside calls `c1`, while the edge restarts, the controller is away, and the backends there fail.

use std::process::Command;
use std::thread;

use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, Installation, Testbed, debian_image};
use tombolo_conformance::GatewayApiSuite;
use tombolo_test_support::within;

use crate::{TIMEOUT, apply, get, label, run, start_joined};

const DOOR: &str = "--namespace=door";
const EDGE: &str = "deployment/public-tombolo";
const CONTROLLER: [&str; 2] = ["deployment/tombolo-edge", "--namespace=tombolo-system"];

#[test]
#[ignore = "needs real clusters; `make edge` runs it"]
fn a_client_outside_keeps_its_service() {
    let suite = GatewayApiSuite::get();
    let image = debian_image("servers:debian", &["nginx", "postgresql", "redis-server"]);
    let suite = suite.expect("the suite is built");
    let image = image.expect("the image is built");
    let specs = [1, 2].map(|number| ClusterSpec::numbered(number).quick_dns().apart());
    let (testbed, installation) = start_joined(&specs, "--edge --istio-kinds");
    let one = testbed.cluster("c1");
    let two = testbed.cluster("c2");
    // The definitions come after the controller.
    suite.prepare(one).expect("the cluster accepts Gateway API");
    for cluster in [one, two] {
        cluster.load_image(&image).expect("the image is loaded");
        run(cluster, &["create", "namespace", "shop"]);
        label(cluster, "tombolo.io/mesh=enabled");
        apply(
            cluster,
            &include_str!("rollout.yaml").replace("replicas: 3", "replicas: 1"),
        );
    }
    apply(one, include_str!("edge.yaml"));
    for cluster in [one, two] {
        await_rollout(cluster, &["deployment/web", "--namespace=shop"]);
    }
    let address = await_address(&testbed, &installation, "public");
    await_status(&address, "200");
    await_rollout(one, &[EDGE, DOOR]);
    assert_eq!(replicas(one), 2);

    let tombolo = |words: &[&str]| {
        let mut command = installation.tombolo();
        command
            .args(words)
            .arg("--context=c1")
            .env("KUBECONFIG", testbed.kubeconfig());
        let output = command.output().expect("the binary runs");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let checked = tombolo(&["check", "-o=json"]);
    assert!(
        checked.contains("Gateways of c1") && !checked.contains("door"),
        "{checked}"
    );
    let misspelt = "{apiVersion: mesh.tombolo.io/v1alpha1, kind: AccessPolicy, metadata: {name: misspelt, namespace: shop}, \
        spec: {targetRefs: [{kind: HTTPRoute, name: wep}], rules: [{addresses: [10.0.0.0/99]}]}}";
    apply(one, &format!("---\n{misspelt}"));
    let checked = tombolo(&["check"]);
    assert!(
        checked.contains("no HTTPRoute shop/wep") && checked.contains("10.0.0.0/99"),
        "{checked}"
    );
    run(one, &["delete", "accesspolicy", "misspelt", "--namespace=shop"]);
    await_status(&address, "200");
    failures_during(&address, || {
        let tapped = tombolo(&["tap", "shop/web", "--callers=door", "--count=1"]);
        assert!(tapped.contains("POST"), "{tapped}");
    });

    println!("the pods of the edge are replaced");
    let failed = failures_during(&address, || {
        run(one, &["rollout", "restart", EDGE, DOOR]);
        await_rollout(one, &[EDGE, DOOR]);
        await_pods(one, 2);
    });
    assert_eq!(failed, [""; 0]);

    the_controller_keeps_to_its_objects(one);
    the_edge_restarts_without_the_controller(one, &address);

    println!("the backend in c1 is killed");
    let failed = failures_during(&address, || {
        run(
            one,
            &["scale", "deployment/web", "--namespace=shop", "--replicas=0"],
        );
        run(
            one,
            &[
                "delete",
                "pods",
                "--all",
                "--namespace=shop",
                "--force",
                "--grace-period=0",
            ],
        );
        within(TIMEOUT, "c1 has no endpoint", || {
            let slices = get(
                one,
                &[
                    "endpointslices",
                    "--namespace=shop",
                    "--selector=kubernetes.io/service-name=web",
                ],
            );
            let left = &slices["items"][0]["endpoints"][0];
            left.is_null().then_some(()).ok_or_else(|| left.to_string())
        });
    });
    assert!(
        failed.len() <= 1,
        "only the request in flight may fail: {failed:?}"
    );

    println!("Istio's Gateway is pasted");
    run(
        one,
        &["scale", "deployment/web", "--namespace=shop", "--replicas=1"],
    );
    apply(one, include_str!("edge-istio.yaml"));
    await_status(
        &await_address(&testbed, &installation, "istio-ingressgateway"),
        "200",
    );
    await_status(&address, "403");

    println!("the cluster leaves");
    let mut leave = installation.tombolo();
    leave
        .args(["leave", "--context=c1", "--yes", "--force"])
        .env("KUBECONFIG", testbed.kubeconfig());
    tombolo_bed::run(&mut leave).expect("the cluster leaves");
    let kinds = "services,deployments,serviceaccounts,poddisruptionbudgets,gatewayclasses";
    let left = get(
        one,
        &[
            kinds,
            "--all-namespaces",
            "--selector=app.kubernetes.io/managed-by=edge.tombolo.io",
        ],
    );
    assert_eq!(left["items"], json!([]));
}

#[test]
#[ignore = "needs real clusters; `make edge` runs it"]
fn a_route_never_serves_without_the_policy_that_it_names() {
    const GATEWAY: &str =
        "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: public, namespace: shop},
        spec: {gatewayClassName: tombolo, listeners: [{name: http, protocol: HTTP, port: 80}]}}";
    let policy = json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "AccessPolicy",
        "metadata": {"name": "admin", "namespace": "shop"},
        "spec": {
            "targetRefs": [{"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "name": "admin"}],
            "tokens": [{"issuer": "https://id.example", "jwks": r#"{"keys":[{"kty":"oct","alg":"HS256","k":"b25seS1mb3ItdGhlLWRlbW8tbmV2ZXItaW4tcHJvZHVjdGlvbg"}]}"#}],
            "rules": [{"claims": [{"name": "groups", "values": ["staff"]}]}],
        },
    })
    .to_string();
    let page = include_str!("../../../../docs/reference/ingress.md");
    let mut blocks = page.split("```").filter_map(|block| block.strip_prefix("yaml\n"));
    let route = blocks
        .find(|block| block.contains("type: ExtensionRef"))
        .expect("the page has it");

    let suite = GatewayApiSuite::get().expect("the suite is built");
    let (testbed, _installation) = start_joined(&[ClusterSpec::numbered(1).quick_dns()], "--edge");
    let cluster = testbed.cluster("c1");
    let kubectl = |line: &str| {
        run(
            cluster,
            &Vec::from_iter(line.split(' ').chain(["--namespace=shop"])),
        )
    };
    suite.prepare(cluster).expect("the cluster accepts Gateway API");
    kubectl("wait crd --all --for=condition=Established");
    let shop = include_str!("node_agent.yaml").replace("SERVER_NODE", cluster.nodes()[0].name());
    apply(cluster, &shop.replace("tombolo.io/mesh: enabled, ", ""));
    apply(cluster, GATEWAY);
    kubectl("wait gateway/public --for=condition=Programmed --timeout=120s");
    kubectl("rollout status deployment/public-tombolo --timeout=120s");
    let address = format!(
        "{}:80",
        kubectl("get gateway/public -o=jsonpath={.status.addresses[0].value}").trim()
    );

    println!("without the filter, the route serves");
    apply(cluster, route.split_once("      filters:").expect("a filter").0);
    await_status(&address, "200");
    kubectl("delete httproute/admin");
    await_status(&address, "404");

    let seen = thread::scope(|scope| {
        let changing = scope.spawn(|| {
            println!("without the filter, the route never serves before an earlier policy");
            let plain = route.split_once("      filters:").expect("a filter").0;
            for _ in 0..3 {
                apply(cluster, &[policy.as_str(), plain].join("\n---\n"));
                await_status(&address, "403");
                kubectl("delete httproute/admin");
                await_status(&address, "404");
                kubectl("delete accesspolicy/admin");
            }

            apply(cluster, route);
            await_status(&address, "500");
            apply(cluster, &policy);
            await_status(&address, "403");
            kubectl("delete accesspolicy/admin");
            await_status(&address, "500");
            kubectl("delete httproute/admin");

            apply(cluster, &policy);
            kubectl("wait accesspolicy/admin --for=condition=ResolvedRefs=false --timeout=60s");
            for objects in [[policy.as_str(), route], [route, policy.as_str()]].repeat(3) {
                apply(cluster, &objects.join("\n---\n"));
                await_status(&address, "403");
                kubectl("delete accesspolicy/admin httproute/admin");
                await_status(&address, "404");
            }
        });

        let mut seen = Vec::new();
        while !changing.is_finished() {
            seen.extend(statuses(&address, 100));
        }
        seen
    });
    println!("{} requests", seen.len());
    assert!(!seen.contains(&"200".to_owned()));
}

/// Its account may change no foreign object and mount no Secret. A number of pods that an autoscaler has set survives a change.
fn the_controller_keeps_to_its_objects(cluster: &Cluster) {
    let volume = json!({ "spec": { "template": { "spec": { "volumes": [{ "name": "x", "secret": { "secretName": "x" } }] } } } });
    for (object, refusal) in [
        (["deployment/web", "--namespace=shop"], "only its own objects"),
        ([EDGE, DOOR], "without privileges, Secrets"),
    ] {
        let patch = format!("--patch={volume}");
        let user = "--as=system:serviceaccount:tombolo-system:tombolo-edge";
        let error = cluster
            .plane()
            .run_kubectl(&["patch", object[0], object[1], user, &patch]);
        let error = format!("{:#}", error.expect_err("the patch is refused"));
        assert!(error.contains(refusal), "{error}");
    }
    let service = ["service/public-tombolo", DOOR];
    let selector = || get(cluster, &service)["spec"]["selector"].clone();
    let before = selector();
    run(
        cluster,
        &[
            "patch",
            service[0],
            DOOR,
            r#"--patch={"spec": {"selector": {"app": "other"}}}"#,
        ],
    );
    within(TIMEOUT, "an edit is undone", || {
        (selector() == before).then_some(()).ok_or_else(selector)
    });
    run(cluster, &["scale", EDGE, DOOR, "--replicas=1"]);
    let patch = r#"--patch={"spec": {"infrastructure": {"labels": {"team": "web"}}}}"#;
    run(
        cluster,
        &[
            "patch",
            "gateways.gateway.networking.k8s.io/public",
            DOOR,
            "--type=merge",
            patch,
        ],
    );
    within(TIMEOUT, "the Deployment has the label", || {
        let labels = get(cluster, &[EDGE, DOOR])["metadata"]["labels"].clone();
        (labels["team"] == "web").then_some(()).ok_or(labels)
    });
    assert_eq!(replicas(cluster), 1);
    await_rollout(cluster, &[EDGE, DOOR]);
    await_pods(cluster, 1);
}

fn the_edge_restarts_without_the_controller(cluster: &Cluster, address: &str) {
    println!("the edge restarts without the controller");
    run(cluster, &[&["scale", "--replicas=0"], &CONTROLLER[..]].concat());
    let selector = "--selector=app.kubernetes.io/component=edge-controller";
    within(TIMEOUT, "the controller has ended", || {
        let pods = get(cluster, &["pods", CONTROLLER[1], selector]);
        (pods["items"] == json!([])).then_some(()).ok_or("it runs")
    });
    run(
        cluster,
        &[
            "exec",
            EDGE,
            DOOR,
            "--",
            "sh",
            "-c",
            "(sleep 1; kill 1) >/dev/null 2>&1 &",
        ],
    );
    within(TIMEOUT, "the container has restarted", || {
        let status = get(cluster, &["pods", DOOR])["items"][0]["status"]["containerStatuses"][0].clone();
        (status["restartCount"] == 1 && status["ready"] == true)
            .then_some(())
            .ok_or(status)
    });
    await_status(address, "200");
    let failed = failures_during(address, || {
        run(cluster, &[&["scale", "--replicas=2"], &CONTROLLER[..]].concat());
        await_rollout(cluster, &CONTROLLER);
    });
    assert_eq!(failed, [""; 0], "a new controller sends no partial table");
}

fn replicas(cluster: &Cluster) -> Value {
    get(cluster, &[EDGE, DOOR])["spec"]["replicas"].clone()
}

fn await_rollout(cluster: &Cluster, object: &[&str]) {
    run(
        cluster,
        &[&["rollout", "status", "--timeout=240s"], object].concat(),
    );
}

/// Waits until the replaced pods have ended.
fn await_pods(cluster: &Cluster, count: usize) {
    within(TIMEOUT, "the old pods have ended", || {
        let found = get(cluster, &["pods", DOOR])["items"]
            .as_array()
            .map_or(0, Vec::len);
        (found == count).then_some(()).ok_or(found)
    });
}

/// The address that `tombolo get gateways` shows for a Gateway without problems.
pub(crate) fn await_address(testbed: &Testbed, installation: &Installation, name: &str) -> String {
    let found = within(TIMEOUT, &format!("{name} has an address"), || {
        let mut command = installation.tombolo();
        command
            .args(["get", "gateways", "--context=c1", "-o=json"])
            .env("KUBECONFIG", testbed.kubeconfig());
        let text = tombolo_bed::run(&mut command).map_err(|error| format!("{error:#}"))?;
        let list: Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        let mut items = list["items"].as_array().into_iter().flatten();
        let item =
            items.find(|one| one["cluster"] == "c1" && one["name"] == name && one["problems"] == json!([]));
        item.and_then(|one| Some(one["listeners"][0]["address"].as_str()?.to_owned()))
            .ok_or(text)
    });
    found.0
}

/// The statuses of `count` requests on one connection. No proxy repeats a POST that may have arrived.
fn statuses(address: &str, count: usize) -> Vec<String> {
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--max-time",
        "10",
        "--data",
        "x",
        "--rate",
        "100/s",
        "--output",
        "/dev/null",
    ]);
    curl.args([
        "--write-out",
        "%{http_code}\n",
        &format!("http://{address}/?[1-{count}]"),
    ]);
    let output = curl.output().expect("curl runs");
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(str::to_owned)
        .collect()
}

fn await_status(address: &str, wanted: &str) {
    within(TIMEOUT, &format!("{address} answers {wanted}"), || {
        let all = statuses(address, 20);
        (all == [wanted; 20]).then_some(()).ok_or(all)
    });
}

/// The statuses other than 200 that a client gets while `change` runs, and in the 500 requests after it.
fn failures_during(address: &str, change: impl FnOnce() + Send) -> Vec<String> {
    thread::scope(|scope| {
        let changing = scope.spawn(change);
        let mut all = Vec::new();
        while !changing.is_finished() {
            all.extend(statuses(address, 100));
        }
        all.extend(statuses(address, 500));
        let count = all.len();
        all.retain(|status| status != "200");
        println!("{count} requests, failed: {all:?}");
        all
    })
}
