//! `tombolo verify` in working clusters.

use std::time::{Duration, Instant};

use serde_json::Value;
use tombolo_bed::Testbed;
use tombolo_test_support::binary;
use tombolo_test_support::isolated;

/// All checks pass in both directions within two minutes, and no namespace stays.
pub(crate) fn check_command(testbed: &Testbed) {
    let started = Instant::now();
    let output = isolated(binary())
        .args([
            "verify",
            "--context=c1",
            "--context=c2",
            "-o=json",
            "--kubeconfig",
        ])
        .arg(testbed.kubeconfig())
        .output()
        .expect("the binary runs");

    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(
        started.elapsed() < Duration::from_secs(120),
        "{:?}",
        started.elapsed()
    );

    let report: Value = serde_json::from_str(&text).expect("JSON");
    let items = report["items"].as_array().expect("a list");
    let checks: Vec<&str> = items.iter().filter_map(|item| item["check"].as_str()).collect();
    let each_way = [
        "export",
        "name",
        "headless-name",
        "tcp",
        "udp",
        "transfer",
        "failover",
    ];
    assert_eq!(checks, each_way.repeat(2));

    for cluster in testbed.clusters() {
        let namespaces = cluster
            .plane()
            .get(&["namespaces", "-o=name"])
            .expect("namespaces");
        assert!(!namespaces.contains("tombolo-verify"), "{namespaces}");
    }
}
