//! Node mode on a real node: how fast running pods join, and what their proxies cost.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use tombolo_bed::{
    Cluster, ClusterSpec, Installation, Program, Testbed, base_archives, tombolo_image, tools_image,
};
use tombolo_test_support::{binary, try_within};

use crate::bed::{Bed, Effort};
use crate::row::{Goal, Peer, Row};

const PODS: usize = 50;

/// Requests in one round, over one connection.
const REQUESTS: usize = 5_000;

const TIMEOUT: Duration = Duration::from_secs(180);

/// Builds Kubernetes and its images. A benchmark has no network for that.
pub(crate) fn prepare() -> Result<()> {
    for program in Program::USUAL {
        program.path()?;
    }
    base_archives().map(drop)
}

/// The cluster gets two cores, because its control plane runs beside the node.
pub(crate) fn run(_: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let this = Pid::from_raw(0);
    let pinned = sched_getaffinity(this)?;
    let mut both = CpuSet::new();
    (0..2).try_for_each(|core| both.set(core))?;

    sched_setaffinity(this, &both)?;
    let rows = measure(effort);
    sched_setaffinity(this, &pinned)?;
    rows
}

fn measure(effort: &Effort) -> Result<Vec<Row>> {
    let testbed = Testbed::start(&[ClusterSpec::numbered(1).quick_dns()])?;
    let cluster = testbed.cluster("c1");
    cluster.load_image(&tombolo_image(&binary())?)?;
    cluster.load_image(&tools_image(&["nginx:debian"], "/usr/sbin/nginx".as_ref())?)?;
    let installation = Installation::without_members(&testbed, &binary())?;
    installation.join(cluster, testbed.kubeconfig().as_os_str(), &["--node-mode"])?;

    let request = cpu_of_a_request(cluster, effort)?;
    let [joining, memory] = idle_pods(cluster)?;
    Ok(vec![joining, memory, request])
}

fn cpu_of_a_request(cluster: &Cluster, effort: &Effort) -> Result<Row> {
    for mesh in ["node", "enabled"] {
        cluster
            .plane()
            .apply(&include_str!("node_mode.yaml").replace("@MESH@", mesh))?;
        kubectl(
            cluster,
            &format!("rollout status deployment/web deployment/client --namespace={mesh} --timeout=180s"),
        )?;
    }

    let measure = |namespace: &str, commands: &str| {
        let used_ns = || sum(cluster, commands, "cut -d' ' -f1 task/*/schedstat");
        let before = used_ns()?;
        let answers = cluster.exec(
            namespace,
            "deployment/client",
            &["curl", "--silent", &format!("http://web/?[1-{REQUESTS}]")],
        )?;
        ensure!(
            answers.trim() == "ok".repeat(REQUESTS),
            "requests in {namespace} have failed"
        );
        Ok((used_ns()? - before) / 1e3 / REQUESTS as f64)
    };
    let mut ours = Vec::new();
    let mut of_sidecars = Vec::new();
    for _ in 0..effort.rounds {
        ours.push(measure("node", "node-(agent|proxy)")?);
        of_sidecars.push(measure("enabled", "sidecar")?);
    }

    kubectl(cluster, "delete namespace node enabled")?;
    Ok(Row {
        peers: vec![Peer {
            name: "sidecars",
            samples: of_sidecars.into_iter().collect(),
        }],
        goal: Goal::at_most(1.1, "sidecars"),
        ..Row::new(
            "CPU per request, two proxies and their agent",
            "µs",
            ours.into_iter().collect(),
        )
    })
}

fn idle_pods(cluster: &Cluster) -> Result<[Row; 2]> {
    kubectl(cluster, "create namespace idle")?;
    kubectl(
        cluster,
        &format!(
            "create deployment idle --namespace=idle --replicas={PODS} --image=alpine/socat:1.7.4.4 -- sleep infinity"
        ),
    )?;
    kubectl(
        cluster,
        "rollout status deployment/idle --namespace=idle --timeout=300s",
    )?;

    kubectl(cluster, "label namespace idle tombolo.io/mesh=node")?;
    let joined = try_within(TIMEOUT, "all pods have joined", || {
        let joined = kubectl(
            cluster,
            "get pods --namespace=idle --selector=tombolo.io/sidecar --no-headers",
        )?;
        ensure!(joined.lines().count() == PODS, "only these: {joined}");
        Ok(())
    });
    let ((), took) = joined.map_err(|late| anyhow!(late))?;
    let kib = sum(
        cluster,
        "node-(agent|proxy)",
        "awk '/^Pss:/ { print $2 }' smaps_rollup",
    )?;

    let row = |figure: String, unit, value: f64, most| Row {
        goal: Goal::no_more_than(most),
        ..Row::new(figure, unit, [value].into_iter().collect())
    };
    Ok([
        row(format!("{PODS} running pods join"), "s", took.as_secs_f64(), 10.0),
        row(
            "memory per idle pod, with its share of the agent (PSS)".to_owned(),
            "MiB",
            kib / 1024.0 / PODS as f64,
            6.0,
        ),
    ])
}

/// Adds the numbers that `script` prints in `/proc/PID` of the node's processes with these commands of Tombolo.
fn sum(cluster: &Cluster, commands: &str, script: &str) -> Result<f64> {
    let all =
        format!("for id in $(pgrep --full '^[^ ]*tombolo {commands}'); do cd /proc/$id; {script}; done");
    let printed = cluster.nodes()[0].run(&["sh", "-ec", &all])?;
    ensure!(!printed.trim().is_empty(), "no process runs {commands}");
    printed.lines().map(|line| Ok(line.parse::<f64>()?)).sum()
}

fn kubectl(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.plane().run_kubectl(&Vec::from_iter(line.split(' ')))
}
