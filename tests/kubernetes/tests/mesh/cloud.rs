//! Tombolo in clusters that behave like those of a cloud.

mod balancers;
mod own_dns;
mod policies;
mod recovery;

use std::fs;
use std::process::Output;

use tombolo_bed::{Cluster, ClusterSpec, Installation, Testbed};
use tombolo_test_support::repository;

use crate::callers::Callers;
use crate::{apply, start_joined};

const SYSTEM: &str = "--namespace=tombolo-system";
const CHECKOUT: &str = "http://checkout.shop.svc.clusterset.local";

/// Exports `shop/checkout` from `server`, and lets pods of `client` call it. `mesh` is `enabled` or `disabled`.
fn start_calls<'a>(server: &Cluster, client: &'a Cluster, mesh: &str) -> Callers<'a> {
    export_checkout(server, client, mesh);
    Callers::with_options(client, "callers", mesh, "--rate 10/s", CHECKOUT)
}

fn export_checkout(server: &Cluster, client: &Cluster, mesh: &str) {
    let namespace = format!(
        "{{apiVersion: v1, kind: Namespace, metadata: {{name: shop, labels: {{tombolo.io/mesh: {mesh}}}}}}}"
    );
    for cluster in [server, client] {
        // Without the first line, kubectl would expect JSON.
        apply(cluster, &format!("---\n{namespace}"));
    }
    apply(server, include_str!("production/checkout.yaml"));
}

/// Waits for more requests, and checks that none has failed since the first answer.
#[track_caller]
fn check_no_failure(callers: &Callers<'_>) {
    callers.await_count(callers.count() + 50);

    let failed = callers.failures_after_start();
    println!("{} requests, failed: {failed:?}", callers.count());
    assert!(failed.is_empty(), "{failed:?}");
}

/// Starts the clusters, and joins each with its `values` and the mesh.
fn start_with_values(specs: &[ClusterSpec; 2], values: [&str; 2]) -> (Testbed, Installation) {
    let folder = tempfile::tempdir().expect("a folder");
    for (spec, values) in specs.iter().zip(values) {
        fs::write(folder.path().join(&spec.name), values).expect("the values are written");
    }

    start_joined(
        specs,
        &format!("--mesh --values {}/@CLUSTER@", folder.path().display()),
    )
}

/// Runs a command that must succeed, and returns what it has printed.
#[track_caller]
fn succeed(testbed: &Testbed, installation: &Installation, words: &str) -> String {
    let mut command = installation.tombolo();
    command
        .env("KUBECONFIG", testbed.kubeconfig())
        .args(words.split(' '));

    let output = command.output().expect("the binary runs");
    assert!(output.status.success(), "{words}: {}", text(&output));
    text(&output)
}

fn page(name: &str) -> String {
    fs::read_to_string(repository().join("docs/tasks").join(name)).expect("the page is readable")
}

/// Both outputs of a command.
fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into_owned()
}
