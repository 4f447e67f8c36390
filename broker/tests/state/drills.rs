//! Drills.

use super::*;

#[test]
fn a_new_watch_stream_always_gets_the_running_drill() {
    let mut log = Log::busy();
    log.done(start(drill("north", "east", "shop/cart")));
    let changes = WatchLog::new(9, log.state.applied);
    let missed = |begins| missed_changes(&log.state, &changes, log.state.applied, begins);
    let id = log.state.drills.running.as_ref().unwrap().drill.id;
    assert_eq!(missed(true), CatchUp::Changes([EntryKey::Drill(id)].into()));
    assert_eq!(missed(false), CatchUp::Changes(BTreeSet::new()));
}

#[test]
fn drills_are_refused_with_a_reason() {
    let mut log = Log::busy();
    log.done(upsert("west", "shop/alone", 1));
    log.done(upsert("north", "shop/pair", 1));
    log.done(upsert("east", "shop/pair", 1));
    let with = |change: fn(&mut Drill)| {
        let mut drill = drill("north", "east", "shop/cart");
        change(&mut drill);
        start(drill)
    };
    let table = [
        (
            with(|d| d.duration = Duration::from_secs(899)),
            "lasts at most 900 s in all, this one 902 s",
        ),
        (with(|d| d.baseline = Duration::MAX), "lasts at most 900 s in all"),
        (with(|d| d.baseline = Duration::ZERO), "at least one second each"),
        (
            with(|d| d.rate_per_second = 0),
            "1 to 1000 requests per second, not 0",
        ),
        (with(|d| d.rate_per_second = 1_001), "not 1001"),
        (
            with(|d| d.kind = DrillKind::DnsKill),
            "kind dns-kill kills a process",
        ),
        (
            with(|d| d.from = d.target.clone()),
            "cluster north cannot fail and send",
        ),
        (
            with(|d| d.target = cluster("nobody")),
            "cluster nobody is not a member",
        ),
        (
            with(|d| d.service = service("shop/alone")),
            "cluster north does not export shop/alone",
        ),
        // Only north and east export it, and the drill does not use the endpoints of east.
        (
            with(|d| d.service = service("shop/pair")),
            "without cluster north there is no healthy endpoint of shop/pair;",
        ),
        // Only west exports another service.
        (
            start(drill("west", "east", "shop/cart")),
            "there is no healthy endpoint of shop/alone;",
        ),
        (
            start(http_fault("east", "shop/none")),
            "no cluster exports shop/none",
        ),
        (Command::StopDrill { id: DrillId(5) }, "there is no drill 5"),
    ];
    for (command, reason) in table {
        let refusal = log.refused(command).to_string();
        assert!(
            refusal.contains(reason),
            "{refusal:?} does not contain {reason:?}"
        );
    }
    let forced = Command::StartDrill {
        drill: Box::new(drill("west", "east", "shop/cart")),
        force: true,
        starter: None,
    };
    let Reply::DrillStarted { id } = log.done(forced.clone()) else {
        panic!("not started")
    };
    assert_eq!(id.0, log.index);
    let refusal = log.refused(forced).to_string();
    assert!(
        refusal.contains(&format!("drill {} is running; one at a time", id.0)),
        "{refusal}"
    );
}

#[test]
fn a_link_cut_drill_is_allowed_although_some_service_has_one_exporter() {
    let mut log = Log::busy();
    log.done(upsert("west", "shop/alone", 1));
    let of_kind = |kind| Drill {
        kind,
        ..drill("west", "east", "shop/cart")
    };
    let refusal = log.refused(start(of_kind(DrillKind::GatewayKill)));
    assert!(
        matches!(refusal, Refusal::DrillLeavesNoEndpoint { .. }),
        "{refusal}"
    );
    log.done(start(of_kind(DrillKind::LinkCut)));
}

#[test]
fn a_drill_expires_and_keeps_only_its_first_report() {
    let mut log = Log::busy();
    let Reply::DrillStarted { id } = log.done(start(drill("north", "east", "shop/cart"))) else {
        panic!("not started")
    };
    assert_eq!(log.state.next_expiry_ms(), Some(NOW + 6_000));
    let started_ms = log.state.drills.running.as_ref().map(RunningDrill::started_ms);
    assert_eq!(started_ms, Some(NOW));
    let report = |name: &str, bytes: usize| Command::ReportDrill {
        cluster: cluster(name),
        drill: id,
        report: Bytes::from(vec![1; bytes]),
    };
    log.now += 6_000;
    log.done(Command::Tick);
    assert!(log.state.drills.running.is_none());
    assert!(
        log.refused(report("west", 1))
            .to_string()
            .contains("is reported by cluster east, not by west")
    );
    let too_large = log.refused(report("east", limits::DRILL_REPORT_MAX_BYTES + 1));
    assert!(matches!(too_large, Refusal::DrillReportTooLarge { .. }));
    log.done(report("east", 3));
    log.done(report("east", 5));
    assert_eq!(
        log.state.drills.find(id).unwrap().1.map(Bytes::len),
        Some(3),
        "the first report is kept"
    );
    log.done(Command::StopDrill { id });
    for _ in 0..limits::DRILLS_KEPT {
        let Reply::DrillStarted { id } = log.done(start(drill("north", "east", "shop/cart"))) else {
            panic!()
        };
        log.done(Command::StopDrill { id });
    }
    assert_eq!(log.state.drills.finished.len(), limits::DRILLS_KEPT);
    assert!(matches!(log.refused(report("east", 3)), Refusal::DrillUnknown(_)));
}

#[test]
fn the_guard_knows_drains_grants_and_the_callers_own_pods() {
    let mut log = Log::busy();
    log.done(upsert("north", "shop/pair", 1));
    log.done(upsert("east", "shop/pair", 1));
    let refusal = |log: &Log, kind| {
        let drill = Drill {
            kind,
            ..drill("north", "east", "shop/pair")
        };
        assert_eq!(log.state.check_drill(&drill, true), Ok(()));
        let refused = log.state.check_drill(&drill, false).err();
        refused.map(|refusal| refusal.to_string()).unwrap_or_default()
    };
    assert_eq!(refusal(&log, DrillKind::ClusterDown), "");

    let grant = |importers: &[&str]| Command::SetGrant {
        key: service("shop/pair"),
        exporter: cluster("east"),
        importers: Some(importers.iter().map(|name| cluster(name)).collect()),
    };
    log.done(grant(&["west"]));
    assert_eq!(refusal(&log, DrillKind::ClusterDown), "");
    assert!(refusal(&log, DrillKind::ServiceDown).contains("keeps north from"));

    log.done(grant(&[]));
    assert!(refusal(&log, DrillKind::ClusterDown).contains("keeps west from"));
    assert_eq!(refusal(&log, DrillKind::LinkCut), "");

    let east = log.state.members.get_mut(&cluster("east")).unwrap();
    east.view.steering.accepted_percent = 0;
    assert!(refusal(&log, DrillKind::LinkCut).contains("drained"));
}
