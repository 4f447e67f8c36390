use std::convert::Infallible;

use hyper::{Request, Response};
use kube::client::Body;
use prometheus_client::registry::Registry;
use serde_json::json;

use super::*;

/// An API server that answers `failures` requests with `code`, and then with one record.
fn server(code: u16, mut failures: usize) -> Client {
    let mut record = Record::default();
    record.memory.capacity = Some(Capacity::default());
    let map = json!({"metadata": {}, "data": {"floors.json": json!({"shop/web": record}).to_string()}});

    let answer = move |_: Request<Body>| {
        let (code, body) = match failures {
            0 => (200, map.clone()),
            _ => (code, json!({"status": "Failure", "code": code})),
        };
        failures = failures.saturating_sub(1);

        let body = Body::from(body.to_string().into_bytes());
        async move { Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap()) }
    };
    Client::new(tower::service_fn(answer), "system")
}

#[tokio::test(start_paused = true)]
async fn a_starting_agent_waits_for_its_capacities_while_the_api_server_is_busy() {
    // The status and its repetitions; whether the agent gets the capacity, and after how many seconds it goes on.
    let table = [
        (500, 0, true, 0),
        (500, 1, true, 1),
        (429, 10, true, 10),
        (503, 11, false, 10),
        (403, 1, false, 0),
    ];

    for (code, failures, is_restored, seconds) in table {
        let (agent, mut events) = mpsc::channel(1);
        let system = Namespace::parse("system").unwrap();
        let metrics = Metrics::new(&mut Registry::default());
        let mut scaler = Scaler::new(&server(code, failures), &system, agent, metrics, Seams::host());
        let start = scaler.now();

        scaler.restore().await;

        let has_capacity = matches!(events.try_recv(), Ok(PlatformEvent::Capacities(all)) if all.len() == 1);
        let waited = (scaler.now() - start).as_secs();
        assert_eq!(
            (has_capacity, waited),
            (is_restored, seconds),
            "{failures} times {code}"
        );
    }
}

#[test]
fn the_floors_of_release_0_5_can_be_read() {
    let path = tombolo_test_support::repository().join("tests/e2e/stored/ac700b3a-floors.json");
    let stored = std::fs::read_to_string(path).unwrap();

    let records: crate::scaling::Records = serde_json::from_str(&stored).unwrap();

    // The next agent needs the rest to return the user's own minimum.
    let mut expected: serde_json::Value = stored.parse().unwrap();
    for record in expected.as_object_mut().unwrap().values_mut() {
        record.as_object_mut().unwrap().remove("workload_uids");
        record["memory"].as_object_mut().unwrap().remove("is_contested");
    }
    assert_eq!(json!(records), expected);
}

#[test]
fn the_floors_of_release_0_6_can_be_read() {
    let path = tombolo_test_support::repository().join("tests/e2e/stored/6a2995ec-floors.json");
    let stored = std::fs::read_to_string(path).unwrap();

    let records: crate::scaling::Records = serde_json::from_str(&stored).unwrap();

    assert_eq!(json!(records), stored.parse::<serde_json::Value>().unwrap());
}
