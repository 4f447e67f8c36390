//! A cluster with strict mTLS leaves in the order of the manual, under traffic.

use tombolo_bed::{Cluster, ClusterSpec};

use super::Stage;
use crate::callers::Callers;
use crate::{apply, await_enforced, await_rollout, label, restart, run, start_joined, tls_secret};

const URL: &str = "http://web.shop.svc.cluster.local";
const STRICT: &str = "{apiVersion: mesh.tombolo.io/v1alpha1, kind: AccessPolicy, metadata: {name: default, namespace: shop}, spec: {mtls: Strict, rules: [{from: [{namespace: callers}]}]}}";
const EVERYONE: &str = "{apiVersion: mesh.tombolo.io/v1alpha1, kind: AccessPolicy, metadata: {name: everyone, namespace: shop}, spec: {rules: [{}]}}";
const LEAVE: [&str; 3] = ["leave", "--context=c1", "--yes"];

#[test]
#[ignore = "needs real clusters; `make production` runs it"]
fn leaving_under_strict_mtls_fails_no_call_inside_the_cluster() {
    let (testbed, installation) = start_joined(&[ClusterSpec::numbered(1).quick_dns()], "--mesh");
    let stage = Stage {
        installation,
        testbed,
    };
    let cluster = stage.one();
    let start_callers = |namespace, mesh| Callers::with_options(cluster, namespace, mesh, "--rate 10/s", URL);

    start_strict_shop(cluster);
    let meshed = start_callers("callers", "enabled");

    let refused = stage.tombolo(&LEAVE);
    let reason = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && reason.contains("callers/caller-"),
        "{reason}"
    );

    println!("mTLS becomes optional");
    apply(cluster, EVERYONE);
    apply(cluster, &STRICT.replace("Strict", "Permissive"));
    run(
        cluster,
        &[
            "wait",
            "accesspolicy",
            "default",
            "everyone",
            "--namespace=shop",
            "--for=condition=Enforced",
            "--timeout=5m",
        ],
    );

    println!("some callers lose their sidecar before the servers, and some after them");
    let plain = start_callers("outsiders", "disabled");
    label(cluster, "tombolo.io/mesh-");
    restart(cluster);
    check_no_failure(&meshed);

    run(cluster, &["label", "namespace", "callers", "tombolo.io/mesh-"]);
    for step in ["restart", "status"] {
        run(
            cluster,
            &["rollout", step, "deployment/caller", "--namespace=callers"],
        );
    }

    println!("the cluster leaves, and the servers move");
    let left = stage.tombolo(&LEAVE);
    assert!(left.status.success(), "{left:?}");
    restart(cluster);
    [meshed, plain].iter().for_each(check_no_failure);
}

/// Its pods become ready only if their probes pass strict mTLS, with a query and with HTTPS.
fn start_strict_shop(cluster: &Cluster) {
    run(cluster, &["create", "namespace", "shop"]);
    label(cluster, "tombolo.io/mesh=enabled");
    apply(cluster, STRICT);

    apply(cluster, &tls_secret());
    apply(
        cluster,
        &include_str!("../shop.yaml")
            .replace("path: /ready", "path: '/ready?full=1'")
            .replace(
                "tcpSocket: {port: 8443}",
                "httpGet: {port: 8443, scheme: HTTPS}, timeoutSeconds: 5",
            ),
    );
    await_rollout(cluster, "shop");
    await_enforced(cluster, "True", "");
}

fn check_no_failure(callers: &Callers<'_>) {
    callers.await_count(callers.count() + 100);
    assert_eq!(callers.failures(), [].into());
}
