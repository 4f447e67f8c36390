//! `drill run --scheduled` and `drill history` under `tombolo up`, with servers and callers of the test.

use std::time::Duration;
use std::{fs, thread};

use serde_json::{Value, json};
use tombolo_test_support::{Clusterset, HANG_LIMIT, http_get_within, within};

use crate::brokers::leader;
use crate::client::{LIMIT, curl, imported, listener, with_traffic};
use crate::drains::stage::{Server, call};
use crate::requests::manifests::exported;
use crate::stored::ask_restored_broker;
use crate::{AKS, EKS, GKE, ONE_BROKER};

const PORT: u16 = 8096;

/// The exporters in the order of their ids, each with the address of its server.
const CLUSTERS: [(&str, &str); 3] = [(AKS, "127.11.1.40"), (EKS, "127.12.1.40"), (GKE, "127.13.1.40")];

const DRILL: &str =
    "drill run --kind=service-down --service=shop/basket --rate=20 --latency-budget=1m --recovery=1s";
const SHORT: &str = "--baseline=2s --duration=2s";

/// A clusterset in which some clusters export `basket` with an HTTP port.
pub(crate) struct Stage {
    pub(crate) servers: Vec<Server>,
    /// It is dropped last, because it holds the addresses of the servers.
    pub(crate) clusterset: Clusterset,
}

impl Stage {
    pub(crate) fn start(mut clusterset: Clusterset, exporters: usize, options: &[&str]) -> Self {
        let servers = CLUSTERS[..exporters].iter().map(|(cluster, ip)| {
            let manifests = exported("basket", PORT, &[(ip, "v1")]).replace("name: main", "name: http");
            clusterset.apply(cluster, "basket", &manifests);
            Server::start(clusterset.address(&format!("{ip}:{PORT}")), cluster)
        });
        let servers = servers.collect();
        clusterset.up_with(options);

        let stage = Self { servers, clusterset };
        stage.await_local_answers();
        stage
    }

    fn await_local_answers(&self) {
        for (cluster, _) in &CLUSTERS[..self.servers.len()] {
            let address = imported(&self.clusterset, cluster, "basket");
            within(HANG_LIMIT, &format!("{cluster} serves its own calls"), || {
                let mut answers = (0..30).map(|_| http_get_within(address, LIMIT));
                answers
                    .find(|answer| answer.as_deref().ok() != Some(cluster))
                    .map_or(Ok(()), Err)
            });
        }
    }

    /// Runs a drill with further `options`. Returns its exit code and its result.
    pub(crate) fn drill(&self, options: &str) -> (i32, Value) {
        let line = format!("{DRILL} {options} -o json");
        let finished = self.clusterset.tombolo(&Vec::from_iter(line.split(' ')));

        println!("{line}\n{}", finished.stderr);
        (finished.code, finished.json())
    }

    #[track_caller]
    fn passes(&self, options: &str) {
        let (code, result) = self.drill(&format!("{SHORT} --http-get=/ {options}"));
        assert_eq!(code, 0, "{} {}", result["why"], result["no_proof"]);
        self.await_local_answers();
    }

    #[track_caller]
    fn is_skipped(&self, reason: &str) {
        let (code, result) = self.drill(&format!("{SHORT} --scheduled"));
        assert_eq!((code, &result["verdict"]), (2, &json!("skipped")), "{result}");
        assert!(result["why"].to_string().contains(reason), "{result}");
    }

    fn run(&self, command: &str) -> String {
        let finished = self.clusterset.tombolo(&Vec::from_iter(command.split(' ')));
        assert_eq!(finished.code, 0, "{command}: {finished:?}");
        finished.stdout
    }

    /// Waits until broker 1 has these values of the gauges for the drills of AKS.
    fn await_gauges(&self, is_proven: bool, has_failed: bool) {
        let labels =
            format!(r#"{{service="shop/basket",target="{AKS}",kind="service-down",scheduled="true"}} "#);

        within(HANG_LIMIT, "the gauges show the records", || {
            let metrics = curl(self.clusterset.address("127.10.0.1:7402"), "/metrics", &[]);
            let is_set = |name: &str| {
                let series = format!("tombolo_broker_drill_{name}{labels}");
                let value = metrics.body().lines().find_map(|line| line.strip_prefix(&series));
                value.map(|value| value != "0")
            };

            let seen = ["last_passed_timestamp_seconds", "failed"].map(is_set);
            (seen == [Some(is_proven), Some(has_failed)])
                .then_some(())
                .ok_or(seen)
        });
    }
}

/// Target and verdict of each record, the oldest first.
fn summary(history: &Value) -> Vec<Value> {
    let records = history["items"].as_array().expect("a list").iter().rev();
    records
        .map(|record| json!([record["target"], record["verdict"]]))
        .collect()
}

#[test]
#[ignore = "needs a network namespace; `make e2e` runs it"]
fn three_runs_visit_three_exporters_and_their_records_survive() {
    let stage = Stage::start(Clusterset::prepared(), 3, &[]);
    let clusterset = &stage.clusterset;
    for _ in CLUSTERS {
        stage.passes("--scheduled");
    }

    let history = clusterset.json(&["drill", "history"]);
    assert_eq!(
        summary(&history),
        CLUSTERS.map(|(cluster, _)| json!([cluster, "passed"]))
    );
    stage.await_gauges(true, false);

    let report = clusterset.path("report.html");
    let table = stage.run(&format!(
        "drill history --namespace shop --since 1h --report {}",
        report.display()
    ));
    assert_eq!(table.matches("schedule").count(), 3, "{table}");
    assert_eq!(
        fs::read_to_string(report)
            .expect("a report")
            .matches(">proven</td>")
            .count(),
        3
    );
    assert!(
        stage
            .run("drill history --service shop/checkout")
            .contains("no such drill")
    );

    stage.run(&format!(
        "broker backup --out {}",
        clusterset.path("backup").display()
    ));
    assert_eq!(ask_restored_broker(clusterset, &["drill", "history"]), history);

    clusterset.kill(&leader(clusterset), None, Duration::from_secs(300));
    within(HANG_LIMIT, "the new leader has the records", || {
        let finished = clusterset.tombolo(&["drill", "history", "-o", "json"]);
        (finished.code == 0 && finished.json() == history)
            .then_some(())
            .ok_or(finished)
    });
}

#[test]
#[ignore = "needs an idle machine; `make e2e` runs it"]
fn harm_ends_a_drill_which_is_not_repeated() {
    let stage = Stage::start(Clusterset::relocated(), 2, &[ONE_BROKER]);
    stage.servers[1].answer_with(503);

    with_traffic(&[(listener(&stage.clusterset, AKS, "basket"), "/")], || {
        let (code, result) = stage.drill("--scheduled --baseline=3s --duration=60s");
        assert_eq!(
            (code, &result["verdict"]),
            (1, &json!("failed")),
            "{}",
            result["why"]
        );

        let end = result["steps"]
            .as_array()
            .and_then(|steps| steps.last())
            .expect("steps");
        println!("{}\n{end}", result["why"]);
        assert_eq!(end["what"], "the traffic ends early");
        assert!(end["at_ms"].as_f64() < Some(3_000.0 + 5_000.0), "{end}");
    });

    stage.is_skipped("has failed");
    stage.await_gauges(false, true);
    assert!(
        stage
            .run("status")
            .contains(&format!("its drill service-down of {AKS} failed"))
    );

    stage.servers[1].answer_with(200);
    stage.await_local_answers();
    stage.passes(&format!("--target={AKS}"));
    stage.await_gauges(true, true);

    println!("only a drill with real calls shows the repair");
    with_traffic(&[(listener(&stage.clusterset, AKS, "basket"), "/")], || {
        stage.passes(&format!("--target={AKS} --stop-on-harm"));
    });
    stage.await_gauges(true, false);
    assert!(!stage.run("status").contains("its drill"));
    stage.passes("--scheduled");

    let expected = [
        (AKS, "failed"),
        (EKS, "skipped"),
        (AKS, "passed"),
        (AKS, "passed"),
        (EKS, "passed"),
    ];
    let history = stage.clusterset.json(&["drill", "history"]);
    assert_eq!(summary(&history), expected.map(|record| json!(record)));
}

#[test]
#[ignore = "needs an idle machine; `make e2e` runs it"]
fn an_unsafe_drill_is_skipped_and_a_blind_one_proves_nothing() {
    let stage = Stage::start(Clusterset::relocated(), 2, &[ONE_BROKER]);

    let (code, result) = stage.drill(&format!("{SHORT} --scheduled"));
    assert_eq!(code, 2, "{}", result["why"]);
    assert!(
        result["no_proof"].to_string().contains("only connected"),
        "{}",
        result["why"]
    );
    stage.await_gauges(false, false);
    stage.await_local_answers();

    println!("another drill runs");
    thread::scope(|scope| {
        scope.spawn(|| stage.drill(&format!("--target={AKS} --baseline=5m")));
        within(HANG_LIMIT, "the drill runs", || {
            let shown = stage.clusterset.json(&["drill", "show"]);
            shown["drill"].is_object().then_some(()).ok_or(shown)
        });
        stage.is_skipped("one at a time");
        stage.run("drill stop");
    });

    println!("the other exporter is drained");
    stage.run(&format!("drain {EKS} --force --steps=0 --step-duration=1s"));
    let caller = call(listener(&stage.clusterset, AKS, "basket"));
    stage.is_skipped(&format!("{EKS} is drained"));
    stage.is_skipped(&format!("{EKS} is drained"));

    let calls = caller.stop();
    assert!(
        !calls.is_empty()
            && calls
                .iter()
                .all(|(_, answer)| answer.as_deref().ok() == Some(AKS))
    );
    assert!(stage.clusterset.json(&["drill", "show"])["drill"].is_null());
}

#[test]
#[ignore = "needs an idle machine; `make e2e` runs it"]
fn a_schedule_does_not_go_on_without_the_counts_of_a_caller() {
    let stage = Stage::start(Clusterset::relocated(), 2, &[ONE_BROKER]);
    stage
        .clusterset
        .kill(GKE, Some("agent"), Duration::from_secs(300));

    // It is stopped while GKE still has its lease, and skipped afterwards.
    let (code, result) = stage.drill("--scheduled --http-get=/ --duration=60s");
    let why = result["why"].as_str().expect("a reason");
    assert_eq!(code, 2, "{why}");
    assert!(
        why.contains(&format!("calls in {GKE} are unknown")) || why == format!("{GKE} has no lease"),
        "{why}"
    );
    assert!(
        result["requests_total"].as_u64() < Some(20 * 10),
        "{}",
        result["requests_total"]
    );

    within(HANG_LIMIT, "GKE loses its lease", || {
        let clusters = stage.clusterset.json(&["get", "clusters"]);
        (clusters["items"][2]["lease"] == "lost")
            .then_some(())
            .ok_or(clusters)
    });
    stage.is_skipped(&format!("{GKE} has no lease"));
}
