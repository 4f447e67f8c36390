use super::*;
use crate::fixtures::{World, id, key, record, spec};
use crate::model::endpoint::{Protocol, Readiness};
use crate::model::export::Export;
use crate::model::lease::Lease;
use crate::model::policy::DRAIN_ANNOTATION;
use crate::operations::evidence::Count;

fn schedule(steps: &[u8]) -> Schedule {
    Schedule {
        steps: steps.to_vec(),
        step_duration: Duration::from_secs(60),
        error_budget: "1%".parse().unwrap(),
        latency_budget: None,
        rules: Rules::LostPublicCalls,
    }
}

fn drain(from_percent: u8, steps: &[u8]) -> Drain {
    Drain {
        id: 7,
        cluster: id("home"),
        from_percent,
        schedule: schedule(steps),
        tallies: vec![Tally::default()],
        step_began_ms: 0,
        receivers: BTreeSet::new(),
        staying: BTreeSet::new(),
        reported_ms: BTreeMap::new(),
        preparation: None,
        public: Vec::new(),
        end: None,
    }
}

/// A report about the current step, with calls, failures and kept calls.
fn report(drain: &Drain, service: &str, [calls, failures, kept]: [u64; 3]) -> StepTally {
    let mut report = StepTally::new(drain.step().unwrap());
    report.tally.total = Count {
        calls,
        failures,
        kept,
        ..Count::default()
    };
    report.tally.services.insert(key(service), report.tally.total);
    report
}

/// Whether `drain` rolls back in its first step.
fn rolls_back(mut drain: Drain, baseline: [u64; 3], step: [u64; 3]) -> bool {
    drain.add_report(id("east"), &report(&drain, "shop/checkout", baseline), 1);
    drain.advance(60_000);
    drain.add_report(
        id("east"),
        &report(&drain, "shop/busy", [1_000_000, 0, 0]),
        60_001,
    );
    drain.add_report(id("east"), &report(&drain, "shop/checkout", step), 90_000);
    let has_rolled_back = matches!(drain.end, Some(End::RolledBack(_)));
    assert_eq!(drain.accepted_percent() == drain.from_percent, has_rolled_back);
    has_rolled_back
}

/// The seconds of the last step, and what it has not judged or why it has rolled back. `calls` gives those of `home` and `east` in 5 s, by the second of the step.
fn last_step(usual: u64, calls: impl Fn(u64) -> [u64; 2]) -> (u64, String) {
    let mut drain = drain(100, &[0]);
    drain.public.push(PublicCalls::new(key("shop/public")));
    let count = |drain: &mut Drain, cluster, calls, second: u64| {
        let report = report(drain, "shop/gateway-public", [calls, 0, 0]);
        drain.add_report(id(cluster), &report, second * 1_000);
    };

    (1..=12).for_each(|number| count(&mut drain, "home", usual, 5 * number));
    drain.advance(60_000);

    let end = (5..1_000).step_by(5).find(|second| {
        let [home, east] = calls(*second);
        count(&mut drain, "home", home, 60 + second);
        count(&mut drain, "east", east, 60 + second);
        *second >= 60 && !drain.awaits_public_calls((60 + second) * 1_000)
    });
    drain.advance((60 + end.unwrap()) * 1_000);
    if let Some(End::RolledBack(reason)) = &drain.end {
        return (end.unwrap(), format!("rolled back: {reason}"));
    }
    assert_eq!(drain.end, Some(End::Completed));

    let unjudged = drain.public_waits(u64::MAX).first().map(ToString::to_string);
    (end.unwrap(), unjudged.unwrap_or_default())
}

#[test]
fn the_last_step_waits_for_public_calls() {
    let after = |seconds, later| move |second| if second <= seconds { [100, 0] } else { later };

    assert_eq!(last_step(0, |_| [0, 0]), (60, String::new()));
    assert_eq!(last_step(100, after(0, [0, 100])), (60, String::new()));
    assert_eq!(last_step(100, after(150, [5, 95])), (210, String::new()));
    let with_strays = |second: u64| [u64::from(second.is_multiple_of(30)), 7];
    assert_eq!(last_step(7, with_strays), (60, String::new()));

    let (seconds, unjudged) = last_step(100, after(150, [30, 70]));
    assert!(
        seconds == 660 && unjudged.starts_with("public calls to the Gateway shop/public have reached home"),
        "{seconds} s: {unjudged}"
    );
}

#[test]
fn public_calls_that_reach_no_cluster_roll_back() {
    const LOST: &str = "public calls to the Gateway shop/public have left home, but reach no other cluster";
    let rolled_back = format!("rolled back: {LOST}; check your load balancer and DNS");

    assert_eq!(last_step(100, |_| [0, 0]), (60, rolled_back.clone()));
    assert_eq!(
        last_step(100, |second| [100 * u64::from(second <= 150), 0]),
        (210, rolled_back)
    );
    assert_eq!(
        last_step(1, |_| [0, 0]),
        (660, LOST.to_owned()),
        "a few calls may have ended by chance"
    );
}

#[test]
fn the_judge_of_a_stored_drain_keeps_its_results() {
    let mut earlier = drain(100, &[50]);
    earlier.schedule.rules = Rules::Failures;

    for (baseline, step, expected) in [
        ([1_000, 0, 0], [1_000, 10, 0], false),
        ([1_000, 0, 0], [1_000, 11, 0], true),
        ([0, 0, 0], [4, 4, 0], false),
        ([0, 0, 0], [5, 5, 0], true),
        // A service that fails anyway varies by chance.
        ([1_000, 200, 0], [40, 12, 0], false),
        ([1_000, 200, 0], [1_000, 300, 0], true),
        ([1_000, 1_000, 0], [1_000, 1_000, 0], false),
        ([u64::MAX; 3], [u64::MAX, u64::MAX, 0], false),
    ] {
        assert_eq!(
            rolls_back(earlier.clone(), baseline, step),
            expected,
            "{baseline:?} {step:?}"
        );
    }
}

#[test]
fn calls_that_come_back_to_the_cluster_roll_back() {
    for (percent, [calls, kept], expected) in [
        (50, [1_000, 550], false),
        (50, [10, 9], false),
        (50, [50, 50], true),
        (90, [1_000, 1_000], true),
        (0, [1_000, 50], false),
        (0, [5, 5], true),
    ] {
        let found = rolls_back(drain(100, &[percent]), [1_000, 0, 1_000], [calls, 0, kept]);
        assert_eq!(found, expected, "{kept} of {calls} at {percent} %");
    }
    let mut forced = drain(100, &[0]);
    forced.staying.insert(key("shop/checkout"));
    assert!(!rolls_back(forced, [0; 3], [1_000, 0, 1_000]));
    assert!(!rolls_back(drain(0, &[50]), [0; 3], [1_000, 0, 1_000]));
}

#[test]
fn the_first_calls_of_a_step_do_not_decide_about_its_share() {
    for (rules, later_calls, completes) in [
        (Rules::MovedCalls, 1_000, true),
        (Rules::MovedCalls, 0, false),
        (Rules::AllAnswers, 1_000, false),
    ] {
        let mut drain = drain(100, &[0]);
        drain.schedule.rules = rules;
        drain.advance(60_000);

        let later = report(&drain, "shop/web", [later_calls, 0, 0]);
        drain.add_report(id("east"), &report(&drain, "shop/web", [16, 0, 16]), 65_000);
        drain.add_report(id("east"), &later, 70_000);
        if drain.end.is_none() {
            drain.advance(120_000);
        }

        assert_eq!(
            drain.end == Some(End::Completed),
            completes,
            "{rules:?} {later_calls}"
        );
    }
}

#[test]
fn steps_follow_each_other_and_wait_for_reports() {
    let mut drain = drain(100, &[50, 0]);
    let first = report(&drain, "shop/checkout", [10, 0, 10]);
    drain.add_report(id("east"), &first, 55_000);
    assert_eq!(drain.overdue(60_000).count(), 0);
    assert_eq!(drain.overdue(70_000).collect::<Vec<_>>(), [&id("east")]);
    drain.advance(60_000);
    drain.add_report(id("east"), &first, 60_001);
    assert_eq!(
        drain.tallies[1],
        Tally::default(),
        "the report is about another step"
    );
    assert_eq!((drain.accepted_percent(), drain.overdue(60_002).count()), (50, 1));
    drain.advance(120_000);
    assert_eq!((drain.accepted_percent(), &drain.end), (0, &None));
    drain.advance(180_000);
    assert_eq!((drain.accepted_percent(), &drain.end), (0, &Some(End::Completed)));
    assert_eq!((drain.step(), drain.tallies[0].total.calls), (None, 10));
}

#[test]
fn steps_go_in_one_direction() {
    for (from, steps, is_valid) in [
        (100, &[90, 50, 0][..], true),
        (0, &[50, 100], true),
        (100, &[], false),
        (100, &[100, 0], false),
        (100, &[50, 90], false),
        (50, &[90, 0], false),
        (0, &[101], false),
    ] {
        assert_eq!(schedule(steps).check(from).is_ok(), is_valid, "{from} {steps:?}");
    }
}

#[test]
fn a_returning_cluster_must_take_its_share() {
    for (kept, due, expected) in [
        (500, 500, false),
        (400, 500, false),
        (5, 500, true),
        (0, 6, false),
        (0, 12, true),
    ] {
        let mut undrain = drain(0, &[50]);
        undrain.advance(60_000);

        let mut counted = report(&undrain, "shop/checkout", [1_000, 0, kept]);
        counted
            .tally
            .services
            .values_mut()
            .for_each(|count| count.due = due * 10_000);
        undrain.add_report(id("east"), &counted, 90_000);
        assert_eq!(undrain.end.is_some(), expected, "{kept} of {due}");
    }
}

#[test]
fn the_outlook_names_what_keeps_calls_in_the_cluster() {
    let export = |cluster| record(cluster, 1, spec(&[("http", 80)])).export;
    let world = World::new().member("east", "us").member("caller", "us");
    let of = |world: &World, exports: &[Export], denied: Option<(&str, &str)>| {
        let members: Vec<_> = world.snapshot.clusters.values().collect();
        let may_import = |by: &ClusterId, to: &ClusterId| denied != Some((by.as_str(), to.as_str()));
        outlook(
            &id("home"),
            &members,
            &exports.iter().collect::<Vec<_>>(),
            may_import,
        )
    };
    let obstacle = |world: &World, exports: &[Export], denied| of(world, exports, denied).unwrap().obstacle;
    let both = [export("home"), export("east")];
    let clear = of(&world, &both, None).unwrap();
    assert_eq!((clear.receivers, clear.obstacle), ([id("east")].into(), None));
    assert_eq!(of(&world, &both[1..], None), None);
    assert_eq!(
        obstacle(&world, &both[..1], None),
        Some(Obstacle::NoOtherExporter)
    );
    let not_granted = Some(Obstacle::NotGranted(id("caller")));
    assert_eq!(obstacle(&world, &both, Some(("east", "caller"))), not_granted);
    assert_eq!(obstacle(&world, &both, Some(("home", "caller"))), None);

    let unready = Some(Obstacle::NoReadyEndpoint(Protocol::Tcp, 80));
    assert_eq!(
        obstacle(&world.clone().lease("east", Lease::Lost), &both, None),
        unready
    );
    let mut drained = world.clone();
    drained
        .snapshot
        .clusters
        .get_mut(&id("east"))
        .unwrap()
        .steering
        .accepted_percent = 0;
    assert_eq!(obstacle(&drained, &both, None), unready);
    let mut changed = both;
    changed[1].slices[0].endpoints[0].readiness = Readiness::NotReady;
    assert_eq!(obstacle(&world, &changed, None), unready);
    changed[0]
        .spec
        .annotations
        .insert(DRAIN_ANNOTATION.into(), "false".into());
    assert_eq!(of(&world, &changed, None), None);
}

#[test]
fn a_completed_drain_names_the_services_without_a_success() {
    let mut drain = drain(100, &[0]);
    for (service, calls) in [
        ("shop/cart", 50),
        ("shop/web", 50),
        ("shop/rare", 1),
        ("shop/pool", 2),
    ] {
        drain.add_report(id("east"), &report(&drain, service, [calls, 0, 0]), 1);
    }
    drain.advance(60_000);

    for (service, calls) in [("shop/polls", 20), ("shop/pool", 2)] {
        let mut silent = report(&drain, service, [calls, 0, 0]);
        let counts = silent.tally.services.values_mut();
        counts.for_each(|count| count.unanswered = calls);
        drain.add_report(id("east"), &silent, 60_001);
    }
    drain.add_report(id("east"), &report(&drain, "shop/web", [50, 0, 0]), 60_001);
    assert!(drain.unproven().is_empty());

    drain.advance(120_000);
    assert_eq!(drain.end, Some(End::Completed));
    assert_eq!(
        drain.unproven(),
        BTreeSet::from([&key("shop/cart"), &key("shop/polls"), &key("shop/pool")])
    );
}
