//! What a platform team does with Tombolo: it restarts and upgrades it, loses brokers and agents, and looks for causes.
//!
//! The cluster `c1` exports `shop/checkout`. The cluster `c2` is on another network, and calls it through the gateways.

mod commands;
mod keys;
mod lagging;
mod leaving;
mod outages;
mod rollouts;
mod upgrade;

use std::process::{Command, Output};

use serde_json::Value;
use tombolo_bed::{Cluster, ClusterSpec, Installation, Testbed};
use tombolo_test_support::within;

use crate::{TIMEOUT, apply, get, run, start_joined};

const SYSTEM: &str = "--namespace=tombolo-system";
const NAME: &str = "checkout.shop.svc.clusterset.local";

#[test]
#[ignore = "needs real clusters; `make production` runs it"]
fn tombolo_survives_outages_and_shows_what_it_does() {
    let (testbed, installation) = start_joined(&specs(), "--edge");
    let mut stage = Stage {
        testbed,
        installation,
    };
    stage.start_shop();
    keys::only_the_agent_has_the_signing_key(stage.one());
    lagging::sidecars_find_a_new_service_of_the_mesh(&stage);
    lagging::a_sidecar_without_the_mesh_is_named(&stage);
    commands::all_commands_of_the_guide_work(&stage);
    outages::names_resolve_without_agents(&stage);
    outages::new_pods_work_without_a_broker(&mut stage);
    outages::an_evicted_cluster_stays_refused(&mut stage);
}

fn specs() -> [ClusterSpec; 2] {
    [1, 2].map(|number| ClusterSpec::numbered(number).quick_dns().apart())
}

/// The broker stops before the clusters.
struct Stage {
    installation: Installation,
    testbed: Testbed,
}

impl Stage {
    fn one(&self) -> &Cluster {
        self.testbed.cluster("c1")
    }

    fn two(&self) -> &Cluster {
        self.testbed.cluster("c2")
    }

    /// Starts the server in `c1`, and in both clusters a client with a sidecar and one without.
    fn start_shop(&self) {
        for cluster in [self.one(), self.two()] {
            apply(cluster, include_str!("production/clients.yaml"));
        }
        apply(self.one(), include_str!("production/checkout.yaml"));
        self.await_remote_calls();
        await_status(self.one(), "meshed", "200");
    }

    fn await_remote_calls(&self) {
        for client in ["meshed", "plain"] {
            await_status(self.two(), client, "200");
        }
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = self.installation.tombolo();
        command.args(words).env("KUBECONFIG", self.testbed.kubeconfig());
        command
    }

    fn tombolo(&self, words: &[&str]) -> Output {
        self.command(words).output().expect("the binary runs")
    }

    /// Runs a command and parses its JSON output. The exit code is ignored.
    fn json(&self, words: &[&str]) -> Result<Value, String> {
        let output = self.tombolo(&[words, &["-o=json"]].concat());
        serde_json::from_slice(&output.stdout).map_err(|_| format!("{output:?}"))
    }

    /// Waits until the JSON of a command has a property.
    fn await_json(&self, what: &str, words: &[&str], holds: impl Fn(&Value) -> bool) {
        within(TIMEOUT, what, || {
            let answer = self.json(words)?;
            holds(&answer).then_some(()).ok_or_else(|| answer.to_string())
        });
    }
}

/// The status that `client` gets from `shop/checkout`; `000` without an answer.
fn status(cluster: &Cluster, client: &str) -> Result<String, String> {
    let curl = format!(
        "curl --silent --max-time 5 --output /dev/null --write-out '%{{http_code}}' http://{NAME}/; true"
    );
    cluster
        .exec("orders", client, &["sh", "-c", &curl])
        .map_err(|error| format!("{error:#}"))
}

fn await_status(cluster: &Cluster, client: &str, wanted: &str) {
    within(
        TIMEOUT,
        &format!("{client} of {} gets {wanted}", cluster.name()),
        || {
            let status = status(cluster, client)?;
            (status == wanted).then_some(()).ok_or(status)
        },
    );
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

fn name_of(pod: &Value) -> String {
    pod["metadata"]["name"].as_str().expect("a name").to_owned()
}

/// All pods of Tombolo, also those that are ending.
fn tombolo_pods(cluster: &Cluster) -> Vec<Value> {
    items(&get(
        cluster,
        &["pods", SYSTEM, "--selector=app.kubernetes.io/component=cluster"],
    ))
    .to_vec()
}

fn checkout_pod(cluster: &Cluster) -> String {
    name_of(&get(cluster, &["pods", "--namespace=shop", "--selector=app=checkout"])["items"][0])
}

/// Runs a script in a container of one of Tombolo's pods.
fn shell(cluster: &Cluster, pod: &str, container: &str, script: &str) -> String {
    run(
        cluster,
        &[
            "exec",
            SYSTEM,
            pod,
            "--container",
            container,
            "--",
            "sh",
            "-c",
            script,
        ],
    )
}

/// Replaces the pods of Tombolo in all `clusters` at the same time. The old ones may still be ending afterwards.
fn roll_out(clusters: &[&Cluster]) {
    for cluster in clusters {
        run(cluster, &["rollout", "restart", "deployment/tombolo", SYSTEM]);
    }
    clusters.iter().for_each(|cluster| await_ready_pods(cluster));
}

fn await_ready_pods(cluster: &Cluster) {
    run(
        cluster,
        &[
            "rollout",
            "status",
            "deployment/tombolo",
            SYSTEM,
            "--timeout=240s",
        ],
    );
}

fn await_end_of_old_pods(cluster: &Cluster) {
    within(TIMEOUT, "the old pods of Tombolo have ended", || {
        let pods: Vec<String> = tombolo_pods(cluster).iter().map(name_of).collect();
        (pods.len() == 2).then_some(()).ok_or(pods)
    });
}
