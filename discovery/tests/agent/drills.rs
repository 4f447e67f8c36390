//! Drills at an agent.

use super::*;

#[tokio::test]
async fn drill_is_announced_stops_lease_renewals_and_is_reported() {
    let mut broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.start();
    let feed = site.feed();
    wait_for_snapshot(&feed, "fresh", |snapshot| snapshot.fresh).await;
    eventually("the lease is renewed", || broker.core.renewals() > 1).await;
    let drills = DrillFeed::start(&site.config.site.agent(&Seams::host()), Seams::host());
    let drill = v1::Drill {
        duration_ms: 3_000,
        recovery_ms: 500,
        ..drill(50, v1::DrillKind::ClusterDown)
    };
    let granted = broker.core.grants();
    broker.core.apply("drill", Entry::Drill(drill));
    eventually("the drill is announced", || drills.current().is_some()).await;
    let announced = Instant::now();
    let mut updates = site
        .client()
        .watch_drills(v1::WatchDrillsRequest::default())
        .await
        .unwrap()
        .into_inner();
    let running = updates.message().await.unwrap().unwrap();
    assert_eq!(running.drill.map(|drill| drill.id), Some(50));
    eventually("the lease is renewed again after the failure", || {
        let newest = broker.core.renewed_at().into_iter().next_back();
        newest.is_some_and(|newest| newest > announced + Duration::from_secs(2))
    })
    .await;
    // One renewal may have been in transit. The failure lasts three seconds from the moment the agent received the drill.
    let silence = announced + Duration::from_millis(300)..announced + Duration::from_secs(2);
    let meanwhile = broker
        .core
        .renewed_at()
        .into_iter()
        .filter(|at| silence.contains(at))
        .count();
    assert_eq!(meanwhile, 0, "no renewal during the failure; ten were due");
    assert_eq!(
        broker.core.grants(),
        granted,
        "the agent does not leave the broker"
    );
    // The broker does not announce the end.
    let ended = timeout(WAIT, updates.message()).await;
    let ended = ended.expect("the agent ends the drill on time").unwrap().unwrap();
    assert_eq!(ended.drill, None);

    broker.stop();
    site.client()
        .report_drill(v1::DrillReport {
            drill: 50,
            ..Default::default()
        })
        .await
        .unwrap();
    broker.restart();
    eventually("the report arrives when the broker is back", || {
        broker.core.reports() == 1
    })
    .await;
    site.stop().await;
}

#[tokio::test]
async fn drill_ends_on_time_although_the_agent_has_stopped() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.start();
    wait_for_snapshot(&site.feed(), "fresh", |snapshot| snapshot.fresh).await;
    let drills = DrillFeed::start(&site.config.site.agent(&Seams::host()), Seams::host());
    let drill = v1::Drill {
        duration_ms: 5_000,
        started_unix_ms: broker.core.now_ms(),
        ..drill(52, v1::DrillKind::LinkCut)
    };
    broker.core.apply("drill", Entry::Drill(drill));
    eventually("the drill is announced", || drills.current().is_some()).await;
    site.stop().await;
    assert!(
        drills.current().is_some(),
        "the drill continues without the agent"
    );
    eventually("the drill ends on time", || drills.current().is_none()).await;
}

#[tokio::test]
async fn agent_started_during_a_drill_knows_its_age() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    let started_unix_ms = broker.core.now_ms() - 100_000;
    let drill = v1::Drill {
        duration_ms: 600_000,
        started_unix_ms,
        ..drill(51, v1::DrillKind::LinkCut)
    };
    broker.core.apply("drill", Entry::Drill(drill));
    site.start();
    let drills = DrillFeed::start(&site.config.site.agent(&Seams::host()), Seams::host());
    eventually("the drill is announced", || drills.current().is_some()).await;
    let age = drills.current().unwrap().age(Instant::now());
    assert!(
        age >= Duration::from_secs(100) && age < Duration::from_secs(100) + WAIT,
        "{age:?}"
    );
    site.stop().await;
}

/// A drill that injects faults into the HTTP requests of `west`.
fn http_fault(id: u64) -> v1::Drill {
    let fault = v1::HttpFault {
        status: 503,
        share: 2_000,
        error_budget: 100,
        ..v1::HttpFault::default()
    };
    v1::Drill {
        from: "west".into(),
        duration_ms: 600_000,
        http_fault: Some(fault),
        ..drill(id, v1::DrillKind::HttpFault)
    }
}

#[tokio::test]
async fn only_sidecars_get_http_faults_and_one_sends_the_requests() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.start();
    wait_for_snapshot(&site.feed(), "fresh", |snapshot| snapshot.fresh).await;
    let socket = site.config.site.agent(&Seams::host());
    let sidecars =
        [(); 2].map(|()| DrillFeed::with_http_faults(&socket, &Interest::default(), Seams::host()));
    let gateway = DrillFeed::start(&socket, Seams::host());
    // Every client has the first drill, so all are connected when the second one begins.
    broker.core.apply(
        "drill",
        Entry::Drill(v1::Drill {
            duration_ms: 600_000,
            ..drill(60, v1::DrillKind::LinkCut)
        }),
    );
    let feeds = || sidecars.iter().chain([&gateway]);
    eventually("all clients have the drill", || {
        feeds().all(|feed| feed.current().is_some())
    })
    .await;
    let senders = |feeds: &[DrillFeed]| {
        let running = feeds.iter().filter_map(DrillFeed::current);
        running.filter(|running| running.sends_traffic).count()
    };
    assert_eq!(senders(&sidecars), 0, "the gateway sends");
    broker.core.apply("drill", Entry::Drill(http_fault(61)));
    eventually("the sidecars have the second drill", || {
        let ids = sidecars.iter().filter_map(DrillFeed::current);
        ids.filter(|running| running.drill.id.0 == 61).count() == 2
    })
    .await;
    assert_eq!(senders(&sidecars), 1);
    eventually("the gateway has no drill", || gateway.current().is_none()).await;
    assert_eq!(broker.core.reports(), 0);
    site.stop().await;
}

#[tokio::test]
async fn an_http_fault_without_a_sidecar_is_reported_at_once() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.start();
    wait_for_snapshot(&site.feed(), "fresh", |snapshot| snapshot.fresh).await;
    broker.core.apply("drill", Entry::Drill(http_fault(62)));
    eventually("the refusal arrives", || broker.core.reports() == 1).await;
    site.stop().await;
}
