//! Gives the script `walkthrough` the clusters, programs and image that a reader of the manual has.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use tombolo_bed::{ClusterSpec, Installation, Program, TOMBOLO_IMAGE, Testbed, tombolo_image};
use tombolo_test_support::{binary, repository};

#[test]
#[ignore = "needs real clusters; `make walkthrough` runs it"]
fn the_first_tasks_work_as_written() {
    let folder = tempfile::tempdir().expect("a folder");
    let home = folder.path();
    let image = tombolo_image(&binary()).expect("the image is built");
    let specs = [spec(1, "east"), spec(2, "west"), spec(3, "hub")];
    let testbed = Testbed::start(&specs).expect("the testbed starts");
    testbed
        .in_each(|cluster| cluster.load_image(&image))
        .expect("the image is loaded");
    testbed
        .cluster("hub")
        .add_volumes(&home.join("disks"), 3)
        .expect("the volumes are made");

    follow(&testbed, home, &["contexts"], None);
}

/// Runs the script with these `arguments` in the folder `home`, as the operator of `installation`.
pub(crate) fn follow(
    testbed: &Testbed,
    home: &Path,
    arguments: &[&str],
    installation: Option<&Installation>,
) {
    for (name, target) in [
        ("clusters", repository().join("clusters")),
        ("helm", Program::Helm.path().expect("helm is built")),
        ("kubectl", Program::Kubectl.path().expect("kubectl is built")),
        ("tombolo", fs::canonicalize(binary()).expect("the binary exists")),
    ] {
        symlink(target, home.join(name)).expect("the link is made");
    }

    let operator = installation.map(Installation::tombolo);
    let variables = operator.iter().flat_map(Command::get_envs);
    let inherited = env::var("PATH").expect("PATH is set");
    let status = Command::new("timeout")
        .arg("18m")
        .arg(repository().join("tests/kubernetes/walkthrough"))
        .args(arguments)
        .envs(variables.filter_map(|(name, value)| Some((name, value?))))
        .current_dir(home)
        .env("PATH", format!("{}:{inherited}", home.display()))
        .env("KUBECONFIG", testbed.kubeconfig())
        .env("IMAGE", TOMBOLO_IMAGE)
        .status()
        .expect("the script starts");
    assert!(status.success(), "{status}; see FAILED or DIFFERENCE above");
}

pub(crate) fn spec(number: u8, name: &str) -> ClusterSpec {
    let spec = ClusterSpec {
        name: name.to_owned(),
        ..ClusterSpec::numbered(number)
    };
    spec.quick_dns().apart()
}
