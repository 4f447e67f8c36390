//! Upgrades from the previous release under traffic, in clusters that deny by default.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{env, fs};

use serde_json::json;
use tombolo_bed::TOMBOLO_NEXT_IMAGE;
use tombolo_test_support::{binary, within};

use super::cases::{Case, policy};
use super::stage::{CALLERS, Caller, FIRST_PORT, SERVERS, Stage, clusterset_url, curl, list, own_url};
use crate::{TIMEOUT, apply, get, run};

const FRONTEND: Caller = CALLERS[0];
const MESHED_FRONTEND: Caller = CALLERS[1];
const STRANGER: Caller = CALLERS[2];

#[test]
#[ignore = "needs the previous release; `make upgrades` runs it"]
fn an_upgrade_asks_before_it_refuses_a_stranger_and_fails_no_allowed_call() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut stage = start_earlier(folder.path(), true);
    stage.apply_case(&Case::only_frontend(0));
    let allowed = [FRONTEND, MESHED_FRONTEND].map(|caller| Traffic::start(&stage, caller));
    let ways = [own_url("plain-away", FIRST_PORT)];
    assert_eq!(
        stage.call(STRANGER, &ways),
        ["200"],
        "the previous release lets the stranger in"
    );
    upgrade_broker(&mut stage, folder.path());

    let checked = text_of(&stage, &["check", "--context=c1", "--context=c2"]);
    let named =
        "shop/plain-away in c2: after the upgrade, cluster/c1/ns/shop/sa/default (by address) is refused";
    assert!(checked.contains(named), "{checked}");

    let stopped = text_of(&stage, &upgrade_of("c2"));
    assert!(
        stopped.contains("NetworkPolicy shop/servers") && stopped.contains("pass --yes"),
        "{stopped}"
    );
    let deployment = get(
        stage.testbed.cluster("c2"),
        &["deployment", "tombolo", "--namespace=tombolo-system"],
    );
    assert!(
        !deployment.to_string().contains(TOMBOLO_NEXT_IMAGE),
        "nothing has changed"
    );

    upgrade(&stage, "c2", &["--yes"]);
    assert_eq!(
        stage.call(STRANGER, &ways),
        ["200"],
        "the callers of c1 keep their meaning"
    );
    let status = text_of(&stage, &["status"]);
    assert!(
        status
            .lines()
            .any(|line| line.contains("c1") && line.contains("NetworkPolicies")),
        "{status}"
    );

    upgrade(&stage, "c1", &["--yes"]);
    assert_ne!(stage.call(STRANGER, &ways), ["200"]);
    allowed.iter().for_each(|traffic| traffic.assert_served(&stage));

    let url = clusterset_url("plain-away", FIRST_PORT).replace("local.:", "local:");
    let request = [
        "explain",
        "request",
        "GET",
        &url,
        "--context=c1",
        "--context=c2",
        "--as=shop/default",
    ];
    let explained = text_of(
        &stage,
        &[&request[..], &["--without-sidecar", "--label=app=stranger"]].concat(),
    );
    assert!(
        explained.starts_with("A NetworkPolicy denies") && explained.contains("NetworkPolicy shop/"),
        "{explained}"
    );
}

#[test]
#[ignore = "needs the previous release; `make upgrades` runs it"]
fn policies_that_no_plugin_enforces_change_nothing_in_an_upgrade() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut stage = start_earlier(folder.path(), false);
    let dns = json!([{"to": [{"namespaceSelector": {}}], "ports": [{"protocol": "UDP", "port": 53}]}]);
    let policies = vec![
        policy("shop", "in", "Ingress", &json!({}), &json!([])),
        policy("shop", "out", "Egress", &json!({}), &dns),
    ];
    for cluster in stage.testbed.clusters() {
        apply(cluster, &list(policies.clone()));
    }
    let callers = [STRANGER, MESHED_FRONTEND].map(|caller| Traffic::start(&stage, caller));

    upgrade_broker(&mut stage, folder.path());
    upgrade(&stage, "c2", &[]);
    upgrade(&stage, "c1", &[]);
    callers.iter().for_each(|traffic| traffic.assert_served(&stage));
}

/// The broker and the commands run a link in `folder`.
fn start_earlier(folder: &Path, enforces_policies: bool) -> Stage {
    let earlier = env::var_os("TOMBOLO_EARLIER_BIN").map(PathBuf::from);
    let earlier = earlier.expect("TOMBOLO_EARLIER_BIN is the path of the previous `tombolo`");

    symlink(earlier, folder.join("tombolo")).expect("a link");
    Stage::start(&folder.join("tombolo"), enforces_policies)
}

fn upgrade_broker(stage: &mut Stage, folder: &Path) {
    stage.installation.stop_broker().expect("the broker stops");
    fs::remove_file(folder.join("tombolo")).expect("the link is removed");
    symlink(binary(), folder.join("tombolo")).expect("a link");
    stage.installation.start_broker().expect("the broker starts");
}

fn upgrade_of(cluster: &str) -> [&str; 5] {
    ["upgrade", "--context", cluster, "--image", TOMBOLO_NEXT_IMAGE]
}

fn upgrade(stage: &Stage, cluster: &str, flags: &[&str]) {
    let upgraded = stage.tombolo(&[&upgrade_of(cluster)[..], flags].concat());
    assert!(upgraded.status.success(), "{upgraded:?}");

    within(TIMEOUT, "the old pod has ended", || {
        let pods = [
            "get",
            "pods",
            "--namespace=tombolo-system",
            "--selector=app.kubernetes.io/component=cluster",
            "-o=name",
        ];
        let pods = run(stage.testbed.cluster(cluster), &pods);
        (pods.lines().count() == 1).then_some(()).ok_or(pods)
    });
}

fn text_of(stage: &Stage, words: &[&str]) -> String {
    let output = stage.tombolo(words);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();

    println!("{text}");
    text
}

/// A pod that calls both servers in c2, by both names.
struct Traffic(String);

impl Traffic {
    fn start(stage: &Stage, caller: Caller) -> Self {
        let away = SERVERS.map(|server| format!("{server}-away"));
        let urls = away
            .iter()
            .flat_map(|name| [own_url(name, FIRST_PORT), clusterset_url(name, FIRST_PORT)]);
        let calls: String = urls.map(|url| curl(&url) + "; ").collect();

        let traffic = Self(format!("traffic-{}", caller.name));
        let first = curl(&own_url("plain-away", FIRST_PORT));
        // The network plugin needs a moment for a new pod.
        let script =
            format!("until {first} | grep -q 200; do sleep 0.2; done; while true; do {calls}sleep 0.2; done");
        apply(stage.one(), &caller.pod(&traffic.0, &script).to_string());

        traffic.assert_served(stage);
        traffic
    }

    /// Waits for further calls, and checks all so far.
    fn assert_served(&self, stage: &Stage) {
        let log = || {
            stage
                .one()
                .plane()
                .run_kubectl(&["logs", &self.0, "--namespace=shop", "--container=app"])
        };
        let wanted = within(TIMEOUT, "the caller runs", log).0.lines().count() + 20;

        let (statuses, _) = within(TIMEOUT, "the caller calls", || {
            let log = log().map_err(|error| error.to_string())?;
            if log.lines().count() >= wanted {
                Ok(log)
            } else {
                Err(log)
            }
        });
        let failed = Vec::from_iter(
            statuses
                .lines()
                .enumerate()
                .filter(|(_, status)| *status != "200"),
        );
        println!("{}: {} calls", self.0, statuses.lines().count());
        assert!(failed.is_empty(), "{}: {failed:?}", self.0);
    }
}
