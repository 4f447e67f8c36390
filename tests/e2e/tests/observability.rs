//! What users see of their traffic: logs, the tap and costs here, and the dashboard, metrics and traces in the modules.

pub(crate) mod browser;
mod many_clusters;
mod many_services;
mod metrics;
mod outages;
mod page;
mod prometheus;
mod traces;

use serde_json::{Value, json};
use tombolo_test_support::{eventually, within};

use crate::client::{LIMIT, curl, listener, wait_for};
use crate::shop::Shop;
use crate::{AKS, EKS};

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn calls_can_be_followed() {
    let mut shop = Shop::start();
    wait_for(200, listener(&shop.clusterset, AKS, "front"), "/", &[]);
    errors_are_logged_and_can_be_explained(&shop);
    the_tap_shows_matching_requests(&shop);
    costs_have_the_bytes_between_clusters(&shop);
    page::only_its_own_browser_gets_answers(&shop.clusterset);
    assert_eq!(shop.clusterset.stop(), 0);
}

fn errors_are_logged_and_can_be_explained(shop: &Shop) {
    let front = listener(&shop.clusterset, AKS, "front");
    shop.policy(AKS, "TelemetryPolicy", "{accessLog: {calls: Errors}}");
    let lines = || {
        let logs = shop.sidecar_logs(AKS);
        let lines = logs.lines().filter(|line| line.starts_with('{'));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    eventually(LIMIT, "two requests are logged", || {
        curl(front, "/", &[]);
        curl(
            front,
            "/fail?password=secret",
            &["-H", "Authorization: Basic secret"],
        );
        lines().len() >= 2
    });
    for line in lines() {
        let entry: Value = serde_json::from_str(&line).expect("JSON");
        let fields = ["caller", "service", "path", "status", "to", "security"].map(|field| &entry[field]);
        assert_eq!(
            json!(fields),
            json!(["shop/client", "shop/front", "/fail", 500, EKS, "mtls"])
        );
        assert!(!line.contains("secret"), "{line}");
    }
    let explained = shop
        .clusterset
        .json(&["explain", "request", "--log", &lines()[0]]);
    let backend = &explained["backends"][0];
    assert_eq!(
        json!([explained["verdict"], backend["service"], backend["cluster"]]),
        json!(["passed", "shop/front", EKS])
    );
    let url = "http://front.shop.svc.clusterset.local:1/";
    let explained = shop
        .clusterset
        .json(&["explain", "request", "GET", url, "--from", AKS]);
    let conflicts = explained["conflicts"].to_string();
    assert!(conflicts.contains("shop/front has no TCP port 1;"), "{explained}");
}

fn the_tap_shows_matching_requests(shop: &Shop) {
    let front = listener(&shop.clusterset, AKS, "front");
    let tapped = std::thread::scope(|scope| {
        let tap = scope.spawn(|| {
            shop.clusterset
                .tombolo(&["tap", "shop/front", "--status", "5xx", "--count", "4"])
        });
        eventually(LIMIT, "the tap ends", || {
            curl(front, "/", &[]);
            curl(front, "/fail?password=secret", &[]);
            tap.is_finished()
        });
        tap.join().expect("no panic")
    });
    let lines: Vec<&str> = tapped.stdout.lines().collect();
    assert_eq!((tapped.code, lines.len()), (0, 4), "{tapped:?}");
    assert!(lines.iter().all(|line| line.contains("/fail 500 ")), "{tapped:?}");
}

fn costs_have_the_bytes_between_clusters(shop: &Shop) {
    let bytes = || {
        let costs = shop.clusterset.json(&["get", "costs"]);
        let mut pairs = costs["traffic"].as_array().expect("a list").iter();
        let pair = pairs.find(|pair| pair["caller"] == "shop/client" && pair["service"] == "shop/front");
        pair.and_then(|pair| pair["between_clusters"].as_u64())
            .unwrap_or_else(|| panic!("{costs}"))
    };
    let before = bytes();
    let response = curl(listener(&shop.clusterset, AKS, "front"), "/", &[]);
    within(LIMIT, "the response is counted", || match bytes() - before {
        added if added == response.body().len() as u64 => Ok(()),
        added => Err(added),
    });
}
