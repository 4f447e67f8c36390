//! `tombolo get costs`: what sidecars use beside their workloads, and the bytes that clouds charge for.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures_util::future::join_all;
use serde::Serialize;
use tombolo_clusterset::mesh::SIDECAR_ADMIN_PORT;
use tombolo_clusterset::mesh::edges::{Edge, Traffic};
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::usage::{self, Containers, Usage};
use tombolo_install::shell::workloads::{self, ServingPod};
use tombolo_observability::report::{self, Report};
use tombolo_observability::workload::Workload;

use crate::args::{Counted, GlobalOptions};
use crate::layout::ClusterAddresses;
use crate::operator::admin::Admin;
use crate::operator::counting::{ClusterAccess, clusters};
use crate::output::{print, table, warn};

/// How long the CPU time of a process on this machine is measured.
const MEASURED_FOR: Duration = Duration::from_secs(1);

/// Proxies in node mode that are asked at the same time, each through the API server.
const MEASURED_AT_ONCE: usize = 32;

/// JSON kind `costs`.
#[derive(Debug, Default, Serialize)]
struct Costs {
    sidecars: Vec<Sidecars>,
    traffic: Vec<Transfer>,
}

/// The sidecars of one workload. The figures of the workload are null outside Kubernetes.
#[derive(Debug, Default, PartialEq, Serialize)]
struct Sidecars {
    cluster: String,
    workload: String,
    pods: usize,
    sidecar_cores: f64,
    workload_cores: Option<f64>,
    sidecar_memory_bytes: f64,
    workload_memory_bytes: Option<f64>,
}

/// The bytes between a caller and a service, since the counting process began.
#[derive(Debug, PartialEq, Serialize)]
struct Transfer {
    /// Null for clients without a sidecar.
    caller: Option<String>,
    from: ClusterId,
    service: ServiceKey,
    bytes: u64,
    between_zones: u64,
    between_clusters: u64,
}

pub(crate) async fn run(target: &GlobalOptions, args: Counted) -> Result<()> {
    let mut costs = Costs::default();
    let mut edges = Vec::new();
    let clusters = clusters(target, &args.clusters).await?;
    let namespace = args.namespace.as_ref();
    for (cluster, sidecars) in clusters
        .iter()
        .zip(join_all(clusters.iter().map(|one| sidecars(one, namespace))).await)
    {
        edges.extend(
            cluster
                .answers::<Report>(report::PATH)
                .await?
                .into_iter()
                .flat_map(|report| report.edges),
        );
        match sidecars {
            Ok(sidecars) => costs.sidecars.extend(sidecars),
            Err(error) => warn(&format!(
                "the sidecars of {} are left out: {error:#}",
                cluster.name()
            )),
        }
    }
    costs.traffic = transfers(edges, namespace);
    print(target.output, "costs", &costs, text)
}

async fn sidecars(cluster: &ClusterAccess, namespace: Option<&Namespace>) -> Result<Vec<Sidecars>> {
    match cluster {
        ClusterAccess::Kubernetes(cluster, _) => {
            let (pods, mut containers) = tokio::try_join!(
                workloads::pods(cluster, namespace),
                usage::containers(cluster, namespace)
            )?;
            add_node_proxies(cluster, &pods, &mut containers).await;
            Ok(by_workload(cluster.context(), &pods, &containers))
        }
        ClusterAccess::Local { name, data_dir } => {
            let all = ClusterAddresses::load(data_dir)
                .into_iter()
                .flat_map(|addresses| addresses.admin);
            let sidecars = all.filter(|(role, _)| role.starts_with("sidecar"));
            let mut rows = join_all(sidecars.map(|(_, admin)| local(name, admin)))
                .await
                .into_iter()
                .collect::<Result<Vec<_>>>()?;
            rows.retain(|row| {
                namespace.is_none_or(|wanted| row.workload.split('/').next() == Some(wanted.as_str()))
            });
            Ok(rows)
        }
    }
}

/// Adds the proxies of pods in node mode as their sidecars. Kubernetes counts them for the node agent.
async fn add_node_proxies(cluster: &Cluster, pods: &[ServingPod], containers: &mut Containers) {
    let all = pods.iter().map(|pod| &pod.facts);
    let pods: Vec<_> = all
        .filter(|pod| pod.sidecar.is_some() && !pod.has_sidecar_container())
        .collect();

    for pods in pods.chunks(MEASURED_AT_ONCE) {
        let admins: Vec<_> = pods
            .iter()
            .map(|pod| Admin::pod(cluster, &pod.namespace, &pod.name, SIDECAR_ADMIN_PORT))
            .collect();
        for (pod, usage) in pods.iter().zip(join_all(admins.iter().map(measure)).await) {
            let of_pod = containers
                .entry((pod.namespace.to_string(), pod.name.clone()))
                .or_default();
            match usage {
                Ok(usage) => of_pod.push((tombolo_injection::parts::SIDECAR.to_owned(), usage)),
                Err(error) => warn(&format!(
                    "the proxy of {}/{} is left out: {error:#}",
                    pod.namespace, pod.name
                )),
            }
        }
    }
}

/// Asks a sidecar itself. Its memory includes the program, which all sidecars of a machine share.
async fn measure(admin: &Admin) -> Result<Usage> {
    let figures = async || {
        let text = admin.bytes("/metrics").await?;
        let text = String::from_utf8_lossy(&text);
        let value = |name: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok())
        };
        value("process_cpu_seconds_total")
            .zip(value("process_resident_memory_bytes"))
            .context("a sidecar does not tell its usage")
    };

    let (before, _) = figures().await?;
    let began = Instant::now();
    tokio::time::sleep(MEASURED_FOR).await;
    let (after, memory_bytes) = figures().await?;
    Ok(Usage {
        cores: (after - before).max(0.0) / began.elapsed().as_secs_f64(),
        memory_bytes,
    })
}

/// Measures a sidecar on this machine.
async fn local(cluster: &str, address: SocketAddr) -> Result<Sidecars> {
    let admin = Admin::Address(address);
    let state: serde_json::Value = admin.json("/state").await?;
    let usage = measure(&admin).await?;
    Ok(Sidecars {
        cluster: cluster.to_owned(),
        workload: state["workload"]
            .as_str()
            .unwrap_or_default()
            .replacen("ns/", "", 1)
            .replacen("/sa/", "/", 1),
        pods: 1,
        sidecar_cores: usage.cores,
        sidecar_memory_bytes: usage.memory_bytes,
        ..Sidecars::default()
    })
}

/// Adds the pods of each workload. Pods without figures for their sidecar are left out.
fn by_workload(cluster: &str, pods: &[ServingPod], containers: &Containers) -> Vec<Sidecars> {
    let mut rows: BTreeMap<String, Sidecars> = BTreeMap::new();
    for ServingPod { facts, account, .. } in pods {
        let all = containers
            .get(&(facts.namespace.to_string(), facts.name.clone()))
            .into_iter()
            .flatten();
        let (sidecar, others): (Vec<&(String, Usage)>, Vec<_>) =
            all.partition(|(name, _)| name == tombolo_injection::parts::SIDECAR);
        let [(_, sidecar)] = sidecar[..] else {
            continue;
        };
        let workload = format!(
            "{}/{}",
            facts.namespace,
            Workload::of_pod(&facts.name, account, &facts.labels).name
        );
        let row = rows.entry(workload.clone()).or_insert(Sidecars {
            cluster: cluster.to_owned(),
            workload,
            ..Sidecars::default()
        });
        row.pods += 1;
        row.sidecar_cores += sidecar.cores;
        row.sidecar_memory_bytes += sidecar.memory_bytes;
        for (_, usage) in others {
            *row.workload_cores.get_or_insert(0.0) += usage.cores;
            *row.workload_memory_bytes.get_or_insert(0.0) += usage.memory_bytes;
        }
    }
    rows.into_values().collect()
}

/// Adds the edges of each pair. The pair with most bytes between clusters and zones comes first.
fn transfers(edges: Vec<(Edge, Traffic)>, namespace: Option<&Namespace>) -> Vec<Transfer> {
    let concerns = |edge: &Edge| {
        namespace.is_none_or(|own| {
            edge.service.namespace == *own || edge.caller.split('/').next() == Some(own.as_str())
        })
    };
    let mut pairs: BTreeMap<_, [u64; 3]> = BTreeMap::new();
    for (edge, traffic) in edges
        .into_iter()
        .filter(|(edge, traffic)| traffic.bytes > 0 && concerns(edge))
    {
        let has_left = edge.to.is_some_and(|to| to != edge.from);
        let added = [
            traffic.bytes,
            traffic.bytes_between_zones,
            if has_left { traffic.bytes } else { 0 },
        ];
        let sums = pairs.entry((edge.caller, edge.from, edge.service)).or_default();
        *sums = std::array::from_fn(|at| sums[at].saturating_add(added[at]));
    }
    let rows = pairs.into_iter().map(
        |((caller, from, service), [bytes, between_zones, between_clusters])| Transfer {
            caller: Some(caller).filter(|caller| !caller.is_empty()),
            from,
            service,
            bytes,
            between_zones,
            between_clusters,
        },
    );
    let mut rows: Vec<Transfer> = rows.collect();
    rows.sort_by_key(|row| std::cmp::Reverse(row.between_clusters.saturating_add(row.between_zones)));
    rows
}

fn text(costs: &Costs) -> String {
    let share = |part: f64, of: Option<f64>| {
        of.filter(|of| *of > 0.0)
            .map_or_else(|| "-".to_owned(), |of| format!("{:.0} %", 100.0 * part / of))
    };
    let sidecars = costs.sidecars.iter().map(|row| {
        [
            row.workload.clone(),
            row.cluster.clone(),
            row.pods.to_string(),
            format!("{:.1}m", row.sidecar_cores * 1e3),
            share(row.sidecar_cores, row.workload_cores),
            size(row.sidecar_memory_bytes),
            share(row.sidecar_memory_bytes, row.workload_memory_bytes),
        ]
    });
    let traffic = costs.traffic.iter().map(|row| {
        let [all, zones, clusters] =
            [row.bytes, row.between_zones, row.between_clusters].map(|bytes| size(bytes as f64));
        [
            row.caller.clone().unwrap_or_else(|| "(no sidecar)".to_owned()),
            row.from.to_string(),
            row.service.to_string(),
            all,
            zones,
            clusters,
        ]
    });
    let sidecars = table(
        [
            "WORKLOAD",
            "CLUSTER",
            "PODS",
            "SIDECAR CPU",
            "OF WORKLOAD",
            "SIDECAR MEMORY",
            "OF WORKLOAD",
        ],
        sidecars,
    );
    let traffic = table(
        [
            "CALLER",
            "CLUSTER",
            "SERVICE",
            "ALL BYTES",
            "BETWEEN ZONES",
            "BETWEEN CLUSTERS",
        ],
        traffic,
    );
    format!("{sidecars}\n\n{traffic}")
}

fn size(bytes: f64) -> String {
    let units = [("TiB", 4), ("GiB", 3), ("MiB", 2), ("KiB", 1)]
        .map(|(unit, power)| (unit, bytes / 1024_f64.powi(power)));
    let largest = units.into_iter().find(|(_, value)| *value >= 1.0);
    largest.map_or_else(
        || format!("{bytes:.0} B"),
        |(unit, value)| format!("{value:.1} {unit}"),
    )
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::mesh::edges::Security;

    use super::*;

    #[test]
    fn bytes_are_added_for_each_pair_by_how_far_they_went() {
        let edge = |service: &str, to: &str, bytes, bytes_between_zones| {
            let edge = Edge {
                service: service.parse().unwrap(),
                from: "east".parse().unwrap(),
                caller: "shop/web".to_owned(),
                to: to.parse().ok(),
                version: String::new(),
                route: String::new(),
                subset: String::new(),
                security: Security::Mtls,
            };
            (
                edge,
                Traffic {
                    bytes,
                    bytes_between_zones,
                    ..Traffic::default()
                },
            )
        };
        let edges = vec![
            edge("pay/a", "east", 9_000, 0),
            edge("pay/b", "east", 1_000, 512),
            edge("pay/b", "west", 2_048, 0),
        ];
        let traffic = transfers(edges.clone(), None);
        let printed = text(&Costs {
            traffic,
            ..Costs::default()
        });
        let lines: Vec<String> = printed
            .lines()
            .skip(3)
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        assert_eq!(
            lines,
            [
                "shop/web east pay/b 3.0 KiB 512 B 2.0 KiB",
                "shop/web east pay/a 8.8 KiB 0 B 0 B"
            ]
        );
        assert_eq!(transfers(edges, Some(&"bank".parse().unwrap())), []);
    }
}
