//! A server and its callers, which keep their connections: `pools/main.go`.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;
use tombolo_bed::{Cluster, Testbed, debian_image, program_image};
use tombolo_test_support::go::Source;
use tombolo_test_support::within;

use crate::{TIMEOUT, apply, run};

const HOST: &str = "web.shop.svc.clusterset.local";

/// The callers give up after this time, milliseconds. A call is in the log by then.
const PATIENCE_MS: u128 = 2_000;

pub(crate) fn load_images(testbed: &Testbed) {
    let source = Source {
        name: "pools",
        folder: Path::new(env!("CARGO_MANIFEST_DIR")).join("go/pools"),
        package: ".".to_owned(),
        linker_flags: "-s -w".to_owned(),
        is_test: false,
    };
    let pools = source
        .binary()
        .and_then(|program| program_image("docker.io/library/pools:test", &program, &[]));

    for image in [
        pools,
        debian_image("servers:debian", &["nginx", "postgresql", "redis-server"]),
    ] {
        let image = image.expect("the image is built");
        testbed
            .in_each(|cluster| cluster.load_image(&image))
            .expect("the image is loaded");
    }
}

/// `mesh` is `enabled` or `disabled`.
pub(crate) fn start_server(cluster: &Cluster, mesh: &str) {
    let manifests = include_str!("pools.yaml").replace("@NODE@", cluster.nodes()[0].name());
    apply(cluster, &manifests.replace("@MESH@", mesh));
    run(
        cluster,
        &[
            "wait",
            "pod/web",
            "--namespace=shop",
            "--for=condition=Ready",
            "--timeout=120s",
        ],
    );
}

/// Lets the server answer HTTP requests with `status`. Its gRPC calls fail unless that is 200.
pub(crate) fn answer_with(cluster: &Cluster, status: &str) {
    let words = [
        "exec",
        "web",
        "--namespace=shop",
        "--container=web",
        "--",
        "pools",
        "status",
        status,
    ];
    run(cluster, &words);
}

pub(crate) fn now_ms() -> u128 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("after 1970")
        .as_millis()
}

/// A pod that calls the server in several ways.
#[derive(Debug)]
pub(crate) struct Caller<'a> {
    cluster: &'a Cluster,
    /// Its name, and the value of its label of the mesh.
    mesh: &'static str,
}

impl<'a> Caller<'a> {
    /// Replaces the caller with this value of `mesh`, and waits until its calls work.
    pub(crate) fn start(cluster: &'a Cluster, mesh: &'static str, kinds: &[&str]) -> Self {
        let args = [&["call", HOST], kinds].concat();
        let container = json!({"name": "caller", "image": "pools:test", "args": args, "resources": {"requests": {"cpu": "50m"}}});
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": mesh, "namespace": "shop", "labels": {"tombolo.io/mesh": mesh}},
            "spec": {"nodeName": cluster.nodes()[0].name(), "terminationGracePeriodSeconds": 1, "containers": [container]},
        });
        run(
            cluster,
            &["delete", "pod", mesh, "--namespace=shop", "--ignore-not-found"],
        );
        apply(cluster, &pod.to_string());
        run(
            cluster,
            &[
                "wait",
                "pod",
                mesh,
                "--namespace=shop",
                "--for=condition=Ready",
                "--timeout=120s",
            ],
        );

        let caller = Self { cluster, mesh };
        caller.await_success();
        caller
    }

    /// Waits until all calls of one second succeed.
    pub(crate) fn await_success(&self) {
        within(TIMEOUT, "the calls work", || {
            let now = now_ms();
            let failures = self.failures(now, now + 1_000);
            failures.is_empty().then_some(()).ok_or(failures)
        });
    }

    /// The start and the description of each failed call that began between these times. It waits until all of them have ended.
    pub(crate) fn failures(&self, from_ms: u128, until_ms: u128) -> Vec<(u128, String)> {
        let (mut calls, _) = within(TIMEOUT, "the caller has logged its calls", || {
            let calls = self.calls();
            let last = calls.last().map(|(began, _)| *began);
            (last > Some(until_ms + PATIENCE_MS)).then_some(calls).ok_or(last)
        });

        calls.retain(|(began, call)| (from_ms..until_ms).contains(began) && !call.ends_with("\"<nil>\""));
        calls
    }

    fn calls(&self) -> Vec<(u128, String)> {
        let log = run(
            self.cluster,
            &["logs", self.mesh, "--namespace=shop", "--container=caller"],
        );
        let calls = log.lines().filter_map(|line| {
            let (began, call) = line.split_once(' ')?;
            Some((began.parse().ok()?, call.to_owned()))
        });
        calls.collect()
    }
}
