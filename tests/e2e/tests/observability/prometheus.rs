//! Prometheus scrapes all processes. The alerts, the dashboards and the queries of Flagger work with what it gets.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tombolo_test_support::{Clusterset, Running, dig, repository, within};

use crate::client::{curl, imported, listener, wait_for, with_traffic};
use crate::scheduled_drills::Stage;
use crate::shop::Shop;
use crate::{AKS, EKS};

const PROMETHEUS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 10, 1, 1)), 9090);

pub(super) const DEADLINE: Duration = Duration::from_secs(60);

/// These need Kubernetes, a drill, an overflow or a refusal. The tests in real clusters, of drills and of outages read them.
const TESTED_ELSEWHERE: [&str; 10] = [
    "tombolo_agent_kubernetes_missing_replicas",
    "tombolo_agent_kubernetes_names_resolve",
    "tombolo_agent_kubernetes_policy_unenforced",
    "tombolo_agent_kubernetes_sidecar_lags",
    "tombolo_agent_overflow_calls_total",
    "tombolo_broker_drill_failed",
    "tombolo_broker_drill_last_passed_timestamp_seconds",
    "tombolo_gateway_refusing_targets",
    "tombolo_remote_calls_refused_total",
    "tombolo_sidecar_refusing_targets",
];

/// Repeats requests that get 500.
const RETRIES: &str = "{targetRefs: [{kind: Service, name: bare}], retries: {attempts: 1, codes: [500]}}";

#[test]
#[ignore = "needs Prometheus; `make integrations` runs it"]
fn each_alert_has_a_test_that_passes() {
    let folder = repository().join("clusters/observability/prometheus");
    for args in [
        &["check", "rules", "--lint-fatal", "alerts.yaml"][..],
        &["test", "rules", "alerts.test.yaml"],
    ] {
        let output = Command::new("promtool")
            .current_dir(&folder)
            .args(args)
            .output()
            .expect("promtool starts");
        assert!(output.status.success(), "{output:?}");
    }
    let names = |file: &str, key: &str| {
        let text = fs::read_to_string(folder.join(file)).expect("readable");
        let names = text.lines().filter_map(|line| line.trim().strip_prefix(key));
        names.map(str::to_owned).collect::<BTreeSet<_>>()
    };
    assert_eq!(
        names("alerts.yaml", "- alert: "),
        names("alerts.test.yaml", "alertname: ")
    );
}

#[test]
#[ignore = "needs Prometheus; `make integrations` runs it"]
fn queries_have_results() {
    let mut shop = Shop::start();
    let _prometheus = start(&shop.clusterset);
    let clusterset = &shop.clusterset;
    shop.policy(AKS, "TrafficPolicy", RETRIES);
    let [front, bare, invoices] =
        ["front", "bare", "invoices"].map(|service| listener(clusterset, AKS, service));
    let calls = [
        (front, "/"),
        (front, "/"),
        (front, "/"),
        (front, "/fail"),
        (bare, "/fail"),
        (invoices, "/admin"),
    ];
    with_traffic(&calls, || {
        let answer = dig(clusterset.dns(AKS), "front.shop.svc.clusterset.local", "A", &[]);
        assert_eq!(answer.rcode, "NOERROR");
        wait_for(200, imported(clusterset, AKS, "bare"), "/", &[]);
        // nginx answers what is not HTTP with an error, and closes.
        let mut connection = TcpStream::connect(bare).expect("connected");
        connection.set_read_timeout(Some(DEADLINE)).expect("set");
        connection.write_all(b"\0\r\n").expect("sent");
        connection.read_to_end(&mut Vec::new()).expect("an answer");

        within(DEADLINE, "all processes are scraped", || {
            expect("min(up)", |up| up > 0.0)
        });
        flagger_gets_the_share_of_successes_and_the_duration();
        let selector = format!(
            r#"source_workload="client", source_cluster="{AKS}", destination_workload="front", destination_cluster="{EKS}""#
        );
        let reporters = format!(
            r#"count(sum by (reporter) (istio_requests_total{{{selector}, connection_security_policy="mutual_tls"}}))"#
        );
        expect(&reporters, |count| count > 1.0).expect("both sidecars name both ends");
        each_panel_shows_something();
        each_metric_of_the_alerts_exists();
    });
    assert_eq!(shop.clusterset.stop(), 0);
}

#[test]
#[ignore = "needs Prometheus; `make integrations` runs it"]
fn a_failed_drill_raises_its_alerts() {
    let stage = Stage::start(Clusterset::prepared(), 2, &[]);
    let _prometheus = start(&stage.clusterset);
    stage.servers[1].answer_with(503);
    assert_eq!(stage.drill("--scheduled --http-get=/ --duration=3s").0, 1);

    for (name, state) in [
        ("TomboloDrillFailed", "firing"),
        ("TomboloFailoverUnproven", "pending"),
    ] {
        let alerts =
            format!(r#"count(ALERTS{{alertname="{name}", alertstate="{state}", service="shop/basket"}})"#);
        within(DEADLINE, name, || expect(&alerts, |count| count == 1.0));
    }
}

pub(super) fn start(clusterset: &Clusterset) -> Running {
    let brokers = (1..=3).map(|id| format!("127.10.0.{id}:7402"));
    let roles = (11..=13)
        .flat_map(|block| ["1:7412", "2:7422", "10:7432"].map(|role| format!("127.{block}.0.{role}")));
    let sidecars =
        ["11.0.3", "12.0.3", "12.0.4", "12.0.5", "13.0.3", "13.0.5"].map(|host| format!("127.{host}:7442"));
    let job = |name: &str, targets: Vec<String>| json!({ "job_name": name, "static_configs": [{ "targets": targets }] });
    let config = json!({
        "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
        "rule_files": [repository().join("clusters/observability/prometheus/alerts.yaml")],
        "scrape_configs": [job("tombolo", brokers.chain(roles).collect()), job("tombolo-sidecars", sidecars.into())],
    });
    let file = clusterset.path("prometheus.yaml");
    fs::write(&file, config.to_string()).expect("written");
    let mut command = Command::new("prometheus");
    command
        .arg("--config.file")
        .arg(file)
        .arg("--storage.tsdb.path")
        .arg(clusterset.path("prometheus"));
    let running = Running::start(
        command
            .arg(format!("--web.listen-address={PROMETHEUS}"))
            .stderr(Stdio::null()),
    );
    wait_for(200, PROMETHEUS, "/-/ready", &[]);
    running
}

/// Checks the first value of a query.
pub(super) fn expect(query: &str, is_right: impl Fn(f64) -> bool) -> Result<(), Value> {
    let answer = curl(
        PROMETHEUS,
        "/api/v1/query",
        &["--data-urlencode", &format!("query={query}")],
    )
    .json();
    assert_eq!(answer["status"], "success", "{query}: {answer}");
    let value = answer["data"]["result"][0]["value"][1]
        .as_str()
        .and_then(|text| text.parse().ok());
    if value.is_some_and(is_right) {
        Ok(())
    } else {
        Err(answer)
    }
}

/// Flagger selects these series (`pkg/metrics/observers/istio.go`). Three of four requests to `front` succeed.
fn flagger_gets_the_share_of_successes_and_the_duration() {
    let workload =
        r#"reporter="destination", destination_workload_namespace="shop", destination_workload=~"front""#;
    let rate = |more: &str| format!("sum(rate(istio_requests_total{{{workload}{more}}}[10s]))");
    let successes = format!("{} / {} * 100", rate(r#", response_code!~"5.*""#), rate(""));
    within(DEADLINE, "75 % succeed", || {
        expect(&successes, |percent| (percent - 75.0).abs() < 2.0)
    });
    let duration = format!(
        "histogram_quantile(0.99, sum(rate(istio_request_duration_milliseconds_bucket{{{workload}}}[10s])) by (le))"
    );
    expect(&duration, |millis| (0.1..2_000.0).contains(&millis)).expect("the duration is in milliseconds");
}

fn each_panel_shows_something() {
    for file in fs::read_dir(repository().join("clusters/observability/grafana")).expect("a folder") {
        let dashboard: Value =
            serde_json::from_slice(&fs::read(file.expect("a file").path()).expect("readable")).expect("JSON");
        let panels = dashboard["panels"].as_array().expect("panels");
        for target in panels
            .iter()
            .flat_map(|panel| panel["targets"].as_array().expect("queries"))
        {
            let query = target["expr"].as_str().expect("a query");
            let query = query
                .replace("$__rate_interval", "1m")
                .replace("$namespace", "shop")
                .replace("$service", ".*");
            within(DEADLINE, &query, || expect(&query, |_| true));
        }
    }
}

fn each_metric_of_the_alerts_exists() {
    let rules = curl(PROMETHEUS, "/api/v1/rules", &[]).json();
    let rules = rules["data"]["groups"][0]["rules"].as_array().expect("rules");
    let words = rules.iter().flat_map(|rule| {
        let query = rule["query"].as_str().expect("a query");
        query.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')
    });
    let mut metrics: BTreeSet<&str> = words
        .filter(|word| word.starts_with("tombolo_") || word.starts_with("istio_"))
        .collect();
    assert!(
        TESTED_ELSEWHERE.iter().all(|metric| metrics.remove(metric)) && metrics.len() > 10,
        "{metrics:?}"
    );
    for metric in metrics {
        expect(metric, |_| true).unwrap_or_else(|answer| panic!("{metric}: {answer}"));
    }
}
