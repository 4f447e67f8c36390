//! An upgrade from an earlier release, under traffic.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use serde_json::{Value, json};
use tombolo_bed::{Cluster, Installation, TOMBOLO_IMAGE, TOMBOLO_NEXT_IMAGE, Testbed, tools_image};
use tombolo_test_support::binary;

use super::{NAME, SYSTEM, Stage, await_end_of_old_pods, keys, roll_out, specs};
use crate::callers::Callers;
use crate::{apply, get};

#[test]
#[ignore = "needs an earlier release; `make upgrades` runs it"]
fn an_upgrade_keeps_identity_grants_and_addresses() {
    let earlier = env::var_os("TOMBOLO_EARLIER_BIN").map(PathBuf::from);
    let earlier = earlier.expect("TOMBOLO_EARLIER_BIN is the path of an earlier `tombolo`");
    let images = [(TOMBOLO_IMAGE, &earlier), (TOMBOLO_NEXT_IMAGE, &binary())];
    let images = images.map(|(name, binary)| tools_image(&[name], binary).expect("the image is built"));
    // The broker and the commands use this link.
    let folder = tempfile::tempdir().expect("a folder");
    let program = folder.path().join("tombolo");
    symlink(&earlier, &program).expect("a link");
    let testbed = Testbed::start(&specs()).expect("the testbed starts");
    let installation = Installation::without_members(&testbed, &program).expect("the broker starts");
    let join = |cluster: &Cluster| {
        images.iter().try_for_each(|image| cluster.load_image(image))?;
        installation.join(cluster, testbed.kubeconfig().as_os_str(), &["--mesh"])
    };
    testbed.in_each(join).expect("the clusters join");
    let mut stage = Stage {
        installation,
        testbed,
    };
    stage.start_shop();
    let grant = ["grant", "set", "shop/checkout", "--exporter=c1", "--importers=c2"];
    stage.installation.run(&grant).expect("the grant is set");
    let before = kept(&stage);

    println!("the broker is upgraded");
    stage.installation.stop_broker().expect("the broker stops");
    fs::remove_file(&program).expect("the link is removed");
    symlink(binary(), &program).expect("a link");
    stage.installation.start_broker().expect("the broker starts");

    a_dry_run_names_the_own_names_that_will_move(&stage);

    let one = stage.one();
    let two = stage.two();
    let url = format!("http://{NAME}");
    let callers = [
        (one, "callers", "enabled"),
        (two, "callers", "enabled"),
        (two, "outsiders", "disabled"),
    ];
    let callers = callers.map(|(cluster, namespace, mesh)| {
        Callers::with_options(cluster, namespace, mesh, "--rate 10/s", &url)
    });
    for cluster in [one, two] {
        println!("{} is upgraded", cluster.name());
        let upgraded = stage.tombolo(&[
            "upgrade",
            "--context",
            cluster.name(),
            "--image",
            TOMBOLO_NEXT_IMAGE,
        ]);
        assert!(upgraded.status.success(), "{upgraded:?}");
    }
    [one, two].into_iter().for_each(await_end_of_old_pods);
    assert_eq!(kept(&stage), before);
    keys::only_the_agent_has_the_signing_key(one);
    stage.await_json(
        "earlier sidecars are no problem",
        &["check", "--context=c1"],
        |check| check["healthy"] == true,
    );

    // A pod before 0.3 is not ready while its gateway drains, so kube-proxy cuts its tunnels. Each caller has one
    // connection through it, whose next request can stay unanswered.
    let lost = callers.each_ref().map(Callers::failures_after_start);
    let [local, through_gateway @ ..] = &lost;
    assert!(local.is_empty(), "{lost:?}");
    for failed in through_gateway {
        assert!(
            failed.is_empty() || (is_before_0_3(&earlier) && *failed == ["000"]),
            "{lost:?}"
        );
    }

    println!("earlier sidecars follow a rollout of the new release");
    roll_out(&[one, two]);
    [one, two].into_iter().for_each(await_end_of_old_pods);
    for (callers, before) in callers.iter().zip(lost) {
        callers.await_count(callers.count() + 100);
        let failed = callers.failures_after_start();
        println!("{} requests, failed: {failed:?}", callers.count());
        assert_eq!(failed, before, "the rollout fails no request");
    }
}

fn a_dry_run_names_the_own_names_that_will_move(stage: &Stage) {
    let names_checkout = || {
        let preview = stage.tombolo(&[
            "upgrade",
            "--context=c2",
            "--image",
            TOMBOLO_NEXT_IMAGE,
            "--dry-run",
        ]);
        assert!(preview.status.success(), "{preview:?}");

        let text = String::from_utf8_lossy(&[preview.stdout, preview.stderr].concat()).into_owned();
        text.contains("follow results and drains. That concerns shop/checkout")
    };
    let service = |annotations: &str| {
        format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: checkout, namespace: shop, annotations: {{{annotations}}}}}, \
             spec: {{selector: {{app: checkout}}, ports: [{{name: http, port: 80}}]}}}}"
        )
    };

    apply(stage.two(), &service(""));
    assert!(!names_checkout(), "the Service has not opted in");
    apply(stage.two(), &service("tombolo.io/failover: clusterset"));
    assert!(names_checkout(), "the Service has opted in");
}

fn is_before_0_3(program: &Path) -> bool {
    let output = Command::new(program).arg("--version").output().expect("it runs");
    [b"tombolo 0.1.", b"tombolo 0.2."]
        .iter()
        .any(|version| output.stdout.starts_with(*version))
}

/// What an upgrade must not change.
fn kept(stage: &Stage) -> Value {
    let of_cluster = |cluster: &Cluster| {
        let service = |name| get(cluster, &["service", name, SYSTEM]);
        let kept = [
            get(cluster, &["secret", "tombolo-identity", SYSTEM])["data"]["cert.pem"].clone(),
            get(cluster, &["serviceimport", "checkout", "--namespace=shop"])["spec"]["ips"].clone(),
            service("tombolo-gateway")["status"]["loadBalancer"]["ingress"].clone(),
            service("tombolo-dns")["spec"]["clusterIP"].clone(),
            service("tombolo-mesh")["spec"]["clusterIP"].clone(),
        ];
        assert!(!kept.contains(&Value::Null), "{kept:?}");
        kept
    };
    let grants = stage.json(&["grant", "list"]).expect("the grants")["items"].clone();
    assert_eq!(grants[0]["importers"], json!(["c2"]));
    json!([of_cluster(stage.one()), of_cluster(stage.two()), grants])
}
