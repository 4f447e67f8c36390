//! PostgreSQL, MongoDB and etcd over two real clusters with equal pod ranges, under writes. The reference is the same database
//! within one cluster.
//!
//! Needs root, `TOMBOLO_BIN`, the previous release in `TOMBOLO_EARLIER_BIN`, and the programs in `DATABASES`.

mod database;
mod manifests;

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::{Result, ensure};
use tombolo_bed::{
    Cluster, ClusterSpec, Installation, TOMBOLO_IMAGE, TOMBOLO_NEXT_IMAGE, Testbed, tools_image,
};
use tombolo_test_support::binary;

use database::{Database, now};
use manifests::Layout;

/// How much later than within one cluster writes may resume.
const DELAY_MAX: Duration = Duration::from_secs(15);

/// The members in the east: eight of the reference, and five of each other layout.
const VOLUMES: usize = 18;

#[test]
#[ignore = "needs real clusters; `make databases` runs it"]
fn databases_survive_an_upgrade_a_restart_and_a_dead_primary() {
    let folder = tempfile::tempdir().expect("a folder");
    let specs = ["east", "west"].map(|name| {
        ClusterSpec {
            name: name.to_owned(),
            ..ClusterSpec::numbered(1)
        }
        .apart()
        .quick_dns()
    });
    let testbed = Testbed::start(&specs).expect("the testbed starts");
    let mut installation = install_earlier_release(&testbed, folder.path()).expect("the clusters join");

    let mut databases = Vec::new();
    for layout in Layout::ALL {
        databases
            .extend(database::start(&testbed, layout, folder.path()).expect("the manifests are applied"));
    }
    at_once(&databases, Database::settle);
    let addresses = testbed.in_each(stand_ins).expect("the stand-ins");

    let upgraded = resumes_in_time("Tombolo is upgraded", &databases, || {
        upgrade(&testbed, &mut installation, folder.path()).expect("the upgrade succeeds");
    });
    testbed
        .in_each(restart_sidecars)
        .expect("the pods get new sidecars");
    at_once(&databases, Database::settle);

    installation.stop_broker().expect("the broker stops");
    let restarted = resumes_in_time("a member restarts without brokers", &databases, || {
        at_once(&databases, Database::restart_primary)
    });
    installation.start_broker().expect("the broker starts");
    at_once(&databases, Database::settle);
    assert_eq!(testbed.in_each(stand_ins).expect("the stand-ins"), addresses);

    let failed_over = resumes_in_time("the primary dies silently", &databases, || {
        at_once(&databases, |database| {
            database.kill_primary().expect("the primary is removed")
        });
    });

    at_once(&databases, Database::check_nothing_is_lost);
    assert!(upgraded && restarted && failed_over, "writes resumed too late");
}

/// Causes an event, and compares the longest pause of each writer with that of the reference.
fn resumes_in_time(title: &str, databases: &[Database<'_>], event: impl FnOnce()) -> bool {
    println!("{title}");
    let began = now();
    event();
    at_once(databases, Database::await_writes);

    let mut is_in_time = true;
    for control in databases.iter().filter(|one| one.layout == Layout::Control) {
        let layouts = databases.iter().filter(|one| one.system == control.system);
        let pauses: Vec<_> = layouts
            .map(|one| (one.layout, one.longest_pause(began)))
            .collect();
        println!("  {}: {pauses:.1?}", control.system);

        is_in_time &= pauses
            .iter()
            .all(|(_, pause)| *pause <= control.longest_pause(began) + DELAY_MAX);
    }
    is_in_time
}

fn at_once<'t>(databases: &[Database<'t>], work: impl Fn(&Database<'t>) + Sync) {
    thread::scope(|scope| {
        for database in databases {
            scope.spawn(|| work(database));
        }
    });
}

/// The broker and the commands use the link `tombolo` in `folder`.
fn install_earlier_release(testbed: &Testbed, folder: &Path) -> Result<Installation> {
    let earlier = PathBuf::from(env::var_os("TOMBOLO_EARLIER_BIN").expect("TOMBOLO_EARLIER_BIN is set"));
    let images = [
        tools_image(&[TOMBOLO_IMAGE], &earlier)?,
        tools_image(&[TOMBOLO_NEXT_IMAGE], &binary())?,
    ];
    symlink(&earlier, folder.join("tombolo"))?;

    let installation = Installation::without_members(testbed, &folder.join("tombolo"))?;
    testbed.in_each(|cluster| {
        images.iter().try_for_each(|image| cluster.load_image(image))?;
        cluster.add_volumes(&folder.join(cluster.name()), VOLUMES)?;
        installation.join(cluster, testbed.kubeconfig().as_os_str(), &["--mesh"])
    })?;
    Ok(installation)
}

/// Returns when the last earlier gateway has ended.
fn upgrade(testbed: &Testbed, installation: &mut Installation, folder: &Path) -> Result<()> {
    installation.stop_broker()?;
    fs::remove_file(folder.join("tombolo"))?;
    symlink(binary(), folder.join("tombolo"))?;
    installation.start_broker()?;

    for cluster in testbed.clusters() {
        let earlier = kubectl(cluster, "-n tombolo-system get pods -o name")?;
        let words = [
            "upgrade",
            "--context",
            cluster.name(),
            "--image",
            TOMBOLO_NEXT_IMAGE,
        ];
        let output = installation
            .tombolo()
            .args(words)
            .env("KUBECONFIG", testbed.kubeconfig())
            .output()?;
        ensure!(output.status.success(), "{output:?}");

        kubectl(
            cluster,
            &format!("-n tombolo-system wait --for=delete --timeout=300s {earlier}"),
        )?;
    }
    Ok(())
}

fn restart_sidecars(cluster: &Cluster) -> Result<String> {
    kubectl(
        cluster,
        &format!("-n {} delete pods --all", Layout::Sidecars.namespace()),
    )
}

/// The addresses of the remote pods.
fn stand_ins(cluster: &Cluster) -> Result<String> {
    let addresses = kubectl(
        cluster,
        "get services -A -l tombolo.io/endpoint-cluster -o jsonpath={.items[*].spec.clusterIP}",
    )?;
    ensure!(!addresses.is_empty(), "{} has no stand-ins", cluster.name());
    Ok(addresses)
}

fn kubectl(cluster: &Cluster, line: &str) -> Result<String> {
    cluster
        .plane()
        .run_kubectl(&Vec::from_iter(line.split_whitespace()))
}
