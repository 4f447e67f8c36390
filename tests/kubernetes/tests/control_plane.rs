//! Checks the functions of a control plane, also after its components were killed.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tombolo_bed::{Component, ControlPlane, Options, Program, Version};
use tombolo_test_support::within;

/// Time limit for changes by controllers.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs an API server; `make kubernetes` runs it"]
fn data_survives_a_restart_of_etcd_and_the_api_server() {
    let plane = ControlPlane::start(Options::default()).expect("the control plane starts");
    plane
        .run_kubectl(&["create", "namespace", "shop"])
        .expect("a namespace");
    for component in [Component::Etcd, Component::ApiServer] {
        let before = plane.process_id(component);
        plane.kill(component).expect("the component stops");
        assert_eq!(plane.process_id(component), None);
        let refused = plane.run_kubectl(&["get", "namespace", "shop", "--request-timeout=2s"]);
        assert!(
            refused.is_err(),
            "without {component:?}, requests fail: {refused:?}"
        );
        plane.restart(component).expect("the component restarts");
        assert_ne!(plane.process_id(component), before);
        plane
            .run_kubectl(&["get", "namespace", "shop"])
            .expect("the object still exists");
    }
}

#[test]
#[ignore = "needs an API server; `make kubernetes` runs it"]
fn a_service_account_has_only_its_rbac_permissions() {
    let plane = ControlPlane::start(Options {
        controller_manager: true,
        ..Options::default()
    })
    .expect("the control plane starts");
    within(TIMEOUT, "the default service account exists", || {
        plane.run_kubectl(&["get", "serviceaccount", "default"])
    });
    let role = [
        "create",
        "clusterrolebinding",
        "viewer",
        "--clusterrole=view",
        "--serviceaccount=default:default",
    ];
    plane.run_kubectl(&role).expect("a binding");
    let kubeconfig = plane
        .service_account_kubeconfig("default", "default")
        .expect("a token");
    within(TIMEOUT, "the account can read", || {
        kubectl(&kubeconfig, &["get", "services"])
    });
    let refusal = kubectl(&kubeconfig, &["create", "namespace", "x"]).expect_err("the account cannot write");
    assert!(
        refusal.contains("system:serviceaccount:default:default"),
        "{refusal}"
    );

    plane
        .run_kubectl(&["create", "namespace", "deleted"])
        .expect("a namespace");
    plane
        .run_kubectl(&["delete", "namespace", "deleted", "--timeout=60s"])
        .expect("the controller deletes the namespace");
}

#[test]
#[ignore = "needs a second version of Kubernetes; `make kubernetes` runs it"]
fn the_newest_and_the_oldest_minor_serve_both_families() {
    let cidrs = ["10.97.0.0/16", "fd00:97::/112"].map(|cidr| cidr.parse().expect("a range"));
    for version in [Version::Newest, Version::Oldest] {
        let plane = ControlPlane::start(Options {
            version,
            service_cidrs: cidrs.to_vec(),
            ..Options::default()
        })
        .expect("the control plane starts");
        let output = plane.run_kubectl(&["get", "--raw=/version"]).expect("a version");
        assert!(
            output.contains(&version.release().expect("a release")),
            "{output}"
        );
        let service = r#"{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "both", "namespace": "default"},
            "spec": {"ipFamilyPolicy": "RequireDualStack", "ports": [{"port": 80}]}}"#;
        plane.apply(service).expect("a service of both families");
        let ips = plane
            .run_kubectl(&["get", "service", "both", "-o", "jsonpath={.spec.clusterIPs}"])
            .expect("the Service has IPs");
        assert!(ips.contains("10.97.") && ips.contains("fd00:97::"), "{ips}");
    }
}

#[test]
#[ignore = "needs an API server; `make kubernetes` runs it"]
fn a_dropped_control_plane_leaves_nothing_behind() {
    let plane = ControlPlane::start(Options::default()).expect("the control plane starts");
    let folder = plane.logs();
    let ids = [Component::Etcd, Component::ApiServer]
        .map(|component| plane.process_id(component).expect("the component is running"));
    drop(plane);
    for id in ids {
        assert!(
            !Path::new(&format!("/proc/{id}")).exists(),
            "process {id} is still running"
        );
    }
    assert!(!folder.exists());
}

fn kubectl(kubeconfig: &Path, arguments: &[&str]) -> Result<String, String> {
    let program = Program::Kubectl.path().expect("kubectl");
    let output = Command::new(program)
        .arg("--kubeconfig")
        .arg(kubeconfig)
        .args(arguments)
        .output()
        .expect("kubectl starts");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    if output.status.success() {
        Ok(text(output.stdout))
    } else {
        Err(text(output.stderr))
    }
}
