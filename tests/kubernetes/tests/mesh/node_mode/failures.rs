//! Crashes, a reboot, pods that cannot join, and many pods. The server requires mTLS, so the status 200 has passed both proxies.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tombolo_bed::{Cluster, Installation, Node, Testbed};
use tombolo_test_support::{eventually, within};

use super::{AGENTS, await_text, join, kubectl, processes, shell, two_nodes};
use crate::node_agent::{client, first_status, network_namespaces, select_nodes, tombolo};
use crate::{TIMEOUT, apply, await_agent_metric, await_enforced, get, label, start_joined};

/// The least time after which a default liveness probe restarts an application.
const LIVENESS_PATIENCE: Duration = Duration::from_secs(20);

#[test]
#[ignore = "needs real clusters; `make node-mode-failures` runs it"]
fn proxies_fail_closed_and_recover() {
    let (testbed, installation) = start_joined(&[two_nodes()], "--node-mode");
    let cluster = testbed.cluster("c1");
    let manifests = include_str!("../node_agent.yaml").replace("tombolo.io/mesh: enabled, ", "");
    apply(
        cluster,
        &manifests.replace("SERVER_NODE", cluster.nodes()[0].name()),
    );
    kubectl(
        cluster,
        "rollout status deployment/web --namespace=shop --timeout=120s",
    );
    join(cluster, "shop");
    await_enforced(cluster, "True", "");

    let stage = Stage {
        cluster,
        node: &cluster.nodes()[1],
        server: get(cluster, &["service", "web", "--namespace=shop"])["spec"]["clusterIP"].clone(),
    };
    stage.start("running", |_| {});
    assert_eq!(first_status(cluster, "running", 0), "403");
    join(cluster, "orders");
    stage.start("new", |_| {});
    assert_eq!(first_status(cluster, "new", 0), "200");

    stage.a_proxy_sees_only_its_own_pod();
    stage.the_agent_may_change_only_its_label();
    stage.a_new_pod_that_cannot_join_waits();
    stage.a_new_pod_with_a_wrong_annotation_waits();
    stage.other_namespaces_of_a_pod_get_no_proxy();
    stage.a_hung_proxy_is_replaced();
    stage.killed_processes_recover_without_mesh();
    stage.a_pod_with_the_init_container_waits_after_a_reboot(&testbed, &installation);
    stage.a_lost_label_is_reported();
    stage.a_node_gets_no_pods_of_another_node();
}

#[test]
#[ignore = "needs real clusters; `make node-mode-failures` runs it"]
fn deleted_pods_leave_nothing_behind() {
    let (testbed, _installation) = start_joined(&[two_nodes()], "--node-mode");
    let cluster = testbed.cluster("c1");
    let count = || {
        cluster
            .nodes()
            .iter()
            .map(|node| processes(node, "node-proxy").len())
            .sum::<usize>()
    };

    kubectl(cluster, "create namespace many");
    kubectl(
        cluster,
        "create deployment idle --namespace=many --replicas=100 --image=alpine/socat:1.7.4.4 -- socat TCP-LISTEN:80 PIPE",
    );
    kubectl(
        cluster,
        "rollout status deployment/idle --namespace=many --timeout=400s",
    );
    join(cluster, "many");
    assert_eq!(count(), 100);

    kubectl(cluster, "delete namespace many --timeout=300s");
    eventually(TIMEOUT, "the proxies have ended", || count() == 0);
    for node in cluster.nodes() {
        within(TIMEOUT, "the agent holds nothing of the pods", || {
            let [mounted, held] = network_namespaces(node);
            let agent = processes(node, "node-agent").concat();
            let left = shell(
                node,
                &format!("ls /run/tombolo-node/pods; pgrep --parent {agent} || true"),
            );
            (held == mounted && left.is_empty())
                .then_some(())
                .ok_or((mounted, held, left))
        });
    }
}

struct Stage<'a> {
    cluster: &'a Cluster,
    /// The node of the clients.
    node: &'a Node,
    server: Value,
}

impl Stage<'_> {
    fn start(&self, name: &str, change: impl FnOnce(&mut Value)) {
        let mut pod = serde_json::from_str(&client(name, json!({}), self.node, &self.server)).expect("JSON");
        change(&mut pod);
        apply(self.cluster, &pod.to_string());
    }

    /// The status of a call; 000 without an answer.
    fn call(&self, pod: &str) -> String {
        let script = format!(
            "curl --silent --max-time 20 --output /dev/null --write-out '%{{http_code}}' {}; true",
            self.server
        );
        self.cluster
            .exec("orders", pod, &["sh", "-c", &script])
            .expect("the pod runs")
    }

    fn kill(&self, command: &str) {
        shell(
            self.node,
            &format!("kill -KILL {}", processes(self.node, command).join(" ")),
        );
    }

    fn a_proxy_sees_only_its_own_pod(&self) {
        let proxy = &processes(self.node, "node-proxy")[0];
        let within_proxy = |script: &str| shell(self.node, &format!("cd /proc/{proxy}; {script} | xargs"));

        assert_eq!(
            within_proxy("grep -E '^(Uid|CapPrm|NoNewPrivs)' status | cut -f2"),
            "7474 0000000000000000 1"
        );
        assert_eq!(within_proxy("ls root/proc | grep '^[0-9]'"), "1");
        assert_eq!(
            within_proxy("ls root/var/lib/tombolo-node"),
            "hosts labels resolv.conf state token"
        );
        assert_eq!(
            within_proxy("cut -d' ' -f5 mountinfo | sort -u"),
            "/ /etc/hosts /etc/resolv.conf /proc /var/lib/tombolo-node"
        );
        assert!(within_proxy("cat root/etc/resolv.conf").contains("orders.svc"));
    }

    fn the_agent_may_change_only_its_label(&self) {
        // kubectl reads an object before it patches it.
        for line in [
            "create role read --verb=get --resource=pods/status",
            "create rolebinding read --role=read --serviceaccount=tombolo-system:tombolo-agent",
        ] {
            kubectl(self.cluster, &format!("{line} --namespace=orders"));
        }

        for patch in [
            r#"{"metadata":{"labels":{"app":"web"}}}"#,
            r#"{"status":{"message":"changed"}}"#,
        ] {
            let line = format!(
                "patch pod new --namespace=orders --subresource=status --as=system:serviceaccount:tombolo-system:tombolo-agent --patch={patch}"
            );
            let refusal = self.cluster.plane().run_kubectl(&Vec::from_iter(line.split(' ')));
            assert!(format!("{refusal:?}").contains("may change only"), "{refusal:?}");
        }
    }

    fn a_new_pod_that_cannot_join_waits(&self) {
        println!("a pod cannot join, and another has the status of an earlier pod");
        self.start("reserved", |pod| {
            pod["spec"]["securityContext"]["runAsUser"] = 7474.into()
        });
        self.start("copied", |pod| {
            pod["metadata"]["labels"] = json!({ "tombolo.io/sidecar": "0.7.0" });
            pod["metadata"]["annotations"] = json!({ "tombolo.io/node-proxy": r#"{"state":"joined","version":"0.7.0","plain_connections":0}"# });
        });

        assert_eq!(first_status(self.cluster, "copied", 0), "200");
        await_text("choose another runAsUser. The pod waits", || {
            kubectl(self.cluster, "get events --namespace=orders")
        });
        let phase = kubectl(
            self.cluster,
            "get pod reserved --namespace=orders -o=jsonpath={.status.phase}",
        );
        assert_eq!(phase, "Pending");

        kubectl(
            self.cluster,
            "label pod reserved --namespace=orders tombolo.io/mesh=disabled",
        );
        assert_eq!(first_status(self.cluster, "reserved", 0), "403");
        kubectl(self.cluster, "delete pods reserved copied --namespace=orders");
    }

    fn a_new_pod_with_a_wrong_annotation_waits(&self) {
        self.start("typo", |pod| {
            pod["metadata"]["annotations"] = json!({ "tombolo.io/exclude-outbound-ports": "25;26" })
        });
        await_text("is invalid", || {
            kubectl(self.cluster, "get events --namespace=orders")
        });
        await_text("the pod waits", || {
            kubectl(
                self.cluster,
                "logs typo --namespace=orders --container=tombolo-rules",
            )
        });

        kubectl(
            self.cluster,
            "annotate pod typo --namespace=orders tombolo.io/exclude-outbound-ports-",
        );
        assert_eq!(first_status(self.cluster, "typo", 0), "200");
        kubectl(self.cluster, "delete pod typo --namespace=orders");
    }

    fn other_namespaces_of_a_pod_get_no_proxy(&self) {
        println!("a pod has processes in a namespace of its own, and in another one of the node");
        // `ip netns add` would mount the namespaces of all pods a second time.
        shell(
            self.node,
            "touch /run/netns/visited; unshare --net=/run/netns/visited true",
        );
        kubectl(self.cluster, "create namespace nested");
        await_text("default", || {
            kubectl(self.cluster, "get serviceaccounts --namespace=nested")
        });
        apply(
            self.cluster,
            &include_str!("nested.yaml").replace("@NODE@", self.node.name()),
        );
        kubectl(
            self.cluster,
            "wait pod nested --namespace=nested --for=condition=Ready --timeout=120s",
        );
        let visitors = || shell(self.node, "ip netns pids visited").lines().count();
        eventually(TIMEOUT, "the process is there", || visitors() == 1);

        join(self.cluster, "nested");
        assert_eq!(visitors(), 1);
        assert_eq!(processes(self.node, "node-proxy").len(), 3);
        kubectl(self.cluster, "delete pod nested --namespace=nested");
    }

    fn a_hung_proxy_is_replaced(&self) {
        let hung = processes(self.node, "node-proxy");
        let began = Instant::now();
        shell(self.node, &format!("kill -STOP {}", hung.join(" ")));

        assert_eq!(self.call("new"), "200", "the call waits for the next proxy");
        println!("a hung proxy was replaced after {:.1?}", began.elapsed());
        assert!(began.elapsed() < LIVENESS_PATIENCE);
    }

    fn killed_processes_recover_without_mesh(&self) {
        println!("proxies and their agent are killed while `mesh` is away");
        kubectl(
            self.cluster,
            "scale deployment/tombolo --namespace=tombolo-system --replicas=0",
        );
        eventually(TIMEOUT, "`mesh` has ended", || {
            self.cluster
                .nodes()
                .iter()
                .all(|node| processes(node, "mesh").is_empty())
        });

        self.kill("node-proxy");
        assert_eq!(self.call("new"), "200", "the call waits for the next proxy");

        for _ in 0..4 {
            self.kill("node-agent");
            let took = eventually(TIMEOUT, "the proxies are back", || {
                let statuses = ["new", "running"].map(|pod| self.call(pod));
                assert!(!statuses.contains(&"403".to_owned()), "a call was plain");
                statuses == ["200", "200"]
            });
            println!("recovered after {took:.1?}");
            assert!(took < LIVENESS_PATIENCE);
        }

        kubectl(
            self.cluster,
            "scale deployment/tombolo --namespace=tombolo-system --replicas=2",
        );
        kubectl(
            self.cluster,
            "rollout status deployment/tombolo --namespace=tombolo-system --timeout=180s",
        );
    }

    fn a_pod_with_the_init_container_waits_after_a_reboot(
        &self,
        testbed: &Testbed,
        installation: &Installation,
    ) {
        println!("the node restarts without an agent");
        within(
            TIMEOUT,
            "`check` names only the pod without the container",
            || {
                let findings = tombolo(installation, testbed, &["check", "--namespace=orders"]);
                let is_named = findings.contains(": running in c1/orders")
                    && findings.contains("unprotected after a reboot");
                (is_named && !findings.contains(": new"))
                    .then_some(())
                    .ok_or(findings)
            },
        );

        select_nodes(self.cluster, "none");
        await_text("Terminating", || {
            kubectl(
                self.cluster,
                &format!(
                    "get pods --namespace=tombolo-system-node --field-selector=spec.nodeName={}",
                    self.node.name()
                ),
            )
        });
        assert_eq!(
            self.call("new"),
            "200",
            "an agent without a successor keeps serving"
        );
        self.node.reboot().expect("the node restarts");
        assert_ne!(first_status(self.cluster, "running", 1), "200");
        await_text("the pod waits for the node agent", || {
            let words = ["logs", "new", "--namespace=orders", "--container=tombolo-rules"];
            format!("{:?}", self.cluster.plane().run_kubectl(&words))
        });

        select_nodes(self.cluster, "linux");
        assert_eq!(first_status(self.cluster, "new", 1), "200");
        await_text("200", || self.call("running"));
    }

    fn a_lost_label_is_reported(&self) {
        println!("the namespace of the server loses its label");
        label(self.cluster, "tombolo.io/mesh-");

        await_enforced(self.cluster, "False", "");
        await_agent_metric(
            self.cluster,
            r#"tombolo_agent_kubernetes_policy_unenforced{policy="shop/default"} 1"#,
        );
    }

    fn a_node_gets_no_pods_of_another_node(&self) {
        println!("an agent names another node");
        let agent = get(self.cluster, &Vec::from_iter(AGENTS.split(' ')));
        let mut spec = agent["spec"]["template"]["spec"].clone();
        spec["nodeName"] = self.node.name().into();
        spec["containers"][0]["env"] =
            json!([{ "name": "TOMBOLO_PROXIES_OF_NODE", "value": self.cluster.nodes()[0].name() }]);
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "wrong", "namespace": "tombolo-system-node" }, "spec": spec });
        apply(self.cluster, &pod.to_string());

        let log = || {
            format!(
                "{:?}",
                self.cluster
                    .plane()
                    .run_kubectl(&["logs", "wrong", "--namespace=tombolo-system-node"])
            )
        };
        await_text("is no known node agent of the node", log);
    }
}
