//! Sidecars that lose the process `mesh`.

use std::time::Duration;

use serde_json::json;
use tombolo_test_support::within;

use super::{SYSTEM, Stage, await_end_of_old_pods, await_status, checkout_pod, items, roll_out};
use crate::{apply, await_agent_metric, await_enforced, get, run};

const DENY_ALL: &str = "{apiVersion: mesh.tombolo.io/v1alpha1, kind: AccessPolicy, metadata: {name: default, namespace: shop}, spec: {rules: []}}";
pub(super) const PERMISSIVE: &str = "{apiVersion: mesh.tombolo.io/v1alpha1, kind: AccessPolicy, metadata: {name: default, namespace: shop}, spec: {mtls: Permissive}}";

/// Sidecars follow a change within a second. Before, an ending pod of Tombolo kept them from it for more than 20 s.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn sidecars_find_a_new_service_of_the_mesh(stage: &Stage) {
    println!("the Service of the mesh gets a new address");
    let clusters = [stage.one(), stage.two()];
    for cluster in clusters {
        let address = || get(cluster, &["service", "tombolo-mesh", SYSTEM])["spec"]["clusterIP"].clone();
        let before = address();
        run(cluster, &["delete", "service", "tombolo-mesh", SYSTEM]);
        let joined = stage.tombolo(&["join", "--context", cluster.name()]);
        assert!(joined.status.success(), "{joined:?}");
        assert_ne!(address(), before);
    }
    roll_out(&clusters);
    clusters.into_iter().for_each(await_end_of_old_pods);
    stage.await_remote_calls();

    println!("updates go on during a rollout");
    let one = stage.one();
    roll_out(&[one]);
    apply(one, DENY_ALL);
    let (_, took) = within(UPDATE_TIMEOUT, "the sidecar has the new policy", || {
        let status = super::status(one, "meshed")?;
        (status == "403").then_some(()).ok_or(status)
    });
    println!("the sidecar followed after {took:.1?}");
    await_enforced(one, "True", "1 of 1 selected pods enforce the policy");
    await_end_of_old_pods(one);
}

pub(super) fn a_sidecar_without_the_mesh_is_named(stage: &Stage) {
    println!("a sidecar cannot reach the mesh");
    let one = stage.one();
    let pod = checkout_pod(one);
    let address = get(one, &["pod", &pod, "--namespace=shop"])["status"]["podIP"].clone();
    let address = address.as_str().expect("an address");
    let firewall = |action| {
        let rule = format!("iptables -t raw {action} PREROUTING -s {address} -p tcp --dport 7450 -j DROP");
        one.nodes()[0]
            .run(&["sh", "-c", &rule])
            .expect("the rule is changed");
    };
    firewall("-I");
    let name = format!("shop/{pod}");
    stage.await_json(
        "`get meshed` names it",
        &["get", "meshed", "--context=c1"],
        |meshed| {
            let lagging = items(meshed).iter().filter(|item| item["state"] == "lagging");
            lagging.map(|item| &item["pod"]).eq([&json!(pod)])
        },
    );
    apply(one, PERMISSIVE);
    await_enforced(
        one,
        "False",
        &format!("0 of 1 selected pods enforce the policy; it is not confirmed by {name};"),
    );
    for command in [&["check", "--context=c1"][..], &["status"]] {
        stage.await_json(&format!("{command:?} names it"), command, |result| {
            let findings = result["findings"].to_string();
            result["healthy"] == false && findings.contains(&pod) && findings.contains("lost `mesh`")
        });
    }
    stage.await_json(
        "`explain pod` shows its old policy",
        &["explain", "pod", &name, "--context=c1"],
        |explained| {
            explained["state"] == "lagging"
                && explained["knows"]["access_policies"] == json!(["AccessPolicy/shop/default"])
        },
    );
    await_agent_metric(
        one,
        &format!("tombolo_agent_kubernetes_sidecar_lags{{sidecar=\"{name}\"}} 1"),
    );
    await_status(one, "meshed", "403");

    firewall("-D");
    await_status(one, "meshed", "200");
    await_enforced(one, "True", "1 of 1 selected pods enforce the policy");
}
