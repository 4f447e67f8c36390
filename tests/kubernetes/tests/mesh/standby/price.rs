//! Calls and pods move to the cluster that has become cheaper.

use tombolo_bed::Cluster;
use tombolo_test_support::within;

use super::load::{Load, count, free_address};
use super::stage::{PAGE, Stage, await_condition, field, kubectl, manifest, open_gateway};
use crate::pools::now_ms;
use crate::{TIMEOUT, apply};

const STEERING: &str = include_str!("../../../../../docs/tasks/steer-traffic.md");

#[test]
#[ignore = "needs real clusters; `make standby-price` runs it"]
fn the_workload_follows_the_price() {
    let stage = Stage::start("--edge");
    let [one, two] = stage.clusters();
    let [host, _] = stage.testbed.host_addresses().expect("the host has an address");
    let meters = [free_address(host), free_address(host)];
    let load = Load::start(
        &open_gateway(one),
        &[format!("c1={}", meters[0]), format!("c2={}", meters[1])],
    );

    stage.expect("cluster set c1 --cost 0.031", 0, "");
    stage.expect("cluster set c2 --cost 0.044", 0, "");
    for cluster in [one, two] {
        apply(cluster, manifest(PAGE, "Role"));
        apply(cluster, manifest(STEERING, "ServiceExport"));
        await_condition(cluster, "Standby");
    }

    // The metric covers the last 300 calls.
    (0..3).for_each(|_| drop(load.await_served_by("c1")));
    for (cluster, meter) in [one, two].into_iter().zip(meters) {
        let api = include_str!("metrics.yaml").replace("@HOST@", &host.to_string());
        apply(cluster, &api.replace("@PORT@", &meter.port().to_string()));
    }
    for cluster in [one, two] {
        kubectl(
            cluster,
            "wait hpa/checkout --for=condition=ScalingActive --timeout=120s",
        );
    }
    assert_eq!([one, two].map(ready), [6, 1]);

    let began_ms = now_ms();
    stage.expect("cluster set c1 --cost 0.058", 0, "");
    stage.await_output("explain shop/checkout --context=c1", "140% of its share");
    let (state, took) = within(5 * TIMEOUT, "calls and pods move", || {
        let calls = load.calls_since(now_ms() - 15_000);
        let [dear, cheap] = [one, two].map(ready);
        let state = format!(
            "c2 has {} of {} calls, and {cheap} of {} pods",
            count(&calls, "c2"),
            calls.len(),
            cheap + dear
        );

        let has_moved = 10 * count(&calls, "c2") > 9 * calls.len() && dear == 1 && cheap >= 5;
        if has_moved { Ok(state) } else { Err(state) }
    });

    let calls = load.calls_since(began_ms);
    println!(
        "after {took:?}, {state}; {} of {} calls failed",
        count(&calls, "failed"),
        calls.len()
    );
    assert!(100 * count(&calls, "failed") < calls.len());
}

fn ready(cluster: &Cluster) -> u32 {
    field(cluster, "deployment", ".status.readyReplicas")
        .parse()
        .expect("some pods are ready")
}
