//! Sidecars of an earlier version with agents of this one, and the reverse, while requests run.

use std::env;
use std::path::PathBuf;

use serde_json::Value;
use tombolo_bed::{
    Cluster, ClusterSpec, Installation, TOMBOLO_IMAGE, TOMBOLO_NEXT_IMAGE, Testbed, tools_image,
};
use tombolo_test_support::isolated;
use tombolo_test_support::{binary, within};

use crate::callers::Callers;
use crate::{TIMEOUT, apply, await_rollout, check_other_protocols, get, pods, run, tls_secret};

/// Removes the certificate and the snapshot of a sidecar, and stops it. The kubelet starts it again.
const FORGET: &str = "rm -r /var/lib/tombolo/*; kill 1";

#[test]
#[ignore = "needs an earlier release; `make sidecars` runs it"]
fn sidecars_and_agents_of_different_versions_work_together() {
    let earlier = env::var_os("TOMBOLO_EARLIER_BIN").map(PathBuf::from);
    let earlier = earlier.expect("TOMBOLO_EARLIER_BIN is the path of an earlier `tombolo`");
    let testbed = Testbed::start(&[ClusterSpec::numbered(1)]).expect("the testbed starts");
    let cluster = testbed.cluster("c1");
    for (name, binary) in [(TOMBOLO_IMAGE, &earlier), (TOMBOLO_NEXT_IMAGE, &binary())] {
        let image = tools_image(&[name], binary).expect("the image is built");
        cluster.load_image(&image).expect("the image is loaded");
    }
    let installation = Installation::without_members(&testbed, &earlier).expect("the broker starts");
    let kubeconfig = testbed.kubeconfig().as_os_str();
    installation
        .join(cluster, kubeconfig, &["--mesh"])
        .expect("the cluster joins");
    let meshed = "metadata: {name: shop, labels: {tombolo.io/mesh: enabled}}";
    apply(
        cluster,
        &include_str!("../shop.yaml").replacen("metadata: {name: shop}", meshed, 1),
    );
    apply(cluster, &tls_secret());
    apply(
        cluster,
        "{apiVersion: mesh.tombolo.io/v1alpha1, kind: AccessPolicy, metadata: {name: default, namespace: shop}, spec: {mtls: Strict}}",
    );
    await_rollout(cluster, "shop");
    let callers = Callers::start(cluster, "http://web.shop.svc.cluster.local");

    println!("new sidecars with earlier agents");
    let kind = "mutatingadmissionpolicy";
    let mut policy = get(cluster, &[kind, "tombolo-sidecar"]);
    for mutation in policy["spec"]["mutations"].as_array_mut().expect("mutations") {
        let expression = &mut mutation["jsonPatch"]["expression"];
        let text = expression.as_str().expect("an expression");
        *expression = text.replace(TOMBOLO_IMAGE, TOMBOLO_NEXT_IMAGE).into();
    }
    let spec = serde_json::json!({ "spec": policy["spec"] }).to_string();
    run(
        cluster,
        &["patch", kind, "tombolo-sidecar", "--type=merge", "--patch", &spec],
    );
    within(TIMEOUT, "new pods get the new sidecar", || {
        run(
            cluster,
            &["rollout", "restart", "deployment/web", "--namespace=shop"],
        );
        await_rollout(cluster, "shop");
        let images = sidecars(cluster, "web-");
        let all_new = images
            .iter()
            .all(|sidecar| sidecar["image"] == TOMBOLO_NEXT_IMAGE);
        all_new.then_some(()).ok_or(images)
    });
    callers.await_answers(&["200"]);
    // The Job has the new sidecar, and the servers that it calls have the earlier one.
    check_other_protocols(cluster);

    println!("earlier sidecars with new agents");
    let upgrade = ["upgrade", "--context", "c1", "--image", TOMBOLO_NEXT_IMAGE];
    tombolo_bed::run(isolated(binary()).args(upgrade).env("KUBECONFIG", kubeconfig))
        .expect("the cluster is upgraded");
    let forget = [
        "exec",
        "greeter-0",
        "--namespace=shop",
        "--container=tombolo-sidecar",
        "--",
        "sh",
        "-c",
        FORGET,
    ];
    run(cluster, &forget);
    within(
        TIMEOUT,
        "a sidecar gets a certificate and a snapshot again",
        || {
            let found = sidecars(cluster, "greeter-");
            let returned = |sidecar: &Value| {
                sidecar["image"] == TOMBOLO_IMAGE && sidecar["restarts"] == 1 && sidecar["started"] == true
            };
            found.iter().all(returned).then_some(()).ok_or(found)
        },
    );
    check_other_protocols(cluster);
    callers.await_answers(&["200"]);
    let failed = callers.failures();
    println!("{} requests, failed: {failed:?}", callers.count());
    assert!(failed.is_empty(), "{failed:?}");
}

/// Image, restarts and state of the sidecars of the pods whose names begin with `prefix`.
fn sidecars(cluster: &Cluster, prefix: &str) -> Vec<Value> {
    let named = |pod: &Value| {
        pod["metadata"]["name"]
            .as_str()
            .is_some_and(|name| name.starts_with(prefix))
    };
    let of = |list: &Value| {
        let mut containers = list.as_array().into_iter().flatten();
        let sidecar = containers.find(|container| container["name"] == "tombolo-sidecar");
        sidecar.cloned().unwrap_or_default()
    };
    let sidecar = |pod: Value| {
        let status = of(&pod["status"]["initContainerStatuses"]);
        serde_json::json!({
            "image": of(&pod["spec"]["initContainers"])["image"],
            "restarts": status["restartCount"],
            "started": status["started"],
        })
    };
    pods(cluster).into_iter().filter(named).map(sidecar).collect()
}
