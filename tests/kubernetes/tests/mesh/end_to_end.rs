//! Pods of three clusters on one network use mTLS from pod to pod, pass no gateway, and still fail over.

use std::thread;

use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, tools_image};
use tombolo_test_support::within;

use crate::callers::Callers;
use crate::drains::{IN_ONE, IN_TWO, start_server};
use crate::{TIMEOUT, apply, get, run, start_joined};

const GATEWAY_PODS: [&str; 3] = [
    "pods",
    "--namespace=tombolo-system",
    "--selector=app.kubernetes.io/component=cluster",
];

#[test]
#[ignore = "needs real clusters; `make shared-network` runs it"]
fn pods_of_one_network_call_each_other_directly_and_fail_over() {
    let nginx = tools_image(&["nginx:debian"], "/usr/sbin/nginx".as_ref()).expect("the image is built");
    let specs = [1, 2, 3].map(|number| ClusterSpec::numbered(number).quick_dns());
    let (testbed, installation) = start_joined(&specs, "--mesh");
    let [one, two, three] = ["c1", "c2", "c3"].map(|name| testbed.cluster(name));
    let policy = json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "AccessPolicy",
        "metadata": { "name": "default", "namespace": "shop" }, "spec": { "mtls": "EndToEnd" },
    });
    for (cluster, status) in [(one, IN_ONE), (two, IN_TWO)] {
        cluster.load_image(&nginx).expect("the image is loaded");
        start_server(cluster, status);
        apply(cluster, &policy.to_string());
        let cheapest = r#"--patch={"spec":{"exportedAnnotations":{"tombolo.io/locality":"cheapest"}}}"#;
        run(
            cluster,
            &[
                "patch",
                "serviceexport",
                "web",
                "--namespace=shop",
                "--type=merge",
                cheapest,
            ],
        );
    }
    let tombolo = |line: &str| {
        let printed = installation.run(&Vec::from_iter(line.split(' ')));
        println!("{}", printed.expect("the command succeeds"));
    };
    // The round trips are equal, so a cost makes the callers prefer c1.
    tombolo("cluster set c1 --cost 1");
    run(three, &["create", "namespace", "shop"]);
    // A connection into a lost cluster is reset after 5 s of silence. Only then can its request be sent again.
    let callers = Callers::with_options(
        three,
        "callers",
        "enabled",
        "--rate 50/s --max-time 8",
        "http://web.shop.svc.clusterset.local",
    );
    let await_direct_calls = |server: &Cluster, status: &str| {
        callers.await_answers(&[status]);
        within(TIMEOUT, "the gateways carry no flow", || {
            let open = open_flows(server, three);
            let is_direct = !open.is_empty() && open.iter().all(|count| count == "0");
            is_direct.then_some(()).ok_or(format!("{open:?}"))
        });
        callers.await_count(callers.count() + 50);
        callers.await_answers(&[status]);
    };
    await_direct_calls(one, IN_ONE);

    println!("headless");
    apply(one, include_str!("end_to_end.yaml"));
    let call = |options: &str| {
        let line = format!("curl --silent --fail --max-time 100 {options}");
        three.exec("callers", "deployment/caller", &Vec::from_iter(line.split(' ')))
    };
    // The policy refuses plain text, and callers that a gateway speaks for.
    within(TIMEOUT, "a pod of the headless service answers", || {
        call("http://peers.shop.svc.clusterset.local:8080").map_err(|error| format!("{error:#}"))
    });

    for cluster in [three, one] {
        println!("rollout in {}", cluster.name());
        // Without HTTP, the sidecars keep one connection. The server closes it when it gets a line.
        let script = "(for _ in $(seq 180); do [ -e /tmp/over ] || sleep 1; done; rm /tmp/over; printf 'GET / HTTP/1.0\\r\\n\\r\\n') \
                      | nc -v peers-tcp.shop.svc.clusterset.local 80 2>/tmp/connected";
        let shell = |script: &str| three.exec("callers", "deployment/caller", &["sh", "-c", script]);
        within(TIMEOUT, "the service is imported", || {
            call("http://peers-tcp.shop.svc.clusterset.local").map_err(|error| format!("{error:#}"))
        });
        thread::scope(|scope| {
            let connection = scope.spawn(|| shell(script));
            within(TIMEOUT, "the connection is open", || {
                shell("grep succeeded /tmp/connected && rm /tmp/connected")
                    .map_err(|error| format!("{error:#}"))
            });
            let old = run(cluster, &[&["get", "--output=name"], &GATEWAY_PODS[..]].concat());
            for step in ["restart", "status"] {
                run(
                    cluster,
                    &[
                        "rollout",
                        step,
                        "deployment/tombolo",
                        "--namespace=tombolo-system",
                    ],
                );
            }
            let wait = [
                "wait",
                "--for=delete",
                "--timeout=120s",
                "--namespace=tombolo-system",
            ];
            run(cluster, &Vec::from_iter(wait.into_iter().chain(old.lines())));
            await_direct_calls(one, IN_ONE);
            shell("touch /tmp/over").expect("the file is created");
            let answer = connection.join().expect("the call does not panic");
            assert!(answer.expect("the connection is not reset").contains("200 OK"));
        });
    }

    // Only c1 has these services, so they would prevent its drain.
    run(
        one,
        &[
            "delete",
            "serviceexports",
            "peers",
            "peers-tcp",
            "--namespace=shop",
        ],
    );

    // In both cases the lease of c1 stays alive, so only the reports about links can move the calls.
    println!("drill");
    thread::scope(|scope| {
        scope.spawn(|| {
            tombolo("drill run --kind link-cut --from c3 --target c1 --service shop/web --duration 15s --yes")
        });
        callers.await_answers(&[IN_TWO]);
    });
    await_direct_calls(one, IN_ONE);

    println!("loss");
    testbed.cut_link("c3", "c1").expect("the link is cut");
    await_direct_calls(two, IN_TWO);
    testbed.restore_link("c3", "c1").expect("the link is restored");
    await_direct_calls(one, IN_ONE);

    println!("drain");
    tombolo("drain c1 --step-duration=5s");
    await_direct_calls(two, IN_TWO);

    let mut failed = callers.failures_after_start();
    failed.retain(|status| status != IN_TWO);
    println!("{} requests, failed: {failed:?}", callers.count());
    // The request that runs at the moment of the loss is not sent again if its connection is new. None may wait for its time limit.
    assert!(failed.is_empty() || failed == ["502"], "{failed:?}");
}

/// The number of open flows in each gateway of `cluster`. A pod of `callers` asks for them.
fn open_flows(cluster: &Cluster, callers: &Cluster) -> Vec<String> {
    let pods = get(cluster, &GATEWAY_PODS);
    let count = |pod: &Value| {
        let url = format!(
            "{}:7422/metrics",
            pod["status"]["podIP"].as_str().expect("an address")
        );
        let metrics = callers.exec("callers", "deployment/caller", &["curl", "--silent", &url]);
        let metrics = metrics.expect("the gateway answers");
        let count = metrics
            .lines()
            .find_map(|line| line.strip_prefix("tombolo_gateway_tunnel_flows_open "));
        count.expect("the metric exists").to_owned()
    };
    pods["items"]
        .as_array()
        .expect("a list")
        .iter()
        .map(count)
        .collect()
}
