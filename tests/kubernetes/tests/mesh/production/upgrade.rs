//! An upgrade from the previous release, under traffic: first the broker, then the members, then the sidecars.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::{env, fs};

use serde_json::{Value, json};
use tombolo_bed::{Cluster, Installation, TOMBOLO_IMAGE, TOMBOLO_NEXT_IMAGE, Testbed, tools_image};
use tombolo_test_support::{binary, within};

use super::{NAME, SYSTEM, Stage, await_end_of_old_pods, items, keys, roll_out, specs};
use crate::callers::Callers;
use crate::{TIMEOUT, get, run};

/// With this, the server goes on until its callers know that it ends. So its restart needs to fail no request.
const GRACEFUL: &str = r#"{"spec": {"template": {"spec": {
    "terminationGracePeriodSeconds": 15,
    "containers": [{"name": "checkout", "lifecycle": {"preStop": {"sleep": {"seconds": 10}}}}]
}}}}"#;

#[test]
#[ignore = "needs the previous release; `make upgrades` runs it"]
fn an_upgrade_keeps_identity_grants_and_addresses_and_loses_no_more_calls_than_a_rollout() {
    let earlier = env::var_os("TOMBOLO_EARLIER_BIN").map(PathBuf::from);
    let earlier = earlier.expect("TOMBOLO_EARLIER_BIN is the path of the previous `tombolo`");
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
    run(
        stage.one(),
        &[
            "patch",
            "deployment/checkout",
            "--namespace=shop",
            "--patch",
            GRACEFUL,
        ],
    );
    await_new_server(stage.one());
    let grant = ["grant", "set", "shop/checkout", "--exporter=c1", "--importers=c2"];
    stage.installation.run(&grant).expect("the grant is set");
    let before = kept(&stage);

    let one = stage.testbed.cluster("c1");
    let two = stage.testbed.cluster("c2");
    let mut callers = vec![
        start_callers(one, "callers", "enabled"),
        start_callers(two, "callers", "enabled"),
        start_callers(two, "outsiders", "disabled"),
    ];

    println!("the broker is upgraded");
    stage.installation.stop_broker().expect("the broker stops");
    fs::remove_file(&program).expect("the link is removed");
    symlink(binary(), &program).expect("a link");
    stage.installation.start_broker().expect("the broker starts");
    await_check_of_releases(&stage);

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
        "sidecars of the previous release are no problem",
        &["check", "--context=c1"],
        |check| check["healthy"] == true,
    );
    assert_eq!(failures(&callers), 0, "the upgrade fails no request");

    println!("sidecars of the previous release follow a rollout of this one");
    roll_out(&[one, two]);
    [one, two].into_iter().for_each(await_end_of_old_pods);
    assert_eq!(failures(&callers), 0, "the rollout fails no request");

    println!("new sidecars call the server's old one");
    callers.extend([one, two].map(|cluster| start_callers(cluster, "newcomers", "enabled")));
    assert_eq!(failures(&callers), 0, "both releases work together");

    println!("the server's sidecar is upgraded under old and new callers");
    assert_eq!(restart_server(one), env!("CARGO_PKG_VERSION"));
    let by_upgrade = failures(&callers);

    println!("the server restarts with the same sidecar");
    restart_server(one);
    let by_rollout = failures(&callers) - by_upgrade;
    assert!(
        by_upgrade <= by_rollout,
        "the upgrade of a sidecar fails {by_upgrade} requests, and a rollout {by_rollout}"
    );
}

fn start_callers<'a>(cluster: &'a Cluster, namespace: &'static str, mesh: &str) -> Callers<'a> {
    Callers::with_options(cluster, namespace, mesh, "--rate 10/s", &format!("http://{NAME}"))
}

/// The number of failed requests so far. Each caller first sends some more, because its log can be behind.
fn failures(callers: &[Callers<'_>]) -> usize {
    let wanted = Vec::from_iter(callers.iter().map(|one| one.count() + 100));
    for (one, count) in callers.iter().zip(wanted) {
        one.await_count(count);
    }

    let failed = Vec::from_iter(callers.iter().map(Callers::failures_after_start));
    println!("failed so far: {failed:?}");
    failed.iter().map(Vec::len).sum()
}

/// Waits until a dry run has asked the broker, and accepts the members and sidecars of the previous release.
fn await_check_of_releases(stage: &Stage) {
    let dry_run = [
        "upgrade",
        "--context=c1",
        "--image",
        TOMBOLO_NEXT_IMAGE,
        "--dry-run",
    ];

    stage.await_json("the check of releases passes", &dry_run, |report| {
        let checks = report["checks"].as_array().into_iter().flatten();
        let of_releases = checks.filter(|check| check["check"] == "releases");
        of_releases
            .map(|check| check["verdict"].as_str())
            .eq([Some("pass"); 2])
    });
}

/// Returns the version of the server's new sidecar.
fn restart_server(cluster: &Cluster) -> String {
    run(
        cluster,
        &["rollout", "restart", "deployment/checkout", "--namespace=shop"],
    );

    let pod = await_new_server(cluster);
    let version = pod["metadata"]["labels"]["tombolo.io/sidecar"].as_str();
    version.expect("the server has a sidecar").to_owned()
}

/// Waits until the old pod has ended, and returns the new one.
fn await_new_server(cluster: &Cluster) -> Value {
    run(
        cluster,
        &[
            "rollout",
            "status",
            "deployment/checkout",
            "--namespace=shop",
            "--timeout=180s",
        ],
    );

    let (pod, _) = within(TIMEOUT, "the old server has ended", || {
        let pods = get(cluster, &["pods", "--namespace=shop", "--selector=app=checkout"]);
        match items(&pods) {
            [only] => Ok(only.clone()),
            several => Err(several.len()),
        }
    });
    pod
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
