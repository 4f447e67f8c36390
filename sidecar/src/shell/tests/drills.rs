//! Drills that inject faults into HTTP requests.

use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::share::Share;
use tombolo_clusterset::operations::drill::{Drill, DrillId, DrillKind, HttpFault};
use tombolo_daemon::seam::clock::{Clock, HostClock};
use tombolo_test_support::fixtures::{cluster, key};
use tombolo_wire::local::RunningDrill;

use super::requests::{ask, server};
use super::site::{Site, World, in_time};

/// A drill whose fault has just begun. Every request to `shop/checkout` gets it.
fn running(status: Option<u16>, delay: Duration, error_budget: u32) -> RunningDrill {
    let share = |steps| Share::of_steps(steps).unwrap();
    let fault = HttpFault {
        status,
        delay,
        share: share(10_000),
        error_budget: share(error_budget),
    };
    RunningDrill {
        drill: Drill {
            id: DrillId(7),
            kind: DrillKind::HttpFault(fault),
            target: cluster("home"),
            from: cluster("home"),
            service: key("shop/checkout"),
            port: None,
            http_get: None,
            rate_per_second: 1,
            baseline: Duration::ZERO,
            duration: Duration::from_secs(600),
            recovery: Duration::ZERO,
            real: false,
        },
        began: HostClock.now(),
        sends_traffic: false,
    }
}

async fn site() -> Site {
    let mut site = Site::start(&World::new());
    for (service, last) in [("shop/checkout", 1), ("shop/other", 2)] {
        let (address, _) = server("backend", 0).await;
        site.import(service, last, Protocol::Tcp, &[("home", &[address])]);
    }
    site.publish().await;
    site
}

#[tokio::test]
async fn errors_end_when_their_budget_is_used_up() {
    let site = site().await;
    let get = |last| ask(site.listener(last), "GET / HTTP/1.1", "");
    assert_eq!(get(1).await.0, 200);
    site.drills
        .send_replace(Some(running(Some(503), Duration::ZERO, 300)));
    let begins = async { while get(1).await.0 == 200 {} };
    in_time(begins).await;
    assert_eq!(get(2).await.0, 200, "other services have no fault");
    // Three of at most a hundred requests may fail, so the fourth failure ends the faults.
    let mut statuses = Vec::new();
    for _ in 0..10 {
        statuses.push(get(1).await.0);
    }
    assert_eq!(statuses, [[503; 3].as_slice(), &[200; 7]].concat());
}

#[tokio::test]
async fn a_caller_that_does_not_wait_for_a_delayed_response_uses_the_budget() {
    let site = site().await;
    let delay = Duration::from_millis(300);
    let took = async || {
        let began = HostClock.now();
        assert_eq!(ask(site.listener(1), "GET / HTTP/1.1", "").await.0, 200);
        HostClock.now() - began
    };
    site.drills.send_replace(Some(running(None, delay, 0)));
    in_time(async { while took().await < delay {} }).await;
    assert!(took().await >= delay, "patient callers use none");
    let mut impatient = in_time(TcpStream::connect(site.listener(1))).await.unwrap();
    impatient
        .write_all(b"GET / HTTP/1.1\r\nHost: checkout.shop\r\n\r\n")
        .await
        .unwrap();
    drop(impatient);
    in_time(async { while took().await >= delay {} }).await;
}
