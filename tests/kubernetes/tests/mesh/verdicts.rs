//! Drills, drains, `status` and `check` tell the truth about two real clusters.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tombolo_bed::{Cluster, ClusterSpec, Component, Installation, Node, Testbed};
use tombolo_test_support::within;

use crate::pools::{Caller, answer_with, load_images, now_ms, start_server};
use crate::{TIMEOUT, apply, get, run, start_joined};

const POOLED: [&str; 3] = ["keep-alive", "grpc", "database"];

const SYSTEM: &str = "--namespace=tombolo-system";

/// New connections work again after this time when the node of a gateway has died, milliseconds.
const DEAD_NODE_MS: u128 = 5_000;

/// Kept connections have left the gateways so long after their own cluster has returned, milliseconds.
const RETURN_MS: u128 = 20_000;

struct Stage {
    testbed: Testbed,
    installation: Installation,
}

impl Stage {
    /// Two clusters with the mesh, in different networks. The first has this number of nodes.
    fn start(nodes: usize) -> Self {
        Self::start_with(nodes, "--mesh")
    }

    fn start_with(nodes: usize, options: &str) -> Self {
        let [one, two] = [1, 2].map(|number| ClusterSpec::numbered(number).quick_dns().apart());
        let (testbed, installation) = start_joined(&[ClusterSpec { nodes, ..one }, two], options);
        load_images(&testbed);

        Self {
            testbed,
            installation,
        }
    }

    fn clusters(&self) -> [&Cluster; 2] {
        ["c1", "c2"].map(|name| self.testbed.cluster(name))
    }

    /// The exit code and all output.
    fn tombolo(&self, line: &str) -> (i32, String) {
        let mut command = self.installation.tombolo();
        let output = command
            .args(line.split(' '))
            .env("KUBECONFIG", self.testbed.kubeconfig())
            .output();
        let output = output.expect("the command starts");

        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        (output.status.code().expect("an exit code"), text)
    }

    fn expect(&self, line: &str, code: i32, contained: &str) {
        let (found, text) = self.tombolo(line);
        println!("$ tombolo {line}\n{text}");
        assert!(
            found == code && text.contains(contained),
            "exit code {found}; expected {code} and '{contained}'"
        );
    }

    /// Waits until `status` and `check` both name a cause.
    fn await_finding(&self, cause: &str) {
        for command in ["status", "check"] {
            let (line, _) = within(TIMEOUT, &format!("`{command}` says '{cause}'"), || {
                let (_, text) = self.tombolo(&format!("{command} --context c1 --context c2"));
                let line = text.lines().find(|line| line.contains(cause));
                line.map(str::to_owned).ok_or(text.clone())
            });
            println!("{command}: {line}");
        }
    }

    fn await_health(&self) {
        within(TIMEOUT, "`status` finds no problem", || {
            let (_, text) = self.tombolo("status --context c1 --context c2");
            text.contains("no problems found").then_some(()).ok_or(text)
        });
    }
}

fn kubectl(cluster: &Cluster, line: &str) -> String {
    run(cluster, &line.split(' ').collect::<Vec<_>>())
}

/// Drops the packets that enter or leave `node` and match `filter`. An empty filter matches all.
fn drop_packets(node: &Node, filter: &str) {
    let rules = format!(
        "add table inet cut; \
         add chain inet cut in {{ type filter hook prerouting priority -400; }}; \
         add chain inet cut out {{ type filter hook postrouting priority 400; }}; \
         add rule inet cut in iifname eth0 {filter} drop; add rule inet cut out oifname eth0 {filter} drop"
    );
    node.run(&["nft", &rules]).expect("the rules are added");
}

fn reconnect(node: &Node) {
    node.run(&["nft", "delete table inet cut"])
        .expect("the rules are removed");
}

/// The name of the pod of Tombolo on `node`.
fn system_pod(cluster: &Cluster, node: &Node) -> String {
    let pods = get(
        cluster,
        &[
            "pods",
            SYSTEM,
            &format!("--field-selector=spec.nodeName={}", node.name()),
        ],
    );
    pods["items"][0]["metadata"]["name"]
        .as_str()
        .expect("a pod")
        .to_owned()
}

#[test]
#[ignore = "needs real clusters; `make real-verdicts` runs it"]
fn drills_and_a_closing_drain_agree_with_the_callers() {
    let stage = Stage::start(1);
    let [one, two] = stage.clusters();
    start_server(one, "disabled");
    start_server(two, "enabled");
    let callers_that_prefer = |cluster: &str, other: &str| {
        stage.expect(&format!("cluster set {cluster} --cost 1"), 0, "");
        stage.expect(&format!("cluster set {other} --cost 2"), 0, "");
        stage.await_health();
        ["disabled", "enabled"].map(|mesh| Caller::start(one, mesh, &POOLED))
    };

    for (kind, target, receiver) in [("service-down", one, two), ("cluster-down", two, one)] {
        let drill = format!(
            "drill run --kind {kind} --target {} --service shop/web --yes --rate 20 --context c1",
            target.name()
        );
        let _callers = callers_that_prefer(target.name(), receiver.name());
        stage.expect(&drill, 0, "passed");

        stage.await_health();
        answer_with(receiver, "503");
        stage.expect(&drill, 1, "real calls got worse");
        answer_with(receiver, "200");

        // The warning stays until the same drill passes.
        let (_, status) = stage.tombolo("status");
        let warning = format!("its drill {kind} of {} failed", target.name());
        assert!(status.contains(&warning), "{status}");
        stage.expect(&drill, 0, "passed");
    }

    let callers = callers_that_prefer("c2", "c1");
    let drain = "drain c2 --steps 50,0 --step-duration 6s";
    stage.expect(drain, 0, "open connections; they began before the drain");
    stage.expect("status", 0, "some still arrive");
    stage.expect(&format!("{drain} --close-after 4s"), 0, "c2 is drained");

    let off = now_ms();
    two.nodes()[0].power_off().expect("the node stops");
    for caller in callers {
        assert_eq!(caller.failures(off, off + 15_000), []);
    }
}

#[test]
#[ignore = "needs real clusters; `make real-verdicts` runs it"]
fn a_dead_node_loses_its_calls_and_other_failures_cost_none() {
    let stage = Stage::start(2);
    let [one, two] = stage.clusters();
    let first = &one.nodes()[0];
    let second = &one.nodes()[1];
    start_server(two, "disabled");

    // The second node keeps only a pod of Tombolo, which becomes the leader.
    kubectl(one, "create namespace shop");
    kubectl(one, "cordon c1-2");
    kubectl(
        one,
        "delete pods --namespace=kube-system --field-selector=spec.nodeName=c1-2",
    );
    kubectl(one, &format!("delete pod {} {SYSTEM}", system_pod(one, first)));
    kubectl(
        one,
        &format!("rollout status deployment/tombolo {SYSTEM} --timeout=120s"),
    );
    let caller = Caller::start(one, "disabled", &["new"]);
    stage.await_health();

    println!("the pods lose each other, and the API server hangs");
    let began = now_ms();
    drop_packets(second, "tcp dport 7422");
    assert_eq!(caller.failures(began, began + 8_000), []);
    reconnect(second);

    let server = one.plane().process_id(Component::ApiServer).expect("it runs");
    let server = Pid::from_raw(server.cast_signed());
    let began = now_ms();
    kill(server, Signal::SIGSTOP).expect("it is paused");
    within(TIMEOUT, "the pause is longer than the Lease", || {
        (now_ms() > began + 12_000).then_some(()).ok_or(())
    });
    kill(server, Signal::SIGCONT).expect("it continues");
    assert_eq!(caller.failures(began, now_ms() + 8_000), []);

    println!("the node dies");
    let pod = system_pod(one, second);
    let off = now_ms();
    drop_packets(second, "");
    let failures = caller.failures(off, off + 15_000);
    let lasted_ms = failures
        .iter()
        .map(|(began, _)| began - off)
        .max()
        .expect("the node had calls");
    println!("{} new connections failed, for {lasted_ms} ms", failures.len());
    assert!(lasted_ms < DEAD_NODE_MS, "{failures:?}");
    stage.await_finding(&format!("the pod {pod} does not answer"));

    reconnect(second);
    stage.await_health();
}

#[test]
#[ignore = "needs real clusters; `make real-verdicts` runs it"]
fn status_and_check_name_each_cause() {
    let stage = Stage::start(2);
    let [one, two] = stage.clusters();
    start_server(two, "disabled");

    stage.await_finding("import shop/web in c1");
    let (_, explained) = stage.tombolo("explain shop/web --context c1");
    assert!(
        explained.contains("namespace") && !explained.contains("not granted"),
        "{explained}"
    );
    kubectl(one, "create namespace shop");
    let _caller = Caller::start(one, "disabled", &["new"]);
    stage.await_health();
    stage.expect("check --context c1 --context c2", 0, "");

    let second = &one.nodes()[1];
    drop_packets(second, "th dport 7443");
    stage.await_finding(&format!("the link of the pod {} is", system_pod(one, second)));
    reconnect(second);

    let other_port = json!({
        "apiVersion": "v1", "kind": "Service", "spec": {"ports": [{"port": 81}]},
        "metadata": {"name": "web", "namespace": "shop", "annotations": {"tombolo.io/failover": "clusterset"}},
    });
    apply(one, &other_port.to_string());
    stage.await_finding("shop/web cannot fail over");

    let wrong_port = r#"--patch=[{"op":"replace","path":"/spec/ports/0/targetPort","value":8081}]"#;
    kubectl(
        two,
        &format!("patch service web --namespace=shop --type=json {wrong_port}"),
    );
    stage.await_finding("connections to its port 80 have all failed");

    let mut coredns = get(one, &["configmap", "coredns", "--namespace=kube-system"]);
    coredns["data"]["Corefile"] = coredns["data"]["Corefile"]
        .as_str()
        .map(|text| text.replace("clusterset.local", "other.test"))
        .into();
    apply(one, &coredns.to_string());
    stage.await_finding("its pods cannot resolve clusterset.local");

    // A running agent would write its identity again.
    kubectl(two, &format!("scale deployment tombolo {SYSTEM} --replicas=0"));
    kubectl(
        two,
        &format!("wait pods --all {SYSTEM} --for=delete --timeout=120s"),
    );

    let token = stage
        .installation
        .run(&["token", "create", "--cluster", "other"])
        .expect("a token");
    kubectl(
        two,
        &format!("delete secret tombolo-identity tombolo-join {SYSTEM} --ignore-not-found"),
    );
    let broker = stage.installation.api();
    kubectl(
        two,
        &format!(
            "create secret generic tombolo-join {SYSTEM} --from-literal=token={} --from-literal=brokers={broker}",
            token.trim()
        ),
    );
    kubectl(two, &format!("scale deployment tombolo {SYSTEM} --replicas=2"));
    stage.await_finding("the token is for cluster other");

    kubectl(two, "delete namespace tombolo-system --wait=false");
    stage.await_finding("no pod of Tombolo runs in tombolo-system of c2");
    stage.expect("check --context c2", 1, "no pod of Tombolo runs");
}

#[test]
#[ignore = "needs real clusters; `make kept-connections` runs it"]
fn pools_and_channels_without_sidecars_leave_and_return() {
    let stage = Stage::start_with(1, "");
    let [one, two] = stage.clusters();
    start_server(one, "disabled");
    start_server(two, "disabled");
    stage.await_health();

    let caller = Caller::start(one, "disabled", &["keep-alive", "post", "grpc"]);

    println!("the local pods go, and the gateways of both clusters are replaced");
    kubectl(one, "delete pod web --namespace=shop");
    caller.await_success();
    let began = now_ms();
    for cluster in [one, two] {
        kubectl(cluster, &format!("rollout restart deployment/tombolo {SYSTEM}"));
        kubectl(
            cluster,
            &format!("rollout status deployment/tombolo {SYSTEM} --timeout=180s"),
        );
        within(TIMEOUT, "the old pods have stopped", || {
            let pods = kubectl(cluster, &format!("get pods {SYSTEM}"));
            (!pods.contains("Terminating")).then_some(()).ok_or(pods)
        });
    }
    assert_eq!(caller.failures(began, now_ms()), []);

    println!("the local pods return");
    // Without the mesh, the label only gives this caller another name.
    let stream = Caller::start(one, "enabled", &["stream"]);
    let began = now_ms();
    start_server(one, "disabled");
    let returned = now_ms();
    stage.await_finding("open connections to shop/web stay in c2");

    // A gateway sends calls only to the other cluster now. So each call that passes one fails.
    assert_eq!(caller.failures(began, returned + RETURN_MS), []);
    answer_with(two, "500");
    let broken = now_ms();
    assert!(broken < returned + 60_000, "the test is too slow");
    assert_eq!(caller.failures(broken, broken + 10_000), []);
    assert_eq!(stream.failures(began, broken), []);
    kubectl(one, "delete pod enabled --namespace=shop");

    println!("a drain of the other cluster into one with gRPC errors rolls back");
    answer_with(two, "200");
    kubectl(one, "delete pod disabled --namespace=shop");
    stage.expect("cluster set c2 --cost 1", 0, "");
    stage.expect("cluster set c1 --cost 2", 0, "");
    stage.await_health();
    answer_with(one, "500");
    let channel = Caller::start(one, "disabled", &["grpc"]);
    stage.expect("drain c2 --steps 50,0 --step-duration 6s", 1, "rolled back");
    channel.await_success();
}
