//! Drains, costs and residency under `tombolo up`. The callers count for themselves where their calls went.

pub(crate) mod stage;

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tombolo_test_support::{
    Finished, HANG_LIMIT, MeasuredShare, eventually, http_get, throughout, time_limit, within,
};

use self::stage::{Call, IN_AKS, Stage, Stoppable, ask, call, export};
use crate::brokers::leader;
use crate::client::{LIMIT, curl};
use crate::{AKS, EKS, GKE, HOLD};

/// All callers know a new share after this time.
const SPREAD: Duration = Duration::from_secs(1);

fn drain(stage: &Stage, step_duration: &str) -> Finished {
    let step_duration = format!("--step-duration={step_duration}");
    (stage.clusterset).tombolo(&["drain", AKS, &step_duration, "-o", "json"])
}

fn await_share(stage: &Stage, percent: u64) {
    eventually(time_limit(6 * LIMIT), &format!("AKS accepts {percent} %"), || {
        stage.accepted_percent() == Some(percent)
    });
}

fn assert_no_failure(calls: &[Call]) {
    let failed: Vec<_> = calls.iter().filter(|(_, answer)| answer.is_err()).collect();
    assert!(failed.is_empty(), "{} calls, failed: {failed:?}", calls.len());
}

/// Runs a command. Returns the first and the last time at which each share was seen meanwhile.
#[expect(
    clippy::disallowed_methods,
    reason = "the pause is the interval of the samples"
)]
fn shares_during(
    stage: &Stage,
    command: impl FnOnce() -> Finished + Send,
) -> BTreeMap<u64, (Instant, Instant)> {
    thread::scope(|scope| {
        let command = scope.spawn(command);
        let mut seen = BTreeMap::new();
        while !command.is_finished() {
            let asked = Instant::now();
            let percent = stage.accepted_percent().expect("the brokers answer");
            seen.entry(percent).or_insert((Instant::now(), asked)).1 = asked;
            thread::sleep(SPREAD / 4);
        }
        let finished = command.join().expect("the command starts");
        assert_eq!(finished.code, 0, "{finished:?}");
        assert_eq!(finished.json()["conclusive"], true, "{finished:?}");
        seen
    })
}

#[test]
#[ignore = "needs an idle machine; `make e2e` runs it"]
fn a_drain_and_an_undrain_move_the_intended_share_without_a_failure() {
    let stage = Stage::start_with("{}", &["--brokers=3"]);
    let [local, remote] = [AKS, GKE].map(|cluster| stage.addresses(cluster).map(call));
    // On a busy machine, a caller makes only six calls a second to another cluster. Each share needs 50.
    let down = shares_during(&stage, || drain(&stage, "20s"));
    within(3 * LIMIT, "nothing arrives any more", || {
        let status = stage.clusterset.tombolo(&["status"]).stdout;
        status.contains("is drained").then_some(()).ok_or(status)
    });
    let for_the_live_page = curl(stage.clusterset.address("127.13.0.2:7422"), "/traffic", &[]);
    assert_eq!(for_the_live_page.json()["drained"], json!({ AKS: 0 }));
    let up = shares_during(&stage, || {
        stage.clusterset.tombolo(&["undrain", AKS, "-o", "json"])
    });
    let [local, remote] = [local, remote].map(|callers| callers.map(Stoppable::stop));

    local
        .iter()
        .chain(&remote)
        .for_each(|calls| assert_no_failure(calls));
    for (seen, first_step) in [(down, 90), (up, 10)] {
        assert!(
            seen.keys().eq(&BTreeSet::from([0, first_step, 50, 100])),
            "{seen:?}"
        );
        for (intended, (first, last)) in seen {
            let share = |calls: &Vec<Call>| {
                let calls = calls
                    .iter()
                    .filter(|(start, _)| (first + SPREAD..last).contains(start));
                let in_aks = calls
                    .clone()
                    .filter(|(_, answer)| answer.as_deref().ok() == Some(AKS));
                MeasuredShare {
                    hits: in_aks.count(),
                    calls: calls.count(),
                }
            };
            let local = local.each_ref().map(share);
            let remote = remote.each_ref().map(share);
            println!(
                "intended {intended} %; without and with a sidecar: {local:?} from AKS, {remote:?} from GKE"
            );
            assert!(local.iter().all(|share| share.is_near(intended)));
            // GKE may prefer EKS anyway.
            assert!(
                remote
                    .iter()
                    .all(|share| share.is_near(intended) || share.percent() < intended as f64)
            );
        }
    }
}

#[test]
fn a_drain_rolls_back_until_the_receiver_works() {
    let stage = Stage::start("{}");
    let _callers = stage.addresses(AKS).map(call);

    stage.server_in_eks.answer_with(500);
    let rolled_back = drain(&stage, "5s");
    let outcome = rolled_back.json();
    assert_eq!(
        (rolled_back.code, &outcome["result"]),
        (1, &json!("rolled back")),
        "{outcome}"
    );
    assert!(outcome["reason"].to_string().contains("shop/basket"), "{outcome}");
    let before_the_wait = format!("{AKS} accepts 100 % again");
    assert!(rolled_back.stderr.contains(&before_the_wait), "{rolled_back:?}");
    stage.await_answers(AKS, Some(AKS));

    // A busy machine makes calls slow, which must not count here.
    stage.server_in_eks.answer_with(200);
    stage.run(&format!(
        "drain {AKS} --steps=0 --step-duration=3s --error-budget=100% --latency-budget=1m"
    ));
    stage.await_answers(AKS, Some(EKS));

    stage.run(&format!("undrain {AKS} --now"));
    stage.await_answers(AKS, Some(AKS));
}

#[test]
#[ignore = "needs an idle machine; `make e2e` runs it"]
fn a_drain_rolls_back_when_the_receiver_fails_and_survives_the_leading_broker() {
    const STEP: Duration = Duration::from_secs(6);
    let stage = Stage::start_with("{}", &["--brokers=3"]);
    let callers = stage.addresses(AKS).map(call);
    let (rolled_back, took) = thread::scope(|scope| {
        let drain = scope.spawn(|| drain(&stage, &format!("{}s", STEP.as_secs())));
        await_share(&stage, 50);
        stage.server_in_eks.answer_with(500);
        let broken = Instant::now();
        // The command ends later, because it waits for warnings that explain the rollback.
        await_share(&stage, 100);
        let took = broken.elapsed();
        (drain.join().expect("the command starts"), took)
    });
    let outcome = rolled_back.json();
    println!("rolled back after {took:.1?}: {}", outcome["reason"]);
    assert_eq!((rolled_back.code, &outcome["result"]), (1, &json!("rolled back")));
    assert!(outcome["reason"].to_string().contains("shop/basket"), "{outcome}");
    assert!(took < time_limit(STEP), "{took:?}");
    stage.await_answers(AKS, Some(AKS));
    drop(callers);

    stage.server_in_eks.answer_with(200);
    let callers = stage.addresses(AKS).map(call);
    let closed_terminal = stage.clusterset.spawn(&["drain", AKS, "--step-duration=4s"]);
    await_share(&stage, 90);
    drop(closed_terminal);
    let completed = thread::scope(|scope| {
        let second_command = scope.spawn(|| drain(&stage, "4s"));
        await_share(&stage, 50);
        stage.clusterset.kill(&leader(&stage.clusterset), None, HOLD);
        second_command.join().expect("the command starts")
    });
    assert_eq!(
        (completed.code, &completed.json()["accepted_percent"]),
        (0, &json!(0))
    );
    stage.await_answers(AKS, Some(EKS));
    callers
        .map(Stoppable::stop)
        .iter()
        .for_each(|calls| assert_no_failure(calls));

    println!("a drained cluster is the last resort");
    stage.clusterset.kill(EKS, Some("gateway"), HOLD);
    stage.await_answers(AKS, Some(AKS));
}

#[test]
#[ignore = "takes a minute; `make e2e` runs it"]
fn calls_prefer_the_cheapest_cluster_within_their_jurisdiction() {
    let stage = Stage::start("{tombolo.io/locality: cheapest}");
    let refused = stage.clusterset.tombolo(&["drain", EKS, "--dry-run"]);
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(refused.stdout.contains("shop/invoices"), "{refused:?}");

    stage.run(&format!("cluster set {AKS} --cost 3 --label jurisdiction=eu"));
    stage.run(&format!("cluster set {EKS} --cost 1.5 --label jurisdiction=us"));
    stage.run(&format!("cluster set {GKE} --label jurisdiction=us"));
    for cluster in [AKS, GKE] {
        stage.await_answers(cluster, Some(EKS));
    }
    stage.run(&format!("cluster set {EKS} --cost 4"));
    for cluster in [EKS, GKE] {
        stage.await_answers(cluster, Some(AKS));
    }

    let of_gke = stage.addresses(GKE);
    let confined = stage
        .clusterset
        .tombolo(&["grant", "confine", "shop", "--by=jurisdiction"]);
    assert!(
        confined
            .stdout
            .contains("aks-westeurope cannot call shop/invoices"),
        "{confined:?}"
    );
    for cluster in [EKS, GKE] {
        stage.await_answers(cluster, Some(EKS));
    }
    let refused = stage.clusterset.tombolo(&["drain", AKS]);
    assert!(
        refused.code != 0 && refused.stderr.contains("shop/basket"),
        "{refused:?}"
    );

    println!("no call leaves the jurisdiction during a failure");
    let callers = of_gke.map(call);
    stage.clusterset.kill(EKS, Some("gateway"), HOLD);
    stage.await_answers(GKE, None);
    let calls = callers.map(Stoppable::stop);
    let mut answers = calls
        .iter()
        .flatten()
        .filter_map(|(_, answer)| answer.as_ref().ok());
    assert!(answers.all(|cluster| cluster == EKS));

    stage.run("grant unconfine shop");
    stage.await_answers(GKE, Some(AKS));
}

#[test]
fn open_connections_end_after_a_failback_or_a_withdrawn_grant_and_not_before() {
    const FAILBACK: &str = "{tombolo.io/failback: 1s}";
    let stage = Stage::start("{}");
    let [address, _] = stage.addresses(AKS);
    let in_eks = |annotations| {
        export(&stage.clusterset, AKS, annotations, &[]);
        stage.await_answers(AKS, Some(EKS));
        let stream = TcpStream::connect(address).expect("it connects");
        assert_eq!(ask(&stream).expect("an answer"), EKS);

        export(&stage.clusterset, AKS, annotations, &[(IN_AKS, "v1")]);
        stage.await_answers(AKS, Some(AKS));
        stream
    };

    let stream = in_eks("{}");
    throughout(4 * SPREAD, "the connection stays", || ask(&stream).map(drop));
    stage.run(&format!("grant set shop/basket --exporter {EKS} --nobody"));
    eventually(time_limit(LIMIT), "the forbidden connection ends", || {
        ask(&stream).is_err()
    });

    stage.run(&format!("grant clear shop/basket --exporter {EKS}"));
    export(&stage.clusterset, EKS, FAILBACK, &[("127.12.1.40", "v1")]);
    let stream = in_eks(FAILBACK);
    eventually(
        time_limit(LIMIT),
        "the connection to the other cluster ends",
        || ask(&stream).is_err(),
    );
}

#[test]
#[ignore = "needs the last release; `make earlier` runs it"]
fn a_member_of_the_last_release_follows_a_drain() {
    let stage = Stage::start("{}");
    let addresses = stage.addresses(AKS);
    let _last_release =
        ["agent", "gateway", "sidecar"].map(|role| stage.clusterset.run_last_release(AKS, role, role));
    for address in addresses {
        within(3 * LIMIT, "AKS reaches basket", || http_get(address));
    }
    within(3 * LIMIT, "the brokers know the agent", || {
        let clusters = stage.clusterset.json(&["get", "clusters"]);
        let is_alive = clusters["items"][0]["lease"] == "alive";
        is_alive.then_some(()).ok_or(clusters)
    });

    let callers = addresses.map(call);
    let outcome: Value = drain(&stage, "3s").json();

    assert_eq!(outcome["result"], "completed", "{outcome}");
    assert_eq!(outcome["outdated_members"], json!([]));
    stage.await_answers(AKS, Some(EKS));
    for caller in callers {
        assert_no_failure(&caller.stop());
    }
}

/// The restarted brokers have never heard the third one, so they cannot know which formats it reads.
#[test]
fn a_new_leader_begins_a_drain_while_a_broker_is_down() {
    let stage = Stage::start_with("{}", &["--brokers=3"]);
    stage.clusterset.kill("broker-3", None, Duration::from_mins(5));
    for broker in ["broker-1", "broker-2"] {
        stage.clusterset.kill(broker, None, Duration::ZERO);
    }

    within(HANG_LIMIT, "the two brokers accept writes", || {
        let token = stage.clusterset.tombolo(&["token", "create", "--cluster", "new"]);
        (token.code == 0).then_some(()).ok_or(token)
    });
    let options = ["--force", "--steps=0", "--step-duration=1s"];
    let drained = stage
        .clusterset
        .tombolo(&[&["drain", AKS], &options[..]].concat());

    assert_eq!(stage.accepted_percent(), Some(0), "{drained:?}");
}
