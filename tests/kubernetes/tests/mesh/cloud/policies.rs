//! `tombolo verify` in clusters that enforce NetworkPolicies.

use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use tombolo_bed::{Cluster, ClusterSpec, Installation, Testbed};
use tombolo_test_support::{eventually, within};

use super::{page, text};
use crate::{TIMEOUT, apply, start_joined};

/// What a policy engine puts into each new namespace: pods reach only each other and the DNS.
const DENY_BY_DEFAULT: &str = "\
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: default-deny }
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
  ingress: [{ from: [{ podSelector: {} }] }]
  egress:
    - to: [{ podSelector: {} }]
    - ports: [{ protocol: UDP, port: 53 }, { protocol: TCP, port: 53 }]
";

/// With this, sidecars start, but reach no gateway.
const ALLOW_CONFIGURATION: &str = "    - ports: [{ protocol: TCP, port: 7450 }]\n";

#[test]
#[ignore = "needs real clusters; `make policies` runs it"]
fn verify_passes_with_the_policy_of_the_guide_and_names_what_blocks_a_call() {
    let specs = [1, 2].map(|number| ClusterSpec {
        enforces_policies: true,
        ..ClusterSpec::numbered(number).quick_dns().apart()
    });
    let (testbed, installation) = start_joined(&specs, "--mesh");
    let verify = |policies: &str| verify(&testbed, &installation, policies);

    let started = Instant::now();
    let passed = verify(&format!("{DENY_BY_DEFAULT}---\n{}", policy_of_the_guide()));
    assert!(passed.status.success() && text(&passed).contains("all 16 checks passed"));
    assert!(
        started.elapsed() < Duration::from_secs(120),
        "{:?}",
        started.elapsed()
    );

    let denied = verify(&format!("{DENY_BY_DEFAULT}{ALLOW_CONFIGURATION}"));
    check_cause(&denied, "a NetworkPolicy denies the call: default-deny in c");

    testbed.cut_link("c1", "c2").expect("the link is cut");
    check_cause(&verify(""), "the gateways have no tunnel");
    testbed.restore_link("c1", "c2").expect("the link is back");

    remove_dns_hook(&testbed, &installation);
    check_cause(
        &verify(""),
        "likely cause in c2: the cluster's DNS does not forward",
    );
}

/// Returns when CoreDNS of `c2` uses the changed Corefile.
fn remove_dns_hook(testbed: &Testbed, installation: &Installation) {
    let reloads = || {
        let log = crate::run(
            testbed.cluster("c2"),
            &["logs", "--namespace=kube-system", "deployment/coredns"],
        );
        log.matches("Reloading complete").count()
    };
    let before = reloads();

    let mut unhook = installation.tombolo();
    unhook.env("KUBECONFIG", testbed.kubeconfig());
    tombolo_bed::run(unhook.args(["install", "dns", "--remove", "--context=c2"]))
        .expect("the hook is removed");

    eventually(TIMEOUT, "CoreDNS reloads", || reloads() > before);
}

#[track_caller]
fn check_cause(output: &Output, cause: &str) {
    assert_eq!(output.status.code(), Some(1));
    assert!(text(output).contains(cause), "the output lacks '{cause}'");
}

fn policy_of_the_guide() -> String {
    let page = page("network-policies.md");
    let block = page
        .split("```yaml\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next());
    block.expect("the page has a policy").to_owned()
}

/// Runs the command, and puts `policies` into its namespace as soon as that exists.
fn verify(testbed: &Testbed, installation: &Installation, policies: &str) -> Output {
    let started = Instant::now();
    let mut command = installation.tombolo();
    command.env("KUBECONFIG", testbed.kubeconfig());
    command.args(["verify", "--context=c1", "--context=c2"]);
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let child = child.expect("the binary runs");

    for cluster in testbed.clusters().iter().filter(|_| !policies.is_empty()) {
        let (namespace, _) = within(TIMEOUT, "the namespace exists", || {
            temporary_namespace(cluster).ok_or("it does not")
        });
        let placed = policies.replace("metadata: {", &format!("metadata: {{ namespace: {namespace},"));
        apply(cluster, &placed);
    }

    let output = child.wait_with_output().expect("the command ends");
    println!("{}took {:?}", text(&output), started.elapsed());
    for cluster in testbed.clusters() {
        assert_eq!(temporary_namespace(cluster), None);
    }
    output
}

fn temporary_namespace(cluster: &Cluster) -> Option<String> {
    let names = crate::run(cluster, &["get", "namespaces", "-o=name"]);
    let mut names = names.lines().filter_map(|line| line.strip_prefix("namespace/"));
    names
        .find(|name| name.starts_with("tombolo-verify-"))
        .map(str::to_owned)
}
