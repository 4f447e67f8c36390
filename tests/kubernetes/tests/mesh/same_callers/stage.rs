//! Two clusters with equal ranges, their servers and callers, and the ways between them.

use std::ops::Range;
use std::path::Path;
use std::process::Output;

use serde_json::{Value, json};
use tombolo_bed::{
    Cluster, ClusterSpec, Installation, TOMBOLO_IMAGE, TOMBOLO_NEXT_IMAGE, Testbed, tools_image,
};
use tombolo_test_support::{binary, within};

use super::cases::{Case, policy, rules_for_tombolo};
use crate::{TIMEOUT, apply, get, run};

pub(super) const POD_RANGE: &str = "10.1.0.0/16";
pub(super) const FIRST_PORT: u16 = 8100;
/// No case uses this port. A sidecar keeps its connections, and they outlive a new policy on every path.
const START_PORT: u16 = FIRST_PORT - 1;
const PORTS: Range<u16> = START_PORT..FIRST_PORT + super::DRAINED.end;

/// `meshed` has a sidecar.
pub(super) const SERVERS: [&str; 2] = ["plain", "meshed"];

pub(super) const CALLERS: [Caller; 5] = [
    Caller::new("shop", "frontend", "frontend", false),
    Caller::new("shop", "frontend-meshed", "frontend", true),
    Caller::new("shop", "stranger", "stranger", false),
    Caller::new("jobs", "report", "report", false),
    Caller::new("jobs", "report-meshed", "report", true),
];

/// Its egress policy is the last change of each case. So its calls show when a case is in force.
const MARKER: Caller = Caller::new("marker", "marker", "marker", false);

/// A pod that calls.
#[derive(Debug, Clone, Copy)]
pub(super) struct Caller {
    namespace: &'static str,
    pub(super) name: &'static str,
    app: &'static str,
    pub(super) has_sidecar: bool,
}

impl Caller {
    const fn new(namespace: &'static str, name: &'static str, app: &'static str, has_sidecar: bool) -> Self {
        Self {
            namespace,
            name,
            app,
            has_sidecar,
        }
    }

    /// A pod like this one, with another `name`, that runs `script` once.
    pub(super) fn pod(self, name: &str, script: &str) -> Value {
        let mut labels = json!({"app": self.app, "tombolo.io/mesh": if self.has_sidecar { "enabled" } else { "disabled" }});
        if ["frontend", "meshed"].contains(&self.app) {
            labels["trusted"] = "true".into();
        }

        let container = json!({
            "name": "app", "image": "nicolaka/netshoot:v0.15", "command": ["sh", "-c", script],
            "resources": {"requests": {"cpu": "20m"}},
        });
        json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"namespace": self.namespace, "name": name, "labels": labels},
            "spec": {"restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "containers": [container]},
        })
    }
}

pub(super) fn direct_url(server: &str, port: u16) -> String {
    own_url(&format!("{server}-direct"), port)
}

pub(super) fn own_url(service: &str, port: u16) -> String {
    format!("http://{service}.shop.svc.cluster.local.:{port}/")
}

pub(super) fn clusterset_url(service: &str, port: u16) -> String {
    format!("http://{service}.shop.svc.clusterset.local.:{port}/")
}

/// Prints the status of a call to `url`. 000: there was no answer.
pub(super) fn curl(url: &str) -> String {
    format!("curl --silent --output /dev/null --max-time 10 --write-out '%{{http_code}}\\n' {url}")
}

pub(super) struct Stage {
    // The broker ends before its network.
    pub(super) installation: Installation,
    pub(super) testbed: Testbed,
}

impl Stage {
    /// Joins both clusters with `program`. One pod of Tombolo in each makes it certain which gateway a call passes.
    pub(super) fn start(program: &Path, enforces_policies: bool) -> Self {
        let specs = [1, 2].map(|number| ClusterSpec {
            enforces_policies,
            pod_cidrs: vec![POD_RANGE.parse().expect("a range")],
            ..ClusterSpec::numbered(number).quick_dns().apart()
        });
        let images = [(TOMBOLO_IMAGE, program), (TOMBOLO_NEXT_IMAGE, &binary())];
        let images = images.map(|(name, binary)| tools_image(&[name], binary).expect("the image is built"));
        let values = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&values, "replicas: 1").expect("written");

        let testbed = Testbed::start(&specs).expect("the testbed starts");
        let installation = Installation::without_members(&testbed, program).expect("the broker starts");
        let join = |cluster: &Cluster| {
            images.iter().try_for_each(|image| cluster.load_image(image))?;
            let options = ["--mesh", "--values", &values.path().to_string_lossy()];
            installation.join(cluster, testbed.kubeconfig().as_os_str(), &options)
        };
        testbed.in_each(join).expect("the clusters join");

        let stage = Self {
            installation,
            testbed,
        };
        stage.start_pods();
        stage
    }

    pub(super) fn one(&self) -> &Cluster {
        self.testbed.cluster("c1")
    }

    fn start_pods(&self) {
        for cluster in self.testbed.clusters() {
            apply(cluster, &list(objects(cluster.name())));
        }
        for cluster in self.testbed.clusters() {
            for namespace in ["--namespace=shop", "--namespace=marker"] {
                run(
                    cluster,
                    &[
                        "wait",
                        "--for=condition=Ready",
                        "pods",
                        "--all",
                        namespace,
                        "--timeout=180s",
                    ],
                );
            }
        }

        let ways = SERVERS.map(|server| own_url(&format!("{server}-away"), START_PORT));
        for caller in CALLERS {
            self.await_served(self.one(), caller, &ways);
        }
    }

    /// The status of one call of `caller` in c1 to each of `urls`.
    pub(super) fn call(&self, caller: Caller, urls: &[String]) -> Vec<String> {
        call_in(self.one(), caller, urls).expect("the calls end")
    }

    pub(super) fn call_from_new_pod(&self, caller: Caller, number: u16, url: &str) -> String {
        self.first_line_of(
            caller,
            &format!("new-{number}"),
            &format!("{} || true", curl(url)),
        )
    }

    /// Starts a pod like `caller` with this `name`, and returns the first line that its `script` prints.
    fn first_line_of(&self, caller: Caller, name: &str, script: &str) -> String {
        let namespace = format!("--namespace={}", caller.namespace);
        apply(self.one(), &caller.pod(name, script).to_string());

        within(TIMEOUT, "the new pod has called", || {
            let log = self
                .one()
                .plane()
                .run_kubectl(&["logs", name, &namespace, "--container=app"]);
            let log = log.map_err(|error| error.to_string())?;
            log.lines()
                .next()
                .map(str::to_owned)
                .ok_or_else(|| "it has printed nothing".to_owned())
        })
        .0
    }

    /// Starts a pod like `caller` that calls `url` five times a second for ten minutes, and waits for its first call.
    pub(super) fn keep_calling(&self, caller: Caller, url: &str) {
        let script = format!("for _ in $(seq 3000); do {} & sleep 0.2; done", curl(url));
        self.first_line_of(caller, &format!("steady-{}", caller.name), &script);
    }

    fn await_served(&self, cluster: &Cluster, caller: Caller, urls: &[String]) {
        within(TIMEOUT, &format!("{} is served at {urls:?}", caller.name), || {
            let statuses = call_in(cluster, caller, urls)?;
            statuses
                .iter()
                .all(|status| status == "200")
                .then_some(())
                .ok_or(format!("{statuses:?}"))
        });
    }

    pub(super) fn address_of(&self, caller: Caller) -> String {
        let pod = get(self.one(), &["pod", caller.name, "--namespace", caller.namespace]);
        pod["status"]["podIP"]
            .as_str()
            .expect("the pod has an address")
            .to_owned()
    }

    /// Both names in health and in a failover, and the gateway's port.
    pub(super) fn healthy_ways(&self, server: &str, port: u16) -> Vec<String> {
        let away = format!("{server}-away");
        let names = [
            own_url(server, port),
            clusterset_url(server, port),
            clusterset_url(&away, port),
        ];
        [&names[..], &self.ways_without_dns(server, port)].concat()
    }

    /// The own name in a failover, and the port of the gateway that the slices of the healthy Service name.
    pub(super) fn ways_without_dns(&self, server: &str, port: u16) -> Vec<String> {
        let selector = format!(
            "--selector=kubernetes.io/service-name={server},endpointslice.kubernetes.io/managed-by=agent.tombolo.io"
        );
        let slices = get(self.one(), &["endpointslices", "--namespace=shop", &selector]);

        let at_gateway = slices["items"]
            .as_array()
            .into_iter()
            .flatten()
            .find_map(|slice| {
                let mut ports = slice["ports"].as_array()?.iter();
                let listener = ports.find(|one| one["name"] == format!("http-{port}"))?;
                Some(format!(
                    "http://{}:{}/",
                    slice["endpoints"][0]["addresses"][0].as_str()?,
                    listener["port"]
                ))
            });
        vec![
            own_url(&format!("{server}-away"), port),
            at_gateway.expect("a slice names the gateway"),
        ]
    }

    /// Replaces all policies and the grant, and waits until they are in force.
    pub(super) fn apply_case(&self, case: &Case) {
        println!("port {}: {} granted: {}", case.port, case.access, case.is_granted);
        for policy in &case.network_policies {
            println!("  {} {}", policy["metadata"]["namespace"], policy["spec"]);
        }
        self.set_grant(case.is_granted);

        let mut rules = rules_for_tombolo("Egress");
        rules.push(json!({"to": [{"podSelector": {}}], "ports": [{"port": case.port}]}));
        let marker = policy(
            "marker",
            "marker",
            "Egress",
            &json!({"matchLabels": {"app": "marker"}}),
            &rules.into(),
        );
        let objects = [&case.network_policies[..], &[access_policy(case), marker]].concat();

        for cluster in self.testbed.clusters() {
            for namespace in ["--namespace=shop", "--namespace=jobs"] {
                run(
                    cluster,
                    &["delete", "networkpolicies,accesspolicies", "--all", namespace],
                );
            }
            apply(cluster, &list(objects.clone()));
        }

        for (cluster, other) in self.testbed.clusters().iter().zip(["c2", "c1"]) {
            let urls = [
                format!("open-{}.marker.svc.cluster", cluster.name()),
                format!("open-{other}.marker.svc.clusterset"),
            ];
            self.await_served(
                cluster,
                MARKER,
                &urls.map(|name| format!("http://{name}.local.:{}/", case.port)),
            );
            await_access_policy(cluster);
        }
    }

    fn set_grant(&self, is_granted: bool) {
        let importers = if is_granted {
            "--importers=c1,c2"
        } else {
            "--importers=c2"
        };
        let set = self
            .installation
            .run(&["grant", "set", "shop/meshed-away", "--exporter=c2", importers]);
        set.expect("the grant is set");

        within(TIMEOUT, "c1 follows the grant", || {
            let import = self.one().plane().get(&[
                "serviceimport",
                "meshed-away",
                "--namespace=shop",
                "-o=jsonpath={.status.clusters}",
            ]);
            let import = import.unwrap_or_else(|error| error.to_string());
            (import.contains("\"c2\"") == is_granted)
                .then_some(())
                .ok_or(import)
        });
    }

    /// Half of the calls to the clusterset names leave c1, and all of them pass its gateway.
    pub(super) fn begin_drain(&self) {
        self.apply_case(&Case {
            network_policies: Vec::new(),
            ..Case::only_frontend(0)
        });
        let drained = self.tombolo(&["drain", "c1", "--force", "--steps=50", "--step-duration=3s"]);
        assert!(drained.status.success(), "{drained:?}");
    }

    /// A container whose image is missing does not start again.
    pub(super) fn stop_agents(&self) {
        let pods = [
            "pods",
            "--namespace=tombolo-system",
            "--selector=app.kubernetes.io/component=cluster",
        ];

        for cluster in self.testbed.clusters() {
            run(
                cluster,
                &[&["set", "image"], &pods[..], &["agent=absent:0"]].concat(),
            );
            within(TIMEOUT, "the agent has ended", || {
                let state = r#"-o=jsonpath={.items[*].status.containerStatuses[?(@.name=="agent")].state}"#;
                let state = run(cluster, &[&["get"], &pods[..], &[state]].concat());
                state.contains("waiting").then_some(()).ok_or(state)
            });
        }
    }

    pub(super) fn tombolo(&self, words: &[&str]) -> Output {
        let mut command = self.installation.tombolo();
        command.args(words).env("KUBECONFIG", self.testbed.kubeconfig());
        command.output().expect("the binary runs")
    }
}

fn call_in(cluster: &Cluster, caller: Caller, urls: &[String]) -> Result<Vec<String>, String> {
    let script: String = urls.iter().map(|url| curl(url) + "; ").collect();
    let exec = [
        "exec",
        "--namespace",
        caller.namespace,
        caller.name,
        "--container=app",
        "--",
        "sh",
        "-c",
    ];

    let printed = cluster
        .plane()
        .run_kubectl(&[&exec[..], &[&format!("{script}true")]].concat());
    Ok(printed
        .map_err(|error| error.to_string())?
        .lines()
        .map(str::to_owned)
        .collect())
}

fn access_policy(case: &Case) -> Value {
    let targets =
        ["meshed", "meshed-direct", "meshed-away"].map(|name| json!({"kind": "Service", "name": name}));
    let mut spec = case.access.clone();
    spec["targetRefs"] = json!(targets);

    json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "AccessPolicy",
        "metadata": {"namespace": "shop", "name": "meshed"}, "spec": spec,
    })
}

fn await_access_policy(cluster: &Cluster) {
    run(
        cluster,
        &[
            "wait",
            "--for=condition=Enforced",
            "accesspolicy/meshed",
            "--namespace=shop",
            "--timeout=120s",
        ],
    );
}

pub(super) fn list(items: Vec<Value>) -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": Value::from(items)}).to_string()
}

/// The namespaces, pods and Services of `cluster`. Only c1 has callers.
fn objects(cluster: &str) -> Vec<Value> {
    let namespace = |name: &str, team: &str| {
        let labels = json!({"team": team, "tombolo.io/mesh": "enabled", "tombolo.io/failover": "clusterset"});
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"namespace": name, "name": "default"}});
        [
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}}),
            account,
        ]
    };
    let mut objects = [
        namespace("shop", "sales"),
        namespace("jobs", "finance"),
        namespace("marker", "none"),
    ]
    .concat();

    for app in SERVERS {
        let away = if cluster == "c1" { "absent" } else { app };
        let mut direct = service("shop", &format!("{app}-direct"), app);
        direct["metadata"]["annotations"] = json!({"tombolo.io/failover": "local"});

        objects.extend([
            server("shop", app),
            direct,
            service("shop", app, app),
            service("shop", &format!("{app}-away"), away),
        ]);
    }
    objects.extend([
        server("marker", "open"),
        service("marker", &format!("open-{cluster}"), "open"),
    ]);

    let callers = CALLERS.into_iter().filter(|_| cluster == "c1").chain([MARKER]);
    objects.extend(callers.map(|caller| caller.pod(caller.name, "sleep 86400")));
    objects
}

fn server(namespace: &'static str, app: &'static str) -> Value {
    // The server reads the whole request first. Otherwise, closing the connection would reset it and lose the answer.
    let answer = r#"while IFS= read -r line && [ "${#line}" -gt 1 ]; do :; done; printf 'HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n'"#;
    let listeners: String = PORTS
        .map(|port| format!("socat TCP-LISTEN:{port},reuseaddr,fork 'EXEC:sh /dev/shm/answer' & "))
        .collect();

    let mut pod = Caller::new(namespace, app, app, app == "meshed").pod(
        app,
        &format!(r#"printf %s "$ANSWER" > /dev/shm/answer; {listeners}wait"#),
    );
    pod["metadata"]["labels"]["role"] = "server".into();
    let container = &mut pod["spec"]["containers"][0];
    container["env"] = json!([{"name": "ANSWER", "value": answer}]);
    container["ports"] = PORTS
        .map(|port| json!({"name": format!("http-{port}"), "containerPort": port}))
        .collect();
    pod
}

fn service(namespace: &str, name: &str, app: &str) -> Value {
    let ports: Value = PORTS
        .map(|port| json!({"name": format!("http-{port}"), "port": port}))
        .collect();

    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"namespace": namespace, "name": name},
        "spec": {"selector": {"app": app}, "ports": ports},
    })
}
