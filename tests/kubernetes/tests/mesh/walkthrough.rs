//! Gives the script `walkthrough` the clusters, programs and image that a reader of the manual has.

use std::os::unix::fs::symlink;
use std::process::Command;
use std::{env, fs};

use tombolo_bed::{ClusterSpec, Program, TOMBOLO_IMAGE, Testbed, tombolo_image};
use tombolo_test_support::{binary, repository};

#[test]
#[ignore = "needs real clusters; `make walkthrough` runs it"]
fn the_first_tasks_work_as_written() {
    let folder = tempfile::tempdir().expect("a folder");
    let home = folder.path();
    for (name, target) in [
        ("clusters", repository().join("clusters")),
        ("kubectl", Program::Kubectl.path().expect("kubectl is built")),
        ("tombolo", fs::canonicalize(binary()).expect("the binary exists")),
    ] {
        symlink(target, home.join(name)).expect("the link is made");
    }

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

    let inherited = env::var("PATH").expect("PATH is set");
    let status = Command::new("timeout")
        .arg("18m")
        .arg(repository().join("tests/kubernetes/walkthrough"))
        .arg("contexts")
        .current_dir(home)
        .env("PATH", format!("{}:{inherited}", home.display()))
        .env("KUBECONFIG", testbed.kubeconfig())
        .env("IMAGE", TOMBOLO_IMAGE)
        .status()
        .expect("the script starts");
    assert!(status.success(), "{status}; see FAILED or DIFFERENCE above");
}

fn spec(number: u8, name: &str) -> ClusterSpec {
    let spec = ClusterSpec {
        name: name.to_owned(),
        ..ClusterSpec::numbered(number)
    };
    spec.quick_dns().apart()
}
