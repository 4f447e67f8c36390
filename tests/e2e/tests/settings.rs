//! `tombolo apply`, `get settings`, and grants for all exporters.

use std::fmt::Write;
use std::fs;
use std::time::{Duration, Instant};

use tombolo_test_support::{Clusterset, HANG_LIMIT, within};

use crate::brokers::leader;
use crate::ca::{output, refused};
use crate::drains::stage::{Stage, Stoppable, call, export};
use crate::{AKS, EKS, GKE, ONE_BROKER};

/// Writes a file of settings, and returns its path.
fn file(clusterset: &Clusterset, name: &str, text: &str) -> String {
    let path = clusterset.path(name);
    fs::write(&path, text).expect("written");
    path.display().to_string()
}

fn settings(clusterset: &Clusterset) -> String {
    output(clusterset, &["get", "settings", "-o", "yaml"])
}

/// Every setting differs from that of another `version`.
fn large_file(clusters: usize, services: usize, version: usize) -> String {
    let mut text = "clusterset: demo\nclusters:\n".to_owned();
    for number in 0..clusters {
        writeln!(text, "  c{number}: {{labels: {{version: v{version}}}}}").expect("written");
    }

    text.push_str("services:\n");
    for number in 0..services {
        let [one, other] = [0, 1].map(|offset| (number + version + offset) % clusters);
        writeln!(text, "  shop/s{number}: {{importers: [c{one}, c{other}]}}").expect("written");
    }
    text
}

#[test]
fn commands_move_to_a_file_that_changes_all_or_nothing() {
    let mut clusterset = Clusterset::relocated();
    clusterset.up_with(&[ONE_BROKER]);
    let run = |line: &str| output(&clusterset, &Vec::from_iter(line.split(' ')));
    let apply = |text: &str| clusterset.json(&["apply", "-f", &file(&clusterset, "f.yaml", text)]);

    run(&format!("cluster set {AKS} --cost 3 --label country=no"));
    run(&format!("grant reserve shop --exporters {AKS},{EKS},{GKE},later"));
    assert!(run("grant set shop/invoices --nobody").contains("before, by every cluster"));
    assert!(run("grant list").contains("shop/invoices  *"));

    let printed = settings(&clusterset);
    assert_eq!(apply(&printed)["changes"].as_array().map(Vec::len), Some(0));
    assert!(apply(&printed)["log_index"].is_null());
    assert!(
        apply("")["omitted"]
            .as_str()
            .is_some_and(|yaml| yaml.contains("shop/invoices: {importers: []}"))
    );
    assert_eq!(settings(&clusterset), printed);
    assert_eq!(
        clusterset.json(&["get", "settings"])["clusters"][AKS]["labels"]["country"],
        "no"
    );

    let changed = format!(
        "clusterset: demo\nclusters: {{{EKS}: {{weight: 7}}}}\nservices:\n  shop/checkout: {{importers: [{EKS}]}}\n"
    );
    let bad = file(
        &clusterset,
        "bad.yaml",
        &format!("{changed}  shop/ledger: {{importers: [esat]}}\n"),
    );
    refused(
        &clusterset,
        &["apply", "-f", &bad],
        "bad.yaml:5: there is no cluster esat",
    );
    let large = file(&clusterset, "large.yaml", &"#".repeat(5 << 20));
    refused(&clusterset, &["apply", "-f", &large], "larger than 4 MiB");
    refused(
        &clusterset,
        &["get", "clusters", "-o", "yaml"],
        "only `tombolo get settings`",
    );

    let reader = clusterset.path("reader").display().to_string();
    run(&format!("operator create kim --read-only --out {reader}"));
    refused(
        &clusterset,
        &[
            "operator",
            "create",
            "of-broker-1",
            "--out",
            &format!("{reader}2"),
        ],
        "the operator of broker 1",
    );
    refused(
        &clusterset,
        &["operator", "revoke", "of-broker-1", "--unlisted"],
        "broker remove --id 1",
    );
    let good = file(&clusterset, "good.yaml", &changed);
    let preview = run(&format!("apply -f {good} --dry-run --identity {reader}"));
    assert!(
        preview.contains(&format!("clusters.{EKS}.weight: 100 → 7")),
        "{preview}"
    );
    assert!(
        preview.contains(&format!("ends the import of shop/checkout from {AKS} in {GKE}")),
        "{preview}"
    );
    refused(
        &clusterset,
        &["apply", "-f", &good, "--identity", &reader],
        "can only read",
    );
    assert_eq!(settings(&clusterset), printed);

    assert_eq!(apply(&changed)["changes"].as_array().map(Vec::len), Some(2));
    assert_eq!(
        apply("clusterset: demo\nclusters: {latest: {}}")["changes"][0]["old"],
        "null"
    );
    assert!(run("evict latest --yes").contains("its settings are deleted"));

    for change in [
        "settings of a cluster changed",
        "reservation changed",
        "services.shop/checkout.importers",
    ] {
        within(HANG_LIMIT, "the log names the operator", || {
            let log =
                fs::read_to_string(clusterset.data_dir().join("logs/broker-1-broker.log")).expect("readable");
            let is_logged = log
                .lines()
                .any(|line| line.contains(change) && line.contains("admin"));
            is_logged.then_some(()).ok_or(log)
        });
    }
}

#[test]
#[ignore = "takes a minute; `make e2e` runs it"]
fn the_death_of_the_leader_leaves_the_old_or_the_new_settings() {
    let clusterset = Clusterset::start_relocated();
    let version = |number: usize| file(&clusterset, "f.yaml", &large_file(25, 1_000, number));
    let began = Instant::now();
    output(&clusterset, &["apply", "-f", &version(0)]);
    let usual = began.elapsed();

    for round in 1..=4 {
        let old = settings(&clusterset);
        let path = version(round as usize);
        let leader = leader(&clusterset);

        std::thread::scope(|scope| {
            scope.spawn(|| clusterset.tombolo(&["apply", "-f", &path]));
            #[expect(
                clippy::disallowed_methods,
                reason = "the pause chooses the moment of the kill"
            )]
            std::thread::sleep(usual * round / 5);
            clusterset.kill(&leader, None, Duration::from_millis(500));
        });

        let (found, _) = within(HANG_LIMIT, "the brokers answer", || {
            let finished = clusterset.tombolo(&["get", "settings"]);
            (finished.code == 0)
                .then_some(finished.stdout)
                .ok_or(finished.stderr)
        });
        within(HANG_LIMIT, "the file is applied", || {
            let finished = clusterset.tombolo(&["apply", "-f", &path]);
            (finished.code == 0).then_some(()).ok_or(finished.stderr)
        });
        let new = settings(&clusterset);
        assert!(old != new && (found == old || found == new), "{found}");

        within(HANG_LIMIT, "all brokers are back", || {
            let status = clusterset.tombolo(&["status"]);
            (status.code == 0).then_some(()).ok_or(status.stdout)
        });
    }
}

/// GKE calls a service in a loop, while EKS begins to export it. Only AKS has a grant.
#[test]
fn a_later_exporter_never_serves_a_cluster_without_a_grant() {
    let stage = Stage::start("{}");
    for cluster in [AKS, EKS] {
        let manifest = format!("{cluster}/manifests/basket.yaml");
        fs::remove_file(stage.clusterset.clusters().join(manifest)).expect("deleted");
    }
    // With an export of its own, GKE keeps its address for the service.
    export(&stage.clusterset, GKE, "{}", &[]);
    within(HANG_LIMIT, "only GKE exports", || {
        let exports = output(&stage.clusterset, &["get", "exports"]);
        let exporters = Vec::from_iter(exports.lines().filter(|line| line.starts_with("shop/basket")));
        matches!(exporters[..], [only] if only.contains(GKE))
            .then_some(())
            .ok_or(exports.clone())
    });
    stage.await_answers(GKE, None);

    let text = format!("clusterset: demo\nservices: {{shop/basket: {{importers: [{AKS}]}}}}");
    stage.run(&format!("apply -f {}", file(&stage.clusterset, "f.yaml", &text)));
    let callers = stage.addresses(GKE).map(call);
    export(&stage.clusterset, EKS, "{}", &[("127.12.1.40", "v1")]);
    stage.await_answers(AKS, Some(EKS));

    for calls in callers.map(Stoppable::stop) {
        assert!(!calls.is_empty());
        assert!(
            calls
                .iter()
                .all(|(_, answer)| !answer.as_ref().is_ok_and(|answer| answer == EKS)),
            "{calls:?}"
        );
    }
    stage.run("grant clear shop/basket");
    stage.await_answers(GKE, Some(EKS));
}

#[test]
fn a_new_value_of_a_confining_label_fails_no_call() {
    let stage = Stage::start("{}");
    let apply = |value: usize| {
        let labels = format!("{{labels: {{law: v{value}}}}}");
        let text = format!(
            "clusterset: demo\nclusters: {{{EKS}: {labels}, {GKE}: {labels}}}\nnamespaces: {{shop: {{confineBy: law}}}}"
        );
        stage.run(&format!("apply -f {}", file(&stage.clusterset, "f.yaml", &text)));
    };
    apply(0);
    stage.await_answers(GKE, Some(EKS));

    let callers = stage.addresses(GKE).map(call);
    for value in 1..=5 {
        apply(value);
        stage.await_answers(GKE, Some(EKS));
    }

    for calls in callers.map(Stoppable::stop) {
        let failed = Vec::from_iter(
            calls
                .iter()
                .filter(|(_, answer)| !answer.as_ref().is_ok_and(|answer| answer == EKS)),
        );
        assert!(!calls.is_empty() && failed.is_empty(), "{failed:?}");
    }
}

#[test]
#[ignore = "asserts real times; `make timing` runs it"]
fn the_largest_file_takes_at_most_ten_times_as_long_as_a_tenth_of_it() {
    let [tenth, whole] = [(25, 1_000), (250, 10_000)].map(|(clusters, services)| {
        let mut clusterset = Clusterset::relocated();
        clusterset.up_with(&[ONE_BROKER]);

        let mut times = [0, 1, 2, 3, 4].map(|version| {
            let path = file(&clusterset, "f.yaml", &large_file(clusters, services, version));
            let began = Instant::now();
            output(&clusterset, &["apply", "-f", &path]);
            began.elapsed()
        });
        times.sort_unstable();
        times[2]
    });

    println!("a tenth: {tenth:?}; the whole: {whole:?}");
    assert!(whole <= 10 * tenth);
}
