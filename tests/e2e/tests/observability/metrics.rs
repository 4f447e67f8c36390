//! Checks that `docs/reference/metrics.md` lists exactly the metrics that the processes emit.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use tombolo_test_support::{Clusterset, repository, udp_exchange, within};

use crate::client::{LIMIT, curl, imported, listener, wait_for};
use crate::{AKS, GKE};

/// The admin addresses of a broker, and of the roles in the first two clusters.
const PROCESSES: [&str; 8] = [
    "127.10.0.1:7402",
    "127.11.0.1:7412",
    "127.11.0.2:7422",
    "127.11.0.10:7432",
    "127.11.0.3:7442",
    "127.12.0.2:7422",
    "127.12.0.3:7442",
    "127.12.0.4:7442",
];

/// Metrics that appear with an event that this test does not cause. Each has the file that registers it.
const RARE: [(&str, &str, &str); 13] = [
    (
        "tombolo_gateway_",
        "network_denials",
        "east-west-gateway/src/shell/metrics/denials.rs",
    ),
    ("", "tombolo_remote_calls_refused", "lib/proxy/src/receivers.rs"),
    ("", "tombolo_remote_calls_limit", "lib/proxy/src/receivers.rs"),
    ("", "tombolo_agent_overflow_calls", "discovery/src/shell/moves.rs"),
    (
        "",
        "tombolo_agent_overflow_success_ratio",
        "discovery/src/shell/moves.rs",
    ),
    (
        "tombolo_gateway_",
        "refusing_targets",
        "lib/proxy/src/telemetry/refusing.rs",
    ),
    (
        "tombolo_sidecar_",
        "refusing_targets",
        "lib/proxy/src/telemetry/refusing.rs",
    ),
    ("tombolo_dns_", "forwards", "dns/src/shell/metrics.rs"),
    (
        "tombolo_gateway_",
        "refused",
        "east-west-gateway/src/shell/metrics.rs",
    ),
    (
        "tombolo_gateway_tunnel_",
        "refusals_sent",
        "lib/tunnel/src/metrics.rs",
    ),
    (
        "tombolo_gateway_tunnel_",
        "flows_reset",
        "lib/tunnel/src/metrics.rs",
    ),
    (
        "tombolo_sidecar_",
        "request_retries",
        "lib/sidecar-core/src/metrics.rs",
    ),
    (
        "tombolo_sidecar_",
        "egress_calls",
        "lib/observability/src/egress.rs",
    ),
];

/// The prefixes of the processes that run only in Kubernetes. Their names are compared with the file that registers them.
const IN_KUBERNETES: [(&str, &str); 3] = [
    (
        "tombolo_agent_kubernetes_",
        "discovery/kubernetes/src/shell/metrics.rs",
    ),
    ("tombolo_mesh_", "mesh/src/run.rs"),
    ("tombolo_node_agent_", "mesh/node-agent/src/node_mode/metrics.rs"),
];

#[derive(Debug, PartialEq, Eq)]
struct Metric {
    kind: String,
    labels: BTreeSet<String>,
}

/// Metrics by name, without the suffixes `_total` and `_info`.
type Metrics = BTreeMap<String, Metric>;

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn the_page_lists_the_metrics_of_running_processes() {
    let mut clusterset = Clusterset::start();
    cause_events(&clusterset);
    let page = read("docs/reference/metrics.md");
    let mut listed = listed(&page);
    listed.retain(|name, _| !IN_KUBERNETES.iter().any(|(prefix, _)| name.starts_with(prefix)));
    let is_rare = |name: &str| {
        RARE.iter()
            .any(|(prefix, rare, _)| name.strip_prefix(prefix) == Some(rare))
    };
    within(LIMIT, "the page and the processes agree", || {
        let mut emitted = emitted();
        // The page lists the labels of Istio's metrics once, below their table.
        for (_, metric) in emitted.iter_mut().filter(|(name, _)| name.starts_with("istio_")) {
            metric
                .labels
                .retain(|label| !page.contains(&format!("`{label}`")));
        }
        let wrong: Vec<_> = emitted
            .iter()
            .filter(|(name, metric)| listed.get(*name) != Some(metric))
            .collect();
        let absent: Vec<_> = listed
            .keys()
            .filter(|name| !emitted.contains_key(*name) && !is_rare(name))
            .collect();
        if wrong.is_empty() && absent.is_empty() {
            Ok(())
        } else {
            Err(format!("not listed so: {wrong:?}; not emitted: {absent:?}"))
        }
    });
    assert_eq!(clusterset.stop(), 0);
}

#[test]
fn the_page_lists_the_other_metrics_of_the_code() {
    let listed = listed(&read("docs/reference/metrics.md"));
    for (prefix, name, file) in RARE {
        assert!(listed.contains_key(&format!("{prefix}{name}")), "{name}");
        assert!(registered(file).contains(name), "{name} in {file}");
    }
    for (prefix, file) in IN_KUBERNETES {
        let names = listed.keys().filter_map(|name| name.strip_prefix(prefix));
        let names = names.map(|name| name.trim_end_matches("_seconds").to_owned());
        assert_eq!(names.collect::<BTreeSet<_>>(), registered(file), "{file}");
    }
}

/// A metric with labels appears with its first event.
fn cause_events(clusterset: &Clusterset) {
    let invoices = listener(clusterset, AKS, "invoices");
    wait_for(200, invoices, "/", &[]);
    wait_for(403, invoices, "/admin", &[]);
    wait_for(200, imported(clusterset, AKS, "checkout"), "/", &[]);
    udp_exchange(imported(clusterset, AKS, "telemetry"), b"hello").expect("an echo");

    // The gauges appear with the first drill, even if it fails.
    let drill = format!(
        "drill run --kind=service-down --target={AKS} --service=shop/checkout --rate=5 --baseline=1s --duration=1s --recovery=0s"
    );
    let finished = clusterset.tombolo(&Vec::from_iter(drill.split(' ')));
    assert!(finished.stderr.contains("baseline"), "{finished:?}");

    clusterset.kill(GKE, Some("gateway"), Duration::from_secs(60));
}

fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).expect("the file is readable")
}

fn listed(page: &str) -> Metrics {
    let rows = page.lines().filter(|line| line.starts_with("| `")).map(|line| {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        let labels = if cells.len() == 4 { cells[2] } else { "" };
        let suffix = match cells[1] {
            "counter" => "_total`",
            "info" => "_info`",
            _ => "`",
        };
        let name = cells[0][1..]
            .strip_suffix(suffix)
            .unwrap_or_else(|| panic!("no {suffix}: {line}"));
        let metric = Metric {
            kind: cells[1].to_owned(),
            labels: labels.split('`').skip(1).step_by(2).map(str::to_owned).collect(),
        };
        (name.to_owned(), metric)
    });
    rows.collect()
}

fn emitted() -> Metrics {
    let mut metrics = Metrics::new();
    for admin in PROCESSES {
        let admin: SocketAddr = admin.parse().expect("an address");
        let text = curl(admin, "/metrics", &[])
            .body()
            .replace("tombolo_sidecar_tunnel_", "tombolo_gateway_tunnel_");
        for family in text.split("# TYPE ").skip(1) {
            let mut lines = family.lines();
            let (name, kind) = lines
                .next()
                .and_then(|line| line.split_once(' '))
                .expect("a name and a type");
            let metric = metrics.entry(name.to_owned()).or_insert(Metric {
                kind: kind.to_owned(),
                labels: BTreeSet::new(),
            });
            let sets = lines
                .filter(|line| !line.starts_with('#'))
                .filter_map(|line| line.split_once('{'));
            let labels = sets
                .flat_map(|(_, set)| set.split("\","))
                .filter_map(|pair| pair.split_once('='));
            metric.labels.extend(
                labels
                    .map(|(label, _)| label.to_owned())
                    .filter(|label| label != "le"),
            );
        }
    }
    metrics
}

/// The names that a source file registers, without prefix and unit.
fn registered(file: &str) -> BTreeSet<String> {
    let source: String = read(file).split_whitespace().collect();
    let calls = [
        "register(\"",
        "register_with_unit(\"",
        ".add(\"",
        ".add_seconds(\"",
        "encode_descriptor(\"",
    ]
    .into_iter();
    let names = calls
        .flat_map(|call| source.split(call).skip(1))
        .filter_map(|rest| rest.split('"').next());
    names.map(str::to_owned).collect()
}
