//! The dashboard of `tombolo up`.

use std::fs;
use std::net::SocketAddr;

use serde_json::json;
use tombolo_test_support::{Clusterset, within};

use super::browser::{Browser, ENTER};
use crate::client::{LIMIT, curl, imported, listener, with_traffic};
use crate::requests::manifests::exported;
use crate::shop::Shop;
use crate::{AKS, EKS, GKE};

/// The address that `up` has printed.
fn url(clusterset: &Clusterset) -> String {
    let printed = clusterset.printed();
    let url = printed.lines().find_map(|line| line.strip_prefix("Dashboard: "));
    url.expect("`up` prints the address").to_owned()
}

/// The server of the page, and its secret with a slash at the end.
fn server(clusterset: &Clusterset) -> (SocketAddr, String) {
    let url = url(clusterset);
    let (address, secret) = url.trim_start_matches("http://").split_once('/').expect("a path");
    (address.parse().expect("an address"), secret.to_owned())
}

fn demo_with_traffic() -> Clusterset {
    let mut clusterset = Clusterset::prepared();
    clusterset.up_with(&["--traffic"]);
    clusterset
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn the_demo_has_traffic_and_is_never_idle() {
    let mut clusterset = demo_with_traffic();
    let (address, secret) = server(&clusterset);
    within(
        LIMIT * 3,
        "both services are healthy, and all is measured",
        || {
            let picture = curl(address, &format!("/{secret}picture"), &[]).json();
            let health = |service: &str| {
                let mut rows = picture["services"]["rows"].as_array().expect("rows").iter();
                rows.find(|row| row["service"] == service)
                    .map(|row| &row["figures"]["health"])
            };
            let found = json!(["shop/checkout", "shop/invoices", "shop/telemetry"].map(health));
            assert!(found[0] != "idle" && found[1] != "idle", "{picture}");
            let is_drawn = picture["map"]["arrows"][0]["to"] == EKS
                && picture["charts"]["points"][0]["rate"].is_number();
            (is_drawn && found == json!(["healthy", "healthy", "idle"]))
                .then_some(())
                .ok_or(picture)
        },
    );
    assert_eq!(clusterset.stop(), 0);
}

/// `make screenshot` takes the picture of the README from this test.
#[test]
#[ignore = "needs Chromium; `make integrations` runs it"]
fn the_demo_shows_a_failover() {
    let mut clusterset = demo_with_traffic();
    let browser = Browser::open(&url(&clusterset));
    browser.wait_for("#charts", "p99");
    within(LIMIT * 9, "the charts show a minute", || {
        let seconds = browser.run("return document.querySelector('.chart path').getBBox().width");
        (seconds.as_f64() >= Some(60.0)).then_some(()).ok_or(seconds)
    });
    let drill = format!(
        "drill run --kind cluster-down --target {AKS} --from {GKE} --service shop/checkout --duration 60s"
    );
    let _drill = clusterset.spawn(&drill.split(' ').collect::<Vec<_>>());
    browser.wait_for("#map .label", "unreachable");
    browser.wait_for("#operation", &format!("Drill: cluster-down of {AKS}"));
    // The figures are averages, so the arrow to the lost cluster remains for some seconds.
    within(LIMIT * 3, "the calls have moved", || {
        let arrows = browser
            .run("return [...document.querySelectorAll('.arrow')].map((arrow) => arrow.textContent).join()");
        let has = |to: &str| {
            arrows
                .as_str()
                .is_some_and(|all| all.contains(&format!("{GKE} calls {to}")))
        };
        (has(EKS) && !has(AKS)).then_some(()).ok_or(arrows)
    });
    browser.save("demo", ".overview");
    assert_eq!(browser.errors(), json!([]));
    assert_eq!(clusterset.stop(), 0);
}

pub(super) fn only_its_own_browser_gets_answers(clusterset: &Clusterset) {
    let (address, secret) = server(clusterset);
    let picture = format!("/{secret}picture?filter=front");
    within(LIMIT, "the page has the calls to front", || {
        let edges = curl(address, &picture, &[]).json()["edges"].take();
        let edge = &edges["rows"][0]["edge"];
        let found = json!([
            edge["from"],
            edge["caller"],
            edge["to"],
            edge["security"],
            edge["version"]
        ]);
        if found == json!([AKS, "shop/client", EKS, "mtls", "v1"]) {
            Ok(())
        } else {
            Err(edges)
        }
    });
    let drill = json!({ "kind": "cluster-down", "service": "shop/checkout", "from": GKE, "target": AKS, "seconds": 5 }).to_string();
    let refused = [
        curl(address, "/picture", &[]),
        curl(address, &picture, &["-H", "Host: shop.example"]),
        curl(
            address,
            &format!("/{secret}drill"),
            &["-H", "Origin: https://shop.example", "-d", &drill],
        ),
    ];
    assert!(
        refused
            .iter()
            .all(|response| matches!(response.status, 403 | 404)),
        "{refused:?}"
    );
    assert_eq!(clusterset.json(&["drill", "show"])["drill"], json!(null));
}

#[test]
#[ignore = "needs Chromium; `make integrations` runs it"]
fn a_browser_shows_failures_and_runs_a_drill() {
    let mut shop = Shop::start();
    let clusterset = &shop.clusterset;
    let browser = Browser::open(&url(clusterset));
    let calls = [
        (listener(clusterset, AKS, "checkout"), "/"),
        (listener(clusterset, GKE, "checkout"), "/"),
        (listener(clusterset, AKS, "front"), "/"),
        (imported(clusterset, EKS, "bare"), "/"),
    ];
    with_traffic(&calls, || {
        browser.wait_for("#summary", "No problems: 7 services in 3 clusters");
        browser.click(".edge[title^='shop/client calls shop/front:']");
        browser.wait_for(
            "#opened tbody",
            &format!("shop/client\t{AKS}\tshop/front\t{EKS}\tv1"),
        );
        browser.wait_for(
            "#departures",
            &format!("100 % The service does not run in {AKS}."),
        );
        browser.click("#opened button");
        browser.wait_for("#splits", "90 %");
        a_failover_appears(clusterset, &browser);
        a_drill_runs_by_keyboard(&browser);
        browser.looks_right("three-clusters");
        a_failing_service_is_the_first_of_a_thousand(clusterset, &browser);
    });
    assert_eq!(browser.errors(), json!([]));
    assert_eq!(shop.clusterset.stop(), 0);
    browser.wait_for("#summary", "This page is out of date");
}

fn a_failover_appears(clusterset: &Clusterset, browser: &Browser) {
    let manifests = fs::read_to_string(clusterset.clusters().join(GKE).join("manifests/checkout.yaml"))
        .expect("readable");
    clusterset.apply(GKE, "checkout", &manifests.replace("ready: true", "ready: false"));
    browser.wait_for("#events", "shop/checkout");
    browser.wait_for("#summary", "1 service degraded");
    browser.wait_for("#departures", &format!("No pod is ready in {GKE}."));
    clusterset.apply(GKE, "checkout", &manifests);
    browser.wait_for("#summary", "No problems");
}

fn a_drill_runs_by_keyboard(browser: &Browser) {
    browser.tab_to("input[name=service]");
    browser.press(&format!("shop/checkout{ENTER}"));
    browser.wait_for(
        "#confirm",
        &format!("all traffic between {AKS} and the other clusters is dropped"),
    );
    browser.tab_to("button[value=start]");
    browser.press(ENTER);
    browser.wait_for("#drill-state", "The drill is running");
    browser.wait_for("#summary", "links down");
    browser.looks_right("drill");
    browser.wait_for("#drill-state", "passed");
}

fn a_failing_service_is_the_first_of_a_thousand(clusterset: &Clusterset, browser: &Browser) {
    let many = (0..993).map(|number| {
        exported(
            &format!("a-service-with-a-long-name-{number}"),
            8095,
            &[("127.13.1.31", "v1")],
        )
    });
    clusterset.apply(GKE, "many", &many.collect::<Vec<_>>().join("---\n"));
    browser.wait_for("#summary", "1,000 services");
    let failing = "a-service-with-a-long-name-500";
    with_traffic(&[(listener(clusterset, AKS, failing), "/fail")], || {
        browser.wait_for("#summary", "1 service failing");
        browser.wait_for("#services tbody tr.failing:first-child", failing);
        browser.looks_right("thousand-services");
    });
    browser.run("document.activeElement.blur()");
    browser.press("/name-77");
    browser.wait_for("#services tbody tr", "name-77");
}
