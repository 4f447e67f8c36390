//! POSTs, a gRPC stream and a session of PostgreSQL, while their pods join, get new proxies and leave.

use serde_json::json;
use tombolo_bed::{Cluster, Installation, Testbed};
use tombolo_test_support::within;

use super::{
    assert_no_restarts, await_clean, await_text, join, kubectl, leave, replace_agents, set_policy, shell,
    two_nodes,
};
use crate::node_agent::{await_agents, tombolo};
use crate::{TIMEOUT, apply, pools, start_joined};

const KINDS: [&str; 5] = ["post", "new-post", "grpc", "stream", "session"];
const SUCCESS: &str = r#""<nil>""#;

#[test]
#[ignore = "needs real clusters; `make node-mode` runs it"]
fn no_call_is_lost() {
    let (testbed, installation) = start();
    let cluster = testbed.cluster("c1");
    let allow = |ports: &[u16]| {
        let ports = ports.iter().map(|port| json!({ "port": port }));
        let ports = Vec::from_iter(ports.chain([json!({ "port": 53, "protocol": "UDP" })]));
        // The plugin learns the address of a new pod late, so a rule for pods would refuse first calls even without the mesh.
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": "default", "namespace": "shop" },
            "spec": { "podSelector": {}, "ingress": [{ "ports": ports }], "egress": [{ "ports": ports }] },
        });
        apply(cluster, &policy.to_string());
    };

    println!("a NetworkPolicy keeps the pods from `mesh`");
    allow(&[5432, 8080, 9090]);
    start_caller(cluster, "blocked", None);
    kubectl(cluster, "label namespace shop tombolo.io/mesh=node");
    await_text("reach port 7450", || {
        kubectl(cluster, "get events --namespace=shop")
    });
    assert_no_failure(cluster, "blocked");

    leave(cluster, "shop");
    kubectl(cluster, "delete pod blocked --namespace=shop");
    allow(&[5432, 8080, 9090, 7443, 7450]);
    join_upgrade_and_leave(&testbed, &installation);
}

fn start() -> (Testbed, Installation) {
    let (testbed, installation) = start_joined(&[two_nodes()], "--node-mode");
    pools::load_images(&testbed);
    pools::start_server(testbed.cluster("c1"), "disabled");
    kubectl(
        testbed.cluster("c1"),
        "label pod web --namespace=shop tombolo.io/mesh-",
    );
    await_endpoint(testbed.cluster("c1"));
    (testbed, installation)
}

/// Waits until the callers' node routes to the server. kube-proxy refuses calls for up to a second after a first pod is ready.
fn await_endpoint(cluster: &Cluster) {
    within(TIMEOUT, "kube-proxy knows the server", || {
        let rules = shell(&cluster.nodes()[1], "iptables-save");
        let has_rule = |text: &str| {
            rules
                .lines()
                .any(|rule| rule.contains("\"shop/web:") && rule.contains(text))
        };

        let is_known = has_rule(" -> ") && !has_rule("has no endpoints");
        is_known.then_some(()).ok_or("it has no endpoint")
    });
}

fn join_upgrade_and_leave(testbed: &Testbed, installation: &Installation) {
    let cluster = testbed.cluster("c1");
    let command = |line: &str| tombolo(installation, testbed, &Vec::from_iter(line.split(' ')));
    let callers = ["early", "late", "sidecar"];
    let check = || callers.iter().for_each(|name| assert_no_failure(cluster, name));

    start_caller(cluster, "early", None);
    join(cluster, "shop");
    start_caller(cluster, "late", None);
    start_caller(cluster, "sidecar", Some("enabled"));
    check();

    await_text("plain connections from before it joined", || {
        command("get meshed")
    });
    await_text("in the node agent", || command("explain pod shop/web"));
    await_text("POST", || command("tap shop/web --count=1 --method=POST"));
    await_text(r#""workload": "shop/late""#, || command("get costs -o=json"));

    let unsent_max = || {
        shell(
            &cluster.nodes()[0],
            "for pod in /run/netns/*; do nsenter --net=$pod cat /proc/sys/net/ipv4/tcp_notsent_lowat; done | sort -n | head -1",
        )
    };
    assert_eq!(unsent_max(), "65536");

    for round in 1..=3 {
        println!("rollout {round} of the node agents");
        replace_agents(cluster);
        check();
    }

    leave(cluster, "shop");
    check();
    join(cluster, "shop");
    check();
    assert_no_restarts(cluster, "shop");

    println!("a denial ends the plain session, and those of retired proxies");
    set_policy(
        cluster,
        &json!({ "rules": [{ "from": [{ "namespace": "other" }] }] }),
    );
    for name in callers {
        within(TIMEOUT, &format!("the session of {name} ends"), || {
            let last = calls(cluster, name)
                .into_iter()
                .rfind(|line| line.contains(" session "));
            last.filter(|line| !line.ends_with(SUCCESS)).ok_or("it works")
        });
    }

    println!("old agents, proxies and rules end with the last connection");
    kubectl(cluster, "delete pods early late sidecar --namespace=shop");
    leave(cluster, "shop");
    cluster.nodes().iter().for_each(await_clean);
    await_agents(cluster, 2);
    await_text(&u32::MAX.to_string(), unsent_max);
}

/// Starts a pod on the node without the server.
fn start_caller(cluster: &Cluster, name: &str, mesh: Option<&str>) {
    let args = [&["call", "web.shop.svc.cluster.local."], &KINDS[..]].concat();
    let labels = mesh.map(|mesh| json!({ "tombolo.io/mesh": mesh }));
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": "shop", "labels": labels },
        "spec": {
            "nodeName": cluster.nodes()[1].name(), "terminationGracePeriodSeconds": 1,
            "containers": [{ "name": "caller", "image": "pools:test", "args": args, "resources": { "requests": { "cpu": "100m" } } }],
        },
    });

    apply(cluster, &pod.to_string());
    kubectl(
        cluster,
        &format!("wait pod {name} --namespace=shop --for=condition=Ready --timeout=120s"),
    );
    assert_no_failure(cluster, name);
}

fn calls(cluster: &Cluster, pod: &str) -> Vec<String> {
    let log = kubectl(
        cluster,
        &format!("logs {pod} --namespace=shop --container=caller"),
    );
    log.lines().map(str::to_owned).collect()
}

/// Waits for further calls of each kind. None may have failed since the pod started.
fn assert_no_failure(cluster: &Cluster, pod: &str) {
    let before = calls(cluster, pod).len();
    let (all, _) = within(TIMEOUT, &format!("{pod} still calls"), || {
        let all = calls(cluster, pod);
        let is_stuck = |kind: &&str| {
            all.iter()
                .skip(before)
                .filter(|line| line.split(' ').nth(1) == Some(kind))
                .count()
                < 20
        };
        KINDS.into_iter().find(is_stuck).map_or(Ok(all), Err)
    });

    let failed = Vec::from_iter(all.iter().filter(|line| !line.ends_with(SUCCESS)));
    println!("{pod}: {} calls, {} failed", all.len(), failed.len());
    assert!(failed.is_empty(), "{pod}: {:#?}", &failed[..failed.len().min(20)]);
}
