//! The files of `make dist`, as users take them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use serde_json::{Value, json};
use tombolo_bed::{ClusterSpec, Installation, Program, TOMBOLO_IMAGE, Testbed};

use crate::callers::Callers;
use crate::{apply, run};

#[test]
#[ignore = "needs real clusters; `make dist-test` runs it"]
fn the_released_files_work_in_a_cluster() {
    let dist = PathBuf::from(env::var_os("TOMBOLO_DIST").expect("TOMBOLO_DIST is the folder of `make dist`"));
    let version = env!("CARGO_PKG_VERSION");
    let architecture = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };
    let name = format!("tombolo-{version}-linux-{architecture}");
    let file = |name: String| dist.join(name).to_string_lossy().into_owned();
    output(&dist, "sha256sum", &["--check", "SHA256SUMS"]);
    let dependencies = fs::read_to_string(file(format!("{name}.dependencies.txt"))).expect("the list");
    assert!(dependencies.contains("\nrustls v"), "{dependencies}");

    println!("Helm and skopeo read their files");
    let helm = Program::Helm.path().expect("helm");
    let chart = file(format!("tombolo-{version}.tgz"));
    let template = [
        "template",
        &chart,
        "--include-crds",
        "--kube-version=1.37.0",
        "--set=cluster=east,image=tombolo",
    ];
    let objects = output(&dist, &helm.to_string_lossy(), &template);
    assert!(objects.contains("kind: Deployment") && objects.contains("kind: CustomResourceDefinition"));
    let chart = file(format!("tombolo-brokers-{version}.tgz"));
    let template = [
        "template",
        &chart,
        "--kube-version=1.37.0",
        "--set=clusterset=prod,image=tombolo",
    ];
    assert!(output(&dist, &helm.to_string_lossy(), &template).contains("kind: Job"));
    let image = format!("oci-archive:{}", file(format!("{name}.oci.tar")));
    let config: Value =
        serde_json::from_str(&output(&dist, "skopeo", &["inspect", "--config", &image])).expect("JSON");
    let for_docker = image.replacen("oci", "docker", 1);
    let for_docker = output(&dist, "skopeo", &["inspect", "--config", &for_docker]);
    assert_eq!(serde_json::from_str::<Value>(&for_docker).expect("JSON"), config);
    assert_eq!(config["config"]["User"], "65532:65532");
    assert_eq!(config["config"]["Entrypoint"], json!(["/usr/local/bin/tombolo"]));

    println!("the program of the archive runs the demo in an empty folder");
    let folder = tempfile::tempdir().expect("a folder");
    output(folder.path(), "tar", &["-xf", &file(format!("{name}.tar.gz"))]);
    let program = folder.path().join(&name).join("tombolo");
    let sections = output(
        folder.path(),
        "readelf",
        &["--sections", &program.to_string_lossy()],
    );
    assert!(!sections.contains(".symtab"), "the program has symbols");
    let demo = r#"ip link set lo up; mkdir demo; cd demo; trap '"$0" down' EXIT; "$0" up --detach; "$0" get imports"#;
    let imports = output(
        folder.path(),
        "unshare",
        &["--net", "sh", "-ec", demo, &program.to_string_lossy()],
    );
    assert!(imports.contains("shop/checkout"), "{imports}");

    println!("the image serves as agent, gateway, node agent and sidecar");
    let copy = format!("docker-archive:image.tar:{TOMBOLO_IMAGE}");
    output(
        folder.path(),
        "skopeo",
        &["--insecure-policy", "copy", &format!("{image}:{version}"), &copy],
    );
    let testbed = Testbed::start(&[ClusterSpec::numbered(1).quick_dns()]).expect("the testbed starts");
    let cluster = testbed.cluster("c1");
    // As Kind loads it, and as a registry would give it.
    for archive in [
        file(format!("{name}.oci.tar")).into(),
        folder.path().join("image.tar"),
    ] {
        cluster.load_image(&archive).expect("the image is loaded");
    }
    let installation = Installation::without_members(&testbed, &program).expect("the broker starts");
    let joined = installation.join(cluster, testbed.kubeconfig().as_os_str(), &["--node-agent"]);
    joined.expect("the cluster joins");
    apply(cluster, include_str!("production/clients.yaml"));
    apply(cluster, include_str!("production/checkout.yaml"));
    Callers::start(cluster, "http://checkout.shop.svc.clusterset.local");
    // The pre-stop hooks need no shell.
    run(
        cluster,
        &["delete", "pods", "--all", "--namespace=tombolo-system"],
    );
    let events = run(cluster, &["get", "events", "--namespace=tombolo-system"]);
    assert!(!events.contains("FailedPreStopHook"), "{events}");
}

fn output(folder: &Path, program: &str, arguments: &[&str]) -> String {
    tombolo_bed::run(Command::new(program).args(arguments).current_dir(folder)).expect("the command succeeds")
}
