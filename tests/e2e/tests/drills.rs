//! Drills with simulated and real failures.

use std::time::{Duration, Instant};

use serde_json::Value;
use tombolo_test_support::{Clusterset, Finished, HANG_LIMIT, eventually, http_get, time_limit, within};

use crate::client::{imported, listener};
use crate::{AKS, EKS, GKE, HOLD, ONE_BROKER};

/// Runs a drill with 100 requests per second from `from`. The target serves them until it fails.
fn drill(clusterset: &Clusterset, kind: &str, target: &str, from: &str, more: &[&str]) -> (i32, Value) {
    let args = [
        "drill",
        "run",
        "--kind",
        kind,
        "--target",
        target,
        "--from",
        from,
        "--service",
        "shop/checkout",
        "-o",
        "json",
    ];
    await_links(clusterset);
    let finished = clusterset.tombolo(&[&args[..], more].concat());
    eprintln!("{kind} of {target} {more:?}: {}", finished.stderr);
    (finished.code, finished.json())
}

fn assert_proved(kind: &str, code: i32, result: Value) {
    assert_eq!(result["requests_failed"], 0, "{kind}: {result}");
    let failover = result["failover_ms"]
        .as_f64()
        .unwrap_or_else(|| panic!("{kind} has no failover: {result}"));
    let limit = time_limit(Duration::from_secs(1));
    assert!(
        failover > 0.0 && failover < limit.as_secs_f64() * 1000.0,
        "{kind}: {failover} ms"
    );
    assert!(result["failback_ms"].is_number(), "{kind}: no failback: {result}");
    assert!(result["requests_total"].as_u64() > Some(500), "{kind}: {result}");
    assert_eq!(
        (code, &result["verdict"]),
        (0, &Value::from("passed")),
        "{kind}: {result}"
    );
}

/// The links return a moment after a drill.
fn await_links(clusterset: &Clusterset) {
    within(time_limit(Duration::from_secs(60)), "all links are up", || {
        let links = clusterset.json(&["get", "links"]);
        let up = links["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|link| link["state"] == "up");
        (up.count() == 6).then_some(()).ok_or(links.clone())
    });
}

/// The drill of the README, at a rate that a slow machine can serve.
#[test]
fn calls_fail_over_in_a_drill_and_return() {
    let mut clusterset = Clusterset::relocated();
    clusterset.up_with(&[ONE_BROKER]);
    let options = [
        "--http-get=/",
        "--rate=10",
        "--duration=5s",
        "--latency-budget=1m",
    ];

    let (code, result) = drill(&clusterset, "service-down", AKS, AKS, &options);

    assert_eq!(
        (code, &result["verdict"]),
        (0, &Value::from("passed")),
        "{result}"
    );
    assert_eq!(result["requests_failed"], 0, "{result}");
    assert!(result["failover_ms"].is_number(), "{result}");

    let checkout = imported(&clusterset, AKS, "checkout");
    eventually(HANG_LIMIT, "calls return", || {
        http_get(checkout).is_ok_and(|body| body.contains(AKS))
    });
}

#[test]
fn calls_fail_over_when_a_cluster_is_killed() {
    let mut clusterset = Clusterset::relocated();
    clusterset.up_with(&[ONE_BROKER]);
    let addresses = [imported, listener].map(|address| address(&clusterset, GKE, "checkout"));
    let await_server = |cluster: &str| {
        for address in addresses {
            within(HANG_LIMIT, &format!("{cluster} answers at {address}"), || {
                let mut answers = (0..20).map(|_| http_get(address));
                let other = answers.find(|answer| !answer.as_ref().is_ok_and(|body| body.contains(cluster)));
                other.map_or(Ok(()), Err)
            });
        }
    };
    await_server(GKE);

    clusterset.kill(GKE, Some("backends"), HOLD);
    clusterset.kill(AKS, None, HOLD);

    await_server(EKS);
}

#[test]
#[ignore = "needs an idle machine; `make e2e` runs it"]
fn drills_are_conclusive_or_reported_as_inconclusive() {
    let clusterset = Clusterset::start();
    let short = ["--duration", "5s", "--baseline", "2s", "--recovery", "5s"];

    let (code, result) = drill(&clusterset, "cluster-down", AKS, GKE, &short);
    assert_proved("cluster-down", code, result);
    let http = [&short[..], &["--http-get", "/"]].concat();
    let (code, result) = drill(&clusterset, "link-cut", AKS, EKS, &http);
    assert_proved("link-cut", code, result);
    let report = clusterset.path("report.html");
    let path = report.to_str().expect("a path");
    let real = [
        "--duration",
        "5s",
        "--baseline",
        "2s",
        "--recovery",
        "10s",
        "--real",
        "--report",
        path,
    ];
    let (code, result) = drill(&clusterset, "cluster-down", AKS, GKE, &real);
    assert_proved("cluster-down --real", code, result);
    let page = std::fs::read_to_string(&report).expect("the report is written");
    assert!(
        page.contains("<svg") && !page.contains("src="),
        "one self-contained page"
    );

    let (code, result) = drill(&clusterset, "service-down", AKS, AKS, &http);
    assert_proved("service-down", code, result);

    // A drill that would leave a service without an endpoint is refused.
    let only = [
        "drill",
        "run",
        "--kind",
        "cluster-down",
        "--target",
        EKS,
        "--from",
        GKE,
        "--service",
        "shop/checkout",
    ];
    let refused = clusterset.tombolo(&only);
    assert_ne!(refused.code, 0);
    assert!(
        refused.stderr.contains("no healthy endpoint of shop/invoices;"),
        "{refused:?}"
    );
    a_stopped_drill_ends_at_once_and_is_inconclusive(&clusterset);
}

/// Runs a drill that injects `fault` into the requests of `from`.
fn http_fault(clusterset: &Clusterset, from: &str, fault: &[&str]) -> Finished {
    let drill = [
        "drill",
        "run",
        "--kind",
        "http-fault",
        "--from",
        from,
        "--service",
        "shop/checkout",
        "--duration",
        "4s",
        "--baseline",
        "1s",
        "--recovery",
        "1s",
        "-o",
        "json",
    ];
    let finished = clusterset.tombolo(&[&drill[..], fault].concat());
    eprintln!("http-fault from {from} {fault:?}: {}", finished.stderr);
    finished
}

#[test]
#[ignore = "needs an idle machine; `make e2e` runs it"]
fn http_faults_are_hidden_by_retries_or_ended_by_the_error_budget() {
    let clusterset = Clusterset::start();
    // The policy of AKS sends requests again.
    let hidden = http_fault(&clusterset, AKS, &["--status", "503", "--share", "5%"]);
    let result = hidden.json();
    let fault = &result["http_fault"];
    assert_eq!(
        (hidden.code, &result["verdict"]),
        (0, &Value::from("passed")),
        "{result}"
    );
    assert!(
        fault["hidden"].as_u64() > Some(0) && fault["ended_ms"].is_null(),
        "{result}"
    );

    // GKE has no such policy.
    let ended = http_fault(
        &clusterset,
        GKE,
        &["--status", "503", "--share", "20%", "--error-budget", "1%"],
    );
    let result = ended.json();
    let fault = &result["http_fault"];
    assert_eq!(
        (ended.code, &result["verdict"]),
        (1, &Value::from("failed")),
        "{result}"
    );
    let ended_ms = fault["ended_ms"].as_f64().unwrap_or_default();
    assert!(ended_ms > 1_000.0 && ended_ms < 5_000.0, "{result}");
    let failed = fault["failed"].as_f64();
    let requests = result["requests_total"].as_f64();
    // The budget is that of the requests during the fault. One more request ends it, and a few can be in flight.
    assert!(
        failed >= Some(2.0) && failed <= requests.map(|all| all * 0.01 + 3.0),
        "{result}"
    );
    assert_eq!(result["requests_failed"], fault["failed"], "{result}");

    let edge = crate::edge::address(&clusterset, GKE, "shop", "http");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            http_fault(
                &clusterset,
                GKE,
                &["--status", "418", "--share", "50%", "--error-budget", "100%"],
            )
        });
        eventually(
            crate::client::LIMIT,
            "a client of the edge gets the error",
            || crate::client::curl(edge, "/", &[]).status == 418,
        );
    });

    let slow = http_fault(&clusterset, GKE, &["--delay", "100ms", "--share", "50%"]);
    let result = slow.json();
    assert_eq!(
        (slow.code, &result["requests_failed"]),
        (0, &Value::from(0)),
        "{result}"
    );
    assert!(result["slowest_ms"].as_f64() >= Some(100.0), "{result}");
    assert!(result["http_fault"]["delayed"].as_u64() > Some(50), "{result}");

    clusterset.kill(AKS, Some("sidecar"), Duration::from_secs(60));
    let refused = http_fault(&clusterset, AKS, &["--status", "503"]);
    assert_eq!((refused.code, refused.stdout.as_str()), (1, ""), "{refused:?}");
    assert!(
        refused.stderr.contains("no sidecar that may call shop/checkout"),
        "{refused:?}"
    );
}

fn a_stopped_drill_ends_at_once_and_is_inconclusive(clusterset: &Clusterset) {
    let began = Instant::now();
    let long = ["--duration", "600s", "--baseline", "1s"];
    let (code, result) = std::thread::scope(|scope| {
        let running = scope.spawn(|| drill(clusterset, "cluster-down", AKS, GKE, &long));
        eventually(Duration::from_secs(30), "the target is down", || {
            let links = clusterset.json(&["get", "links"]);
            let links = links["items"].as_array().expect("a list");
            links.iter().any(|link| link["state"] == "down")
        });
        let stopped = clusterset.tombolo(&["drill", "stop"]);
        assert_eq!(stopped.code, 0, "{stopped:?}");
        running.join().expect("the drill ends")
    });
    assert!(
        began.elapsed() < Duration::from_secs(600),
        "the drill did not stop early"
    );
    assert_eq!(
        (code, &result["verdict"]),
        (2, &Value::from("inconclusive")),
        "{result}"
    );
}
