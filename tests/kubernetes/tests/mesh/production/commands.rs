//! Runs each command of the page about troubleshooting.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use tombolo_test_support::{Running, repository, within};

use super::lagging::PERMISSIVE;
use super::{
    NAME, Stage, await_end_of_old_pods, await_ready_pods, checkout_pod, name_of, shell, tombolo_pods,
};
use crate::{TIMEOUT, apply, run};

/// The value of a header of the requests. No report may contain it.
const HEADER_VALUE: &str = "value-of-a-header";

/// The beginning of each command, what the test adds to it, and a part of what it must print. `POD` is the pod of `shop/checkout`.
const COMMANDS: &[(&str, &str, &str)] = &[
    ("tombolo status", "", "c2"),
    (
        "tombolo check --context",
        "",
        "is called without mTLS by orders/plain",
    ),
    ("tombolo dashboard", "--no-browser", "http://127.0.0.1"),
    ("kubectl --context c1 -n shop describe serviceexport", "", "Valid"),
    (
        "kubectl --context c2 -n shop describe serviceimport",
        "",
        "ClusterSetIP",
    ),
    (
        "kubectl --context c1 -n shop get accesspolicies",
        "",
        "1 of 1 selected pods",
    ),
    ("tombolo grant list", "", ""),
    ("tombolo grant set", "", ""),
    ("tombolo grant clear", "", ""),
    ("tombolo get imports", "", "shop/checkout"),
    ("tombolo get links", "", " up "),
    ("tombolo get exports", "", "shop/checkout"),
    ("tombolo get access", "--context c1", "orders/plain"),
    ("tombolo get costs", "--context c1", "shop/checkout"),
    ("tombolo get egress", "--context c1", "OUTCOME"),
    ("tombolo get gateways", "--context c1", "CLUSTER"),
    ("tombolo resolve", "", NAME),
    ("tombolo explain shop/checkout", "", "c1"),
    ("tombolo explain request GET", "", "7000 ms"),
    (
        "tombolo explain request",
        "GET http://checkout.shop.svc.clusterset.local/ --context c2",
        "c1",
    ),
    ("tombolo explain pod shop", "", "follows `mesh`"),
    (
        "tombolo explain pod",
        "shop/POD --context c1",
        "AccessPolicy/shop/default",
    ),
    ("tombolo drill show", "", "drill"),
    ("tombolo tap", "--count 1", "/broken 500"),
    ("tombolo bug-report", "", "wrote"),
    ("curl -i", "", "200 OK"),
    ("kubectl -n tombolo-system port-forward", "", "Forwarding from"),
    ("curl -s localhost:7422/state", "", "links"),
    ("curl -s localhost:7422/readyz", "", "ready"),
    ("kubectl -n tombolo-system logs", "", "accepting tunnels"),
    ("kubectl -n tombolo-system set env", "", "env updated"),
];

const POLICY: &str = "{apiVersion: mesh.tombolo.io/v1alpha1, kind: TrafficPolicy, metadata: {name: patient, namespace: shop}, \
                      spec: {targetRefs: [{name: checkout}], timeouts: {request: 7s}}}";

const TEST: &str = "- { request: 'GET http://checkout.shop/', expect: { timeout_ms: 7000 } }";

pub(super) fn all_commands_of_the_guide_work(stage: &Stage) {
    println!("the commands of the guide");
    let one = stage.one();
    apply(one, POLICY);
    apply(one, PERMISSIVE);
    for client in ["meshed", "plain"] {
        let script = format!(
            "for i in $(seq 600); do curl -s -H 'x-secret: {HEADER_VALUE}' http://checkout.shop/broken; sleep 1; done >/dev/null 2>&1 &"
        );
        one.exec("orders", client, &["sh", "-c", &script])
            .expect("the requests start");
    }
    let folder = tempfile::tempdir().expect("a folder");
    let pod = checkout_pod(one);
    let mut running = Vec::new();
    for (line, expected) in commands_of_the_guide() {
        let line = line.replace("POD", &pod);
        let mut command = command(stage, &line, folder.path());
        if line.contains(" dashboard ") || line.contains(" port-forward ") {
            running.push(start(command, expected));
            continue;
        }
        // Sidecars report their calls every ten seconds.
        let (printed, _) = within(TIMEOUT, &format!("`{line}` prints {expected:?}"), || {
            let output = command.output().expect("the command runs");
            let printed = String::from_utf8_lossy(&output.stdout).into_owned();
            if output.status.success() && printed.contains(expected) {
                Ok(printed)
            } else {
                Err(output)
            }
        });
        println!(
            "$ {line}\n{}",
            printed.lines().take(16).collect::<Vec<_>>().join("\n")
        );
        if line.contains(" set env ") {
            await_ready_pods(one);
            await_end_of_old_pods(one);
        }
    }
    the_report_has_no_secrets(stage, folder.path());

    fs::write(folder.path().join("test.yaml"), TEST).expect("the file is written");
    for (line, expected) in [
        ("tombolo test test.yaml --context c1", "1 passed"),
        ("tombolo get endpoints --context c1 --context c2", "use"),
    ] {
        let output = command(stage, line, folder.path())
            .output()
            .expect("the command runs");
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected),
            "{output:?}"
        );
    }
    let unasked = stage.tombolo(&["get", "imports"]);
    assert!(
        !unasked.status.success() && unasked.stdout.is_empty(),
        "{unasked:?}"
    );
    run(
        one,
        &[
            "set",
            "env",
            super::SYSTEM,
            "deploy/tombolo",
            "-c",
            "gateway",
            "TOMBOLO_LOG-",
        ],
    );
}

/// This needs no cluster, so CI notices a change of the page.
#[test]
fn the_test_knows_exactly_the_commands_of_the_guide() {
    let lines = commands_of_the_guide();
    for (start, _, expected) in COMMANDS {
        let is_used = lines
            .iter()
            .any(|(line, printed)| line.starts_with(start) && printed == expected);
        assert!(is_used, "the page no longer has `{start}`");
    }
}

/// Each command of the page as the test runs it, and a part of what it must print.
fn commands_of_the_guide() -> Vec<(String, &'static str)> {
    let page = fs::read_to_string(repository().join("docs/tasks/troubleshooting.md")).expect("the page");
    let page = page
        .replace("checkout-7d9f", "POD")
        .replace(" east", " c1")
        .replace(" west", " c2");
    let complete = |written: String| {
        let known = COMMANDS.iter().find(|(start, ..)| written.starts_with(start));
        let (_, further, expected) = known.unwrap_or_else(|| panic!("the test does not know `{written}`"));
        (format!("{written} {further}"), *expected)
    };
    commands(&page).into_iter().map(complete).collect()
}

/// The commands in blocks without their comments, and those of `tombolo` in the text.
fn commands(page: &str) -> Vec<String> {
    let of_line = |line: &str| -> Vec<String> {
        match line.strip_prefix("    ") {
            Some(block) => block
                .split(['#', '&'])
                .take(1)
                .map(|command| command.trim().to_owned())
                .collect(),
            None => line
                .split('`')
                .skip(1)
                .step_by(2)
                .filter(|code| code.starts_with("tombolo "))
                .map(str::to_owned)
                .collect(),
        }
    };
    page.lines().flat_map(of_line).collect()
}

/// The command of a line. `kubectl` uses `c1` unless the line names a context, and `curl -i` runs in a pod.
fn command(stage: &Stage, line: &str, folder: &Path) -> Command {
    let words: Vec<&str> = line.split_whitespace().collect();
    let kubectl = |words: &[&str]| {
        let mut kubectl = Command::new(stage.one().plane().kubectl().get_program());
        kubectl
            .arg("--context=c1")
            .args(words)
            .env("KUBECONFIG", stage.testbed.kubeconfig());
        kubectl
    };
    let mut command = match words[..] {
        ["tombolo", ..] => stage.command(&words[1..]),
        ["kubectl", ..] => kubectl(&words[1..]),
        ["curl", "-i", ..] => {
            kubectl(&[&["exec", "--namespace=orders", "meshed", "--"], &words[..]].concat())
        }
        _ => {
            let mut other = Command::new(words[0]);
            other.args(&words[1..]);
            other
        }
    };
    command.current_dir(folder);
    command
}

/// Starts a command that does not end by itself, and checks its first line. It can print for as long as the result lives.
fn start(mut command: Command, expected: &str) -> (Running, impl BufRead + use<>) {
    let (printed, stdout) = std::io::pipe().expect("a pipe");
    let running = Running::start(command.stdout(stdout).stderr(Stdio::inherit()));
    drop(command);
    let mut printed = BufReader::new(printed);
    let mut line = String::new();
    printed.read_line(&mut line).expect("it prints a line");
    assert!(line.contains(expected), "{line}");
    (running, printed)
}

fn the_report_has_no_secrets(stage: &Stage, folder: &Path) {
    let tar = |option: &str| {
        tombolo_bed::run(
            Command::new("tar")
                .args([option, "tombolo-bug-report.tar.gz"])
                .current_dir(folder),
        )
        .expect("tar reads it")
    };
    let names = tar("-tzf");
    let content = tar("-xzOf");
    let pod = name_of(&tombolo_pods(stage.one())[0]);
    for file in [
        "versions.json",
        "findings.json",
        "clusterset.json",
        &format!("{pod}/agent/log.txt"),
        &format!("{pod}/mesh/state.json"),
    ] {
        assert!(names.contains(file), "{file} is not in {names}");
    }
    assert!(!names.contains("missing.txt"), "{content}");
    let secrets = shell(
        stage.one(),
        &pod,
        "agent",
        "sed -n 2p /var/lib/tombolo/identity/key.pem; cat /var/run/secrets/kubernetes.io/serviceaccount/token",
    );
    // The last one shows that the archive did not have to remove anything.
    for secret in secrets.lines().chain([HEADER_VALUE, "PRIVATE KEY", "[removed]"]) {
        assert!(!content.contains(secret), "the report contains {secret}");
    }
}
