//! Rollouts of Tombolo under the requests of pods with and without sidecars.

use std::time::Instant;

use tombolo_bed::debian_image;

use super::{await_end_of_old_pods, roll_out, specs};
use crate::callers::Callers;
use crate::{apply, label, run, start_joined};

const ROLLOUTS: usize = 10;
const REQUESTS_PER_SECOND_MIN: f64 = 200.0;

/// No sidecar repeats a POST that may have arrived, so nothing hides a broken connection. Each caller sends up to 83 requests a second.
const OPTIONS: &str = "--data x --rate 100/s";

/// Each connection lasts 20 s, so it is open while its gateway drains, and ends before the gateway resets it.
const OPTIONS_WITHOUT_SIDECAR: &str = "--data x --rate 5/s";

#[test]
#[ignore = "needs real clusters; `make rollouts` runs it"]
fn rollouts_of_tombolo_fail_no_request() {
    let image = debian_image("servers:debian", &["nginx", "postgresql", "redis-server"]);
    let (testbed, _installation) = start_joined(&specs(), "--mesh");
    let one = testbed.cluster("c1");
    let two = testbed.cluster("c2");
    one.load_image(&image.expect("the image is built"))
        .expect("the image is loaded");
    for cluster in [one, two] {
        run(cluster, &["create", "namespace", "shop"]);
        // The ending pods of these quick rollouts fill the only node. New ones must wait, and not preempt the callers.
        run(
            cluster,
            &[
                "create",
                "priorityclass",
                "as-tombolo",
                "--value=1000000000",
                "--global-default",
            ],
        );
    }
    label(one, "tombolo.io/mesh=enabled");
    apply(one, include_str!("../rollout.yaml"));
    run(
        one,
        &[
            "rollout",
            "status",
            "deployment/web",
            "--namespace=shop",
            "--timeout=180s",
        ],
    );
    let url = "http://web.shop.svc.clusterset.local";
    let callers = ["first", "second", "third", "fourth"]
        .map(|namespace| Callers::with_options(two, namespace, "enabled", OPTIONS, url));
    let without_sidecar = ["fifth", "sixth", "seventh", "eighth"]
        .map(|namespace| Callers::with_options(two, namespace, "disabled", OPTIONS_WITHOUT_SIDECAR, url));
    let count = || callers.iter().map(Callers::count).sum::<usize>();
    let failures = || {
        callers
            .iter()
            .chain(&without_sidecar)
            .flat_map(Callers::failures_after_start)
            .collect::<Vec<_>>()
    };

    let before = count();
    let began = Instant::now();
    for rollout in 1..=ROLLOUTS {
        roll_out(&[one, two]);
        println!(
            "rollout {rollout} of both clusters after {:.0?}, failed: {:?}",
            began.elapsed(),
            failures()
        );
    }
    // A gateway resets what is left when its drain ends.
    [one, two].into_iter().for_each(await_end_of_old_pods);
    let sent = count() - before;
    let rate = sent as f64 / began.elapsed().as_secs_f64();
    callers
        .iter()
        .for_each(|callers| callers.await_count(callers.count() + 200));
    without_sidecar
        .iter()
        .for_each(|callers| callers.await_count(callers.count() + 100));
    println!("{sent} requests, {rate:.0} a second, failed: {:?}", failures());
    assert_eq!(failures(), [""; 0]);
    assert!(
        rate >= REQUESTS_PER_SECOND_MIN,
        "only {rate:.0} requests a second"
    );
}
